"""The acks of an IC's servers, reported to MIC as state, not as events.

`Table` has a row per server that is or was linked to the IC, with its greatest ack by (boot, seq). It is in memory
only: after a restart the children's hellos fill it again, and a new parent gets the whole table. Law: the parent's
copy, built from any prefix of the roll-ups since the last full one, never contains an ack that the table did not
contain; once `flush` returns nothing, the copy equals the table.
"""

from collections.abc import Iterable, Mapping

import msgspec

from coordinator import limits, names
from coordinator.propagation.protocol import messages, split_acks

_ROW_BYTES = 4 * limits.DETAIL_CHARACTERS + 256  # UTF-8 takes up to four bytes a character
_FULL_ROW_BYTES = (limits.ACK_ROLES + 1) * _ROW_BYTES
_OWN_ROW_BYTES = 256  # of a whole row, beyond the shared part of its ack
_READY, _OK = messages.Level.READY, messages.Outcome.OK
_Piece = tuple[tuple[messages.Row, ...], tuple[messages.Group, ...]]
_Entry = messages.Row | messages.SplitAck
"""A split ack stands for the row of a linked server without a remark."""


class Table:
    """The rows, and those that are not reported yet."""

    def __init__(self) -> None:
        self._entries: dict[names.ServerId, _Entry] = {}
        self._with_remark: set[names.ServerId] = set()
        self.seq = 0
        self._changed: dict[names.ServerId, _Entry] = {}
        self.deadline: float | None = None
        """When `flush` is due at the latest."""
        self._full = True
        self._remark = ""
        """A problem of the relay itself, reported with each of its servers."""

    @property
    def rows(self) -> dict[names.ServerId, messages.Row]:
        """A copy of all rows."""
        return {server: _whole(server, entry) for server, entry in self._entries.items()}

    def _row(self, server: names.ServerId) -> messages.Row | None:
        entry = self._entries.get(server)
        return None if entry is None else _whole(server, entry)

    def note(self, remark: str, now: float) -> None:
        """Set the relay's own problem, which is reported with each of its servers; empty where there is none."""
        if remark != self._remark:
            self._remark = remark
            self.tell_all(now)

    def refused(self, server: names.ServerId, reason: str, now: float) -> None:
        """The server tried to connect and was refused."""
        held = self._row(server)
        if held is None or not held.linked:
            self._put(messages.Row(server, False, None if held is None else held.ack, reason), now)

    def linked(
        self, server: names.ServerId, ack: messages.AckState | None, now: float, remark: str = ""
    ) -> None:
        """The server has connected; the `ack` of its hello replaces the former one."""
        self._put(messages.Row(server, True, ack, remark), now)

    def remarked(self, server: names.ServerId, remark: str, now: float) -> None:
        """The remark about its link has changed."""
        held = self._row(server)
        if held is not None and held.linked:
            self._put(messages.Row(server, True, held.ack, remark), now)

    def unlinked(self, server: names.ServerId, now: float) -> None:
        """The server has disconnected; its last ack stays."""
        held = self._row(server)
        if held is not None:
            self._put(messages.Row(server, False, held.ack), now)

    def take_acks(
        self, acks: Iterable[tuple[names.ServerId, messages.AckState]], since: float, awaited: int = 0
    ) -> None:
        """Servers have sent newer acks; the first has waited since then. With many others `awaited`, progress waits longer
        for them; trouble never does.
        """
        rows, changed, row, any_changed = self._entries, self._changed, messages.Row, False
        calm = awaited >= limits.ROLLUP_MANY
        for server, ack in acks:
            held = self._row(server)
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

    def take_group(
        self,
        shared: messages.AckState,
        acks: Mapping[names.ServerId, messages.SplitAck],
        since: float,
        awaited: int = 0,
    ) -> None:
        """As `take_acks`, of healthy acks with this shared part. The caller has checked that each is newer."""
        calm = awaited >= limits.ROLLUP_MANY and (
            shared.level >= _READY or all(_is_progress(self._entries.get(server), shared) for server in acks)
        )
        if remarked := sorted(acks.keys() & self._with_remark):
            acks = dict(acks)
            self.take_acks(
                [(server, split_acks.joined(acks.pop(server))) for server in remarked], since, awaited
            )
        self._entries.update(acks)
        self._changed.update(acks)
        self._flush_by(since + (limits.ROLLUP_PROGRESS_S if calm else limits.ROLLUP_FLUSH_S))

    def _put(self, row: messages.Row, now: float) -> None:
        if self._row(row.server) != row:
            self._replace(row, now)

    def _replace(self, row: messages.Row, now: float) -> None:
        self._entries[row.server] = self._changed[row.server] = row
        if row.remark:
            self._with_remark.add(row.server)
        else:
            self._with_remark.discard(row.server)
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
        entries = self._entries if self._full else self._changed
        if self._remark:
            entries = {server: self._remarked(_whole(server, entry)) for server, entry in entries.items()}
        rollups = []
        for number, piece in enumerate(_pieces(entries)):
            self.seq += 1
            rollups.append(messages.Rollup(self.seq, self._full and number == 0, *piece))
        self._changed.clear()
        self._full, self.deadline = False, None
        return tuple(rollups)

    def _remarked(self, row: messages.Row) -> messages.Row:
        if not row.linked:
            return row
        remark = "; ".join(part for part in (row.remark, self._remark) if part)
        return messages.Row(row.server, True, row.ack, remark[: limits.DETAIL_CHARACTERS])


def _whole(server: names.ServerId, entry: _Entry) -> messages.Row:
    return entry if isinstance(entry, messages.Row) else messages.Row(server, True, split_acks.joined(entry))


def _is_progress(held: _Entry | None, ack: messages.AckState) -> bool:
    """Whether the server is ready, or has come further than before, and not back."""
    if ack.outcome is not _OK or ack.code:
        return False
    if held is None or ack.level >= _READY:
        return True
    before = held.shared if isinstance(held, messages.SplitAck) else held.ack
    return before is None or ack.version != before.version or ack.level > before.level


def _pieces(entries: Mapping[names.ServerId, _Entry]) -> list[_Piece]:
    """Entries in pieces that fit a frame even as whole rows with the longest details; at least one piece."""
    rows, groups = _grouped(entries.items())
    long, room = (
        {row.server for row in rows if row.ack is not None and row.ack.roles},
        limits.FRAME_BYTES // 2,
    )
    short = sum(len(group.servers) * (_OWN_ROW_BYTES + _size(group.shared)) for group in groups)
    if short + len(rows) * _ROW_BYTES + len(long) * _FULL_ROW_BYTES <= room:
        return [(rows, groups)]
    pieces: list[list[tuple[names.ServerId, _Entry]]] = [[]]
    size = 0
    for server, entry in entries.items():
        size += _FULL_ROW_BYTES if server in long else _ROW_BYTES
        if pieces[-1] and size > room:
            pieces.append([])
            size = 0
        pieces[-1].append((server, entry))
    return [_grouped(piece) for piece in pieces]


def _size(ack: messages.AckState) -> int:
    return len(msgspec.msgpack.encode(ack))


def _grouped(entries: Iterable[tuple[names.ServerId, _Entry]]) -> _Piece:
    """The rows and groups of a roll-up. Ready servers come last, so that MIC knows of those that fell back by then."""
    rows: list[messages.Row] = []
    groups: dict[messages.AckState, dict[names.ServerId, bytes]] = {}
    shared, split = None, messages.SplitAck
    parts: dict[names.ServerId, bytes] = {}
    for server, entry in entries:
        if not isinstance(entry, split):
            rows.append(entry)
            continue
        if entry.shared is not shared:
            shared, parts = entry.shared, groups.setdefault(entry.shared, {})
        parts[server] = entry.own
    made = [messages.Group(tuple(some), ack, b"".join(some.values())) for ack, some in groups.items()]
    made.sort(key=lambda group: group.shared.level)
    return tuple(rows), tuple(made)
