"""Counts what each account holds at one coordinator: watches, other waiting requests, streams and leases.

Invariant: whether an account may hold one more depends only on what that account already holds.
"""

import contextlib
import math
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterator

import anyio

from tiercast import errors
from tiercast.common import limits

RESPONSES_PER_S = 5_000  # more than a web role can send
RESPONSE_BYTES_PER_S = 32 * 1024 * 1024
RESPONSE_BURST_S = 0.05
RESPONSE_TICK_S = 0.001  # the resolution of the event loop's timers


class LimitError(errors.NoSpaceError):
    """A limit has been reached although the store itself has space left."""


class Ceiling:
    """Limits the number of things of one kind that each account holds."""

    def __init__(
        self,
        noun: str,
        limit: int,
        hint: str,
        error: type[errors.TiercastError] = LimitError,
    ) -> None:
        """`noun` is a plural. Clients report a `NoSpaceError` at once, but retry a `BusyError` in silence."""
        self.noun = noun
        self.limit = limit
        self.by_account: Counter[str] = Counter()
        self._hint = hint
        self._error = error

    def acquire(self, account: str) -> None:
        """Count one more for the account, until `release`. Raises the ceiling's error if the account is at
        its limit.
        """
        if self.by_account[account] >= self.limit:
            raise self._error(f"too many {self.noun} for the account {account} (limit {self.limit})", hint=self._hint)
        self.by_account[account] += 1

    def release(self, account: str) -> None:
        self.by_account[account] -= 1
        if not self.by_account[account]:
            del self.by_account[account]

    @contextlib.contextmanager
    def hold(self, account: str) -> Iterator[None]:
        """Acquire and release around a `with` block."""
        self.acquire(account)
        try:
            yield
        finally:
            self.release(account)


class ResponsePace:
    """Spreads one account's responses to watches over time, in the order of their arrival. If a change wakes thousands
    of them, the coordinator keeps serving others, and the responses do not overflow the connection to the web role.

    Only a response whose turn comes is charged, so watches that give up and start again delay nobody.
    """

    def __init__(self) -> None:
        self._busy_until: dict[str, float] = defaultdict(lambda: -math.inf)
        self._queues: dict[str, OrderedDict[anyio.Event, float]] = defaultdict(OrderedDict)
        """The waiting responses of each account, with the time that each of them takes."""

    def try_turn(self, account: str, size_bytes: int, cost: float = 1.0) -> bool:
        """Like `take_turn`, but return False if the response would have to wait."""
        now, busy_until = anyio.current_time(), self._busy_until[account]
        if self._queues[account] or busy_until - now > RESPONSE_BURST_S:
            return False
        self._busy_until[account] = max(busy_until, now) + _duration_s(size_bytes, cost)
        return True

    async def take_turn(self, account: str, size_bytes: int, cost: float = 1.0) -> None:
        """Wait until a response of this size may be sent. `cost` is its work relative to a long poll's."""
        queue, turn = self._queues[account], anyio.Event()
        queue[turn] = _duration_s(size_bytes, cost)
        try:
            if len(queue) > 1:
                await turn.wait()  # until it is released, or is the first and must keep the time for all
            while turn in queue:
                delay_s = self._release_due(account, anyio.current_time())
                if turn in queue:
                    await anyio.sleep(max(delay_s, RESPONSE_TICK_S))
        finally:
            queue.pop(turn, None)
            if queue:
                next(iter(queue)).set()

    def _release_due(self, account: str, now: float) -> float:
        """Release the responses whose turn has come, and return the time until the next turn."""
        queue = self._queues[account]
        while (delay_s := self._busy_until[account] - now - RESPONSE_BURST_S) <= 0 and queue:
            turn, duration_s = queue.popitem(last=False)
            self._busy_until[account] = max(self._busy_until[account], now) + duration_s
            turn.set()
        return delay_s


def _duration_s(size_bytes: int, cost: float) -> float:
    return cost * (1 / RESPONSES_PER_S + size_bytes / RESPONSE_BYTES_PER_S)


class Ceilings:
    """All ceilings of one coordinator."""

    def __init__(self) -> None:
        self.watches = Ceiling(
            "watches", limits.KV_WATCHES, "watch a prefix instead of many keys, or use several accounts"
        )
        self.waits = Ceiling(
            "waiting requests", limits.WAITING_REQUESTS, "send the request without waiting", errors.BusyError
        )
        self.streams = Ceiling("etcd streams", limits.KV_ETCD_ACCOUNT_STREAMS, "use several accounts", errors.BusyError)
        self.leases = Ceiling("leases", limits.KV_LEASES, "revoke leases that you no longer need")
        self.responses = ResponsePace()

    def __iter__(self) -> Iterator[Ceiling]:
        return iter((self.watches, self.waits, self.streams, self.leases))
