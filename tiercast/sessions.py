"""Provides the idempotency keys of a process, so that the coordinator keeps one record per session, not per call.

A session is a numbered sequence of calls, one at a time. Each call lets the coordinator delete the record of the
call before it. A session therefore continues only if no copy of its last request can still be on the network.
"""

import secrets
from types import TracebackType
from typing import NamedTuple, Self

from tiercast import errors
from tiercast.connection.portable import ownership

_DEFINITE = (
    errors.NotFoundError,
    errors.NotAllowedError,
    errors.NoSpaceError,
    errors.TooLargeError,
    errors.UsageError,
)
"""The errors that prove that a request has been rejected."""

_idle = ownership.PerProcess[list[tuple[str, int]]](list)
"""The ID and the last number of each session that has no call in progress. Threads only pop and append."""


class LostAttempt(NamedTuple):
    """An attempt that may have made its change."""

    error: errors.UnknownOutcomeError
    repeatable_until: float
    """The time of `time.monotonic` after which the coordinator may have forgotten the idempotency key."""


class Call:
    """One change, as a context manager. Every attempt to send the change must carry the idempotency key `key`."""

    __slots__ = ("_idle", "_number", "_session", "key", "lost")

    def __init__(self) -> None:
        self._idle = _idle.get()  # a child that is forked during the call never reads this list
        try:
            self._session, last = self._idle.pop()
        except IndexError:
            self._session, last = secrets.token_hex(16), 0
        self._number = last + 1
        self.key = f"session:{self._session}:{self._number}"
        self.lost: LostAttempt | None = None
        """Applies to every later request of the call, because they are all forms of the same change."""

    def mark_repeated(self) -> None:
        """Note that the request is sent again. The session ends with this call, whose record stays until it expires."""
        self._session = ""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        if self._session and (error is None or isinstance(error, _DEFINITE)):
            self._idle.append((self._session, self._number))
