"""Works out how many client connections fit into this process's limit on open files."""

import resource

RESERVED = 2048  # for the store, the site relays and the logs, which clients must never starve


def connections(wanted: int, descriptors_each: int) -> int:
    """Raise the soft limit on open files as far as `wanted` connections need, and return how many of them fit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    limit = max(soft, min(hard, wanted * descriptors_each + RESERVED))
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
    return min(wanted, max(limit - RESERVED, limit // 2) // descriptors_each)
