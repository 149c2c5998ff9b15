"""Decides with which settings a program starts, and when it has accepted or rejected them. The module is pure.

The `process` role and `kv exec --restart` share this state machine. A start takes the first of these values that has
not failed: the newest ones, those with which the program has run too briefly to save them, and the saved ones. Earlier
keys are first tried with the newest secrets, and the newest keys with earlier secrets. If all of these have failed, the
cause lies elsewhere, and the next start takes the newest values again.

Invariants:

- Values are in use only after the program has become ready with them, and no longer once they are suspected.
- Values are saved only after the program has been ready with them for `PROBATION_S`, unless no others are saved.
- The newest values are rejected at their second failure or at a missed start timeout, and only until the older ones
  fail too. From then on, and after a clean exit, a rejection needs a run of older values that outlasts the failure.
- If the caller reads the program's metrics, `experiment` can reject the newest values too. They are not saved before it
  has cleared them.
- Values are withdrawn once newer values return anything that they have changed to its earlier good value. They are not
  saved, and no start takes them, unless they become the newest values again.
- Rejected values are tried again after growing delays, because the failure may have had another cause. A rotation
  does not bring that attempt forward, unless the program rejects the new secrets with its earlier keys.
"""

import enum
import itertools
import math
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from tiercast.common import backoff, key_names, limits
from tiercast.metrics import comparison, experiment

SETTLE_S = 0.5  # after a change that closely follows another, so that the puts of one script cause one restart
FIRST_SETTLE_S = 0.03  # after a single change; the next put of a program arrives sooner
LONGEST_SETTLE_S = 2.0  # keys that never stop changing still reach the program
MARGIN_S = 3.0  # by which a run must outlast a failed one, because no two runs take the same time
PREVIOUS_S = 24 * 3600.0  # a later return to the previous values is an ordinary change


class Values(Protocol):
    """One state of a folder. The caller adds what it needs to report or save that state, such as a revision."""

    @property
    def variables(self) -> Mapping[str, str]:
        """What the program receives. Values with equal variables need no restart."""

    @property
    def keys(self) -> Mapping[str, str | None]:
        """The keys of the folder, which one JSON variable may hold together."""


class Step(enum.Enum):
    RESTART = enum.auto()
    """Stop the program, call `on_stop`, and start it again. The caller may postpone this step."""
    ABANDON = enum.auto()
    """The program has not become ready in time. Call `on_failure`, stop the program, and start it again."""


class Verdict(enum.Enum):
    """What a failure of the program says about its values."""

    UNRELATED = enum.auto()
    """The values have worked before, and no others are worth an attempt."""
    TRY_AGAIN = enum.auto()
    """The values have failed once, which can be bad luck, and the next start takes them again."""
    TRY_OTHERS = enum.auto()
    """The values may be the cause, and the next start takes others."""
    ALL_FAILED = enum.auto()
    """The program has failed with all values that there are."""


class Failure(msgspec.Struct, frozen=True):
    """How the program has failed with the newest values."""

    reason: str
    proof_s: float
    """For how long a later run must be ready to show that it does not fail in the same way. It is infinite
    if the metrics were worse, because only the experiment can show that.
    """


class Previous[V: Values](NamedTuple):
    """The good values that the saved ones have replaced."""

    values: V
    until: float


class SetAside[V: Values](NamedTuple):
    """The latest values, whose keys were rejected before their secrets were rotated."""

    values: V
    reason: str
    until: float


class Fallback[V: Values]:
    """The settings of one program under one release. All times are seconds of a monotonic clock.

    After each call, the caller stores `saved` with `is_saved_stable`, `previous` and `recent`, and reports `in_use`,
    `suspicion`, `rejection` and `set_aside`.
    """

    def __init__(
        self,
        saved: V | None,
        ready_timeout_s: float = math.inf,
        *,
        is_saved_stable: bool = True,
        recent: Sequence[V] = (),
        combine: Callable[[V, V], V] = lambda keys, _: keys,
    ) -> None:
        """`combine` returns the keys of its first argument with the secrets of the second."""
        self.saved = saved
        self.previous: Previous[V] | None = None
        """The caller sets what it has stored before it passes the first values."""
        self.newest: V | None = None
        self.set_aside: SetAside[V] | None = None
        """While this is set, `newest` has its secrets together with the keys that work."""
        self.running: V | None = None
        """The values of the current run, or None between two runs."""
        self.in_use: V | None = None
        """The values to acknowledge."""
        self.failure: Failure | None = None
        """Set from a failure with the newest values until they have worked or are replaced."""
        self.rejection = ""
        """Why the newest values are rejected, or an empty string."""
        self.experiment = experiment.Experiment()
        """The caller only reads its state. Without readings, it has no effect."""
        self.ready_timeout_s = ready_timeout_s
        self.is_saved_stable = saved is not None and is_saved_stable
        """False if the values were saved only because there were no others."""
        self._replaced, self._combine = list(recent), combine
        self._failed: list[Mapping[str, str]] = []
        self._started_at = self._ready_at = self._retry_at = self._first_change_at = self._settled_at = math.inf
        self._last_change_at = -math.inf
        self._is_stable = self._is_run_withdrawn = self._have_all_failed = self._has_newest_failed = False
        self._retries = 0

    @property
    def can_start(self) -> bool:
        """Whether there are any values."""
        return bool(self._candidates())

    @property
    def recent(self) -> list[V]:
        """The last values with which the program has worked since `saved`, newest first. There are two at most, because
        the first may yet turn out to be wrong.
        """
        is_working = self.running is not None and _same(self.running, self.in_use) and not self._is_run_withdrawn
        first = [self.running] if self.running is not None and is_working and not self._is_stable else []
        found = [*first, *(one for one in self._replaced if not (first and _same(one, self.running)))]
        return list(itertools.takewhile(lambda one: not _same(one, self.saved), found))[:2]

    @property
    def suspicion(self) -> str:
        """How the program has failed with newest values that it has neither rejected nor proved since, if it has."""
        is_open = not (self.rejection or self.experiment.figures) and self.in_use is None
        return self.failure.reason if self.failure and is_open else ""

    @property
    def must_leave(self) -> bool:
        """Whether the metrics are worse with the running values, so that nothing may postpone the restart."""
        return self.running is not None and self.running.variables in self._failed and self.experiment.wants_old

    @property
    def is_worse(self) -> bool:
        """Whether the metrics have rejected the newest values."""
        return self.experiment.is_rejected

    @property
    def is_undecided(self) -> bool:
        """Whether the newest values have failed, and the current run may still prove or reject them. That is not so
        for a program that stays down with all values.
        """
        return self.failure is not None and not self.rejection and (self.is_ready or not self._have_all_failed)

    @property
    def is_on_probation(self) -> bool:
        """Whether a failure of the current run would count against its values."""
        if self.running is None or self._is_stable:
            return False
        is_known_good = self.is_saved_stable and _same(self.running, self.saved)
        return not (is_known_good and _same(self.running, self._candidates()[0]))

    @property
    def is_ready(self) -> bool:
        """Whether the program has become ready in the current run."""
        return self._ready_at < math.inf

    @property
    def has_other_values(self) -> bool:
        """Whether the current run is on probation, and other values could help if it fails."""
        return self.is_on_probation and any(not _same(values, self.running) for values in self._candidates())

    @property
    def can_fall_back(self) -> bool:
        """Whether a failure of the current run would be put down to its values alone. That is so while the run is on
        probation, and the program has yet to fail with some other values.
        """
        others = (values for values in self._candidates() if not _same(values, self.running))
        has_untried = any(values.variables not in self._failed for values in others)
        return self.is_on_probation and has_untried and not self._have_all_failed

    @property
    def restart_at(self) -> float:
        """The time from which the program should be restarted with other values. It may be infinite."""
        if self.running is None:
            return math.inf
        return max(self._retry_at, self._stable_at()) if _same(self.running, self._choose()) else self._settled_at

    @property
    def due_at(self) -> float:
        """The next time, apart from `restart_at`, at which `advance` has something to do. It may be infinite."""
        stable_at = math.inf if self._is_stable else self._stable_at()
        return min(
            self._abandon_at(), self._proof_at(), stable_at, self.set_aside.until if self.set_aside else math.inf
        )

    def on_values(self, values: V, now: float, delay_s: float = 0.0, rejection: str = "") -> None:
        """Record the latest values. A restart that they need is due `delay_s` after they have settled. `rejection` says
        why another replica has rejected the values before these.
        """
        aside, reason = self.set_aside, self.rejection or rejection
        if aside is None and reason and self.newest is not None and not _same(values, self.newest):
            retry_at = self._retry_at if self._retry_at < math.inf else now + backoff.RETRIES_S[0]
            aside = SetAside(self.newest, reason, retry_at)
        self.set_aside = None
        if aside is not None and self._has_same_keys(aside.values, values):
            working = self.newest if aside.values is not self.newest else self.running or self._choose()
            if working is not None and not self._has_same_keys(working, values):
                self.set_aside, values = aside._replace(values=values), self._combine(working, values)
        self._set_newest(values, now, delay_s)

    def _set_newest(self, values: V, now: float, delay_s: float = 0.0) -> None:
        if not _same(values, self.newest):
            self._failed, self._retries = [], 0
            self._have_all_failed = self._has_newest_failed = False
            self._clear_failure()
            self.experiment.on_change()
            self._withdraw_change(values, now)
            if self._first_change_at == math.inf:
                self._first_change_at = now + delay_s
            longest_at = self._first_change_at + LONGEST_SETTLE_S
            settle_s = SETTLE_S if now < self._last_change_at + LONGEST_SETTLE_S else FIRST_SETTLE_S
            self._settled_at, self._last_change_at = min(max(now, self._first_change_at) + settle_s, longest_at), now
        self.newest = values
        if _same(values, self.running):
            self.running, self._first_change_at, self._is_run_withdrawn = values, math.inf, False
            if self.is_ready and self.failure is None:
                self.in_use = values
            if self.is_ready and not self.experiment.figures and self.experiment.read_at == math.inf:
                self.experiment.on_start(now, is_on_probation=False)
        elif self.running is not None and _same(values, self.in_use):
            self.in_use = None  # the program has been restarted since it used these variables
        if _same(values, self.saved):
            self.saved = values

    def start(self, now: float) -> V:
        """Begin a run, and return its values. `can_start` must be true."""
        if now >= self._retry_at:
            self._failed, self._retry_at = [], math.inf
        self.running, self._started_at, self._first_change_at = self._choose(), now, math.inf
        self._ready_at, self._is_stable, self._is_run_withdrawn = math.inf, False, False
        return self.running

    def on_ready(self, now: float) -> None:
        """Record that the program is ready. Only the first call of a run has an effect."""
        if self.running is None or self.is_ready:
            return
        self._ready_at = now
        if self.failure is None or not _same(self.running, self.newest):
            self.in_use = self.running
        if self.saved is None:
            self.saved = self.running
        is_newest = _same(self.running, self.newest)
        self.experiment.on_start(now, is_on_probation=is_newest and self.can_fall_back)
        if is_newest and not self.can_fall_back:  # the old values have failed too
            self.experiment.on_change()
        self._clear_if_not_worse()

    def on_reading(self, reading: comparison.Reading, requested_at: float, now: float) -> None:
        """Record the program's metrics, which are due at `experiment.read_at`."""
        phase = self.experiment.phase
        self.experiment.on_reading(reading, requested_at, now)
        if self.experiment.phase is phase:
            return
        if self.experiment.wants_old:
            assert self.running is not None
            self.failure, self.in_use = Failure(self.experiment.figures, math.inf), None
            self._failed.append(self.running.variables)
        if self.experiment.phase is experiment.Phase.REJECTED:
            self._reject(now)
        elif self.experiment.phase is experiment.Phase.SECOND:
            self._failed = []
        self._clear_if_not_worse()

    def forget_metrics(self, now: float) -> None:
        """Drop all that the metrics have shown, because they are now read elsewhere or not at all."""
        self.experiment = experiment.Experiment()
        if self.is_ready:
            self.experiment.on_start(now, is_on_probation=False)
        self._clear_if_not_worse()

    def _clear_if_not_worse(self) -> None:
        """Clear the newest values if only their metrics were against them, and no longer are."""
        if self.failure is not None and self.failure.proof_s == math.inf and not self.experiment.figures:
            self._failed = []
            self._clear_failure()
            if self.is_ready and _same(self.running, self.newest):
                self.in_use = self.running

    def advance(self, now: float) -> Step | None:
        """Take note of the time for which the program has run, and return the step that is due."""
        if self.set_aside is not None and (now >= self.set_aside.until or self.rejection):
            self._try_keys_again(now)
        if now >= self._proof_at():
            self._conclude(now)
        if now >= self._stable_at():
            self._mark_stable(now)
        if now >= self._abandon_at():
            return Step.ABANDON
        return Step.RESTART if now >= self.restart_at else None

    def on_stop(self, now: float) -> None:
        """End a run that the caller has stopped on purpose."""
        self.advance(now)
        if self.running and self.is_ready and _same(self.running, self.in_use) and not self._is_run_withdrawn:
            self._replaced = [self.running]
        self._end_run()

    def on_finished(self, now: float) -> None:
        """End a run with which the program has completed its work, however short the run was."""
        self.on_ready(now)
        if self._proof_at() < math.inf:
            self._conclude(now)
        self._mark_stable(now)
        self._end_run()

    def on_failure(self, reason: str, now: float, *, is_clean: bool = False) -> Verdict:
        """End a run because the program has exited, could not be started, has failed its probe or has not become ready.
        `is_clean` stands for the exit code 0, with which the program may end all its runs.
        """
        self.advance(now)
        failed, is_on_probation, ready_s = self.running, self.is_on_probation, max(0.0, now - self._ready_at)
        can_fall_back, is_late = self.can_fall_back, now >= self._abandon_at()
        self._end_run()
        if failed is None or not is_on_probation:
            return Verdict.UNRELATED
        self.in_use = None
        if _same(failed, self.newest):
            self.experiment.on_change()
            self.failure = Failure(reason, backoff.proof_s(ready_s, MARGIN_S))
            is_first, self._has_newest_failed = not self._has_newest_failed, True
            if can_fall_back and is_first and not is_late:
                return Verdict.TRY_AGAIN
            if can_fall_back and not is_clean:
                self._reject(now)
        self._failed.append(failed.variables)
        self._replaced = [one for one in self._replaced if not _same(failed, one)]
        if self.set_aside is not None and self.rejection:  # a new password can belong to a new user name
            self._try_keys_again(now)
        if any(values.variables not in self._failed for values in self._candidates()):
            return Verdict.TRY_OTHERS
        self._failed, self.rejection, self._retry_at, self._have_all_failed = [], "", math.inf, True
        return Verdict.ALL_FAILED

    def _candidates(self) -> list[V]:
        earlier = [values for values in (*self._replaced, self.saved) if values is not None]
        if (newest := self.newest) is None:
            return earlier
        with_earlier_keys = [self._combine(values, newest) for values in earlier]
        return [newest, *with_earlier_keys, *(self._combine(newest, values) for values in earlier[:1]), *earlier]

    def _has_same_keys(self, one: V, other: V) -> bool:
        return _same(self._combine(one, other), other)

    def _try_keys_again(self, now: float) -> None:
        assert self.set_aside is not None
        values, failed, self.set_aside = self.set_aside.values, self._failed, None
        self._set_newest(values, now)
        self._failed = failed

    def _choose(self) -> V:
        candidates = self._candidates()
        return next((values for values in candidates if values.variables not in self._failed), candidates[0])

    def _abandon_at(self) -> float:
        """A slow program is left alone unless other values could help it."""
        return self._started_at + self.ready_timeout_s if self.has_other_values and not self.is_ready else math.inf

    def _stable_at(self) -> float:
        is_compared = self.experiment.phase is not experiment.Phase.STEADY and _same(self.running, self.newest)
        return math.inf if is_compared else self._ready_at + limits.PROBATION_S

    def _proof_at(self) -> float:
        if self.failure is None or self._retry_at < math.inf:
            return math.inf
        return self._ready_at + self.failure.proof_s

    def _conclude(self, now: float) -> None:
        """Decide about the newest values, because the current run has outlasted their failure."""
        if _same(self.running, self.newest):
            self.in_use = self.running
            self._clear_failure()
        else:
            self._reject(now)

    def _reject(self, now: float) -> None:
        assert self.failure is not None
        self.rejection = self.failure.reason
        self._retry_at = now + backoff.retry_rejected_s(self._retries)
        self._retries += 1

    def _withdraw_change(self, values: V, now: float) -> None:
        """Forget the values whose change `values` take back, whatever else has been written since."""
        if self.previous is not None and now < self.previous.until and self.saved is not None:
            left = self._undo(values, self.saved, self.previous.values)
            if not _same(left, self.saved):
                is_whole = self._has_same_keys(left, self.previous.values)
                self.saved, self.is_saved_stable, self.previous = left, True, None if is_whole else self.previous
        earlier = [one for one in (*self._replaced, self.saved) if one is not None]
        if any(_takes_back(values, self.running, good) for good in earlier):
            self._is_run_withdrawn = True
        for index in reversed(range(len(self._replaced))):
            for good in earlier[index + 1 :]:
                earlier[index] = self._undo(values, earlier[index], good)
        self._replaced = [one for one in earlier[: len(self._replaced)] if not _same(one, self.saved)]

    def _undo(self, newer: V, changed: V, good: V) -> V:
        """Return what is left of `changed`, if `newer` takes back the change of its keys or of its secrets."""
        keys = good if _takes_back(newer, self._combine(changed, good), good) else changed
        secrets = good if _takes_back(newer, self._combine(good, changed), good) else changed
        return self._combine(keys, secrets)

    def _mark_stable(self, now: float) -> None:
        self._is_stable, self._have_all_failed = True, False
        if self.running is None or self._is_run_withdrawn:
            return
        good = (*self._replaced, self.saved if self.is_saved_stable else None)
        if (before := next((one for one in good if one and not _same(one, self.running)), None)) is not None:
            if self.previous is not None and now < self.previous.until and self._has_same_keys(before, self.running):
                self.previous = self.previous._replace(values=self._combine(self.previous.values, before))
            else:
                self.previous = Previous(before, now + PREVIOUS_S)
        self.saved, self.is_saved_stable, self._replaced = self.running, True, []

    def _clear_failure(self) -> None:
        self.failure, self.rejection, self._retry_at = None, "", math.inf

    def _end_run(self) -> None:
        self.running, self._ready_at = None, math.inf
        self.experiment.on_stop()


def _same(one: Values | None, other: Values | None) -> bool:
    return one is not None and other is not None and one.variables == other.variables


def _takes_back(newer: Values, changed: Values | None, good: Values | None) -> bool:
    """Return whether a variable or key in which `changed` differs from `good` has its good value again in `newer`."""
    if changed is None or good is None:
        return False
    states = ((good.variables, changed.variables, newer.variables), (good.keys, changed.keys, newer.keys))
    return any(
        new.get(name) == old.get(name) != own.get(name) and not key_names.is_type_marker(name)
        for old, own, new in states
        for name in {*old, *own}
    )
