"""Plays staged changes in virtual time. Each program has a hidden behaviour, and the real code judges it: the fallback
of roles and `kv exec`, the agents' tables, the choice of sites, the start of a stage and its verdict.

Each site has one program, with one unrelated crash a day and one lasting fault a year. Programs without such a fault
behave alike, so two of them stand for the others of their stage. Each site also loses its line twice a day, for up
to ten minutes, and shuts down cleanly once a day. A fifth of the programs are renamed or scaled during their stage, and
a batch worker ends by itself after each run.

    python -m tests.simulation.stage_verdicts SEEDS
"""

import collections
import functools
import itertools
import math
import random
import sys
from typing import NamedTuple

import msgspec

from coordinator.keyspace.stages import absences, observations, record, selection, starts, verdicts
from coordinator.settings.staged import controller
from tiercast.api import readers, staged_changes
from tiercast.common import limits
from tiercast_core.propagation.keys import program_hosts, reader_table
from tiercast_core.settings import settings_fallback

FOLDER, OLD, NEW, WALL = "/kv/till/", 1, 2, 1e9
DAY_S, HORIZON_S, START_TIMEOUT_S, RESTART_S = 86_400.0, 3600.0, 60.0, 1.0
ABSENCES_S = 900.0
SIZES = 100, 1000
KINDS = "role with settings", "kv exec", "library in a role", "library"
BATCHES_S = 5.0, 20.0, 45.0, 100.0, 200.0, 400.0
Values = collections.namedtuple("Values", "variables revision keys", defaults=[{}])  # noqa: PYI024 tests have no annotations
VALUES = {revision: Values({"TAX": str(revision)}, revision) for revision in (OLD, NEW)}


class Behaviour(NamedTuple):
    """What a program does with the new values."""

    rejects: bool = False
    hangs: bool = False
    crashes_after_s: float = math.inf
    crashes_every_s: float = math.inf
    """The mean of a random time."""


GOOD = Behaviour()


class Program:
    """One site's program, with the table of its server agent."""

    def __init__(self, site, kind, behaviour, rng, faults, batch_s=math.inf):
        self.batch_s, self.end_at, self.causes = batch_s, math.inf, []
        self.site, self.behaviour, self.rng = site, behaviour, rng
        self.is_role, self.is_restarted = "role" in kind, kind in KINDS[:2]
        self.start_s = rng.choice((1.0, 5.0, 27.0))
        self.crashes, self.broken_at = faults
        self.table, self.name, self.number, self.pid, self.revision = reader_table.Table(), "till", 0, 1, OLD
        self.fallback = settings_fallback.Fallback(VALUES[OLD], START_TIMEOUT_S)
        self.now, self.last_replica = -1000.0, None
        self.failures, self.replica, self.replica_at, self.renamed_at = [], None, math.inf, math.inf
        self.fallback.on_values(VALUES[OLD], -1000.0)
        self._start(-1000.0)
        self.run_until(0.0)

    def deliver(self, now):
        self.revision = NEW
        if self.is_restarted:
            self.fallback.on_values(VALUES[NEW], now)
        elif self.ready_since is not None:
            self.exit_at = min(self.exit_at, now + self._draw_run_s())
        if self.rng.random() < 0.2:
            self.renamed_at, self.replica_at = (
                (now + self.rng.uniform(0, 60), math.inf) if self.is_role else (math.inf, now + self.rng.uniform(0, 60))
            )
        self._report(now)

    def run_until(self, end):
        while (now := self._find_next_event()) <= end:
            if now >= self.start_at:
                self._start(now)
            elif now >= self.ready_at:
                self.ready_at, self.ready_since = math.inf, now
                self.fallback.on_ready(now)
            elif now >= min([self.exit_at, *self.crashes]):
                self.crashes = [at for at in self.crashes if at > now]
                self._fail(now)
            elif now >= self.end_at:
                self._end_run(now)
            elif now >= self.renamed_at:
                self.name, self.renamed_at = "checkout", math.inf
            elif now >= self.replica_at:
                self._scale(now)
            elif self.is_restarted and (step := self.fallback.advance(now)) is not None:
                self._fail(now) if step is settings_fallback.Step.ABANDON else self._restart(now)
            self._report(now)

    def _find_next_event(self):
        own = self.start_at, self.ready_at, self.exit_at, self.end_at, self.report_at, self.renamed_at, self.replica_at
        due = (self.fallback.due_at, self.fallback.restart_at) if self.is_restarted else ()
        return max(self.now, min((*own, *due, *self.crashes)))

    def _draw_run_s(self):
        every_s = self.behaviour.crashes_every_s
        random_s = self.rng.expovariate(1 / every_s) if every_s < math.inf else math.inf
        return min(self.behaviour.crashes_after_s, random_s)

    def _start(self, now):
        is_new = (self.fallback.start(now).revision if self.is_restarted else self.revision) == NEW
        self.pid += not self.is_restarted
        self.start_at, self.ready_since, self.ready_at = math.inf, None, now + self.start_s
        self.exit_at = max(self.broken_at, now + 0.5)
        self.end_at = self.ready_at + self.batch_s * self.rng.uniform(0.8, 1.2) if self.batch_s < math.inf else math.inf
        if is_new and self.behaviour.hangs:
            self.ready_at = math.inf
        elif is_new and self.behaviour.rejects and self.is_restarted:
            self.exit_at = now + 0.5
        elif is_new:
            self.exit_at = min(self.exit_at, self.ready_at + self._draw_run_s())
        self._report(now)

    def _restart(self, now):
        self.fallback.on_stop(now)
        self._start(now)

    def _end_run(self, now):
        self._report(now, closed=True)
        self._fail(now, program_hosts.COMPLETED)
        self.start_at = now + self.rng.choice((RESTART_S, 10.0))

    def _fail(self, now, cause="signal 9"):
        if self.start_at < math.inf:  # nothing runs that could crash
            return
        self.failures.append(now)
        self.causes.append(cause)
        self.end_at = math.inf
        if self.is_restarted:
            self.fallback.on_failure("the program has failed", now)
        else:
            self.table.end(self.key, now)
        self.start_at, self.ready_at, self.exit_at, self.ready_since = now + RESTART_S, math.inf, math.inf, None

    def _scale(self, now):
        """Start a further replica, or stop it before it has become ready."""
        self.replica = None if self.replica else now
        self.replica_at, self.number = now + self.rng.uniform(5, 15), self.number + 1
        ack = readers.Ack(
            prefix=FOLDER, id=str(self.replica or self.last_replica), number=self.number, program="till", pid=-1,
            restarts=self.is_restarted, closed=self.replica is None,
        )  # fmt: skip
        self.last_replica = self.replica
        self.table.report("0", ack, now)

    def _describe_settings(self):
        fallback = self.fallback
        if self.is_restarted:
            return {
                "revision": fallback.in_use.revision if fallback.in_use else 0,
                "rejected": NEW if fallback.rejection else 0,
                "reason": fallback.rejection or fallback.suspicion,
                "restarts": not self.is_role,
            }
        if self.revision == NEW and self.behaviour.rejects:
            return {"revision": OLD, "rejected": NEW, "reason": "the value is invalid"}
        return {"revision": OLD if self.revision == NEW and self.behaviour.hangs else self.revision}

    def _report(self, now, *, closed=False):
        self.now, self.report_at, self.number = now, now + readers.REPORT_S, self.number + 1
        if self.is_restarted or self.start_at == math.inf:
            ack = readers.Ack(
                prefix=FOLDER, id=str(self.pid), number=self.number, program="till", pid=self.pid, keys=1,
                role=self.name if self.is_role else "", closed=closed, **self._describe_settings(),
            )  # fmt: skip
            self.key = self.table.report("0", ack, now)

    def list_readers(self, now):
        """Return what the server agent would respond."""
        folder = reader_table.FolderSummary(self.revision, self.revision, 1)
        found = [one.describe(now) for one in self.table.find({FOLDER: folder}, now)]
        fields = {"host": self.site, "server": self.site, "site": self.site, "is_unobserved": False}
        if self.is_role:
            found = found or [readers.Reader(prefix=FOLDER, host="", program="", pid=0, state=readers.DOWN)]
            is_ready = self.ready_since is not None
            fields |= {
                "role": self.name,
                "role_health": "healthy" if is_ready else "progressing",
                "ready_s": now - self.ready_since if is_ready else None,
                "failed_ago_s": tuple(now - at for at in self.failures[-10:]),
                "failure_causes": tuple(self.causes[-10:]),
            }
        else:
            found += self.table.find_ended(FOLDER, now)
        return [msgspec.structs.replace(one, **fields) for one in found]


@functools.cache
def plan(sites):
    differences = {f"b{number}": frozenset({selection.Difference(b"tax", b"2", "")}) for number in range(sites)}
    labels = dict.fromkeys(differences, ())
    return differences, selection.mark_brief(
        selection.choose(staged_changes.STAGES, labels, differences, differences), differences, labels
    )


def draw_absence(rng):
    """Return from when until when a site is offline, and whether it has announced that, if it happens soon."""
    line_at, closing_at = rng.expovariate(2 / DAY_S), rng.expovariate(1 / DAY_S)
    if min(line_at, closing_at) > ABSENCES_S:
        return None
    return (line_at, line_at + rng.uniform(10, 600), False) if line_at < closing_at else (closing_at, math.inf, True)


def draw_faults(rng):
    crashes, at = [], 0.0
    while (at := at + rng.expovariate(1 / DAY_S)) < HORIZON_S:
        crashes.append(at)
    return crashes, rng.expovariate(1 / (365 * DAY_S))


class Change:
    """One change in the default stages."""

    def __init__(
        self, seed, sites, draw_behaviour, stage_s=staged_changes.STAGE_S, simulated_stages=3, *, is_batch=False
    ):
        rng, (self.differences, planned) = random.Random(seed), plan(sites)
        self.kind, self.programs, stages = KINDS[seed % len(KINDS)], {}, []
        self.offline, self.stopped, self.absences, batch_s = set(), set(), {}, math.inf
        tries_once = stage_s == staged_changes.STAGE_S
        if is_batch:  # only a program that reads the keys itself can end without being restarted for that
            self.kind, batch_s = KINDS[2 + seed % 2], rng.choice(BATCHES_S)
        behaviour = draw_behaviour(rng, max(stage_s, limits.PROBATION_S) if self.kind in KINDS[:2] else stage_s)
        for number, stage in enumerate(planned):
            faults = {site: draw_faults(rng) for site in stage.sites if number < simulated_stages}
            own = [site for site, (crashes, broken_at) in faults.items() if crashes or broken_at < HORIZON_S]
            self.absences |= {site: one for site in faults if (one := draw_absence(rng))}
            own = tuple(dict.fromkeys((*list(faults)[:2], *own, *filter(self.absences.__contains__, faults))))
            self.programs |= {site: Program(site, self.kind, behaviour, rng, faults[site], batch_s) for site in own}
            stages.append(msgspec.structs.replace(stage, sites=own, is_brief=stage.is_brief and tries_once))
        change = staged_changes.Change(
            prefix=FOLDER, stages=tuple(stages), stage_s=stage_s, started=WALL, tries_once=tries_once
        )
        self.record, self.now = record.Record(change, 1, 0, False), 0.0
        reached = itertools.accumulate(len(one.sites) for one in planned)
        self.poll_s = [max(2.0, count / controller.SERVERS_PER_S) for count in reached]

    def observe(self, sites):
        later = len(self.record.change.stages) - self.record.change.stage  # a replacement adds an early stage
        self.now += self.poll_s[max(0, len(self.poll_s) - 1 - later)]
        assert self.now < HORIZON_S, "a change has outlasted all its deadlines"
        self.offline = {site for site, (start, end, _) in self.absences.items() if start <= self.now < end}
        self.stopped = {site for site in self.offline if self.absences[site][2]}
        programs = [self.programs[site] for site in sites]
        for one in programs:
            one.run_until(self.now)
        found = [reader for one in programs if one.site not in self.offline for reader in one.list_readers(self.now)]
        roles = {(one.site, one.name): observations.Role("till", replica_set="till") for one in programs if one.is_role}
        return observations.Observation(
            self.now, found, self.offline, offline_sites=self.offline, roles=roles, stopped=self.stopped
        )

    def begin_stage(self):
        """Return a verdict if the stage cannot begin."""
        change = self.record.change
        start = starts.StageStart(self.record, self.differences, self.now, WALL + self.now)
        while True:
            seen = self.observe([*change.reached_sites, *change.stages[change.stage - 1].sites])
            if isinstance(step := start.observe(seen, self.now, WALL + self.now), record.Record):
                self.record = step.with_change(is_delivered=True)
                return None
            if step.kind is not verdicts.Kind.WAIT:
                return step

    def run_stage(self):
        change = self.record.change
        for site in change.stages[change.stage - 1].sites:
            self.programs[site].deliver(self.now)
        evaluator = verdicts.StageEvaluator(self.record, self.now, WALL + self.now)
        while (verdict := evaluator.observe(self.observe(change.reached_sites), self.now)).kind is verdicts.Kind.WAIT:
            pass
        return verdict

    def run(self, last_stage, *, loses_pilot=False):
        """Return the verdict that has ended the change, or that of `last_stage` among the planned stages."""
        later = len(self.record.change.stages) - last_stage
        while True:
            number = self.record.change.stage
            if (verdict := self.begin_stage()) is None:
                if loses_pilot and number == 1:
                    self.absences |= dict.fromkeys(self.record.change.reached_sites, (self.now, math.inf, True))
                verdict = self.run_stage()
            if verdict.kind is verdicts.Kind.ABSENT:
                change = absences.decide(self.record.change, verdict, self.differences, self.offline)
                if isinstance(change, verdicts.Verdict):  # nothing ends a wait for a closed shop in time
                    return change if change.kind is verdicts.Kind.FAIL else change._replace(kind=verdicts.Kind.TIME_OUT)
                has_passed = (
                    verdict.sites != self.record.change.stages[number - 1].sites and self.record.change.is_delivered
                )
                if has_passed and len(self.record.change.stages) - number <= later:
                    return verdict._replace(kind=verdicts.Kind.PASS)
                self.record = msgspec.structs.replace(self.record, change=change)
            elif verdict.kind is not verdicts.Kind.PASS or len(self.record.change.stages) - number <= later:
                return verdict
            else:
                self.record = self.record.with_change(stage=number + 1, is_delivered=False)


def count_returns(seeds, sites, stage_s=staged_changes.STAGE_S, *, is_batch=False, loses_pilot=False):
    """Return how many good changes go back."""
    changes = (Change(seed, sites, lambda *_: GOOD, stage_s, is_batch=is_batch) for seed in seeds)
    kinds = (one.run(3, loses_pilot=loses_pilot).kind for one in changes)
    return sum(kind in {verdicts.Kind.FAIL, verdicts.Kind.TIME_OUT} for kind in kinds)


def count_passes(seeds, sites, draw_behaviour, *, is_batch=False, loses_pilot=False):
    """Return how many wrong changes pass their first stage, or the one that replaces it."""
    changes = (Change(seed, sites, draw_behaviour, simulated_stages=2, is_batch=is_batch) for seed in seeds)
    return sum(one.run(1, loses_pilot=loses_pilot).kind is verdicts.Kind.PASS for one in changes)


def draw_certain_failure(rng, run_s):
    """Return a behaviour that always shows within the run that a stage requires."""
    crashes = Behaviour(crashes_after_s=rng.uniform(0, run_s))
    return rng.choice((Behaviour(rejects=True), Behaviour(hangs=True), crashes, crashes))


WRONG = {
    "certain failures": draw_certain_failure,
    "later crashes within 120 s": lambda rng, run_s: Behaviour(crashes_after_s=rng.uniform(run_s, 120)),
    "random crashes with a mean of 60 s": lambda *_: Behaviour(crashes_every_s=60.0),
}


def measure(seeds):
    """Yield the rows of the table in docs/bench.md, with their shares at 100 and at 1,000 sites."""
    yield "good changes that go back", [count_returns(seeds, sites) / len(seeds) for sites in SIZES]
    few = seeds[: len(seeds) // 5]  # long stages take long to simulate
    yield "the same with a stage time of 5 minutes", [count_returns(few, sites, 300.0) / len(few) for sites in SIZES]
    yield "the same with batch workers", [count_returns(few, sites, is_batch=True) / len(few) for sites in SIZES]
    for name, draw in WRONG.items():
        yield f"{name} that pass", [count_passes(seeds, sites, draw) / len(seeds) for sites in SIZES]


if __name__ == "__main__":
    for row, shares in measure(range(int(sys.argv[1]))):
        print(f"{row}: {shares[0]:.2%} at 100 sites, {shares[1]:.2%} at 1,000 sites", flush=True)
