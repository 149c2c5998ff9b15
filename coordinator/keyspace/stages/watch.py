"""Decides whether a change that has passed goes back during its watch. All times are monotonic.

Undoing a reported success needs stronger evidence than a stage does, so failures alone only begin a *retest*: the site
gets the earlier values, and once its programs have run well with those, the new ones again. The change goes back if

- a pilot, or any two sites, fail again after a retest,
- a pilot has failed twice after long runs, as with a leak, and then runs well with the earlier values, or
- two sites or replicas have made that experiment themselves, and reject the change.

Invariant: a failure that most sites of the other stages share is ignored. Those sites got the change at another time,
so the cause is common to them, such as the restart of a database.
"""

import collections
import dataclasses
import enum
import itertools
import math
from collections.abc import Mapping, Sequence
from typing import Final

from coordinator.keyspace.stages import metric_vetoes, observations, record, verdicts
from tiercast.api import readers
from tiercast.common import limits, wording
from tiercast_core.propagation.keys import program_hosts, trials

PROOF_S: Final = 20.0  # for which the programs must run with the earlier values
RETEST_S: Final = 120.0  # after this time without such a run, the failures have another cause
TOGETHER_S: Final = 20.0  # failures within this time of each other can have a common cause
SPREAD_S: Final = 15.0  # for such a cause to strike the other sites, before a retest begins
RETESTS: Final = 3  # sites in one watch, apart from the pilots; a retest takes a change away from a site's customers
PILOTS: Final = 5  # sites of the first stage that are asked regularly; the others announce their failures
SAMPLE: Final = 10  # sites of the other stages with which a failure is compared

_Failures = Mapping[readers.Reader, Sequence[float]]


class _Step(enum.Enum):
    EARLIER = enum.auto()
    AGAIN = enum.auto()
    CONFIRMED = enum.auto()
    CLEARED = enum.auto()


@dataclasses.dataclass
class _Retest:
    accused: readers.Reader
    failed_at: Sequence[float]
    is_slow: bool
    """Whether the failures were too far apart for a single mishap."""
    since: float
    """When the present step began."""
    step: _Step = _Step.EARLIER
    well_since: float = math.inf
    """Since when the accused program has been seen to run with the earlier values."""


class Watch:
    """Follows one passed change. A new leader starts again, and so ends all retests."""

    def __init__(self, own: record.Record, now: float, wall: float) -> None:
        stages = own.change.stages
        self._stage_of = {site: number for number, one in enumerate(stages) for site in one.sites}
        self._delivered_at = [now - wall + one.delivered for one in stages]
        self._witnesses = {one.digest for one in own.witnesses}.difference(own.unconfirmed)
        self._usual = frozenset(own.crashing)
        self._sites = [site for site in dict.fromkeys(one.site for one in own.witnesses) if site in self._stage_of]
        self._pilots = [site for site in self._sites if self._stage_of[site] < len(stages) - 1]
        self._pilots = [site for site in self._pilots if self._stage_of[site] == self._stage_of[self._pilots[0]]]
        self._retests: dict[str, _Retest] = {}
        self._failing: set[str] = set()
        """The sites whose failures have yet to be compared with those of other sites."""
        self._worse: dict[str, readers.Reader] = {}
        """By site, a program that rejects the change because of its metrics."""

    @property
    def retesting(self) -> tuple[str, ...]:
        """The sites that should have the earlier values."""
        return tuple(sorted(site for site, one in self._retests.items() if one.step is _Step.EARLIER))

    @property
    def is_busy(self) -> bool:
        """Whether the next observation should follow soon."""
        return bool(self._failing or self._list_active())

    def list_sites(self) -> list[str]:
        """Return the sites that the next observation must cover."""
        examined = *self._failing, *self._list_active()
        samples = (other for site in examined for other in self._sample(site))
        return sorted({*self._pilots[:PILOTS], *self._worse, *examined, *samples})

    def _list_active(self) -> list[str]:
        return [site for site, one in self._retests.items() if one.step in {_Step.EARLIER, _Step.AGAIN}]

    def _sample(self, site: str) -> list[str]:
        others = (one for one in self._sites if self._stage_of[one] != self._stage_of[site])
        return list(itertools.islice(others, SAMPLE))

    def observe(self, seen: observations.Observation, now: float) -> verdicts.Verdict | None:
        """Return why the change must go back. The observation must cover `list_sites`, and may have further sites."""
        witnesses = [one for one in seen.programs if seen.identify_program(one) in self._witnesses]
        by_site = collections.defaultdict[str, list[readers.Reader]](list)
        for one in (one for one in witnesses if one.site in self._stage_of and not observations.is_job(one)):
            by_site[one.site].append(one)
        failures = {one: self._find_failures(one, seen, now) for own in by_site.values() for one in own}
        times = {site: [at for one in own for at in failures[one]] for site, own in by_site.items()}
        compared, self._failing = {*self._failing, *self._list_active()}, set()
        for site, own in by_site.items():
            elsewhere = [times[one] for one in self._sample(site) if one in times] if site in compared else []
            unshared = {one: [at for at in failures[one] if not _is_shared(at, elsewhere)] for one in own}
            self._worse.pop(site, None)
            if worse := next(filter(metric_vetoes.is_worse, own), None):
                self._worse[site] = worse
            elif site not in self._retests:
                self._examine(site, unshared, now, is_compared=site in compared)
        for site in compared.intersection(self._list_active()):
            retest, elsewhere = self._retests[site], [times[one] for one in self._sample(site) if one in times]
            program = seen.identify_program(retest.accused)
            processes = {one: failures[one] for one in by_site[site] if seen.identify_program(one) == program}
            is_undone = seen.rescued.get(retest.accused.server) == trials.RETEST
            if retest.step is _Step.EARLIER:
                # A common cause can strike this site first, so the other sites may share a failure only by now.
                retest.is_slow &= sum(not _is_shared(at, elsewhere) for at in retest.failed_at) >= 2
                self._await_proof(retest, processes, now, is_undone=is_undone)
            elif is_undone:
                retest.since = now
            elif _has_failed_again(retest, processes, elsewhere, now):
                retest.step = _Step.CONFIRMED
        clients = (one for one in witnesses if one.site == record.CLIENTS)
        replicas = [one for one in clients if now - one.running_s <= self._delivered_at[-1]]  # not a deployment's
        replicas += by_site[self._sites[0]] if len(self._sites) == 1 else ()
        return self._find_veto() or _find_replicas_veto(replicas, seen)

    def _find_failures(self, one: readers.Reader, seen: observations.Observation, now: float) -> list[float]:
        """Return the times of a program's unusual failures with the change."""
        failures = (own for own in seen.identify_failures(one) if own.fault not in self._usual)
        times = (now - own.age_s for own in failures if own.cause != program_hosts.COMPLETED)
        return sorted(at for at in times if at >= self._delivered_at[self._stage_of[one.site]])

    def _examine(self, site: str, programs: _Failures, now: float, *, is_compared: bool) -> None:
        """Begin a retest if a program has failed twice or rejects the change, once other sites have been asked."""
        if site not in self._pilots and len(self._retests.keys() - self._pilots) >= RETESTS:
            return
        for one, failures in programs.items():
            if len(failures) < 2 and not (_has_rejected(one) and len(failures) == len(one.failed_ago_s)):
                continue
            if not is_compared or (failures and now - failures[0] < SPREAD_S):
                self._failing.add(site)
            else:
                pauses_s = (later - earlier for earlier, later in itertools.pairwise(failures))
                self._retests[site] = _Retest(one, failures, min(pauses_s, default=0.0) > limits.PROBATION_S, now)
            return

    def _await_proof(self, retest: _Retest, processes: _Failures, now: float, *, is_undone: bool) -> None:
        is_well = is_undone and any(map(_has_confirmed, processes))
        retest.well_since = min(retest.well_since, now) if is_well else math.inf
        if now - max([retest.well_since, *itertools.chain(*processes.values())]) >= PROOF_S:
            is_pilot = retest.accused.site in self._pilots and len(self._sites) > len(self._pilots)
            retest.step, retest.since = _Step.CONFIRMED if retest.is_slow and is_pilot else _Step.AGAIN, now
        elif now - retest.since >= RETEST_S:
            retest.step = _Step.CLEARED

    def _find_veto(self) -> verdicts.Verdict | None:
        confirmed = {site: one.accused for site, one in self._retests.items() if one.step is _Step.CONFIRMED}
        if confirmed.keys().isdisjoint(self._pilots) and len(confirmed | self._worse) < 2:
            return None
        return _go_back(list((confirmed | self._worse).values()))


def _has_failed_again(retest: _Retest, processes: _Failures, elsewhere: Sequence[Sequence[float]], now: float) -> bool:
    """A failure just after the return to the change needs no wait for a common cause to spread. If the first failures
    came in quick succession, a single crash minutes later does not repeat them.
    """
    later = [at for own in processes.values() for at in own if at > retest.since]
    if not later:
        return any(map(_has_rejected, processes))
    own = [at for at in later if not _is_shared(at, elsewhere)]
    is_repeated = retest.is_slow or len(own) >= 2 or any(map(_has_rejected, processes))
    return any(at - retest.since <= SPREAD_S or (is_repeated and now - at >= SPREAD_S) for at in own)


def _is_shared(at: float, elsewhere: Sequence[Sequence[float]]) -> bool:
    sharing = sum(any(abs(other - at) <= TOGETHER_S for other in own) for own in elsewhere)
    return 2 * sharing > len(elsewhere)


def _has_confirmed(one: readers.Reader) -> bool:
    """A role counts as failed for a while after a crash loop, so only its report shows that its program is ready."""
    is_ready = bool(one.revision) and not (one.ready_timeout_s or one.rejected or one.reason or one.callback_error)
    return one.state in observations.REPORTING and is_ready


def _has_rejected(one: readers.Reader) -> bool:
    return one.state in observations.REJECTIONS and not one.awaits_turn


def _find_replicas_veto(programs: Sequence[readers.Reader], seen: observations.Observation) -> verdicts.Verdict | None:
    """Nobody can give clients of the coordinator the earlier values, so only their own returns count. After crashes,
    a replica that has never failed must show that the cause is not common to all.
    """
    unharmed = {seen.identify_code(one) for one in programs if one.state == readers.CURRENT and not one.failed_ago_s}
    returned = (one for one in programs if _has_rejected(one) and one.revision and (one.restarts or one.role))
    counted = {
        *filter(metric_vetoes.is_worse, programs),
        *(one for one in returned if seen.identify_code(one) in unharmed),
    }
    return _go_back([one for one in programs if one in counted]) if len(counted) >= 2 else None


def _go_back(programs: Sequence[readers.Reader]) -> verdicts.Verdict:
    names = wording.listing(sorted({observations.describe(one) for one in programs}))
    first = programs[0]
    reason = first.reason or first.callback_error or "".join(first.failure_causes[-1:])
    text = f"after the change had passed, {names} failed with it, and ran well with the earlier values"
    return verdicts.Verdict(verdicts.Kind.FAIL, text, reason)
