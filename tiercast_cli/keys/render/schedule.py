"""Decides when `kv render --watch` renders the file and when it runs the reload command. The module is pure.

Invariants:

- Every change is followed by a rendering, and every replacement of the file by a successful reload.
- A reload runs only after a replacement, which may have been made by an earlier process.
- A change after a quiet period is rendered without delay, unless `settle_s` is set. The changes that follow it closely
  are combined.
"""

import enum
import math
from typing import NamedTuple

from tiercast.common import backoff

QUIET_S = 0.2  # changes that are closer together than this form a burst
LONGEST_DELAY_S = 2.0  # keys that never stop changing still reach the file
_SETTLE_PERIODS = 4  # the longest delay with `settle_s`
_FIRST_RETRY_S, _LAST_RETRY_S = 1.0, 15.0


class Step(enum.Enum):
    RENDER = enum.auto()
    """Render the template, and check and replace the file if its content differs."""
    RELOAD = enum.auto()


class Outcome(enum.Enum):
    """The result of `Step.RENDER`."""

    UNCHANGED = enum.auto()
    REPLACED = enum.auto()
    FAILED = enum.auto()


class Failure(NamedTuple):
    """A failed step that the keys may have caused, unlike an outage or a full disk."""

    reason: str
    """It quotes no output, because a reader of the folder may not be permitted to read the template's other keys."""
    is_certain: bool = False
    """Whether another attempt would fail too."""


class Schedule:
    """The state of one watch. All times are seconds of a monotonic clock."""

    def __init__(self, now: float, *, settle_s: float = 0.0, is_reload_pending: bool = False) -> None:
        self._settle_s = settle_s
        self._render_at, self._reload_at = now, now if is_reload_pending else math.inf
        self._first_change_at: float | None = None
        self._burst_until = -math.inf
        self._render_failures = self._reload_failures = self._rejections = 0

    @property
    def due_at(self) -> float:
        """The time of the next step, which is infinite if only a change can cause one."""
        return min(self._render_at, self._reload_at)

    @property
    def is_reload_pending(self) -> bool:
        return self._reload_at < math.inf

    def next_step(self, now: float) -> Step | None:
        """Return the step that is due. The caller reports its result before it calls any other method."""
        if now < self.due_at:
            return None
        return Step.RENDER if self._render_at <= self._reload_at else Step.RELOAD

    def on_change(self, now: float) -> None:
        """Record that something has changed which the template has read."""
        if self._first_change_at is None:
            self._first_change_at = now
        is_burst = self._first_change_at < self._burst_until
        longest_s = max(LONGEST_DELAY_S, _SETTLE_PERIODS * self._settle_s)
        quiet_s = max(self._settle_s, QUIET_S if is_burst else 0.0)
        self._render_at = min(now + quiet_s, self._first_change_at + longest_s)

    def on_rendered(self, now: float, outcome: Outcome) -> None:
        self._first_change_at = None
        if outcome is Outcome.FAILED:  # the cause may be an outage, or another file that the check reads
            self._render_at = now + backoff.delay_s(self._render_failures, _FIRST_RETRY_S, _LAST_RETRY_S)
            self._render_failures += 1
        else:
            self._render_at, self._render_failures = math.inf, 0
        if outcome is Outcome.REPLACED:
            self._reload_at = now
        if outcome is not Outcome.UNCHANGED:
            self._burst_until = now + QUIET_S

    def on_reloaded(self, now: float, *, succeeded: bool, is_rejected: bool = False) -> None:
        """`is_rejected` says that the program runs with its earlier files, so that each retry would disturb it."""
        self._burst_until = now + QUIET_S
        if succeeded:
            self._reload_at, self._reload_failures, self._rejections = math.inf, 0, 0
        elif is_rejected:
            self._reload_at = now + backoff.retry_rejected_s(self._rejections)
            self._reload_failures, self._rejections = 0, self._rejections + 1
        else:
            self._reload_at = now + backoff.delay_s(self._reload_failures, _FIRST_RETRY_S, _LAST_RETRY_S)
            self._reload_failures += 1
