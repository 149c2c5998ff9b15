"""Detects and reports that a Raft group has lost entries that it had acknowledged. This module does no I/O.

A group loses entries if the disks of a majority return to an older state, for example when machines are restored
from old backups. The loss shows when a member reconnects with entries that the other members lack, or when a server
has seen a log position that the group lacks.

Invariant: a member that is merely behind never reports a loss. An entry counts as lost only if it is still missing
after a read barrier.
"""

import hashlib
from collections.abc import Iterable, Mapping

from coordinator import errors
from coordinator.store import port
from coordinator.store.backends.raft import catching_up, core, log, messages
from coordinator.store.backends.raft.disk import journal

GROUP_CHARACTERS = 12


def refusal() -> errors.NeedsRecoveryError:
    """Return the error for a member that has committed entries that the other members have lost. Such a member
    rejects every request with this error.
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
    """Return messages for the operator about entries that were committed but are missing from this member's log.

    There are two sources of evidence. `claims` holds the log summaries of the other members, and yields one message
    for each member that has such an entry. `seen` holds the log positions that Tiercast servers have recorded, and
    yields at most one message.
    """
    losses = [
        f"store member {other} has acknowledged changes that the other members have lost"
        for other, claim in claims.items()
        if held.lacks(claim.committed)
    ]
    if any(held.lacks(log.Position(one.index, one.term)) for one in seen):
        losses.append(
            "servers have seen a newer store than this one, so the store has lost acknowledged writes"
        )
    return tuple(losses)


def alarms(held: core.Core, lost: tuple[str, ...]) -> tuple[str, ...]:
    """Return this member's data-loss alarms for `tiercast store status`. `lost` lists the losses that have been
    proven.
    """
    own = ((refusal().message,) if held.outvoted else ()) + (() if held.votes else (catching_up.TOLD,))
    return (*own, *lost)


def group(identity: journal.Identity) -> str:
    """Return an id for the Raft group, derived from its member list. The id distinguishes the group's log positions
    from those of a group that a later handover or restore creates.
    """
    return hashlib.sha256("\n".join(identity.members).encode()).hexdigest()[:GROUP_CHARACTERS]


def point(held: core.Core, of: str) -> port.Point:
    """Return this member's commit position in the Raft group with the id `of`. Servers remember the position, so
    that a later loss of data can be detected.
    """
    committed = held.claim().committed
    return port.Point(of, committed.index, committed.term)
