"""Finds the roles whose artifacts the server agent has not yet downloaded and verified."""

import pathlib
from collections.abc import Iterable

from coordinator import names
from coordinator.artifacts import store
from nodeagent.basedrole import events

LOOK_S = 0.1


def awaiting(releases: pathlib.Path | None, roles: Iterable[events.WantedRole]) -> frozenset[names.RoleName]:
    """Return the roles that lack an artifact in the folder `releases`. Without a folder, no role waits."""
    if releases is None:
        return frozenset()
    has = store.Store(releases).has
    return frozenset(
        role.name for role in roles if not all(has(one.digest) for one in role.artifacts if one.digest)
    )
