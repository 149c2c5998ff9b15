"""Decides what a server sends next in one session with the coordinator.

Invariant: whatever a receipt does not confirm is sent again, from the position in that receipt.
"""

from collections.abc import Container, Iterable
from typing import NamedTuple

from tiercast import errors
from tiercast.api import backlog
from tiercast_core.propagation.outbox import messages, receiving, records

BATCHES_IN_FLIGHT = 3
LEAST_BYTES, MOST_BYTES = 16 * 1024, 512 * 1024
QUICK_S, SLOW_S = 2.0, 5.0  # for a receipt; a broken connection loses the batches in flight
REFUSED_S = 20.0


class ReportedKeysState(NamedTuple):
    """One state of a server's reported keys under one template."""

    values: messages.Values
    stamp: bytes
    version: int
    """Counts the changes since the server agent started."""


class _InFlightBatch(NamedTuple):
    at: float
    template: str = ""
    last: messages.Position = messages.START
    cost_bytes: int = 0
    report: tuple[str, ReportedKeysState] | None = None


def delivered_positions(known: messages.Cursors, stored: messages.Cursors, on_disk: Container[str]) -> dict[str, int]:
    """Return how far each run has been delivered, given what the server has `known` and what the store now has.

    Both list the runs in the order of their delivery, and the store lists only the newest `receiving.RUNS_KEPT`. A run
    that the store lacks counts as delivered only if the server has seen it delivered before the runs that the store
    lists. Any other run was lost in a restore, or has never been sent, like one that was copied from another disk.
    """
    forgotten: dict[str, int] = {}
    if len(stored) >= receiving.RUNS_KEPT:
        for run, number in known.items():
            if run in stored:
                return forgotten | dict(stored)
            if run in on_disk:
                forgotten[run] = number
    return dict(stored)


class Session:
    """The server's side of a session. `receipt` is the newest receipt."""

    def __init__(self, nonce: str, first: messages.Receipt) -> None:
        """Begin with the coordinator's response to `Hello`. Raises `ProtocolError` if it is for another session."""
        if first.nonce != nonce or first.index:
            raise errors.ProtocolError("the receipt belongs to another session")
        self.receipt = first
        self._flights: dict[int, _InFlightBatch] = {}
        self._index = 0
        self._batch_bytes = LEAST_BYTES
        self._paused_until: dict[str, float] = {}

    @property
    def is_awaiting_receipt(self) -> bool:
        """Whether a batch awaits its receipt."""
        return bool(self._flights)

    @property
    def may_send(self) -> bool:
        return len(self._flights) < BATCHES_IN_FLIGHT

    def position(self, template: str, delivered: messages.Position = messages.START) -> messages.Position:
        """Return the last entry of an outbox that is in flight, or `delivered` if that is later."""
        return max([delivered, *(one.last for one in self._flights.values() if one.template == template)])

    def next_entry_slice(
        self, template: str, after: messages.Position, run: str, entries: Iterable[records.Entry], now: float
    ) -> messages.EntryRange | None:
        """Return as many of the entries as the next batch may carry, or None if the store has no room for one."""
        outbox = self.receipt.outboxes.get(template)
        if outbox is None or now < self._paused_until.get(template, now):
            return None
        in_flight = sum(one.cost_bytes for one in self._flights.values() if one.template == template)
        room, chosen, size_bytes = outbox.room.without(in_flight), list[tuple[int, bytes]](), 0
        for number, _written, value, _sender in entries:
            cost_bytes = messages.cost(outbox.key_bytes + len(value))
            size_bytes += len(value)
            is_complete = size_bytes > self._batch_bytes or len(chosen) == messages.BATCH_ENTRIES
            if not room.fits(cost_bytes) or (chosen and is_complete):
                break
            room = room.without(cost_bytes)
            chosen.append((number, value))
        return messages.EntryRange(template, after, run, chosen) if chosen else None

    def report(
        self, template: str, current: ReportedKeysState, confirmed: ReportedKeysState | None, now: float
    ) -> messages.Report | None:
        """Return the change that brings the store to `current`, or None if there is nothing to send now.
        `confirmed` is the last state that a receipt has confirmed.
        """
        stored = self.receipt.reports.get(template)
        is_in_flight = any(one.report and one.report[0] == template for one in self._flights.values())
        if stored in {None, current.stamp} or is_in_flight or now < self._paused_until.get(template, now):
            return None
        if confirmed is None or confirmed.stamp != stored:
            return messages.Report(template, b"", current.stamp, current.values, [])
        puts = {name: value for name, value in current.values.items() if confirmed.values.get(name) != value}
        deletes = sorted(confirmed.values.keys() - current.values.keys())
        return messages.Report(template, confirmed.stamp, current.stamp, puts, deletes)

    def send(
        self,
        remaining: backlog.Backlog,
        entries: messages.EntryRange | None,
        report: tuple[messages.Report, ReportedKeysState] | None,
        now: float,
    ) -> messages.Batch:
        """Return the next batch, and count it as in flight."""
        self._index += 1
        flight = _InFlightBatch(now, report=report and (report[0].template, report[1]))
        if entries is not None:
            outbox = self.receipt.outboxes.get(entries.template)
            key_bytes = 0 if outbox is None else outbox.key_bytes
            cost_bytes = sum(messages.cost(key_bytes + len(value)) for _number, value in entries.entries)
            flight = flight._replace(template=entries.template, last=entries.last, cost_bytes=cost_bytes)
        self._flights[self._index] = flight
        return messages.Batch(self.receipt.challenge, self._index, remaining, entries, report and report[0])

    def confirm(self, receipt: messages.Receipt, now: float) -> tuple[str, ReportedKeysState] | None:
        """Process a receipt, and return the template and the state of the report that it confirms, if any. Raises
        `ProtocolError` if the receipt is out of place.
        """
        before = self.receipt
        is_in_order = before.index <= receipt.index <= min(before.index + 1, self._index)
        if (receipt.nonce, receipt.challenge) != (before.nonce, before.challenge) or not is_in_order:
            raise errors.ProtocolError("the receipt belongs to another session or is out of order")
        self.receipt = receipt
        flight = self._flights.pop(receipt.index, None)
        if flight is None:
            return None
        if flight.template:
            self._confirm_entries(flight, now)
        if flight.report is None or receipt.reports.get(flight.report[0]) == flight.report[1].stamp:
            return flight.report
        self._paused_until[flight.report[0]] = now + REFUSED_S
        return None

    def _confirm_entries(self, flight: _InFlightBatch, now: float) -> None:
        outbox = self.receipt.outboxes.get(flight.template)
        if outbox is None or outbox.cursors.get(flight.last.run, 0) < flight.last.number:
            for index, later in self._flights.items():  # the coordinator will skip them
                if later.template == flight.template:
                    self._flights[index] = _InFlightBatch(later.at, report=later.report)
            if self.receipt.refusal:
                self._paused_until[flight.template] = now + REFUSED_S
        if now - flight.at > SLOW_S:
            self._batch_bytes = max(LEAST_BYTES, self._batch_bytes // 2)
        elif now - flight.at < QUICK_S and 2 * flight.cost_bytes > self._batch_bytes:
            self._batch_bytes = min(MOST_BYTES, self._batch_bytes * 2)
