"""Answers the turns in the reports to the coordinator, from its table of reports. The module is pure.

The table is the only record of a grant, so a new leader grants nothing until every holder must have reported.
"""

import msgspec

from tiercast.api import readers
from tiercast_core.propagation.keys import reader_table, turns

_UNKNOWN = readers.TurnDecision(reason="the coordinator has too many programs to know its replicas")


def answer(
    table: reader_table.Table, account: str, ack: readers.Ack, now: float, *, is_collecting: bool, canary_s: float = 0.0
) -> readers.Acked:
    """Respond to a report with a turn, which the table has just received. For `canary_s`, see `turns.decide`."""
    assert ack.turn is not None
    key = account, ack.prefix, ack.id
    own = table.by_folder.get(ack.prefix, {}).get(key)
    if own is None or own.replicas is None or own.ack.number != ack.number:  # it has ended, is dropped or is delayed
        return readers.Acked(next_s=turns.REPORT_S, turn=_UNKNOWN)
    acked = own.replicas.answer(key, ack.turn, now, is_collecting=is_collecting, canary_s=canary_s)
    if acked.turn and acked.turn.is_granted:
        own.ack = msgspec.structs.replace(own.ack, turn=msgspec.structs.replace(ack.turn, phase="holding"))
    return acked
