"""Describes what every system has to deliver."""

import os
from collections.abc import Iterator

import msgspec

ENTRY_BYTES = 1024
BEHIND_LINE = "198.18.0.1"
"""The address at which a branch reaches the head office over the emulated line."""
POLL_S, LONGEST_S = 0.05, 900.0
_PART_ENTRIES = 1000


class Load(msgspec.Struct, frozen=True):
    """The backlog of each branch, and how many of its entries the measurement waits for."""

    branches: int
    entries: int
    awaited: int
    is_slow: bool = False

    def parts(self) -> Iterator[list[bytes]]:
        """Yield one branch's entries. They are random, so that compression does not help."""
        for first in range(0, self.entries, _PART_ENTRIES):
            yield [os.urandom(ENTRY_BYTES) for _ in range(min(_PART_ENTRIES, self.entries - first))]


class Drained(msgspec.Struct, frozen=True):
    entries: int
    took_s: float
    agent_peak_bytes: int = 0
