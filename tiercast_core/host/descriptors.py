"""Works out how many of this process's open files may be used for client connections."""

import resource

RESERVED = 2048  # for the store, the site relays and the logs, which clients must never starve


def raise_limit(wanted: int) -> int:
    """Increase the soft limit on open files to allow `wanted` connections, as far as the hard limit permits. Return
    how many connections the resulting limit allows, up to `wanted`.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = max(soft, min(hard, wanted + RESERVED))
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    return min(wanted, max(limit - RESERVED, limit // 2))
