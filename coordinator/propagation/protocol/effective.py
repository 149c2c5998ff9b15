"""Decides which of a target's revisions a server runs. The coordinator, server agents and workers all use this
pure logic.

Every server runs the active revision, with two exceptions. During a staged rollout, the servers in `Target.early`
run the prepared revision. With `Target.unconfirmed`, each server reverts to the previous revision when its
confirmation timeout expires. With `Target.window`, a server may keep an earlier revision for a while; the server agent
decides that.

Invariants: raising `Early.below` never moves a server back to the active revision. `share` returns the threshold
that selects exactly the requested number of servers. If a target has neither field, every server runs its active
revision.
"""

import hashlib
from collections.abc import Collection

import msgspec

from coordinator import names
from coordinator.propagation.protocol import objects

SINCE = 2
"""The first protocol (`AckState.speaks`) that supports `Target.early` and `Target.unconfirmed`. Older versions
always run the active revision.
"""
WINDOW_SINCE = 4
"""The first protocol that supports `Target.window`."""
POSITIONS = 1 << 32
"""The exclusive upper limit of `position`. As a threshold, it selects all servers."""


class Began(msgspec.Struct, frozen=True, array_like=True):
    """When a server accepted an unconfirmed revision. The server stores this durably."""

    version: names.Version
    machine: str
    """The kernel's `boot_id`, which identifies the boot during which `at` was measured."""
    at: float
    """The time of acceptance, in seconds on the monotonic clock."""


class Kept(msgspec.Struct, frozen=True, array_like=True):
    """The revision that a server runs under a target with a maintenance window. The server stores this durably, so
    that a reboot does not start the newer revision early.
    """

    under: names.Serial
    """The newest target for which this record is valid."""
    signed: tuple[bytes, ...]
    """The signed target and revision record that the worker processes have."""
    runs: objects.Pointer | None
    """The revision that the server runs, if it is not the active revision of the target in `signed`."""


def running(
    target: objects.Target, server: names.ServerId, site: names.SiteName, *, expired: bool = False
) -> objects.Pointer:
    """Return the revision that `server` runs. `expired` means that the confirmation timeout has expired on that
    server.
    """
    if target.unconfirmed is not None and expired:
        return target.unconfirmed.previous
    if target.early is not None and target.prepared is not None and is_early(target, server, site):
        return target.prepared
    return target.active


def is_early(target: objects.Target, server: names.ServerId, site: names.SiteName) -> bool:
    """Return whether the target lets this server run the prepared revision before its activation."""
    early = target.early
    if early is None or target.prepared is None:
        return False
    if site in early.sites or server in early.servers:
        return True
    return early.below > 0 and position(target.generation, target.prepared.revision, server) < early.below


def others(target: objects.Target) -> tuple[objects.Pointer, ...]:
    """Return the revisions other than the active one that a server may have to run."""
    previous = None if target.unconfirmed is None else target.unconfirmed.previous
    return tuple(pointer for pointer in (target.prepared, previous) if pointer is not None)


def named(target: objects.Target, digest: str) -> objects.Pointer | None:
    """Return the revision among `others(target)` that has this digest, if any."""
    return next((pointer for pointer in others(target) if pointer.digest == digest), None)


def version(target: objects.Target, pointer: objects.Pointer) -> names.Version:
    """Return the version of one of the target's revisions."""
    return names.Version(target.generation, pointer.revision)


def position(generation: int, revision: int, server: names.ServerId) -> int:
    """Return a server's rank in a staged rollout, from 0 to 2^32 - 1. Each prepared revision orders the servers
    differently.
    """
    digest = hashlib.sha256(f"{generation}.{revision}/{server}".encode()).digest()
    return int.from_bytes(digest[:4], "big")


def share(generation: int, revision: int, servers: Collection[names.ServerId], count: int) -> int:
    """Return the value of `Early.below` with which exactly `count` of `servers` run the prepared revision.

    One extra server is selected if it has the same position as the last one. With 10,000 servers, that happens
    about once in 400,000 times.
    """
    if count <= 0:
        return 0
    if count >= len(servers):
        return POSITIONS
    return sorted(position(generation, revision, server) for server in servers)[count - 1] + 1
