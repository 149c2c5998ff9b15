"""Detects and reports that a Raft group has lost entries that it had acknowledged. This module does no I/O.

That happens if the disks of a majority return to an older state, for example when machines are restored from old
backups. The evidence is a member that returns with entries that the others lack, or a log position that was seen
elsewhere.

Invariant: a member that is merely behind never reports a loss. Only an entry that is still missing after a read
barrier counts as lost.
"""

import hashlib
from collections.abc import Iterable, Mapping

from coordinator import errors
from coordinator.store import port
from coordinator.store.backends.raft import catching_up, core, log, messages
from coordinator.store.backends.raft.disk import journal

GROUP_CHARACTERS = 12


def refusal() -> errors.NeedsRecoveryError:
    """Return the error with which a member rejects every request if it has committed entries that the other
    members lost.
    """
    return errors.NeedsRecoveryError(
        "this store member has acknowledged changes that the other members have lost, and it will "
        "not discard those changes",
        hint="on this server, run `tiercast store recover` to restore the changes, or `tiercast "
        "store rejoin` to discard them",
    )


def missing(
    held: core.Core, claims: Mapping[str, messages.Claim], seen: Iterable[port.Point]
) -> tuple[str, ...]:
    """Return messages about committed entries that are missing from this member's log.

    There is one message for each other member that knows of such entries. There is one more if the Tiercast
    servers have seen a log position that is missing.
    """
    found = [
        f"store member {other} has acknowledged changes that the other members have lost"
        for other, said in claims.items()
        if held.lacks(said.committed)
    ]
    if any(held.lacks(log.Position(one.index, one.term)) for one in seen):
        found.append(
            "servers have seen a newer store than this one, so the store has lost acknowledged writes"
        )
    return tuple(found)


def alarms(held: core.Core, lost: tuple[str, ...]) -> tuple[str, ...]:
    """Return this member's data-loss alarms for `tiercast store status`. `lost` lists the losses that have been
    proven.
    """
    own = ((refusal().message,) if held.outvoted else ()) + (() if held.votes else (catching_up.TOLD,))
    return (*own, *lost)


def group(identity: journal.Identity) -> str:
    """Return an id for this group, which distinguishes its log positions from those after a handover or a
    restore.
    """
    return hashlib.sha256("\n".join(identity.members).encode()).hexdigest()[:GROUP_CHARACTERS]


def point(held: core.Core, of: str) -> port.Point:
    """Return this member's commit position, which servers remember so that a later data loss can be detected."""
    said = held.claim().committed
    return port.Point(of, said.index, said.term)
