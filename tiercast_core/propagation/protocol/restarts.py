"""Works out the conditions under which a server may restart its roles, from the pending changes in the signed target.
The coordinator and the server agents both use this logic, which does no I/O.

A server runs one whole revision, so it starts all the changes that it owes in one restart. The conditions of those
changes are therefore combined:

- The newest change that sets or overrides a maintenance window decides the window.
- The highest `keep` applies, unless a newer change restarts its servers together.

An urgent change does not wait for a later one. The server starts the urgent change's own revision first; see
`postponed_fix`.
"""

import enum
import functools
import itertools
import zlib
from collections.abc import Collection, Iterable, Sequence

import msgspec

from tiercast_core import names
from tiercast_core.document import maintenance_windows, model
from tiercast_core.propagation.protocol import messages, objects

PLANNED, IMMEDIATE, URGENT, REVERT = "", "immediate", "urgent", "revert"
"""The kinds of change (`Conditions.kind`):

- A planned change waits for its own window or, if it has none, for the window of an earlier change.
- An immediate change ignores the windows of earlier changes.
- An urgent change or a rollback also passes a paused rollout, and replaces a failed replica without waiting.
- An abort or an automatic revert is urgent on the servers that have started the reverted change. It passes a freeze
  too.
"""
DOCUMENT = "document"
"""The value of `Conditions.period` that stands for the window which the document sets for the server's site."""
POSTPONES = "postpones its restart"
"""The phrase with which an ack's detail says that a program's `restart_when` check delays the restart."""


class Reason(enum.StrEnum):
    """Why a server may not restart yet, in the order in which `restart_gate.may_restart` checks the conditions."""

    FREEZE = "freeze"
    WINDOW = "window"
    DOWNLOAD = "download"
    ROLLOUT = "rollout"
    """The rollout is paused, or has stopped after a failure."""
    TURN = "turn"
    BUSY = "busy"
    SECRET = "secret"  # noqa: S105 not a password
    """Another server of the site must get ready for the new version of a shared secret, or must switch to it first."""
    KEEP = "keep"
    DATA = "data"
    """The revision would drop the only current copy of a program's data. The server checks this after the gate."""
    CONFLICT = "conflict"
    """A role needs a port or a name that a role of another application still uses. The server checks this last."""


_REASONS = {reason.value: reason for reason in Reason}


def combine_conditions(changes: Iterable[objects.RestartConditions]) -> objects.RestartConditions | None:
    """Return the conditions of a restart that starts all these changes, which are given oldest first. Return None if
    there is no change.
    """
    listed = list(changes)
    return functools.reduce(_merge_conditions, listed) if listed else None


def _merge_conditions(older: objects.RestartConditions, newer: objects.RestartConditions) -> objects.RestartConditions:
    strictest = newer if newer.together or newer.keep >= older.keep else older
    return objects.RestartConditions(
        newer.period if decides_window(newer) else older.period,
        strictest.keep,
        strictest.keep_per,
        older.kind if newer.kind == REVERT else newer.kind,
        newer.together or (older.together and not newer.keep),
        newer.forced,
        newer.overdue and not older.period,
        newer.ignores_offline or older.ignores_offline,
        newer.rotates or older.rotates,
    )


def decides_window(change: objects.RestartConditions) -> bool:
    """Return whether a change sets or overrides the maintenance window, instead of inheriting an earlier one."""
    return bool(change.period) or change.kind not in {PLANNED, REVERT}


def applies_to_switch(change: objects.PendingChange, runs: int, wanted: int) -> bool:
    """Return whether a pending change sets conditions for the switch from the revision `runs` to the
    revision `wanted`.
    """
    return change.revision == runs if change.withdrawn else runs < change.revision <= wanted


def conditions(
    restart_policy: objects.RestartPolicy,
    servers: Collection[names.ServerName],
    server: names.ServerName,
    runs: int,
    wanted: int,
) -> objects.RestartConditions | None:
    """Return the conditions under which a server may switch from the revision `runs` to the revision `wanted`, or None
    if there are no conditions. `servers` are all servers in the document of the target's active revision.
    """
    if restart_policy.pending is None:
        return restart_policy.conditions_of_0_3 if wanted > runs else None
    changes = (change for change in restart_policy.pending if applies_to_switch(change, runs, wanted))
    return combine_conditions(change.conditions for change in changes_of_server(changes, servers, server))


def changes_of_server(
    changes: Iterable[objects.PendingChange], servers: Collection[names.ServerName], server: names.ServerName
) -> list[objects.PendingChange]:
    """Return the changes that select a server. `servers` are all servers in the document of the active revision."""
    if server not in servers:
        return [change for change in changes if server in change.others]
    index = sum(name < server for name in servers)
    return [change for change in changes if _server_bitmask(change) >> index & 1]


def urgent_prefix_length(changes: Sequence[objects.PendingChange]) -> int:
    """Return the largest number of a server's first changes that would together start as an urgent change, or 0."""
    combined = itertools.accumulate((one.conditions for one in changes), _merge_conditions)
    return max((count for count, owed in enumerate(combined, 1) if overrides_halt(owed)), default=0)


def has_undo(target: objects.Target, revision: int) -> bool:
    """Return whether some server owes an abort or a revert that has withdrawn or followed a revision."""
    changes = (target.restart_policy and target.restart_policy.pending) or ()
    return any(one.conditions.kind == REVERT and one.revision >= revision for one in changes)


def undo_prefix_length(changes: Sequence[objects.PendingChange]) -> int:
    """Return how many of a server's first changes are aborts or reverts, or 0 if no other change follows them."""
    return next((count for count, one in enumerate(changes) if one.conditions.kind != REVERT), 0)


def undo_revision(changes: Sequence[objects.PendingChange]) -> int:
    """Return the revision of an abort or a revert that a server owes before other changes, or 0."""
    count = undo_prefix_length(changes)
    return changes[count - 1].revision if count and not changes[count - 1].withdrawn else 0


def window_delays_return(changes: Sequence[objects.PendingChange]) -> bool:
    """Return whether a canary would keep a withdrawn revision until the window of its later `changes`. If an urgent
    change is among them, the canary leaves the revision with that change instead.
    """
    count, owed = urgent_prefix_length(changes), combine_conditions(one.conditions for one in changes)
    return bool(count and changes[count - 1].withdrawn and owed and owed.period)


def return_before_delay(target: objects.Target, changes: Sequence[objects.PendingChange], site: names.SiteName) -> int:
    """If a canary must leave a withdrawn revision while a freeze or a window delays its later `changes`, return the
    revision that it starts first. Otherwise, return 0.
    """
    count, restart_policy = undo_prefix_length(changes), target.restart_policy
    if not (count and restart_policy):
        return 0
    if not (frozen_until(restart_policy, objects.RestartConditions(), site) or window_delays_return(changes)):
        return 0
    named = (one for one in target.earlier_revisions if site in one.sites)
    return next((one.pointer.revision for one in named if changes[count - 1].revision in one.withdrawn), 0)


def postponed_fix(changes: Sequence[objects.PendingChange], *, is_halted: bool, is_frozen: bool = False) -> int:
    """Return the newest of a server's pending changes that is urgent, but would wait for the window or the halted
    rollout of a later one. Return 0 if there is none. Only an undo passes a freeze.
    """
    if is_frozen and (undo := undo_revision(changes)):
        return undo
    owed = combine_conditions(change.conditions for change in changes)
    if owed is None or overrides_halt(owed) or not (owed.period or is_halted):
        return 0
    count = urgent_prefix_length(changes)
    return changes[count - 1].revision if count and not changes[count - 1].withdrawn else 0


def overdue_conditions(unconfirmed: objects.Unconfirmed) -> objects.RestartConditions | None:
    """Return the conditions under which a server leaves a revision that was not confirmed in time."""
    keep = unconfirmed.keep_on_revert
    revert = objects.RestartConditions("", keep.replicas, keep.per, REVERT, forced=True, overdue=True)
    return revert if keep.replicas else None


def maintenance_window_text(owed: objects.RestartConditions, site: names.SiteName, *documents: model.Document) -> str:
    """Return the text of a restart's maintenance window, or an empty string. If the conditions refer to the document,
    the first of `documents` that sets a window for the site decides.
    """
    if owed.period != DOCUMENT:
        return owed.period
    return next(filter(None, (maintenance_windows.of_site(document, site) for document in documents)), "")


def overrides_halt(owed: objects.RestartConditions) -> bool:
    """Return whether a restart goes ahead although a rollout is paused or has stopped."""
    return owed.kind in {URGENT, REVERT} and not owed.period


def awaits_offline_replicas(owed: objects.RestartConditions) -> bool:
    """Return whether a restart waits for the offline replicas of its site."""
    return not (owed.ignores_offline or owed.kind == REVERT)


def frozen_until(restart_policy: objects.RestartPolicy, owed: objects.RestartConditions, site: names.SiteName) -> float:
    """Return the Unix time until which a freeze delays a restart at a site, or 0."""
    freezes = () if owed.kind == REVERT else restart_policy.frozen
    return max((freeze.until for freeze in freezes if not freeze.sites or site in freeze.sites), default=0.0)


def awaited_revision(ack: messages.AckState) -> int:
    """Return the revision that a server is waiting to start, or 0."""
    return ack.awaited_revision if ack.code in messages.DEFERRING else 0


def wait_reason(ack: messages.AckState) -> Reason | None:
    """Return why a server is waiting to start a revision, or None if it is not waiting. The ack's code stands in for a
    reason that this version does not know.
    """
    if ack.code not in messages.DEFERRING:
        return None
    by_code = {messages.REPLICAS_DOWN: Reason.KEEP, messages.WINDOW_CLOSED: Reason.WINDOW}
    return _REASONS.get(ack.wait_reason) or by_code.get(ack.code, Reason.TURN)


def with_servers(
    change: objects.PendingChange, servers: Collection[names.ServerName], ordered: Sequence[names.ServerName]
) -> objects.PendingChange:
    """Return a copy of a pending change that selects `servers`. `ordered` lists the servers of the active document in
    sorted order.
    """
    digits = "".join("1" if name in servers else "0" for name in reversed(ordered))
    bitmap = int(digits or "0", 2).to_bytes(len(ordered) // 8 + 1, "little")
    others = tuple(sorted(set(servers).difference(ordered)))
    return msgspec.structs.replace(change, listed=zlib.compress(bitmap), others=others)


def selected_servers(change: objects.PendingChange, ordered: Sequence[names.ServerName]) -> frozenset[names.ServerName]:
    """Return the servers that a pending change selects. This is the inverse of `with_servers`."""
    digits = reversed(f"{_server_bitmask(change):b}")
    listed = (name for name, digit in zip(ordered, digits, strict=False) if digit == "1")
    return frozenset((*listed, *change.others))


def _server_bitmask(change: objects.PendingChange) -> int:
    return int.from_bytes(zlib.decompress(change.listed), "little") if change.listed else 0
