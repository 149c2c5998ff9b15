"""Hashes and compares passwords in a small pool of threads with a limited queue.

At most `limits.PASSWORDS_AT_ONCE` hashes are computed concurrently, which limits memory use. When the queue is
full, callers are told to retry later.
"""

import contextlib
from collections.abc import Callable, Iterator

import anyio
import anyio.to_thread

from coordinator.auth import login_limits
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects
from tiercast_core.trust import passwords


class TooManyAttemptsError(errors.TiercastError):
    """A login, or a request that sets a password, was rejected because there are too many concurrent or recent
    attempts. A later attempt may succeed.
    """

    code = "busy"


class PasswordWorkers:
    """The threads that hash passwords, and their queue. `login_limits` decides who may attempt a login."""

    def __init__(self, cost: passwords.Cost, random: effects.Random) -> None:
        self.tries = login_limits.LoginLimiter()
        self._cost = cost
        self._random = random
        self._threads = anyio.CapacityLimiter(limits.PASSWORDS_AT_ONCE)
        self.inside = 0
        """The number of password operations that are running or queued."""

    async def hash(self, password: bytes) -> str:
        """Return the hash of a password. Raises `TooManyAttemptsError` if the queue is full."""
        return await self._run(lambda: passwords.hash_password(password, self._cost, self._random))

    async def matches(self, password: str, stored: str) -> bool:
        """Return whether a password matches a stored hash. Raises `TooManyAttemptsError` if the queue is full."""
        return await self._run(lambda: passwords.matches(password, stored, self._cost))

    async def _run[Result](self, work: Callable[[], Result]) -> Result:
        with self._queue_slot():
            return await anyio.to_thread.run_sync(work, limiter=self._threads)

    @contextlib.contextmanager
    def _queue_slot(self) -> Iterator[None]:
        if self.inside >= limits.PASSWORDS_WAITING:
            raise TooManyAttemptsError("too many logins are in progress", hint="try again shortly")
        self.inside += 1
        try:
            yield
        finally:
            self.inside -= 1
