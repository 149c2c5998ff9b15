"""Counts the failures of one program on one host, from the reports of its processes. The module is pure.

A supervisor such as `kv exec` reports the failures of its program itself. Any other process says in its last report
whether it has crashed or has ended in an orderly way, but a signal leaves no report, whether it is SIGKILL or SIGTERM.

Invariants:

- A crash is a failure, even beside living processes. Processes that crash together count as one failure.
- Any other end is a failure only if a new process follows on the same host, and none has run there in between, or if
  the new processes keep being killed. A scale-down, a rolling update or recycled workers therefore cause no failure.
- The end of a process that was waiting for its turn says nothing about the new values, and is no failure.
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
STOPPED = "the process was stopped from outside"
RAN_AGAIN = "the job has finished, and has run again later"
"""No verdict counts this as a failure, but it shows that the program runs regularly."""
KILLED = "the process was killed, or has ended abruptly"
ORDINARY_ENDS = EXITED, COMPLETED, STOPPED, RAN_AGAIN
"""The causes of a failure with which a batch worker or a recycled worker ends."""
SUCCESSOR_S = 30.0  # for a supervisor to restart a process; a live one reports again sooner
Key = tuple[str, ...]


class Failure(NamedTuple):
    at: float
    cause: str
    is_within_session: bool = False
    """Whether the successor is in the same session, so that a parent such as gunicorn has outlived the failure."""


class End(NamedTuple):
    """The end of a process that has no successor yet."""

    started_at: float
    failure: Failure
    kind: str
    """The field `end` of its last report."""
    has_waited: bool
    """Whether it was waiting for its turn."""

    @property
    def run_s(self) -> float:
        return self.failure.at - self.started_at

    @property
    def is_crash(self) -> bool:
        return self.failure.cause not in {KILLED, *ORDINARY_ENDS}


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
        return KILLED
    if last.callback_error:
        return f"the process has ended with {last.callback_error[: limits.NAME_CHARACTERS]}"
    return {readers.FINISHED: COMPLETED, readers.STOPPED: STOPPED}.get(last.end, EXITED)


class Host:
    """The processes of one program on one host. All times are monotonic."""

    __slots__ = (
        "__weakref__",
        "_ended",
        "_running",
        "_session",
        "failed_start",
        "failures",
        "last_ack",
        "replacements",
    )

    def __init__(self, first: readers.Ack) -> None:
        self.last_ack = first
        self.failures: tuple[Failure, ...] = ()
        self.replacements: tuple[float, ...] = ()
        """When a process was replaced without a failure. One round of replacements counts once."""
        self.failed_start: End | None = None
        """The end that the latest successor has followed, if that process has failed within its first minute."""
        self._running: dict[Key, float] = {}
        """When each process would fall silent."""
        self._ended: dict[Key, End] = {}
        self._session = 0

    @property
    def has_process(self) -> bool:
        return bool(self._running)

    @property
    def ends(self) -> Iterable[End]:
        return self._ended.values()

    def list_failures(self, now: float) -> tuple[Failure, ...]:
        """Return `failures`, and the crashes that a surviving process has not made up for. Each worker that stays down
        counts on its own.
        """
        if not (self._ended and self._running):
            return self.failures
        crashes = sorted(one.failure for one in self._ended.values() if one.is_crash and self._is_new_failure(one))
        down = [one for one in crashes if now >= one.at + SUCCESSOR_S]
        return keep_latest((*self.failures, *(down or crashes[:1])))

    def on_session(self, session: int) -> None:
        """Record the session of a new process before its first report, if that is known."""
        is_same, self._session = session == self._session, session
        for key, end in self._ended.items():
            self._ended[key] = end._replace(failure=end.failure._replace(is_within_session=is_same))

    def on_report(self, key: Key, ack: readers.Ack, previous: readers.Ack | None, now: float, silent_at: float) -> None:
        """`previous` is the last report of the same process."""
        self.last_ack = ack
        if announces_failure(ack) and (previous is None or not announces_failure(previous) or ack.rejected):
            self.failures = keep_latest((*self.failures, Failure(now, "")))
        if previous is None and self._ended:
            ends, self._ended = list(self._ended.values()), {}
            short = (one for one in ends if not one.kind and one.run_s < limits.PROBATION_S)
            self.failed_start = max(short, key=lambda one: one.run_s, default=None)
            if failure := None if ack.restarts else self._find_failure(ends, now):
                self.failures = keep_latest((*self.failures, failure))
            elif max(one.started_at for one in ends) >= max(self.replacements, default=-math.inf):
                self.replacements = (*self.replacements, now)[-KEPT:]
        self._ended.pop(key, None)
        self._running[key] = silent_at

    def _find_failure(self, ends: list[End], now: float) -> Failure | None:
        """Return the failure among the ends that a new process follows."""
        if any(now < until for until in self._running.values()):
            blamed = [one for one in ends if (one.is_crash or self._is_killed_again(one)) and self._is_new_failure(one)]
        else:
            blamed = [one for one in ends if not one.has_waited]
        if not blamed:
            return None
        worst = max(blamed, key=lambda one: (one.is_crash, one.failure.at))
        is_next_run = worst.kind and now > worst.failure.at + SUCCESSOR_S
        return worst.failure._replace(cause=RAN_AGAIN) if is_next_run else worst.failure

    def _is_killed_again(self, end: End) -> bool:
        """A rolling restart ends each old process once, but never the young ones that have replaced them."""
        is_successor = bool(self.replacements) and end.started_at >= self.replacements[-1]
        return end.failure.cause == KILLED and is_successor and end.run_s < limits.PROBATION_S

    def _is_new_failure(self, end: End) -> bool:
        last_at = self.failures[-1].at if self.failures else -math.inf
        return not end.has_waited and (end.started_at >= last_at or end.failure.at > last_at + SUCCESSOR_S)

    def on_end(self, key: Key, ack: readers.Ack, started_at: float, ended_at: float, *, has_waited: bool) -> None:
        """Record the end of a process, given its last report."""
        if self._running.pop(key, None) is not None and not announces_failure(ack):
            self._ended[key] = End(started_at, Failure(ended_at, _describe_end(ack)), ack.end, has_waited)

    def forget(self, key: Key) -> None:
        self._running.pop(key, None)
        self._ended.pop(key, None)
