"""Provides the real clock and the real source of randomness. Other modules receive both as arguments instead of
calling the operating system directly.
"""

import os
import random
import time
from typing import Protocol


class Clock(Protocol):
    """The client's name for `tiercast_core.effects.Clock`, which belongs to the contract of role types."""

    def monotonic(self) -> float: ...

    def wall(self) -> float: ...


class SystemClock:
    """Implements `effects.Clock` with this machine's clocks."""

    monotonic = staticmethod(time.monotonic)  # without a step in between, because every frame needs it

    def wall(self) -> float:
        return time.time()


class SystemRandom:
    """Implements `effects.Random` with the operating system's random source, which is suitable for secrets."""

    def uniform(self, low: float, high: float) -> float:
        return random.SystemRandom().uniform(low, high)

    def token(self, size_bytes: int) -> str:
        return os.urandom(size_bytes).hex()
