"""Collects the acks of a site relay's servers, and reports them to the coordinator in batches (roll-ups).

`Table` has one row for each server that is or was connected to the relay. A row holds the server's latest ack,
which is the ack with the highest (boot, seq). The rows describe states, not events. The table is kept only in
memory. After the relay restarts, the children's hellos refill the table, and a new parent receives the whole table.

The parent builds its copy of the table from the last full roll-up and the roll-ups that follow it.

Invariants:

- The parent's copy contains only acks that have been in the table. This holds even while some roll-ups are still in
  transit.
- When no change is waiting to be sent, the parent's copy equals the table.
"""

from collections.abc import Iterable, Mapping

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.protocol import ack_bounds, messages, split_acks

_ROW_BYTES = 4 * limits.DETAIL_CHARACTERS + 256  # UTF-8 needs up to four bytes per character
_FULL_ROW_BYTES = _ROW_BYTES + limits.ACK_ROLES * (_ROW_BYTES + ack_bounds.REFERENCE_BYTES)
_OWN_ROW_BYTES = 256  # the size of an expanded row, excluding the shared part of its ack
_READY, _OK = messages.Level.READY, messages.Outcome.OK
_Piece = tuple[tuple[messages.Row, ...], tuple[messages.Group, ...]]
_Entry = messages.Row | messages.SplitAck
"""One server's entry in the table. For a connected server without a warning, the entry is only the ack, in its
compact form (`split_acks`). For any other server, it is a full row.
"""


class Table:
    """A site relay's table of the connection state and latest ack of each server. It also tracks which changes have
    not been reported to the coordinator yet.
    """

    def __init__(self) -> None:
        self._entries: dict[names.ServerId, _Entry] = {}
        self._with_warning: set[names.ServerId] = set()
        self._claims: dict[names.ServerId, messages.Claim] = {}
        self._new_claims: dict[names.ServerId, messages.Claim] = {}
        self.seq = 0
        self._changed: dict[names.ServerId, _Entry] = {}
        self.deadline: float | None = None
        """The latest time by which `flush` must be called."""
        self._full = True
        self._warning = ""
        """A problem of the relay itself, reported with each of its servers."""

    @property
    def rows(self) -> dict[names.ServerId, messages.Row]:
        """Return a copy of the table's rows, one for each server."""
        return {server: _expand_to_row(server, entry) for server, entry in self._entries.items()}

    def row(self, server: names.ServerId) -> messages.Row | None:
        """Return the row of one server, or None if the server has never contacted the relay."""
        entry = self._entries.get(server)
        return None if entry is None else _expand_to_row(server, entry)

    def set_relay_warning(self, remark: str, now: float) -> None:
        """Set a warning about the site relay itself. The relay reports this warning for each of its connected
        servers. An empty string clears the warning.
        """
        if remark != self._warning:
            self._warning = remark
            self.schedule_full_report(now)

    def record_refusal(self, server: names.ServerId, reason: str, now: float) -> None:
        """Record that the server's connection attempt was denied."""
        previous = self.row(server)
        if previous is None or not previous.linked:
            self._put(messages.Row(server, False, None if previous is None else previous.ack, reason), now)

    def record_connect(
        self, server: names.ServerId, ack: messages.AckState | None, now: float, remark: str = ""
    ) -> None:
        """Record that a server has connected. `ack` comes from the server's hello, and replaces the server's
        previous ack.
        """
        self._put(messages.Row(server, True, ack, remark), now)

    def record_claim(self, server: names.ServerId, claim: messages.Claim) -> None:
        """Record the machine of a server that `record_connect` has just recorded."""
        self._claims[server] = self._new_claims[server] = claim

    def set_warning(self, server: names.ServerId, remark: str, now: float) -> None:
        """Update the warning that the relay reports about a server's connection, such as an expired certificate."""
        previous = self.row(server)
        if previous is not None and previous.linked:
            self._put(messages.Row(server, True, previous.ack, remark), now)

    def record_disconnect(self, server: names.ServerId, now: float) -> None:
        """Record that the server has disconnected. Its last ack is kept."""
        self._claims.pop(server, None)
        self._new_claims.pop(server, None)
        previous = self.row(server)
        if previous is not None:
            self._put(messages.Row(server, False, previous.ack), now)

    def record_acks(
        self, acks: Iterable[tuple[names.ServerId, messages.AckState]], since: float, awaited: int = 0
    ) -> None:
        """Record the servers' new acks, and schedule a report to the coordinator. `since` is the arrival time of
        the first ack, and `awaited` is the number of servers that have not finished the rollout.

        If many servers have not finished, acks that report only progress are batched for longer. Acks that report a
        problem never get this extra delay.
        """
        rows, changed, row, any_changed = self._entries, self._changed, messages.Row, False
        progress_only = awaited >= limits.ROLLUP_MANY
        for server, ack in acks:
            previous = self.row(server)
            progress_only = progress_only and _is_progress(previous, ack)
            if previous is None:
                new = row(server, True, ack)
            elif previous.ack is None or ack.epoch > previous.ack.epoch:
                new = row(server, True, ack, previous.remark)
            elif not previous.linked:
                new = row(server, True, previous.ack, previous.remark)
            else:
                continue
            rows[server] = changed[server] = new
            any_changed = True
        if any_changed:
            self._schedule_report_by(since + (limits.ROLLUP_PROGRESS_S if progress_only else limits.ROLLUP_FLUSH_S))

    def record_group(
        self,
        shared: messages.AckState,
        acks: Mapping[names.ServerId, messages.SplitAck],
        since: float,
        awaited: int = 0,
    ) -> None:
        """Record the acks of healthy servers that report the same progress (`shared`), and schedule a report as
        `record_acks` does. The caller must have checked that each ack is newer than the server's previous ack.
        """
        progress_only = awaited >= limits.ROLLUP_MANY and (
            shared.level >= _READY or all(_is_progress(self._entries.get(server), shared) for server in acks)
        )
        if remarked := sorted(acks.keys() & self._with_warning):
            acks = dict(acks)
            self.record_acks([(server, split_acks.join(acks.pop(server))) for server in remarked], since, awaited)
        self._entries.update(acks)
        self._changed.update(acks)
        self._schedule_report_by(since + (limits.ROLLUP_PROGRESS_S if progress_only else limits.ROLLUP_FLUSH_S))

    def _put(self, row: messages.Row, now: float) -> None:
        if self.row(row.server) != row:
            self._replace(row, now)

    def _replace(self, row: messages.Row, now: float) -> None:
        self._entries[row.server] = self._changed[row.server] = row
        if row.remark:
            self._with_warning.add(row.server)
        else:
            self._with_warning.discard(row.server)
        self._schedule_report_by(now + limits.ROLLUP_FLUSH_S)

    def _schedule_report_by(self, due: float) -> None:
        if self.deadline is None or due < self.deadline:
            self.deadline = due

    def schedule_full_report(self, now: float) -> None:
        """Schedule an immediate report of the whole table. This is needed for a new parent, or for a parent that
        has missed a report.
        """
        self._full = True
        self.deadline = now

    def cancel_report(self) -> None:
        """Cancel the scheduled report, because the relay is not connected to the coordinator. The whole table is
        sent after the relay has reconnected.
        """
        self.deadline = None

    def is_due(self, now: float, *, answered: bool) -> bool:
        """Return whether it is time to report to the coordinator.

        Set `answered` if every connected server has finished with the newest revision. Pending changes are then due
        immediately.
        """
        return self.deadline is not None and (answered or now >= self.deadline)

    def flush(self, now: float, *, answered: bool) -> tuple[messages.Rollup, ...]:
        """Return the reports (roll-ups) that are due to be sent to the coordinator."""
        if not self.is_due(now, answered=answered):
            return ()
        entries = self._entries if self._full else self._changed
        if self._warning:
            entries = {
                server: self._with_relay_warning(_expand_to_row(server, entry)) for server, entry in entries.items()
            }
        rollups, claims = [], self._claims if self._full else self._new_claims
        for number, piece in enumerate(_split_into_reports(entries)):
            self.seq += 1
            listed = {server: claims[server] for server in _servers(piece) if server in claims} if claims else {}
            rollups.append(messages.Rollup(self.seq, self._full and number == 0, *piece, listed))
        self._new_claims.clear()
        self._changed.clear()
        self._full, self.deadline = False, None
        return tuple(rollups)

    def _with_relay_warning(self, row: messages.Row) -> messages.Row:
        if not row.linked:
            return row
        warning = "; ".join(part for part in (row.remark, self._warning) if part)
        return messages.Row(row.server, True, row.ack, warning[: limits.DETAIL_CHARACTERS])


def _servers(piece: _Piece) -> list[names.ServerId]:
    rows, groups = piece
    return [*(row.server for row in rows), *(server for group in groups for server in group.servers)]


def _expand_to_row(server: names.ServerId, entry: _Entry) -> messages.Row:
    return entry if isinstance(entry, messages.Row) else messages.Row(server, True, split_acks.join(entry))


def _is_progress(previous: _Entry | None, ack: messages.AckState) -> bool:
    """Return whether an ack reports no problem, and shows that the server is ready or has progressed since its
    `previous` ack.
    """
    if ack.outcome is not _OK or ack.code:
        return False
    if previous is None or ack.level >= _READY:
        return True
    before = previous.shared if isinstance(previous, messages.SplitAck) else previous.ack
    return before is None or ack.version != before.version or ack.level > before.level


def _split_into_reports(entries: Mapping[names.ServerId, _Entry]) -> list[_Piece]:
    """Split the table's entries into one or more reports. Each report fits into one frame, even if every server's
    ack has a detail text of the maximum length.
    """
    rows, groups = _group_entries(entries.items())
    servers_with_roles, budget_bytes = (
        {row.server for row in rows if row.ack is not None and row.ack.roles},
        limits.FRAME_BYTES // 2,
    )
    group_bytes = sum(len(group.servers) * (_OWN_ROW_BYTES + _size(group.shared)) for group in groups)
    extra_bytes = {row.server: _size(row.ack) for row in rows if row.ack is not None and row.ack.applications}
    group_bytes += sum(extra_bytes.values())
    if group_bytes + len(rows) * _ROW_BYTES + len(servers_with_roles) * _FULL_ROW_BYTES <= budget_bytes:
        return [(rows, groups)]
    pieces: list[list[tuple[names.ServerId, _Entry]]] = [[]]
    size = 0
    for server, entry in entries.items():
        row_bytes = _FULL_ROW_BYTES if server in servers_with_roles else _ROW_BYTES
        if (ack := entry.shared if isinstance(entry, messages.SplitAck) else entry.ack) and ack.applications:
            row_bytes = _ROW_BYTES + _size(ack)
        size += row_bytes
        if pieces[-1] and size > budget_bytes:
            pieces.append([])
            size = row_bytes
        pieces[-1].append((server, entry))
    return [_group_entries(piece) for piece in pieces]


def _size(ack: messages.AckState) -> int:
    return len(msgspec.msgpack.encode(ack))


def _group_entries(entries: Iterable[tuple[names.ServerId, _Entry]]) -> _Piece:
    """Build the content of a site relay's report to the coordinator. Servers that report the same progress form a
    group, and every other server gets its own row.

    Ready servers come last. The coordinator therefore sees any regression before it can conclude that the rollout
    is complete.
    """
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
    sorted_groups = [messages.Group(tuple(members), ack, b"".join(members.values())) for ack, members in groups.items()]
    sorted_groups.sort(key=lambda group: group.shared.level)
    return tuple(rows), tuple(sorted_groups)
