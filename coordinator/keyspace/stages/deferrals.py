"""Decides who tries a *deferred* change, which was written to its folder while all its readers were offline. All times
are monotonic, unless they are called `wall`.

The sites of those readers are *held*: their rows in the site table keep the earlier values. The first held site with
healthy programs becomes the pilot of an ordinary first stage, and the last stage releases the others. A site whose
programs are jobs, or keep failing, has no witnesses, and becomes a pilot without a deadline.

Invariants:

- At most one site with programs has the change before it has passed.
- A site stays held for long only if it has shown a program that reads the change.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

import msgspec

from coordinator.keyspace.stages import baselines, observations, record, selection, starts, verdicts
from tiercast.api import readers, staged_changes
from tiercast_core.document import rollout_settings
from tiercast_core.propagation.keys import live_turns, program_hosts

IDLE_S: Final = live_turns.SUCCESSOR_S  # for the programs of a site that has returned to start
UNHEALTHY_S: Final = 120.0  # after which a site with failing programs gets the change, which may be their fix
LOST_PILOTS: Final = 2  # the change may be what stops them
_DELIVERY_S: Final = 1.0  # a run that ends this soon after the delivery may have begun before
_JOINED: Final = 64  # requests that are remembered
_Condition: Final = baselines.Condition
_replace: Final = msgspec.structs.replace


class Release(NamedTuple):
    """These sites have no program that could try the change, so they get it."""

    sites: frozenset[str]


class Restart(NamedTuple):
    """The pilot is held again, and the search begins anew."""

    cause: str
    is_lost: bool = False


type Step = verdicts.Verdict | record.Record | Release | Restart
"""A verdict passes or fails, and a record is to be delivered to its pilot."""


def find_absent(seen: observations.Observation, folder: str, differences: selection.Differences) -> record.Deferral:
    """Return the sites whose readers may return. A single site that is online gains nothing from being held, because
    its next program would be the pilot anyway.
    """
    sites = differences.keys() - {record.CLIENTS, *seen.invalid_sites, *seen.serverless_sites}
    ends = [one for one in seen.departures if one.program.site in sites and not one.program.role]
    ends = [one for one in ends if baselines.reads_change(one.program, folder, differences)]
    offline, expected = sites.intersection(seen.offline_sites), {one.program.site for one in ends}
    if not offline and len(expected) == 1:
        return record.Deferral()
    jobs = {one.program.site for one in ends if one.end == readers.FINISHED}
    return record.Deferral(tuple(sorted(offline | expected)), tuple(sorted(expected)), tuple(sorted(jobs)))


def join(earlier: record.Record, later: record.Record, served: Collection[str]) -> record.Record:
    """Return the record of a write together with the deferred change that it joins. `later` has the keys of both.
    The `served` sites have got the earlier change, and must not lose it again.
    """
    first, second = earlier.deferral, later.deferral
    deferral = record.Deferral(
        tuple(sorted({*first.sites, *second.sites}.difference(served))),
        tuple(sorted({*first.expected, *second.expected})),
        tuple(sorted({*first.jobs, *second.jobs})),
        requests=(*first.requests, *second.requests)[-_JOINED:],
    )
    change = _replace(later.change, id=earlier.change.id, earlier=earlier.change.earlier)
    return _replace(later, change=change, deferral=deferral, withdrawals=earlier.withdrawals, proofs=earlier.proofs)


def hold(own: record.Record, sites: Collection[str]) -> record.Record:
    """Return the record of a change that waits for one of these sites."""
    held = tuple(sorted(sites))
    last = staged_changes.Stage(selector=rollout_settings.REST, sites=held, is_brief=own.change.tries_once)
    own = own.with_change(
        stages=(staged_changes.Stage(selector="1"), last), stage=1, is_delivered=False, is_deferred=True,
        left_for_last={},
    )  # fmt: skip
    return _replace(
        own, witnesses=(), unconfirmed=(), restless=(), crashing=(), roles=(), surviving=(), deliveries=(),
        deferral=_replace(own.deferral, sites=held, has_witnesses=False, was_failing=False),
    )  # fmt: skip


class Search:
    """Follows the held sites of a change that has no witnesses. A new leader starts again."""

    def __init__(self, own: record.Record, differences: selection.Differences) -> None:
        self._record, self._folder = own, own.change.prefix
        self._differences = {site: differences.get(site, frozenset()) for site in own.deferral.sites}
        self._run_s = max(own.change.stage_s, own.change.probation_s)
        self._idle_since: dict[str, float] = {}
        self._unhealthy_since: dict[str, float] = {}

    def observe(self, seen: observations.Observation, now: float, wall: float) -> Step | None:
        own, change = self._record, self._record.change
        pilots = change.stages[0].sites
        if pilots and (step := self._evaluate_run(seen, pilots[0], wall - change.stages[0].delivered)):
            return step
        held = {site: one for site, one in self._differences.items() if site not in pilots}
        baseline = baselines.take(seen, self._folder, held)
        online = set() if seen.is_system_frozen else held.keys() - baseline.sites(*baselines.ABSENT)
        programs = [one for one in self._list_programs(seen) if one.site in online]
        running = {one.site for one in programs if one.state in {*observations.REPORTING, readers.FAILED}}
        # A job may end before its trial does, so it counts as a service only after a full run.
        brief = {one.site for one in programs if one.running_s < self._run_s}.intersection(own.deferral.jobs)
        for site in sorted(running - brief, key=lambda one: (baseline.conditions[one] is not _Condition.READY, one)):
            if not self._is_running_at(seen, pilots) and (trial := self._start_trial(seen, site, wall)):
                return Restart(f"{site} has programs that can try the change") if pilots else trial
        self._unhealthy_since = {site: self._unhealthy_since.get(site, now) for site in running - brief}
        finished = self._find_finished(seen, wall - change.started) & (online - running)
        failing = (site for site, since in self._unhealthy_since.items() if now - since >= UNHEALTHY_S)
        if not pilots and (site := min(finished, default="") or min(failing, default="")):
            chosen = _choose(own, site, wall)
            return _replace(chosen, deferral=_replace(own.deferral, was_failing=site not in finished))
        ended = {one.program.site for one in seen.departures if not one.program.role}
        idle = set() if seen.collecting_s else online - running - ended - set(own.deferral.expected)
        self._idle_since = {site: self._idle_since.get(site, now) for site in idle}
        due = {site for site, since in self._idle_since.items() if now - since >= min(IDLE_S, self._run_s)}
        # After a mere outage of the line, nothing is about to start, unless a role is.
        if due := due | idle.intersection(seen.settled_sites).difference(one.site for one in programs):
            return Release(frozenset(due))
        return None

    def _list_programs(self, seen: observations.Observation) -> list[readers.Reader]:
        present = (one for one in seen.programs if one.site in self._differences and not observations.is_job(one))
        return [one for one in present if baselines.reads_change(one, self._folder, self._differences)]

    def _is_running_at(self, seen: observations.Observation, sites: Collection[str]) -> bool:
        return any(one.site in sites and one.state == readers.CURRENT for one in self._list_programs(seen))

    def _start_trial(self, seen: observations.Observation, site: str, wall: float) -> record.Record | None:
        """Return the record with the witnesses of a site, if they have all confirmed the earlier values."""
        baseline = baselines.take(seen._replace(incomplete=()), self._folder, {site: self._differences[site]})
        is_listed = not any(one.site == site and one.server in seen.incomplete for one in seen.programs)
        if not (is_listed and baseline.is_settled and baseline.has_working_program):
            return None
        if not baseline.sites(_Condition.READY, *baselines.IMPAIRED):
            return None
        own = starts.add_baseline(_choose(self._record, site, wall), baseline, set(), wall)
        return _replace(own, deferral=_replace(own.deferral, has_witnesses=True))

    def _find_finished(self, seen: observations.Observation, within_s: float) -> set[str]:
        ends = (one.program for one in seen.departures if one.end == readers.FINISHED and one.program.age_s < within_s)
        own = (one for one in ends if one.site in self._differences and not one.role)
        return {one.site for one in own if baselines.reads_change(one, self._folder, self._differences)}

    def _evaluate_run(
        self, seen: observations.Observation, site: str, age_s: float
    ) -> verdicts.Verdict | Restart | None:
        """Evaluate a pilot that has had the change for `age_s`. A job gets no second attempt, so one failure counts."""
        programs = [one for one in self._list_programs(seen) if one.site == site]
        if seen.rescued:  # only the pilot has the change on trial
            return Restart(f"{site} has returned to the earlier values", is_lost=True)
        ends = [one for one in seen.departures if one.program.site == site and one.program.age_s < age_s]
        failed = [one for one in programs if one.state in observations.REJECTIONS or _has_failed(one, age_s)]
        failed += (one.program for one in ends if not (one.end or one.program.role))
        if failed and not self._record.deferral.was_failing:
            return verdicts.Verdict(
                verdicts.Kind.FAIL, f"{observations.describe(failed[0])} has failed", failed[0].reason
            )
        runs_s = [observations.find_uptime_s(one) if one.state == readers.CURRENT else -1.0 for one in programs]
        has_run = bool(runs_s) and min(*runs_s, age_s) >= self._run_s
        if has_run or (not failed and site in self._find_finished(seen, age_s - _DELIVERY_S)):
            return verdicts.Verdict(verdicts.Kind.PASS, f"a program at {site} has completed a run with the change")
        return None


def _has_failed(one: readers.Reader, within_s: float) -> bool:
    failures = zip(one.failed_ago_s, one.failure_causes, strict=False)
    usual = *program_hosts.ORDINARY_ENDS, program_hosts.RAN_AGAIN
    return any(age_s < within_s and cause not in usual for age_s, cause in failures)


def _choose(own: record.Record, site: str, wall: float) -> record.Record:
    first, last = own.change.stages
    rest = tuple(one for one in last.sites if one != site)
    return own.with_change(stages=(_replace(first, sites=(site,), delivered=wall), _replace(last, sites=rest)))
