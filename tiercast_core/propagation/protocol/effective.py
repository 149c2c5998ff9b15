"""Decides which revision a server runs, given the signed target. The coordinator, the server agents and the worker
processes all use this logic, which does no I/O.

Every server runs the active revision, with these exceptions:

- During a staged rollout, the servers in `Target.early` run the prepared revision.
- If `Target.unconfirmed` is set, each server reverts to the previous revision when its confirmation timeout
  expires.
- If `Target.restart_policy` is set, a server may keep its revision until the conditions of its restart are met (see
  `restarts`). In the meantime, it may run one of `Target.earlier_revisions`. The server agent makes both decisions.

Invariants:

- Raising `EarlyServers.below` never moves a server back to the active revision.
- If a target has neither `early` nor `unconfirmed`, this module selects the active revision for every server.
"""

import hashlib
from collections.abc import Mapping

import msgspec

from tiercast_core import names
from tiercast_core.propagation.protocol import objects

POSITIONS = 1 << 32
"""The exclusive upper limit of the hash values that `position` returns. A staged rollout with this threshold
(`EarlyServers.below`) selects all servers.
"""


class ConfirmationStart(msgspec.Struct, frozen=True, array_like=True):
    """The time at which a server accepted an unconfirmed revision. The confirmation timeout runs from this time.
    The server stores the record durably.
    """

    version: names.Version
    machine: str
    """The kernel's `boot_id`, which identifies the boot during which `at` was measured."""
    at: float
    """The time of acceptance, in seconds on the monotonic clock."""


class ConfirmationDeadline(msgspec.Struct, frozen=True, array_like=True):
    """The time by which a server must leave the unconfirmed revisions after `previous`, up to `newest`."""

    previous: names.Version
    newest: names.Version
    at: float
    """The time in seconds on the monotonic clock of the boot that `ConfirmationStart` names."""


class KeptApplications(msgspec.Struct, frozen=True, array_like=True):
    """The revision that some applications run. The other fields are those of `KeptRevision`."""

    names: tuple[str, ...]
    signed: tuple[bytes, ...]
    runs: objects.RevisionPointer | None
    roles_from: int
    is_guess: bool


class KeptRevision(msgspec.Struct, frozen=True, array_like=True):
    """Records which revision a server runs while its updates are restricted to a maintenance window. The server
    stores this record durably, so that a reboot does not start the newer revision early.
    """

    under: names.Serial
    """The serial number of the newest target for which this record is valid."""
    signed: tuple[bytes, ...]
    """The signed target and revision record that the server's worker processes are currently using."""
    runs: objects.RevisionPointer | None
    """The revision that the server runs, if it is not the active revision of the target in `signed`."""
    roles_from: int = 0
    """The revision whose roles the server still runs, if it has since taken only revisions that change none of them and
    that may be taken back. Otherwise, it is 0.
    """
    is_guess: bool = False
    """Whether the server has started this revision without knowing which revision its site runs."""
    applications: tuple[KeptApplications, ...] = ()
    """The applications other than `default`, which the fields above describe."""
    owners: Mapping[names.RoleName, str] = {}
    """The application of each role of the server, by the role's identity. The active document may lack the role."""
    undone: tuple[ConfirmationDeadline, ...] = ()
    """The deadlines of the unconfirmed revisions that the coordinator has undone, and that the server may still run."""


def running_revision(
    target: objects.Target, server: names.ServerId, site: names.SiteName, *, expired: bool = False
) -> objects.RevisionPointer:
    """Return the revision that `server` runs. `expired` means that the confirmation timeout has expired on that
    server.
    """
    if target.unconfirmed is not None and expired:
        return target.unconfirmed.previous
    if target.early is not None and target.prepared is not None and is_reached_by_staged_rollout(target, server, site):
        return target.prepared
    return target.active


def is_reached_by_staged_rollout(target: objects.Target, server: names.ServerId, site: names.SiteName) -> bool:
    """Return whether a staged rollout has reached this server, so that it runs the prepared revision before that
    revision is activated.
    """
    early = target.early
    if early is None or target.prepared is None:
        return False
    if site in early.sites or server in early.servers:
        return True
    revision = early.hashed_with or target.prepared.revision
    return early.below > 0 and position(target.generation, revision, server) < early.below


def earlier_revisions(
    target: objects.Target, site: names.SiteName | None = None
) -> tuple[objects.RevisionPointer, ...]:
    """Return the earlier revisions that a target names for a site, or for any site."""
    return tuple(one.pointer for one in target.earlier_revisions if site is None or site in one.sites)


def other_revisions(target: objects.Target, site: names.SiteName | None = None) -> tuple[objects.RevisionPointer, ...]:
    """Return the non-active revisions that a server of a site, or of any site, may have to run:

    - The prepared revision.
    - The previous revision, to which the server reverts if the active revision is not confirmed.
    - The earlier revisions that the target names.
    """
    previous = None if target.unconfirmed is None else target.unconfirmed.previous
    return (*filter(None, (target.prepared, previous)), *earlier_revisions(target, site))


def find_by_digest(target: objects.Target, digest: str, revision: int = 0) -> objects.RevisionPointer | None:
    """Look up a revision by its digest among the target's non-active revisions (see `other_revisions`). Return None if
    there is no match. `revision` chooses between revisions that have the same document.
    """
    matching = (pointer for pointer in other_revisions(target) if pointer.digest == digest)
    return next((pointer for pointer in matching if revision in {0, pointer.revision}), None)


def version(target: objects.Target, pointer: objects.RevisionPointer) -> names.Version:
    """Return the full version (generation and revision number) of a revision to which the target refers."""
    return names.Version(target.generation, pointer.revision)


def position(generation: int, revision: int, server: names.ServerId) -> int:
    """Return the hash value, from 0 to 2^32 - 1, that determines how early a staged rollout reaches a server. Each
    prepared revision orders the servers differently.
    """
    digest = hashlib.sha256(f"{generation}.{revision}/{server}".encode()).digest()
    return int.from_bytes(digest[:4], "big")
