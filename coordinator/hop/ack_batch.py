"""Acks of many children go to the state machine together, and so do their heartbeats.

After every revision an IC gets an ack from each of its servers. They wait for one another until as many have arrived as
are awaited, at most `WAIT_S`: one pass over all of them costs a fraction of as many calls. Heartbeats wait for others up
to `BEATS_WAIT_S`. Law: what a link sends is handled in its order, and every other input of the machine after the acks
and heartbeats that had arrived before it.

While acks arrive densely, the process sleeps for `PAUSE_S` between two turns of its loop, and then reads many of them:
to be woken for each one costs more than to handle it. The pause of a timer would not do, because sockets end it.
"""

import asyncio
import time
from collections.abc import Callable

import msgspec

from coordinator import limits, names
from coordinator.hop import link
from coordinator.propagation.protocol import messages, wire

WAIT_S = limits.ROLLUP_FLUSH_S
BEATS_WAIT_S = limits.HEARTBEAT_S / 8  # little beside the time after which a child counts as silent
PAUSE_S = 0.002  # little beside `WAIT_S`; 1 and 3 ms save about the same
DENSE = 4  # acks within `PAUSE_S`; twice what one child may send for long (`limits.FRAMES_PER_S`)
FEW = 8  # the last acks are read at once, so that a small site and the end of a rollout are not delayed

Acks = list[tuple[names.LinkId, messages.AckState, float]]
"""Each with the second at which it arrived."""
Beats = list[tuple[names.LinkId, messages.Heartbeat, float]]
"""As `Acks`."""


class AckBatch:
    """The acks that wait."""

    def __init__(
        self,
        awaited: Callable[[], int],
        take: Callable[[Acks], None],
        take_beats: Callable[[Beats], None],
        refuse: Callable[[names.LinkId, bytes], None],
        now: Callable[[], float],
    ) -> None:
        """`refuse` handles data that starts like an ack or a heartbeat and is none."""
        self._awaited = awaited
        self._take = take
        self._take_beats = take_beats
        self._refuse = refuse
        self._now = now
        self._enough = 0
        self._pausing = False
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._due = 0.0
        self.waiting: list[tuple[names.LinkId, bytes, float]] = []
        """Acks."""
        self._beats: dict[names.LinkId, tuple[bytes, float]] = {}
        """Heartbeats, one of each link."""
        self.counters = link.Counters()

    def add(self, link_id: names.LinkId, data: bytes) -> None:
        """As `link.Acks`."""
        if self._beats and link_id in self._beats:
            self.end()
        waiting = self.waiting
        if not waiting:
            self._enough = self._awaited()
            if self._enough > 1:
                self._wait(WAIT_S)
        waiting.append((link_id, data, self._now()))
        if len(waiting) >= self._enough:
            self.end()
        elif not self._pausing and self._enough > FEW:
            self._pausing = True
            self._loop.call_soon(self._pause)

    def _pause(self) -> None:
        """Called after a turn of the loop that has read acks."""
        self._pausing, waiting = False, self.waiting
        if DENSE <= len(waiting) < self._enough - FEW and self._now() - waiting[-DENSE][2] < PAUSE_S:
            time.sleep(PAUSE_S)

    def beat(self, link_id: names.LinkId, data: bytes) -> None:
        """As `link.Acks`."""
        if link_id in self._beats:
            self.end()
        if not self._beats:
            self._wait(BEATS_WAIT_S)
        self._beats[link_id] = (data, self._now())

    @property
    def pending(self) -> bool:
        """Whether there is anything to handle before another input."""
        return bool(self.waiting or self._beats)

    def _wait(self, wait_s: float) -> None:
        due = self._now() + wait_s
        if self._timer is not None:
            if self._due <= due:
                return
            self._timer.cancel()
        self._timer, self._due = self._loop.call_later(wait_s, self._late), due

    def _late(self) -> None:
        """The timer may belong to a batch that has ended, which is harmless."""
        self._timer = None
        self.end()

    def end(self) -> None:
        """As `link.Acks`."""
        if self.waiting:
            waiting, self.waiting = self.waiting, []
            self._count([data for _, data, _ in waiting])
            start, decode = wire.ACK_START_BYTES, wire.decode_ack
            try:
                acks = [(link_id, decode(data[start:]), now) for link_id, data, now in waiting]
            except (msgspec.DecodeError, ValueError, RecursionError):
                self._one_by_one(waiting)
            else:
                self._take(acks)
        if self._beats:
            beats, self._beats = self._beats, {}
            self._end_beats(beats)

    def _count(self, received: list[bytes]) -> None:
        self.counters.frames_in += len(received)
        self.counters.bytes_in += sum(map(len, received))

    def _one_by_one(self, waiting: list[tuple[names.LinkId, bytes, float]]) -> None:
        for link_id, data, now in waiting:
            try:
                state = wire.decode_ack(data[wire.ACK_START_BYTES :])
            except (msgspec.DecodeError, ValueError, RecursionError):
                self._refuse(link_id, data)
            else:
                self._take([(link_id, state, now)])

    def _end_beats(self, waiting: dict[names.LinkId, tuple[bytes, float]]) -> None:
        self._count([data for data, _ in waiting.values()])
        beats: Beats = []
        for link_id, (data, now) in waiting.items():
            try:
                beats.append((link_id, wire.decode_beat(data[wire.HEADER_BYTES :]), now))
            except (msgspec.DecodeError, ValueError, RecursionError):
                self._refuse(link_id, data)
        self._take_beats(beats)
