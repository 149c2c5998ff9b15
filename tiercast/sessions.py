"""Provides the idempotency keys of a process, so that the coordinator keeps one record per session, not per call.

A session is a numbered sequence of calls, one at a time. Each call lets the coordinator delete the record of the
call before it. A session therefore continues only if no copy of its last request can still be on the network.
"""

import os
import secrets
from types import TracebackType
from typing import Self

from tiercast import errors

_DEFINITE = (
    errors.NotFoundError,
    errors.NotAllowedError,
    errors.NoSpaceError,
    errors.TooLargeError,
    errors.UsageError,
)
"""The errors that prove that a request has been rejected."""

_idle: list[tuple[str, int]] = []
"""The ID and the last number of each session that has no call in progress. Threads only pop and append."""
os.register_at_fork(after_in_child=_idle.clear)


class Call:
    """One change, as a context manager. Every attempt to send the change must carry the idempotency key `key`."""

    __slots__ = ("_number", "_process", "_session", "key")

    def __init__(self) -> None:
        try:
            self._session, last = _idle.pop()
        except IndexError:
            self._session, last = secrets.token_hex(16), 0
        self._number, self._process = last + 1, os.getpid()
        self.key = f"session:{self._session}:{self._number}"

    def mark_repeated(self) -> None:
        """Note that the request is sent again. The session ends with this call, whose record stays until it expires."""
        self._session = ""

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        if self._session and (error is None or isinstance(error, _DEFINITE)) and self._process == os.getpid():
            _idle.append((self._session, self._number))
