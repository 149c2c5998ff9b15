"""Provides the real clock and the real source of randomness. Other modules receive both as arguments instead of
calling the operating system directly.
"""

import random
import secrets
import time

_RANDOM = random.SystemRandom()


class SystemClock:
    """Implements `effects.Clock` with this machine's clocks."""

    monotonic = staticmethod(time.monotonic)  # without a step in between, because every frame needs it

    def wall(self) -> float:
        return time.time()


class SystemRandom:
    """Implements `effects.Random` with the operating system's random source, which is suitable for secrets."""

    def uniform(self, low: float, high: float) -> float:
        return _RANDOM.uniform(low, high)

    def token(self, size_bytes: int) -> str:
        return secrets.token_hex(size_bytes)
