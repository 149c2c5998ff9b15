"""Counts the failures of one program on one host, from the reports of its processes. The module is pure.

A supervisor such as `kv exec` reports the failures of its program itself. Any other process cannot be relied on to say
why it ends: an uncaught exception sends a last report, and SIGTERM sends none. Such a program has failed if a process
ends and a new one reports from the same host, while no other process of the program runs there. A scale-down or a
rolling deployment therefore causes no failure, and neither does a server that recycles its workers.
"""

import collections
import math
from collections.abc import Iterable
from typing import NamedTuple

from tiercast.api import readers
from tiercast.common import limits

KEPT = 10  # failures; a verdict needs only the last few
EXITED = "the process has exited by itself, with an unknown exit code"
COMPLETED = "the program has exited with code 0"
ORDINARY_ENDS = EXITED, COMPLETED
"""The causes of a failure with which a batch worker or a recycled worker ends."""
Key = tuple[str, ...]


class Failure(NamedTuple):
    at: float
    cause: str
    is_within_session: bool = False
    """Whether the successor is in the same session, so that a parent such as gunicorn has outlived the failure."""


def keep_latest(failures: Iterable[Failure]) -> tuple[Failure, ...]:
    """Drop the oldest failures of the most frequent cause, so that the usual ends of a worker cannot hide a crash."""
    kept = list(failures)
    while len(kept) > KEPT:
        counts = collections.Counter(one.cause for one in kept)
        kept.remove(max(kept, key=lambda one: max(counts[one.cause], 2)))  # a verdict needs two failures
    return tuple(kept)


def announces_failure(ack: readers.Ack) -> bool:
    """Return whether a supervisor reports that its program has failed, and is not running with other values."""
    return bool(ack.reason and not ack.rejected) or bool(ack.restarts and ack.closed and ack.rejected)


def _describe_end(last: readers.Ack) -> str:
    if not last.closed:
        return "the process was killed, or has ended abruptly"
    if last.callback_error:
        return f"the process has ended with {last.callback_error[: limits.NAME_CHARACTERS]}"
    return EXITED


class Host:
    """The processes of one program on one host. All times are monotonic."""

    __slots__ = ("__weakref__", "_ended", "_running", "_session", "failures", "last_ack", "replacements")

    def __init__(self, first: readers.Ack) -> None:
        self.last_ack = first
        self.failures: tuple[Failure, ...] = ()
        self.replacements: tuple[float, ...] = ()
        """When a process was replaced without a failure. One round of replacements counts once."""
        self._running: dict[Key, float] = {}
        """When each process would fall silent."""
        self._ended: dict[Key, tuple[float, Failure]] = {}
        """The start and the end of each process that has no successor yet."""
        self._session = 0

    @property
    def has_process(self) -> bool:
        return bool(self._running)

    def on_session(self, session: int) -> None:
        """Record the session of a new process before its first report, if that is known."""
        is_same, self._session = session == self._session, session
        self._ended = {key: (at, end._replace(is_within_session=is_same)) for key, (at, end) in self._ended.items()}

    def on_report(self, key: Key, ack: readers.Ack, previous: readers.Ack | None, now: float, silent_at: float) -> None:
        """`previous` is the last report of the same process."""
        self.last_ack = ack
        if announces_failure(ack) and (previous is None or not announces_failure(previous) or ack.rejected):
            self.failures = keep_latest((*self.failures, Failure(now, "")))
        if previous is None and self._ended:
            started_at, last_end = map(max, zip(*self._ended.values(), strict=True))
            self._ended = {}
            if not (ack.restarts or any(now < until for until in self._running.values())):
                self.failures = keep_latest((*self.failures, last_end))
            elif started_at >= max(self.replacements, default=-math.inf):
                self.replacements = (*self.replacements, now)[-KEPT:]
        self._running[key] = silent_at

    def on_end(self, key: Key, ack: readers.Ack, started_at: float, ended_at: float) -> None:
        """Record the end of a process, given its last report."""
        if self._running.pop(key, None) is not None and not announces_failure(ack):
            self._ended[key] = started_at, Failure(ended_at, _describe_end(ack))

    def forget(self, key: Key) -> None:
        self._running.pop(key, None)
        self._ended.pop(key, None)
