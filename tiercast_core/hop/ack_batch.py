"""Batches the acks and heartbeats of many children, so that the parent's state machine handles them in one call.

After every revision, a site relay receives an ack from each of its servers. One pass over a batch costs much less
than one call per ack. The relay therefore collects acks until all expected acks have arrived, but for at most
`WAIT_S`. It collects heartbeats for at most `BEATS_WAIT_S`.

Waking the process for an ack costs more than handling the ack. While acks arrive in quick succession, the process
therefore sleeps for `PAUSE_S` between two iterations of its event loop, and then reads many acks at a time. A timer
would not work, because socket activity would end the wait.

Invariants:

- The frames of one connection are handled in order.
- Any other input is handled after the acks and heartbeats that arrived before that input.
- Within a batch, the epochs (boot counter and sequence number) of two acks decide which ack is newer.
- Acks with problems are handled first, and the acks of ready servers last. The relay therefore never reports a
  rollout as complete while a known failure is still waiting in the batch.
"""

import asyncio
import time
from collections.abc import Callable

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import link
from tiercast_core.propagation.protocol import messages, wire

WAIT_S = limits.ROLLUP_FLUSH_S
BEATS_WAIT_S = limits.HEARTBEAT_S / 8  # short compared with the time after which a child counts as silent
PAUSE_S = 0.002  # short compared with `WAIT_S`; 1 and 3 ms save about the same
DENSE = 4  # acks within `PAUSE_S`; twice the sustained rate that one child may send (`limits.FRAMES_PER_S`)
FEW = 8  # the last acks are read immediately, so that a small site and the end of a rollout are not delayed

Acks = list[tuple[names.LinkId, messages.AckState, float]]
"""Acks, each with its connection and arrival time."""
Parts = list[tuple[names.LinkId, bytes, float]]
"""The per-server parts of split acks (see `split_acks`) whose shared part is identical. Each comes with its
connection and arrival time.
"""
Beats = list[tuple[names.LinkId, messages.Heartbeat, float]]
"""Heartbeats, each with its connection and arrival time."""
_Frames = list[tuple[names.LinkId, bytes, float]]
_SHARED, _OWN = slice(-messages.OWN_BYTES), slice(-messages.OWN_BYTES, None)


class AckBatch:
    """The acks and heartbeats that are waiting to be handled."""

    def __init__(
        self,
        awaited: Callable[[], int],
        take: Callable[[Acks], None],
        take_group: Callable[[messages.AckState, Parts], None],
        take_beats: Callable[[Beats], None],
        refuse: Callable[[names.LinkId, bytes], None],
        now: Callable[[], float],
    ) -> None:
        """Create an empty batch. `refuse` is called with data that starts like an ack or a heartbeat but cannot
        be decoded.
        """
        self._awaited = awaited
        self._take = take
        self._take_group = take_group
        self._take_beats = take_beats
        self._refuse = refuse
        self._now = now
        self._enough = 0
        self._pausing = False
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._due = 0.0
        self._split: dict[bytes, Parts] = {}
        """The waiting compact acks (see `split_acks`), grouped by the bytes that they have in common."""
        self._whole: _Frames = []
        self._arrivals: list[float] = []
        """The arrival times of all waiting acks, whether complete or compact."""
        self._beats: dict[names.LinkId, tuple[bytes, float]] = {}
        """The waiting heartbeats, at most one per connection."""
        self.collects_beats = True
        """Whether heartbeats wait for others. With few children, the timer would cost more than the batch saves."""
        self.counters = link.Counters()

    def add(self, link_id: names.LinkId, data: bytes) -> bool:
        """Add `data` to the batch if it is exactly one ack or one plain heartbeat, and return whether it was added.
        See `link.AckBatcher.add` for the details.
        """
        if link_id in self._beats:
            self.end()
        now, parts = self._now(), self._split.get(data[_SHARED])
        if parts is not None:  # true for most acks
            parts.append((link_id, data[_OWN], now))
        elif data.startswith(wire.BEAT_STARTS[len(data)]):
            self._add_beat(link_id, data, now)
            return True
        elif data.startswith(wire.SPLIT_STARTS[len(data)], 0, -messages.OWN_BYTES):
            self._split[data[_SHARED]] = [(link_id, data[_OWN], now)]
        elif data.startswith(wire.ACK_STARTS[len(data)]):
            self._whole.append((link_id, data, now))
        else:
            return False
        arrivals = self._arrivals
        if not arrivals:
            self._enough = self._awaited()
            if self._enough > 1:
                self._wait(WAIT_S)
        arrivals.append(now)
        if len(arrivals) >= self._enough:
            self.end()
        elif not self._pausing and self._enough > FEW:
            self._pausing = True
            self._loop.call_soon(self._pause)
        return True

    def _add_beat(self, link_id: names.LinkId, data: bytes, now: float) -> None:
        is_first, self._beats[link_id] = not self._beats, (data, now)
        if not self.collects_beats and not self._arrivals:
            self.end()
        elif is_first:
            self._wait(BEATS_WAIT_S)

    def _pause(self) -> None:
        """Sleep briefly if acks are arriving in quick succession, so that the next read picks up many acks. This
        method runs after each iteration of the event loop that has read acks.
        """
        self._pausing, arrivals = False, self._arrivals
        if DENSE <= len(arrivals) < self._enough - FEW and self._now() - arrivals[-DENSE] < PAUSE_S:
            time.sleep(PAUSE_S)

    @property
    def has_pending(self) -> bool:
        """Return whether the batch contains any acks or heartbeats. If so, the caller must flush the batch before
        it handles another input.
        """
        return bool(self._arrivals or self._beats)

    def _wait(self, wait_s: float) -> None:
        due = self._now() + wait_s
        if self._timer is not None:
            if self._due <= due:
                return
            self._timer.cancel()
        self._timer, self._due = self._loop.call_later(wait_s, self._on_timer), due

    def _on_timer(self) -> None:
        """Flush the batch when the timer fires. The timer may belong to an earlier batch, which is harmless."""
        self._timer = None
        self.end()

    def end(self) -> None:
        """Pass all waiting acks and heartbeats to the state machine now, which empties the batch."""
        if self._arrivals:
            split, whole = self._split, self._whole
            self._split, self._whole, self._arrivals = {}, [], []
            self._flush_acks(split, whole)
        if self._beats:
            beats, self._beats = self._beats, {}
            self._flush_heartbeats(beats)

    def _flush_acks(self, split: dict[bytes, Parts], whole: _Frames) -> None:
        groups = []
        for start, parts in split.items():
            shared = wire.decode_shared_ack_part(start)
            if shared is None:
                whole += [(link_id, start + own, now) for link_id, own, now in parts]
            else:
                groups.append((shared, parts))
                self.counters.frames_in += len(parts)
                self.counters.bytes_in += len(parts) * (len(start) + messages.OWN_BYTES)
        if whole:
            self._flush_whole_acks(whole)
        for shared, parts in sorted(groups, key=lambda group: group[0].level):
            self._take_group(shared, parts)

    def _flush_whole_acks(self, waiting: _Frames) -> None:
        self._count([data for _, data, _ in waiting])
        try:
            acks = [(link_id, wire.decode_ack_frame(data), now) for link_id, data, now in waiting]
        except msgspec.DecodeError, ValueError, RecursionError:
            self._decode_individually(waiting)
        else:
            self._take(acks)

    def _count(self, received: list[bytes]) -> None:
        self.counters.frames_in += len(received)
        self.counters.bytes_in += sum(map(len, received))

    def _decode_individually(self, waiting: _Frames) -> None:
        for link_id, data, now in waiting:
            try:
                state = wire.decode_ack_frame(data)
            except msgspec.DecodeError, ValueError, RecursionError:
                self._refuse(link_id, data)
            else:
                self._take([(link_id, state, now)])

    def _flush_heartbeats(self, waiting: dict[names.LinkId, tuple[bytes, float]]) -> None:
        self._count([data for data, _ in waiting.values()])
        beats: Beats = []
        for link_id, (data, now) in waiting.items():
            try:
                beats.append((link_id, wire.decode_beat(data[wire.HEADER_BYTES :]), now))
            except msgspec.DecodeError, ValueError, RecursionError:
                self._refuse(link_id, data)
        self._take_beats(beats)
