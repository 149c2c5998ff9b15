"""The acks of an IC's servers, reported to MIC as state, not as events.

`Table` has a row per server that is or was linked to the IC, with its greatest ack by (boot, seq). It is in memory
only: after a restart the children's hellos fill it again, and a new parent gets the whole table. Law: the parent's
copy, built from any prefix of the roll-ups since the last full one, never contains an ack that the table did not
contain; once `flush` returns nothing, the copy equals the table.
"""

from collections.abc import Iterable

from coordinator import limits, names
from coordinator.propagation.protocol import messages

_ROW_BYTES = 4 * limits.DETAIL_CHARACTERS + 256  # UTF-8 takes up to four bytes a character
_FULL_ROW_BYTES = (limits.ACK_ROLES + 1) * _ROW_BYTES
_READY, _OK = messages.Level.READY, messages.Outcome.OK


class Table:
    """The rows, and those that are not reported yet."""

    def __init__(self) -> None:
        self.rows: dict[names.ServerId, messages.Row] = {}
        self.seq = 0
        self._changed: dict[names.ServerId, messages.Row] = {}
        self.deadline: float | None = None
        """When `flush` is due at the latest."""
        self._full = True
        self._remark = ""
        """A problem of the relay itself, reported with each of its servers."""

    def note(self, remark: str, now: float) -> None:
        """Set the relay's own problem, which is reported with each of its servers; empty where there is none."""
        if remark != self._remark:
            self._remark = remark
            self.tell_all(now)

    def refused(self, server: names.ServerId, reason: str, now: float) -> None:
        """The server tried to connect and was refused."""
        held = self.rows.get(server)
        if held is None or not held.linked:
            self._put(messages.Row(server, False, None if held is None else held.ack, reason), now)

    def linked(
        self, server: names.ServerId, ack: messages.AckState | None, now: float, remark: str = ""
    ) -> None:
        """The server has connected; the `ack` of its hello replaces the former one."""
        self._put(messages.Row(server, True, ack, remark), now)

    def remarked(self, server: names.ServerId, remark: str, now: float) -> None:
        """The remark about its link has changed."""
        held = self.rows.get(server)
        if held is not None and held.linked:
            self._put(messages.Row(server, True, held.ack, remark), now)

    def unlinked(self, server: names.ServerId, now: float) -> None:
        """The server has disconnected; its last ack stays."""
        held = self.rows.get(server)
        if held is not None:
            self._put(messages.Row(server, False, held.ack), now)

    def take_acks(
        self, acks: Iterable[tuple[names.ServerId, messages.AckState]], since: float, awaited: int = 0
    ) -> None:
        """Servers have sent newer acks; the first has waited since then. With many others `awaited`, progress waits longer
        for them; trouble never does.
        """
        rows, changed, row, any_changed = self.rows, self._changed, messages.Row, False
        calm = awaited >= limits.ROLLUP_MANY
        for server, ack in acks:
            held = rows.get(server)
            calm = calm and _is_progress(held, ack)
            if held is None:
                new = row(server, True, ack)
            elif held.ack is None or ack.epoch > held.ack.epoch:
                new = row(server, True, ack, held.remark)
            elif not held.linked:
                new = row(server, True, held.ack, held.remark)
            else:
                continue
            rows[server] = changed[server] = new
            any_changed = True
        if any_changed:
            self._flush_by(since + (limits.ROLLUP_PROGRESS_S if calm else limits.ROLLUP_FLUSH_S))

    def _put(self, row: messages.Row, now: float) -> None:
        if self.rows.get(row.server) != row:
            self._replace(row, now)

    def _replace(self, row: messages.Row, now: float) -> None:
        self.rows[row.server] = self._changed[row.server] = row
        self._flush_by(now + limits.ROLLUP_FLUSH_S)

    def _flush_by(self, due: float) -> None:
        if self.deadline is None or due < self.deadline:
            self.deadline = due

    def tell_all(self, now: float) -> None:
        """Report the whole table with the next flush, to a new parent or one that has missed something."""
        self._full = True
        self.deadline = now

    def wait(self) -> None:
        """Without a parent, nothing is due; the next one gets the whole table."""
        self.deadline = None

    def is_due(self, now: float, *, answered: bool) -> bool:
        """Whether `flush` returns something; at once where every live child has answered."""
        return self.deadline is not None and (answered or now >= self.deadline)

    def flush(self, now: float, *, answered: bool) -> tuple[messages.Rollup, ...]:
        """The roll-ups that are due."""
        if not self.is_due(now, answered=answered):
            return ()
        rows = list((self.rows if self._full else self._changed).values())
        if self._remark:
            rows = [self._remarked(row) for row in rows]
        rollups = []
        for number, piece in enumerate(_pieces(rows)):
            self.seq += 1
            rollups.append(messages.Rollup(self.seq, self._full and number == 0, piece))
        self._changed.clear()
        self._full, self.deadline = False, None
        return tuple(rollups)

    def _remarked(self, row: messages.Row) -> messages.Row:
        if not row.linked:
            return row
        remark = "; ".join(part for part in (row.remark, self._remark) if part)
        return messages.Row(row.server, True, row.ack, remark[: limits.DETAIL_CHARACTERS])


def _is_progress(held: messages.Row | None, ack: messages.AckState) -> bool:
    """Whether the server is ready, or has come further than before, and not back."""
    if ack.outcome is not _OK or ack.code:
        return False
    before = None if held is None or ack.level >= _READY else held.ack
    return before is None or ack.version != before.version or ack.level > before.level


def _pieces(rows: list[messages.Row]) -> list[tuple[messages.Row, ...]]:
    """Rows in order, in groups that fit a frame even with the longest details; at least one group."""
    long = [row for row in rows if row.ack is not None and row.ack.roles]
    if len(rows) * _ROW_BYTES + len(long) * _FULL_ROW_BYTES <= limits.FRAME_BYTES // 2:
        return [tuple(rows)]
    pieces: list[list[messages.Row]] = [[]]
    size = 0
    for row in rows:
        size += _ROW_BYTES if row.ack is None or not row.ack.roles else _FULL_ROW_BYTES
        if pieces[-1] and size > limits.FRAME_BYTES // 2:
            pieces.append([])
            size = 0
        pieces[-1].append(row)
    return [tuple(piece) for piece in pieces]
