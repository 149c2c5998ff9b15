"""Answers the turns in the reports to the coordinator, from its table of reports. The module is pure.

Replicas are the processes with the same account, folder and name of their set. The table is the only record of a grant,
so a new leader grants nothing until every holder must have reported.
"""

import math
from collections.abc import Iterator, Sequence

import msgspec

from tiercast.api import readers
from tiercast_core.propagation.keys import reader_table, turns

_COLLECTING = readers.TurnDecision(reason="its turn comes after a new coordinator has collected the replicas' reports")
_UNKNOWN = readers.TurnDecision(reason="the coordinator has too many programs to know its replicas")


def answer(
    table: reader_table.Table, account: str, ack: readers.Ack, now: float, *, is_collecting: bool
) -> readers.Acked:
    """Respond to a report with a turn, which the table has just received."""
    assert ack.turn is not None
    if ack.closed or ack.turn.phase != "asking":
        return readers.Acked(next_s=turns.next_report_s(ack.turn, 1), turn=readers.TurnDecision())
    entries = table.by_folder.get(ack.prefix, {})
    own = entries.get((account, ack.prefix, ack.id))
    if own is None or own.ack.number != ack.number:  # the table is full, or has a later report
        return readers.Acked(next_s=turns.REPORT_S, turn=_UNKNOWN)
    others = [
        (entry, entry.ack.turn)
        for key, entry in entries.items()
        if key[0] == account and entry is not own and entry.ack.turn and entry.ack.turn.name == ack.turn.name
    ]
    decision = turns.decide(ack.turn, list(_to_replicas(others, now)))
    if decision.is_granted and is_collecting:
        decision = _COLLECTING
    elif decision.is_granted:
        own.ack = msgspec.structs.replace(own.ack, turn=msgspec.structs.replace(ack.turn, phase="holding"))
    return readers.Acked(next_s=turns.next_report_s(ack.turn, len(others) + 1), turn=decision)


def _to_replicas(others: Sequence[tuple[reader_table.Entry, readers.Turn]], now: float) -> Iterator[turns.Replica]:
    """Omit a process that has ended if a later one has taken its place."""
    for entry, turn in others:
        ack, is_recent = entry.ack, now < entry.silent_at
        is_reporting = is_recent and not ack.closed
        if is_reporting or not (entry.proven_at < math.inf or _has_successor(entry, turn, others)):
            yield turns.Replica(f"{ack.host} (pid {ack.pid})", turn, now - entry.reported_at, is_reporting, is_recent)


def _has_successor(
    ended: reader_table.Entry, turn: readers.Turn, others: Sequence[tuple[reader_table.Entry, readers.Turn]]
) -> bool:
    """Return whether a replica that started after a holder had vanished has proved the holder's values."""
    return turn.phase == "holding" and any(
        entry.first_reported_at > ended.reported_at and not entry.ack.closed and turns.has_proved(later, turn.wanted)
        for entry, later in others
    )
