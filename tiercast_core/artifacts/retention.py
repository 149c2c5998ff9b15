"""Decides which versions of an artifact a server or site relay keeps, and which stored versions can serve as the
base for a patch download. The module does no I/O.
"""

import re
from collections.abc import Collection, Mapping, Sequence

import msgspec

from tiercast_core.artifacts import messages, store

UNUSED_S = 24 * 3600.0
"""How long the artifacts of a removed role are kept, so that the removal can be rolled back without a download."""
RECENT_S = 600.0  # servers may still be downloading what a relay has served this recently
RELAY_VERSIONS = 3  # the previous, the current and the prepared one
_VERSION = re.compile(r"[-_.]?v?[0-9].*")


def unversioned_name(name: str) -> str:
    """Return the application's name without the version: `shop` for both `shop/2` and `shop-2.1`."""
    return name.rpartition("/")[0] or _VERSION.sub("", name)


def patch_base_candidates(held: Sequence[store.StoredArtifact], digest: str, name: str) -> tuple[str, ...]:
    """Return the digests of the possible base versions for downloading the artifact `name` as a patch. These are
    the other intact versions of the same application, in the order of `held`.
    """
    intact = (artifact for artifact in held if not artifact.is_damaged)
    others = (
        artifact.digest
        for artifact in intact
        if artifact.digest != digest and unversioned_name(artifact.name) == unversioned_name(name)
    )
    return tuple(others)[: messages.BASES]


def unused_at_relay(held: Sequence[store.StoredArtifact], pinned: Collection[str], now: float) -> list[str]:
    """Return the digests of the artifacts that a relay can remove. `pinned` are the artifacts that the roles of
    its site use.
    """
    families = {unversioned_name(artifact.name) for artifact in held if artifact.digest in pinned}
    ranks: dict[str, int] = {}
    unused = []
    for artifact in sorted(held, key=lambda artifact: -artifact.used_at):
        group, idle_s = unversioned_name(artifact.name), now - artifact.used_at
        ranks[group] = ranks.get(group, 0) + 1
        is_spare = ranks[group] <= RELAY_VERSIONS and (group in families or idle_s < UNUSED_S)
        if not (artifact.digest in pinned or is_spare or idle_s < RECENT_S):
            unused.append(artifact.digest)
    return unused


class RoleHistory(msgspec.Struct, frozen=True):
    """The artifact history of one role on this server: the digests of its current and its previous artifacts. The
    digests change only when the role becomes ready with different artifacts.
    """

    current: tuple[str, ...]
    previous: tuple[str, ...] = ()
    removed_at: float | None = None
    """When the role stopped using artifacts on this server, in seconds since 1970."""


def update_history(
    history: Mapping[str, RoleHistory],
    ready: Mapping[str, tuple[str, ...]],
    wanted: Collection[str],
    now: float,
) -> dict[str, RoleHistory]:
    """Update a server's record of the current and previous artifacts of each role, and return the new record.
    `ready` maps each ready role to its artifact digests, and `wanted` lists all roles that use artifacts.
    """
    result = {}
    for role, ran in history.items():
        removed_at = None if role in wanted else now if ran.removed_at is None else ran.removed_at
        if removed_at is None or now - removed_at < UNUSED_S:
            result[role] = RoleHistory(ran.current, ran.previous, removed_at)
    for role, digests in ready.items():
        before = result.get(role)
        if before is None or before.current != digests:
            result[role] = RoleHistory(digests, () if before is None else before.current)
    return result
