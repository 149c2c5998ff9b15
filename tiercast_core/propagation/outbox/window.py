"""Decides how many bytes a sender may have on the line.

The sender measures each chunk's round trip. Any time above the shortest round trip was spent in a queue, where
heartbeats and changes would have to wait too. The window is sized so that the line is full and that time stays near
`QUEUE_S`.
"""

import collections
import math
from typing import NamedTuple

QUEUE_S = 0.25
FIRST_BYTES, LEAST_BYTES, MOST_BYTES = 8 * 1024, 2 * 1024, 2 * 1024 * 1024
CHUNK_BYTES = 64 * 1024
SAMPLES = 8  # about two windows; one pause of TCP or of the receiver delays a whole window, but is no queue


class UnackedChunk(NamedTuple):
    """A chunk that has not been acknowledged yet."""

    size_bytes: int
    at: float
    in_flight_bytes: int
    """The bytes on the line when the chunk was sent, including the chunk."""


class Window:
    """The window of all connections that one process has over one line."""

    def __init__(self) -> None:
        self._size_bytes = FIRST_BYTES
        self._in_flight_bytes = 0
        self._shortest_s = math.inf
        self._ideals: collections.deque[int] = collections.deque(maxlen=SAMPLES)

    @property
    def is_open(self) -> bool:
        return self._in_flight_bytes < self._size_bytes

    @property
    def chunk_bytes(self) -> int:
        return min(CHUNK_BYTES, self._size_bytes // 4)

    def send(self, size_bytes: int, now: float) -> UnackedChunk:
        self._in_flight_bytes += size_bytes
        return UnackedChunk(size_bytes, now, self._in_flight_bytes)

    def acknowledge(self, chunk: UnackedChunk, now: float) -> None:
        self.forget(chunk)
        round_trip_s = max(now - chunk.at, 1e-6)
        self._shortest_s = min(self._shortest_s, round_trip_s)
        ideal_bytes = int(chunk.in_flight_bytes * (self._shortest_s + QUEUE_S) / round_trip_s)
        self._ideals.append(ideal_bytes)
        if round_trip_s > self._shortest_s + QUEUE_S:
            self._size_bytes = max(LEAST_BYTES, min(self._size_bytes, max(self._ideals)))
        elif ideal_bytes > self._size_bytes:
            self._size_bytes = min(MOST_BYTES, ideal_bytes, self._size_bytes + chunk.size_bytes)

    def forget(self, chunk: UnackedChunk) -> None:
        """Stop counting a chunk, for example because its connection is lost."""
        self._in_flight_bytes -= chunk.size_bytes
