"""Selects canaries by the hash of their IDs, as the targets of early releases do."""

from collections.abc import Collection

from tiercast_core import names
from tiercast_core.propagation.protocol import effective


def canary_hash_threshold(generation: int, revision: int, servers: Collection[names.ServerId], count: int) -> int:
    """Return the threshold (`EarlyServers.below`) that selects exactly `count` of `servers` for a staged rollout. The
    selected servers run the prepared revision.

    If two servers have the same hash position at the threshold, both are selected. With 10,000 servers, such a
    collision happens about once in 400,000 calls.
    """
    if count <= 0:
        return 0
    if count >= len(servers):
        return effective.POSITIONS
    return sorted(effective.position(generation, revision, server) for server in servers)[count - 1] + 1
