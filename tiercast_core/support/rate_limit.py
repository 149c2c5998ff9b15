"""Implements token buckets, which admit a burst of requests and then one request per interval.

The caller passes the time from a monotonic clock. In any period of s seconds, a bucket admits at most `burst + s
/ every_s` requests. A request that is charged a higher cost causes a longer wait.
"""

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import NamedTuple

KEPT = 4096  # the least recently used bucket is removed first; by then it is full again, or nearly


class RateLimit(NamedTuple):
    """A rate limit. Up to `burst` requests are admitted immediately, and after that one request every `every_s`
    seconds.
    """

    burst: float
    every_s: float


class Bucket:
    """One token bucket of a rate limit. It records how many tokens have been spent and not yet refilled."""

    __slots__ = ("_pace", "_updated", "spent")

    def __init__(self, pace: RateLimit, now: float, spent: float = 0.0) -> None:
        self._pace = pace
        self._updated = now
        self.spent = spent

    def refill(self, now: float) -> None:
        """Refill the bucket for the time that has passed."""
        self.spent = max(0.0, self.spent - (now - self._updated) / self._pace.every_s)
        self._updated = now

    @property
    def wait_s(self) -> float:
        """Return the seconds until the next request is admitted, or 0 if it is admitted immediately."""
        return max(0.0, self.spent + 1.0 - self._pace.burst) * self._pace.every_s


class Buckets:
    """A set of token buckets with one bucket per key. The number of keys is limited, and the least recently used
    bucket is evicted first.
    """

    def __init__(self, kept: int = KEPT) -> None:
        self._kept = kept
        self._held: OrderedDict[Hashable, Bucket] = OrderedDict()

    def __len__(self) -> int:
        return len(self._held)

    def __iter__(self) -> Iterator[Hashable]:
        """Iterate over the keys, starting with the least recently charged one."""
        return iter(self._held)

    def peek(self, key: Hashable, pace: RateLimit, now: float) -> Bucket:
        """Return a key's bucket, refilled up to the time `now`. For an unknown key, return a full bucket without
        storing it.
        """
        bucket = self._held.get(key) or Bucket(pace, now)
        bucket.refill(now)
        return bucket

    def spend(self, key: Hashable, pace: RateLimit, cost: float, now: float) -> None:
        """Take `cost` tokens from the key's bucket, or give tokens back if `cost` is negative. A bucket can be
        overdrawn by at most `burst` tokens.
        """
        self._charge(key, self.peek(key, pace, now), pace, cost)

    def _charge(self, key: Hashable, bucket: Bucket, pace: RateLimit, cost: float) -> None:
        bucket.spent = min(2 * pace.burst, max(0.0, bucket.spent + cost))
        self._held[key] = bucket
        self._held.move_to_end(key)
        if len(self._held) > self._kept:
            self._held.popitem(last=False)

    def forget(self, key: Hashable) -> None:
        self._held.pop(key, None)

    def try_acquire(self, key: Hashable, pace: RateLimit, now: float) -> bool:
        """Return whether one more request is admitted. If so, charge the bucket for the request."""
        if (bucket := self._held.get(key)) is None:
            bucket = Bucket(pace, now)
            self._charge(key, bucket, pace, 0.0)
        bucket.refill(now)
        self._held.move_to_end(key)
        if bucket.spent + 1.0 > pace.burst:
            return False
        bucket.spent += 1.0
        return True
