"""Delays the messages in which the Raft leader only announces its commit index.

A client that writes again at once causes an append, which carries the same index. Each write then costs a follower one
message instead of two. A follower that has forwarded a command or a read is waiting for the index, and gets it at once.

Invariant: the frames to one member keep their order.
"""

import asyncio
import math
from collections.abc import Callable
from typing import Final

from coordinator.store.backends.raft import messages

DELAY_S: Final = 0.005
WAITING_S: Final = 0.05  # how long a member counts as waiting after it has forwarded a request


class Sender:
    """Sends the frames of one Raft member, and holds back at most one announcement for each follower."""

    def __init__(self, send: Callable[[str, messages.Frame], None]) -> None:
        self._send = send
        self._loop = asyncio.get_running_loop()
        self._delayed: dict[str, messages.Frame] = {}
        self._forwarded_at: dict[str, float] = {}
        self._is_scheduled = False

    def record_forwarding(self, member: str) -> None:
        self._forwarded_at[member] = self._loop.time()

    def send(self, output: messages.Send) -> None:
        member, earlier = output.to, self._delayed.pop(output.to, None)
        if earlier is not None and not isinstance(output.message, messages.AppendEntries):
            self._send(member, earlier)
        if not output.may_wait or self._loop.time() - self._forwarded_at.get(member, -math.inf) < WAITING_S:
            self._send(member, output.message)
            return
        self._delayed[member] = output.message
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_later(DELAY_S, self.flush)

    def flush(self) -> None:
        """Send the delayed announcements now."""
        delayed, self._delayed, self._is_scheduled = self._delayed, {}, False
        for member, frame in delayed.items():
            self._send(member, frame)
