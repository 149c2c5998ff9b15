"""Delays the Raft leader's messages that no commit waits for, and combines each of them with the next one.

If a client writes again at once, the new append carries the commit index, which then needs no announcement. A follower
that the majority can do without gets several entries in one message, and writes them with one sync. A follower that has
forwarded a command or a read is waiting, and gets every message at once.

Invariant: the frames to one member keep their order.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

import msgspec

from coordinator.store.backends.raft import messages

DELAY_S: Final = 0.01
WAITING_S: Final = 0.02  # how long a member counts as waiting after it has forwarded a request


class Sender:
    """Sends the frames of one Raft member, and holds back at most one frame for each follower."""

    def __init__(self, send: Callable[[str, messages.Frame], None]) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._delayed: dict[str, messages.AppendEntries] = {}
        self._forwarded_at: dict[str, float] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}

    def record_forwarding(self, member: str) -> None:
        self._forwarded_at[member] = self._loop.time()
        self._send_delayed(member)

    def send(self, output: messages.Send) -> None:
        member, frame = output.to, output.message
        if (earlier := self._delayed.get(member)) is not None:
            if (combined := combine(earlier, output)) is None:
                self._send_delayed(member)
            frame = combined or frame
        if not output.may_wait or self._loop.time() - self._forwarded_at.get(member, -math.inf) < WAITING_S:
            self._forget(member)
            self._send(member, frame)
            return
        assert isinstance(frame, messages.AppendEntries)
        self._delayed[member] = frame
        if member not in self._timers:
            self._timers[member] = self._loop.call_later(DELAY_S, self._send_delayed, member)

    def flush(self) -> None:
        """Send the delayed frames now."""
        for member in list(self._delayed):
            self._send_delayed(member)

    def _send_delayed(self, member: str) -> None:
        if (frame := self._forget(member)) is not None:
            self._send(member, frame)

    def _forget(self, member: str) -> messages.AppendEntries | None:
        if member in self._timers:
            self._timers.pop(member).cancel()
        return self._delayed.pop(member, None)


def combine(earlier: messages.AppendEntries, output: messages.Send) -> messages.AppendEntries | None:
    """Return one message that can replace a delayed message and the next one, or None if both must be sent."""
    later = output.message
    if not isinstance(later, messages.AppendEntries) or later.term != earlier.term:
        return None
    if not earlier.entries:
        return later
    if later.entries and later.prev == earlier.entries[-1].position:
        return msgspec.structs.replace(later, prev=earlier.prev, entries=earlier.entries + later.entries)
    return msgspec.structs.replace(earlier, commit=later.commit) if output.may_wait and not later.entries else None
