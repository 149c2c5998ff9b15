"""Detects and reports that a Raft group has lost entries that it had acknowledged. This module does no I/O.

A group loses entries if the disks of a majority return to an older state, for example when machines are restored
from old backups. The loss shows when a member reconnects with entries that the other members lack, or when a server
has seen a log position that the group lacks.

Invariant: a member that is merely behind never reports a loss. An entry counts as lost only if it is still missing
after a read barrier.
"""

import hashlib
from collections.abc import Iterable, Mapping

from coordinator.store import port
from coordinator.store.backends.raft import catching_up, core, log, messages
from coordinator.store.backends.raft.disk import journal
from tiercast import errors

GROUP_CHARACTERS = 12


def recovery_error() -> errors.NeedsRecoveryError:
    """Return the error with which this member rejects every request after the other members have lost data. The
    error applies if this member still has the committed entries that the others lost.
    """
    return errors.NeedsRecoveryError(
        "the other store members have lost acknowledged changes; this member still has the changes "
        "and will not discard them",
        hint="on this server, run `tiercast store recover` to restore the changes, or `tiercast "
        "store rejoin` to discard them",
    )


def find_missing(
    raft_core: core.Core, log_summaries: Mapping[str, messages.LogSummary], seen: Iterable[port.CommitPoint]
) -> tuple[str, ...]:
    """Look for committed entries that are missing from this member's log, and return messages for the operator.

    There are two sources of evidence:

    - `log_summaries` holds the log summaries of the other members. One message is returned for each member that has a
      missing entry.
    - `seen` holds the log positions that Tiercast servers have recorded. One message is returned if any of these
      positions is missing.
    """
    losses = [
        f"store member {other} still has some acknowledged changes, but the other members have lost them"
        for other, summary in log_summaries.items()
        if raft_core.is_missing(summary.committed)
    ]
    if any(raft_core.is_missing(log.Position(one.index, one.term)) for one in seen):
        losses.append("servers have seen a newer store than this one, so the store has lost acknowledged writes")
    return tuple(losses)


def alarms(raft_core: core.Core, lost: tuple[str, ...]) -> tuple[str, ...]:
    """Return this member's data-loss alarms for `tiercast store status`. `lost` lists the losses that have been
    proven.
    """
    own = ((recovery_error().message,) if raft_core.is_isolated else ()) + (
        () if raft_core.may_vote else (catching_up.ALARM,)
    )
    if raft_core.awaited_members:
        own += (f"this member cannot catch up until it has heard from {', '.join(raft_core.awaited_members)}",)
    return (*own, *lost)


def group_id(identity: journal.Identity) -> str:
    """Return an id for the Raft group, derived from its member list. A handover or a restore creates a new group,
    and the id keeps the log positions of the two groups apart.
    """
    return hashlib.sha256("\n".join(identity.members).encode()).hexdigest()[:GROUP_CHARACTERS]


def commit_point(raft_core: core.Core, group: str) -> port.CommitPoint:
    """Return this member's commit position in the Raft group with the id `group`. Servers remember the position, so
    that a later loss of data can be detected.
    """
    committed = raft_core.log_summary().committed
    return port.CommitPoint(group, committed.index, committed.term)
