"""Decides from the programs' reports whether a stage passes, fails or waits. All times are monotonic.

Each observation gives every witness one `Status`, and `StageEvaluator._must_wait` is the manual's table of what follows
from a status in an early stage and in the last one.

Invariants:

- A witness passes only after it has shown a whole run with the change, and a sign of life at the end of that run. If
  each thing is tried once, a replica of a program that has shown such a run only has to be ready.
- One failure makes a program suspect. A rejection or a second failure takes the change back, unless the program had the
  same fault with the previous values.
- An early stage passes only if each of its sites has a witness that has passed, and no witness so far is suspect.
- A stage does not wait for its deadline if a program that nobody restarts is down, or a site has fallen silent.
- A program that has ended in an orderly way neither confirms nor fails, and some other witness must pass in its place.
- The deadline moves once for a suspect, a slow start, a batch worker and `restart_when`, and for each replica that
  awaits a turn.
"""

import collections
import enum
import itertools
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from coordinator.keyspace.stages import baselines, metric_vetoes, observations, record
from tiercast.api import readers
from tiercast.common import durations, limits, wording
from tiercast_core import role
from tiercast_core.propagation.keys import live_turns, program_hosts, reader_table, trials
from tiercast_core.settings import turn_progress

GRACE_S: Final = 300.0  # after the stage time, until the stage times out
SUSPECT_S: Final = 120.0  # the run with which a program shows that its one failure was bad luck
OFFLINE_S: Final = 10.0  # for a pilot that has shut down, or does not have the change yet, before it is replaced
LONGEST_START_S: Final = 1800.0  # no stage waits longer for a program whose start may take longer
NOT_READY: Final = "not ready when their stage began"


class Kind(enum.Enum):
    WAIT = enum.auto()
    PASS = enum.auto()
    FAIL = enum.auto()
    TIME_OUT = enum.auto()
    STAY = enum.auto()
    """The last stage is over, and only programs without a veto reject the change or have failed twice."""
    ABSENT = enum.auto()
    """An early stage waits only for offline sites. The module `absences` decides what follows from that."""


class Verdict(NamedTuple):
    kind: Kind
    text: str
    """It names only sites, servers, accounts and programs."""
    reason: str = ""
    notes: tuple[str, ...] = ()
    sites: tuple[str, ...] = ()
    """The absent sites."""
    silent: tuple[str, ...] = ()
    """Those of them that have the change, and have not announced a shutdown. `reason` describes their silence."""


class Status(enum.Enum):
    """What a stage would wait for from a witness, from the most serious cause to the least."""

    REJECTING = "an acceptance by {} (the previous values were rejected too)"
    OFFLINE = "{} (offline)"
    STOPPED = "{} (shut down)"
    FROZEN = "{} (frozen)"
    SUSPECT = "a stable run of {} after a failure"
    COMPARING = "the comparison of the old and the new values by {}, whose metrics were worse"
    MISSING = "a report from {}"
    UNREADY = "the readiness of {}"
    UNANSWERED = "an answer from {}"
    QUEUED = "the turn of {}"
    POSTPONED = "the postponed restart of {}"
    RESTARTED = f"a stable run of {{}} (at least {limits.PROBATION_S:g}s after a restart)"
    RESTLESS = "a stable run of {}, which restarts often"
    GROWING = "the memory of {} to stop growing"
    ACCEPTED = "the end of the stage time"
    FINISHED = "{} (exited with code 0)"
    LEFT = "{} (stopped)"
    PASSED = ""


_RANKS: Final = {one: rank for rank, one in enumerate(Status)}
_AWAY: Final = frozenset({Status.OFFLINE, Status.STOPPED})
_DEPARTED: Final = frozenset({Status.FINISHED, Status.LEFT})
_SILENCES: Final = {
    trials.CRASHED: "crashed with the change",
    trials.CUT_OFF: f"lost contact with the coordinator for {limits.TRIAL_SILENCE_S:g}s with the change",
}
_Statuses = Mapping[record.Witness, Status]
_Programs = Mapping[bytes, list[readers.Reader]]


class StageEvaluator:
    """Follows one stage, and judges all witnesses so far. Before the stage is delivered, those are the witnesses of the
    earlier stages. A new leader starts again.
    """

    def __init__(self, stored: record.Record, now: float, wall: float) -> None:
        change = self._change = stored.change
        self._witnesses, self._roles = stored.witnesses, frozenset(stored.roles)
        self._unconfirmed, self._restless = frozenset(stored.unconfirmed), frozenset(stored.restless)
        self._broken = self._unconfirmed.difference(stored.surviving)
        """The processes that did not run before the change, so that no failure of theirs is evidence."""
        self._crashing = set(stored.crashing)
        """A program leaves this set when it fails in a new way."""
        self._known = self._unconfirmed | {one.digest for one in stored.witnesses}
        self._first_revision = min(stored.deliveries, default=0)
        self._is_last, self._began_at = change.is_written, now
        stages = change.stages[: change.stage - (not change.is_delivered)]
        self._delivered_at = {
            site: now - wall + (one.delivered or change.started)
            for number, one in enumerate(stages, 1)
            for site in (*one.sites, *[record.CLIENTS] * (number == len(change.stages)))
        }
        self._own_sites = {*stages[-1].sites, *[record.CLIENTS] * self._is_last} if change.is_delivered else set()
        self._stage_s = change.stage_s if change.is_delivered else 0.0
        self._is_brief = change.is_delivered and stages[-1].is_brief
        self._proven: set[tuple[str | None, object]] = set()
        """The code that has shown a whole run, with its site, or with None for that of an earlier stage."""
        self._has_followers = False
        self._runs_s: dict[object, float] = {}
        """For each process of this stage that has shown a whole run, the length of that run."""
        self._deadline = now + self._stage_s + GRACE_S
        self._extensions_s: dict[Status, float] = {}
        self._accepted_at: dict[object, float] = {}
        self._confirmed_at: dict[record.Witness, float] = {}
        """When a program that restarts often was first seen to run with the change."""
        self._queued: dict[object, bool] = {}
        """For each replica that has waited for a turn, whether it has finished the turn."""
        self._listed_at = math.inf
        """When the list of clients was first complete. Processes that report later do not delay the stage."""
        self._suspects: set[record.Witness] | None = None
        """In the last stage, the suspects at the moment when all other witnesses had first passed."""
        self._away_since: dict[record.Witness, float] = {}
        """Since when each awaited witness has been offline."""
        self._absence_due_at = now
        self._missing_since: dict[record.Witness, float] = {}
        self._departures: dict[bytes, list[reader_table.Departure]] = {}
        self.due_at = now + self._stage_s
        """When the programs that ran with the change at the last observation will have run for long enough."""

    def find_veto(self, seen: observations.Observation, now: float) -> Verdict | None:
        """Return why the change must go back. Unlike `observe`, this needs only a part of the programs."""
        return self._find_veto(self._take_in(seen, metric_vetoes.find_rejections(seen.programs), now), now)

    def _take_in(self, seen: observations.Observation, left_out: set[readers.Reader], now: float) -> _Programs:
        kept = [one for one in seen.programs if one not in left_out] if left_out else seen.programs
        programs = self._group(seen._replace(programs=kept))
        failing = (one for own in programs.values() for one in own if self._find_failures(one, now))
        self._crashing -= set(map(seen.identify_program, failing))
        return programs

    def observe(self, seen: observations.Observation, now: float) -> Verdict:
        reached = [one for one in seen.programs if one.site in self._delivered_at]
        lone = metric_vetoes.find_lone_rejections(self._change, reached)
        programs, self.due_at = self._take_in(seen, lone, now), self._began_at + self._stage_s
        roles = {observations.digest(server, one.identity) for (server, _), one in seen.roles.items()}
        removed = self._roles - roles - programs.keys()
        self._add_successors({one.site for one in self._witnesses if one.digest in removed}, programs)
        removed |= set(map(seen.identify_program, lone)) - programs.keys()
        if veto := self._find_veto(programs, now):
            return veto
        if not seen.lacks_clients:
            self._listed_at = min(self._listed_at, now)
        self._departures = collections.defaultdict(list)
        for departure in seen.departures:
            self._departures[seen.identify_program(departure.program)].append(departure)
        statuses = {
            one: self._evaluate_witness(one, programs.get(one.digest, []), seen, now)
            for one in self._witnesses
            if one.digest not in removed
        }
        self._extend_deadline(statuses, programs, seen, now)
        is_late = now >= self._deadline + sum(self._extensions_s.values())
        awaited = self._find_awaited(statuses, seen, is_late=is_late)
        if lost := self._find_lost(awaited, programs, seen, now):
            limit = durations.format_option(live_turns.SUCCESSOR_S)
            has_finished = all(awaited[one] is Status.FINISHED for one in lost)
            how = "exited with code 0 before confirming the change" if has_finished else "ended or fell silent"
            return Verdict(Kind.FAIL, f"{_list(lost, programs)} {how}, and did not return within {limit}")
        if (absence := self._find_absence(awaited, seen, now)) and (absence.silent or not is_late):
            return absence
        if awaited:
            worst = min(awaited.values(), key=_RANKS.__getitem__)
            own = [one for one, status in awaited.items() if status is worst]
            text = worst.value.format(_list(own, programs))
            if not is_late or worst is Status.ACCEPTED:
                turns = turn_progress.describe([one for own in programs.values() for one in own])
                time = self._describe_time(worst, own, programs)
                details = "; ".join(filter(None, (turns, time)))
                return Verdict(Kind.WAIT, f"{text} ({details})" if details else text)
            reason = next((one.reason for one in programs.get(own[0].digest, ()) if one.reason), "")
            return Verdict(Kind.TIME_OUT, f"timed out waiting for {text}", reason)
        return self._conclude(statuses, programs, seen, now, is_late=is_late)

    def _describe_time(self, status: Status, witnesses: Sequence[record.Witness], programs: _Programs) -> str:
        """Say how long a wait can last. The text must not count down, because every new text is sent to the clients."""
        processes = [one for witness in witnesses for one in programs.get(witness.digest, ())]
        if status is Status.MISSING and self._missing_since:
            return f"the change goes back after {durations.format_option(live_turns.SUCCESSOR_S)} without one"
        if status is Status.QUEUED:
            restarts = any(one.restarts or one.role for one in processes)
            canary_s = max(self._stage_s, self._change.probation_s * restarts)
            return f"the first replica tries the change for {durations.format_option(canary_s)}" if canary_s else ""
        if status not in {Status.MISSING, Status.UNREADY, Status.UNANSWERED}:
            return ""
        limit_s = self._stage_s + GRACE_S + sum(self._extensions_s.values())
        start_s = max((one.ready_timeout_s for one in processes), default=0.0)
        if status is not Status.MISSING and 0 < start_s < limit_s:
            return f"a start may take {durations.format_option(start_s)}"
        return f"the stage times out after {durations.format_option(limit_s)}"

    def _group(self, seen: observations.Observation) -> _Programs:
        """Sort the processes by their digest in the record. Release 0.11.0 stores that of a role's name."""
        programs = collections.defaultdict(list)
        for one in seen.programs:
            if one.site in self._delivered_at and not observations.is_job(one):
                program = seen.identify_program(one)
                keys = program, *[observations.digest(one.server, one.role)] * bool(one.role)
                on_host = (observations.digest_on_host(key, one) for key in keys if self._unconfirmed)
                key = next(filter(self._known.__contains__, (*on_host, *keys)), program)
                programs[key].append(self._without_usual_failures(one, seen) if one.failed_ago_s else one)
        return programs

    def _add_successors(self, sites: set[str], programs: _Programs) -> None:
        """At the sites that have lost a witness, a new role that reads the whole folder takes its place."""
        for key in sorted(programs.keys() - self._known - self._roles) if sites else ():
            one = programs[key][0]
            if one.role and one.pid and one.site in sites and self._change.prefix.startswith(one.prefix):
                self._witnesses += (record.Witness(one.site, one.server, observations.format_name(one), key),)
                self._known, self._roles = self._known | {key}, self._roles | {key}

    def _without_usual_failures(self, one: readers.Reader, seen: observations.Observation) -> readers.Reader:
        """A failure with a cause that was usual before the change counts as the mere replacement of a process."""
        failures = seen.identify_failures(one)
        new = [own for own in failures if own.fault not in self._crashing and own.cause != program_hosts.RAN_AGAIN]
        return msgspec.structs.replace(
            one,
            failed_ago_s=tuple(own.age_s for own in new),
            failure_causes=tuple(own.cause for own in new),
            replaced_ago_s=(*one.replaced_ago_s, *(own.age_s for own in failures if own not in new)),
        )

    # --- going back ---------------------------------------------------------------------------------------------------

    def _find_veto(self, programs: _Programs, now: float) -> Verdict | None:
        trusted = {key: own for key, own in programs.items() if key not in self._broken}
        rejecting_before = self._unconfirmed if self._is_last else ()  # the change may be a part of their fix
        voters = [
            one
            for key, own in trusted.items()
            for one in own
            if (key in self._known or one.role) and key not in rejecting_before
        ]
        keys = trusted.keys() & (self._known | self._roles) - self._crashing
        steady = [one for key in sorted(keys) for one in trusted[key]]
        if veto := _find_rejection(voters) or self._find_second_failure(steady, now):
            return veto
        # An agent before 0.12.0 lists no failures, and a role can also fail without an exit.
        failed = next((one for one in steady if one.role_health == role.Health.FAILED and not one.failed_ago_s), None)
        return None if failed is None else Verdict(Kind.FAIL, f"the role {observations.describe(failed)} has failed")

    def _find_second_failure(self, processes: Iterable[readers.Reader], now: float) -> Verdict | None:
        for one in processes:
            pairs = itertools.pairwise(self._find_failures(one, now))
            # A batch worker with long runs has not shown its habit yet.
            is_ordinary = one.failure_causes and set(one.failure_causes[-2:]).issubset(program_hosts.ORDINARY_ENDS)
            if any(second - first <= (SUSPECT_S if is_ordinary else baselines.REPEAT_S) for first, second in pairs):
                reason = one.reason or one.failure_causes[-1]
                return Verdict(Kind.FAIL, f"{observations.describe(one)} has failed twice", reason)
        return None

    def _find_lost(
        self, awaited: _Statuses, programs: _Programs, seen: observations.Observation, now: float
    ) -> list[record.Witness]:
        """Return the programs that nobody restarts. A supervisor that has restarted a program may only be pausing."""
        supervised = {key for key, own in programs.items() if any(one.failed_ago_s for one in own)}
        exempt = self._roles, self._restless, self._broken, supervised
        is_nobody_left = self._is_last and set(awaited.values()) == {Status.FINISHED}
        self._missing_since = {
            one: self._missing_since.get(one, now)
            for one, status in awaited.items()
            if (status is Status.MISSING or is_nobody_left) and not any(one.digest in own for own in exempt)
            if not (one.server in seen.incomplete if one.server else seen.lacks_clients)
        }
        return [one for one, since in self._missing_since.items() if now - since >= live_turns.SUCCESSOR_S]

    def _find_absence(self, awaited: _Statuses, seen: observations.Observation, now: float) -> Verdict | None:
        """Return a verdict if the stage waits only for servers that are not expected back in time."""
        patience_s = {Status.STOPPED: OFFLINE_S, Status.OFFLINE: limits.TRIAL_SILENCE_S}
        patience_s |= dict.fromkeys(_DEPARTED, live_turns.SUCCESSOR_S)
        self._away_since = {one: self._away_since.get(one, now) for one, own in awaited.items() if own in patience_s}
        gone = [
            one
            for one, since in self._away_since.items()
            if one.server in seen.rescued or now - since >= patience_s[awaited[one]]
        ]
        if not gone or len(gone) < len(awaited) or now < self._absence_due_at:
            return None
        self._absence_due_at = now + OFFLINE_S  # a replacement may have come online by then
        silent = [one for one in gone if awaited[one] is Status.OFFLINE]
        cause = next((seen.rescued[one.server] for one in silent if one.server in seen.rescued), trials.CUT_OFF)
        servers = wording.listing(sorted({one.server for one in silent}))
        silence = f"{servers} {_SILENCES.get(cause, 'returned to the earlier values')}"
        if self._is_last:
            return Verdict(Kind.FAIL, silence) if silent else None
        status = awaited[gone[0]] if awaited[gone[0]] in _DEPARTED else Status.STOPPED
        text, sites = status.value.format(_list(gone, {})), tuple(sorted(_sites(gone)))
        return Verdict(Kind.ABSENT, text, silence, sites=sites, silent=tuple(sorted(_sites(silent))))

    def _find_failures(self, one: readers.Reader, now: float) -> list[float]:
        """Return the times of a program's failures since its site has got the change."""
        return sorted(now - age_s for age_s in one.failed_ago_s if now - age_s >= self._delivered_at[one.site])

    # --- statuses -----------------------------------------------------------------------------------------------------

    def _evaluate_witness(
        self, witness: record.Witness, processes: list[readers.Reader], seen: observations.Observation, now: float
    ) -> Status:
        """A program passes when each of its processes from before the stage has passed or left, and one has passed."""
        if witness.server in seen.offline:
            return Status.STOPPED if witness.server in seen.stopped else Status.OFFLINE
        own = [
            (one, self._evaluate_process(one, seen, now)) for one in processes if one.state in observations.REPORTING
        ]
        best = max((status for _, status in own), key=_RANKS.__getitem__, default=Status.MISSING)
        earlier = (
            status
            for one, status in own
            if one.role or status is Status.REJECTING or now - one.running_s <= self._listed_at
        )
        statuses = [best, *earlier]
        statuses += [Status.RESTARTED] * _has_lost_worker(processes)
        if witness.digest in self._restless:
            statuses = [self._allow_for_restarts(witness, status, processes, now) for status in statuses]
        if any(self._is_suspect(witness, one, best, now) for one in processes):
            statuses.append(Status.SUSPECT)
        worst = min(statuses, key=_RANKS.__getitem__)
        if worst is Status.MISSING and witness.digest not in seen.ended_clients:
            worst = self._explain_absence(witness, processes, now)
        return Status.FROZEN if witness.site in seen.frozen and worst is not Status.PASSED else worst

    def _explain_absence(self, witness: record.Witness, processes: list[readers.Reader], now: float) -> Status:
        """A program has left if its last end, and every end since its site has got the change, was orderly."""
        own = self._departures.get(witness.digest, [])
        last_s = min((one.program.age_s for one in own), default=0.0)
        since_s = max(now - self._delivered_at.get(witness.site, now), last_s)
        ends = {one.end for one in own if one.program.age_s <= since_s}
        has_vanished = any(one.state == readers.SILENT and one.age_s <= since_s for one in processes)
        if has_vanished or not ends or ends - {readers.FINISHED, readers.STOPPED}:
            return Status.MISSING
        return Status.FINISHED if readers.FINISHED in ends else Status.LEFT

    def _allow_for_restarts(
        self, witness: record.Witness, status: Status, processes: list[readers.Reader], now: float
    ) -> Status:
        """A program that restarted often must still show a run. If it goes on restarting, short runs that span the
        probation take the place of that run.
        """
        if any(one.state == readers.CURRENT and not _find_obstacle(one) for one in processes):
            self._confirmed_at.setdefault(witness, now)
        restarts = ((one, age_s) for one in processes for age_s in (*one.failed_ago_s, *one.replaced_ago_s))
        has_restarted = any(now - age_s >= self._delivered_at[one.site] for one, age_s in restarts)
        is_between_runs = status is Status.MISSING and (has_restarted or witness.digest in self._crashing)
        is_usual = is_between_runs or (has_restarted and status in {Status.UNREADY, Status.RESTARTED})
        has_lasted = now - self._confirmed_at.get(witness, math.inf) >= max(self._stage_s, self._change.probation_s)
        if is_usual and has_lasted and has_restarted and not self._is_last:
            return Status.PASSED
        return Status.RESTLESS if is_usual else status

    def _is_suspect(self, witness: record.Witness, one: readers.Reader, best: Status, now: float) -> bool:
        """If the process that has failed has no successor, the other processes of its program can take its place."""
        if witness.digest in self._crashing:  # only a second attempt counts, which may end with a rejection
            return one.state == readers.WAITING and bool(one.reason)
        if not (failures := self._find_failures(one, now)):
            return False
        if now - failures[-1] < (needed_s := max(SUSPECT_S, self._change.stage_s)):
            return True
        if one.state not in observations.REPORTING:
            return best is Status.MISSING
        return witness.digest not in self._restless and observations.find_uptime_s(one) < needed_s

    def _evaluate_process(self, one: readers.Reader, seen: observations.Observation, now: float) -> Status:
        if obstacle := _find_obstacle(one):
            return obstacle
        status, due_at = self._evaluate_run(one, seen, now)
        if self._change.tries_once:
            code, is_own = seen.identify_code(one), one.site in self._own_sites
            if status is Status.PASSED and not self._ignores_change(one):
                self._proven.add((one.site if is_own else None, code))
            elif (one.site, code) in self._proven or ((None, code) in self._proven and (self._is_brief or not is_own)):
                self._has_followers |= is_own
                return Status.PASSED
        self.due_at = max(self.due_at, due_at)
        return status

    def _evaluate_run(self, one: readers.Reader, seen: observations.Observation, now: float) -> tuple[Status, float]:
        """Return whether a process has run with the change for long enough, and else when it will have."""
        unseen_s, is_own = one.age_s if one.is_unobserved and not one.role else 0.0, one.site in self._own_sites
        key = seen.identify_program(one) if one.role else _identify(one)
        accepted_s = seen.requested_at - unseen_s - self._accepted_at.setdefault(key, now - unseen_s)
        after_restart_s = max(self._stage_s, self._change.probation_s)
        up_s = observations.find_uptime_s(one)
        if up_s < seen.requested_at - self._delivered_at[one.site] and up_s - unseen_s < after_restart_s:
            return Status.RESTARTED, now + after_restart_s - up_s
        if not is_own or (left_s := (after_restart_s if one.restarts else self._stage_s) - accepted_s) <= 0:
            if is_own:
                has_restarted = one.restarts or up_s < seen.requested_at - self._delivered_at[one.site]
                self._runs_s[key] = after_restart_s if has_restarted else self._stage_s
            may_wait = is_own and not self._is_last and now < self._deadline
            return Status.GROWING if may_wait and one.metrics and one.metrics.is_growing else Status.PASSED, -math.inf
        status = Status.ACCEPTED if accepted_s < self._stage_s else Status.RESTARTED
        return status, seen.requested_at + left_s - unseen_s

    def _extend_deadline(
        self, statuses: _Statuses, programs: _Programs, seen: observations.Observation, now: float
    ) -> None:
        for witness, status in statuses.items():
            own = programs.get(witness.digest, [])
            if status is Status.SUSPECT:
                self._extensions_s[status] = max(SUSPECT_S, self._change.stage_s) + limits.PROBATION_S
            elif status is Status.COMPARING:
                self._extensions_s[status] = GRACE_S
            elif status is Status.RESTLESS and not self._is_last:
                self._extensions_s[status] = baselines.REPEAT_S - GRACE_S  # its next run may begin this late
            elif status is Status.POSTPONED:
                give_up_s = max(seen.role_of(one).give_up_s for one in own)
                self._extensions_s[status] = max(give_up_s, self._extensions_s.get(status, 0.0))
            for one in own:
                if (slow_s := min(one.ready_timeout_s, LONGEST_START_S) - GRACE_S) > 0:
                    self._extensions_s[Status.UNREADY] = max(slow_s, self._extensions_s.get(Status.UNREADY, 0.0))
                if one.awaits_turn and now - one.running_s <= self._listed_at:
                    self._queued.setdefault(_identify(one), False)
                elif one.state == readers.CURRENT and self._queued.get(_identify(one)) is False:
                    self._queued[_identify(one)], self._deadline = True, now + self._stage_s + GRACE_S

    # --- the table ----------------------------------------------------------------------------------------------------

    def _find_awaited(self, statuses: _Statuses, seen: observations.Observation, *, is_late: bool) -> _Statuses:
        """A large last stage would nearly always have some suspect, so it waits only for the first ones."""
        proven = {one.site for one, status in statuses.items() if status is Status.PASSED}
        awaited = {one: own for one, own in statuses.items() if self._must_wait(one, own, proven, is_late=is_late)}
        if not self._is_last:  # the other witnesses of a site take the place of one that has left
            staffed = {one.site for one, own in statuses.items() if own not in _DEPARTED}
            awaited = {one: own for one, own in awaited.items() if not (own in _DEPARTED and one.site in staffed)}
        ended = (one for one, own in statuses.items() if own is Status.MISSING and one.digest in seen.ended_clients)
        awaited |= dict.fromkeys(ended, Status.MISSING)  # no pilot has tried the change for such a program
        if self._is_last and self._suspects is None and awaited and set(awaited.values()) == {Status.SUSPECT}:
            self._suspects = set(awaited)
        return {one: own for one, own in awaited.items() if self._suspects is None or one in self._suspects}

    def _must_wait(self, witness: record.Witness, status: Status, proven: set[str], *, is_late: bool) -> bool:
        """`proven` has the sites of the witnesses that have passed. A witness that is not awaited is named."""
        is_absent, is_restless = status in {*_AWAY, *_DEPARTED, Status.FROZEN}, status is Status.RESTLESS
        if status is Status.PASSED:
            return False
        if not self._is_last:
            if witness.site not in self._own_sites:  # the witness has passed its own stage
                return not (is_absent or is_restless)
            return not (is_restless and witness.site in proven)
        has_veto = witness.digest not in self._broken and witness.digest not in self._crashing
        if status in _AWAY | _DEPARTED:  # without an early stage, this one is the trial
            return has_veto and not proven and len(self._change.stages) == 1
        if is_absent or is_restless or status is Status.REJECTING:
            return False
        if status is Status.MISSING:
            return has_veto and not proven
        return not is_late or (has_veto and status is not Status.POSTPONED)

    # --- the end of a stage -------------------------------------------------------------------------------------------

    def _conclude(
        self, statuses: _Statuses, programs: _Programs, seen: observations.Observation, now: float, *, is_late: bool
    ) -> Verdict:
        """Decide about a stage that waits for no witness."""
        own = (one for one in statuses if self._is_last or one.site in self._own_sites)
        passed = [one for one in own if statuses[one] is Status.PASSED]
        lone_sites = {one.site for one in seen.programs if metric_vetoes.is_worse(one)}
        if not self._is_last and (unproven := self._own_sites - lone_sites - {one.site for one in passed}):
            text = f"a program at {wording.listing(sorted(unproven))}"
            return Verdict(Kind.TIME_OUT, f"timed out waiting for {text}") if is_late else Verdict(Kind.WAIT, text)
        if self._is_last and not is_late and (lacking := [*seen.incomplete, *["clients"] * seen.lacks_clients]):
            return Verdict(Kind.WAIT, f"the reports of {wording.listing(lacking)}")
        has_programs = self._own_sites & {*_sites(statuses), *(one.site for one in seen.programs)}
        if has_programs and not self._is_brief and seen.requested_at < self._began_at + self._stage_s:
            return Verdict(Kind.WAIT, Status.ACCEPTED.value)
        passed = [one for one in passed if not all(map(self._ignores_change, programs[one.digest]))]
        summary, notes = self._summarise(passed, statuses, seen), self._name_gaps(statuses, programs, seen, now)
        if not self._is_last:
            summary += metric_vetoes.describe_stage(one for one in seen.programs if one.site in self._own_sites)
        notes += tuple(metric_vetoes.name_gaps(one for one in seen.programs if one.site in self._delivered_at))
        unfrozen = [one for one in seen.programs if one.site not in seen.frozen]
        processes = (one for key in sorted(programs) for one in programs[key])
        if self._is_last and (late := _find_rejection(unfrozen) or self._find_second_failure(processes, now)):
            cause = () if lone_sites else ("no failing program had confirmed the previous values",)
            return late._replace(kind=Kind.STAY, notes=(*cause, *[summary] * bool(passed), *notes))
        return Verdict(Kind.PASS, summary, notes=notes)

    def _ignores_change(self, one: readers.Reader) -> bool:
        return bool(one.list_ignored(self._first_revision))

    def _summarise(self, passed: list[record.Witness], statuses: _Statuses, seen: observations.Observation) -> str:
        if not passed and Status.RESTLESS in statuses.values():
            return "no program has shown a long run with the change"
        if not self._own_sites & _sites(passed):
            current = (one for one in seen.programs if one.state == readers.CURRENT and not self._ignores_change(one))
            left_out = {*seen.invalid_sites, *_sites(passed)}
            count = sum(one.site not in left_out for one in current)
            text = f"{count} {'process uses' if count == 1 else 'processes use'} the current settings"
            nobody = "only the programs of the earlier stages have" if passed else "no program has"
            return text if count else f"{nobody} confirmed the change"
        sites, is_single = {one.site for one in passed if one.site}, len(passed) == 1
        place = f" at {wording.count(len(sites), 'site')}" if sites else ""
        time = durations.format_option(min(self._runs_s.values(), default=self._stage_s))
        health = f"{'was' if is_single else 'were'} healthy for {time}"
        if self._has_followers:
            first = f"the first replica was healthy for {time}"
            health = f"{'is' if is_single else 'are'} ready" if self._is_brief else first
        return (
            f"{wording.count(len(passed), 'program')}{place} {'has' if is_single else 'have'} accepted, and {health}"
            f"{' (including the earlier stages)' * bool(_sites(passed) - self._own_sites)}"
        )

    def _name_gaps(
        self, statuses: _Statuses, programs: _Programs, seen: observations.Observation, now: float
    ) -> tuple[str, ...]:
        def name(*wanted: Status) -> list[str]:
            return [_list([one], programs) for one in statuses if statuses[one] in wanted]

        lone = metric_vetoes.find_rejections(seen.programs)
        failed = [one for one in seen.programs if one.state in observations.REJECTIONS and one not in lone]
        ignored = sorted({observations.describe(one) for one in failed if not self._is_last or one.site in seen.frozen})
        gaps = {"ignored the rejection by {}, which had not confirmed the previous values": ignored}
        gaps["a variable overrides a changed key, so the change has no effect there: {}"] = sorted(
            {observations.describe(one) for one in seen.programs if self._ignores_change(one)}
        )
        gaps["ended in an orderly way, and not awaited: {}"] = name(*_DEPARTED)
        if self._is_last:
            sites = set(self._change.reached_sites)
            quiet = sites - {one.site for one in statuses} - {*seen.frozen, *seen.invalid_sites}
            quiet -= {one.site for one in seen.programs if one.state == readers.CURRENT}
            quiet &= {one.site for one in seen.programs}  # the others have no reader, or are named as offline
            unproven = Status.UNREADY, Status.UNANSWERED, Status.QUEUED, Status.RESTARTED, Status.ACCEPTED
            gone = {one.server for one in statuses if statuses[one] in _AWAY}
            gaps |= {
                "offline, and will get the change after reconnecting: {}": sorted(set(seen.offline) - gone),
                "went offline during the change, and may or may not have it: {}": sorted(gone),
                "frozen, so not awaited: {}": sorted(sites.intersection(seen.frozen)),
                "invalid, and keeping their old values: {}": sorted(seen.invalid_sites),
                "no program has confirmed at {}": sorted(quiet),
                "no confirmation from {}": name(Status.MISSING, Status.COMPARING, *unproven),
                "still running with the old values, because the restart is postponed: {}": name(Status.POSTPONED),
                "failed once near the end of the stage, and not awaited: {}": name(Status.SUSPECT),
                "no long run was awaited from {}, because of regular restarts": name(Status.RESTLESS),
                "ignored the exits of {}, which also ended in that way regularly before the change": sorted(
                    {
                        observations.describe(one)
                        for one in seen.programs
                        if seen.identify_program(one) in self._crashing
                        and any(now - age_s >= self._delivered_at.get(one.site, now) for age_s in one.failed_ago_s)
                    }
                ),
                f"{NOT_READY}, and so in the last stage: {{}}": list(self._change.left_for_last.get(NOT_READY, ())),
            }
        return tuple(text.format(wording.listing(found)) for text, found in gaps.items() if found)


def _sites(witnesses: Iterable[record.Witness]) -> set[str]:
    return {one.site for one in witnesses}


def _identify(one: readers.Reader) -> object:
    return one.server, one.account, one.host, one.prefix, one.pid, one.role or one.program


def _has_lost_worker(processes: Sequence[readers.Reader]) -> bool:
    """Whether a process has just ended without a last report beside a living one. Its successor may end too."""
    hosts = {one.host for one in processes if one.state == readers.SILENT and one.age_s < reader_table.SILENT_S}
    return any(one.host in hosts and one.state == readers.CURRENT for one in processes)


def _find_obstacle(one: readers.Reader) -> Status | None:
    """Return what keeps a process from running with the change."""
    if one.state in observations.REJECTIONS:
        return Status.REJECTING
    if metric_vetoes.is_suspect(one):
        return Status.COMPARING
    if one.state == readers.WAITING and (one.awaits_turn or one.postponed):
        return Status.QUEUED if one.awaits_turn else Status.POSTPONED
    if one.state == readers.DOWN or (one.role and one.ready_s is None):
        return Status.UNREADY
    return Status.UNANSWERED if one.state == readers.WAITING else None


def _list(witnesses: Iterable[record.Witness], programs: _Programs) -> str:
    """A role may have been renamed since it became a witness."""
    names = ((one, next(map(observations.format_name, programs.get(one.digest, ())), one.name)) for one in witnesses)
    return wording.listing(f"{name} on {one.server}" if one.server else name for one, name in names)


def _find_rejection(programs: Sequence[readers.Reader]) -> Verdict | None:
    for state, opening in ((readers.REJECTED, "rejected by"), (readers.CALLBACK_FAILED, "on_change has failed in")):
        if failed := [one for one in programs if one.state == state]:
            failed = [one for one in failed if not one.awaits_turn] or failed  # the others have not tried the values
            first = failed[0]
            reason = first.reason if state == readers.REJECTED else first.callback_error
            more = len({observations.describe(one) for one in failed}) - 1
            others = f" and {wording.count(more, 'other program')}" if more else ""
            return Verdict(Kind.FAIL, f"{opening} {observations.describe(first)}{others}", reason)
    return None
