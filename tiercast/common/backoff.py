"""Computes the delays between repeated attempts. Callers add their own jitter, so this module stays deterministic."""

import itertools
from collections.abc import Iterator

from tiercast.common import limits

_DOUBLINGS_MAX = 64  # enough to reach any limit, and far below the exponent at which a float overflows

RETRIES_S = (300.0, 3600.0, 6 * 3600.0, 24 * 3600.0)  # each attempt interrupts a working program; the last one repeats


def delay_s(failures: int, first_s: float, limit_s: float) -> float:
    """Return `first_s`, doubled once for each earlier failure, but at most `limit_s`."""
    return min(limit_s, first_s * 2.0 ** min(failures, _DOUBLINGS_MAX))


def delays_s(first_s: float, limit_s: float) -> Iterator[float]:
    """Yield an endless sequence of retry delays. The delays start at `first_s` and double each time, up to
    `limit_s`.
    """
    return (delay_s(failures, first_s, limit_s) for failures in itertools.count())


def retry_rejected_s(retries: int) -> float:
    """Return the time after which a program tries rejected values again."""
    return RETRIES_S[min(retries, len(RETRIES_S) - 1)]


def proof_s(failed_after_s: float, margin_s: float) -> float:
    """Return how long the next attempt of a program must run to show that it does not fail in the same way."""
    return min(2 * failed_after_s + margin_s, limits.PROBATION_S)


def slow_start_s(longest_s: float) -> float:
    """Return after how long a start counts as unusually slow, given the longest start of the program so far."""
    return 2 * longest_s + 30.0
