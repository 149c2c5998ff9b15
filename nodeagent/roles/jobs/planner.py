"""Decides when a job runs. The module is pure: the caller supplies the time, and stores `Planner.record` before it
starts a run.

Invariants:

- Runs never overlap.
- A request causes at most one run.
- A scheduled time causes at most one run, unless the clock is set back by more than `CLOCK_STEP_S`.
- However many scheduled times were missed, they cause at most one run together.
"""

from collections.abc import Sequence

import msgspec

from nodeagent.roles.jobs import schedule as schedules
from nodeagent.supervision import job_folder
from tiercast.api import job_messages

CLOCK_STEP_S = 3 * 3600.0  # as in cron, a larger step means that the clock was wrong and has been corrected
RESTART_S = 5.0  # a time that passed while the role was only restarting has not been missed
AGENT_RESTART_S = 600.0  # nor has one at which a dormant job had no server agent to wake it, as in an upgrade

_replace = msgspec.structs.replace


class Planner:
    """The schedule and history of one job."""

    def __init__(self, stored: job_folder.Record, *, is_resumed: bool = False, boot_id: str = "") -> None:
        """Create the planner. `is_resumed` says that the server has been running since `stored` was saved."""
        self.record = _replace(stored, status=job_folder.mark_interrupted(stored.status), dormant_in="")
        restart_s = AGENT_RESTART_S if boot_id and stored.dormant_in == boot_id else RESTART_S
        self._schedule: schedules.Schedule | None = None
        self._catch_up = False
        self._tolerated_s = CLOCK_STEP_S if is_resumed else restart_s
        """How many seconds late a scheduled run may start before it counts as missed."""

    @property
    def is_running(self) -> bool:
        runs = self.record.status.runs
        return bool(runs) and runs[-1].result == job_messages.RUNNING

    def configure(self, schedule: schedules.Schedule | None, now: float, *, catch_up: bool) -> None:
        """Set the job's schedule. A new schedule applies only from now on, so its past times do not count as missed
        runs.
        """
        key = "" if schedule is None else schedule.key
        moved = self._schedule is not None and self._schedule != schedule
        if key != self.record.schedule or moved:
            self.record = _replace(self.record, schedule=key, covered=now)
        self._schedule, self._catch_up = schedule, catch_up
        self._update_next_run_time()

    def start_next(self, now: float, requests: Sequence[job_folder.Request], fresh_id: str) -> job_messages.Run | None:
        """If a run of the job is due, record the run as started and return it. Otherwise return None.

        `fresh_id` becomes the id of a scheduled run. Keep calling this method while a run is in progress, so that
        the planner skips the scheduled times during that run.
        """
        trigger, run_id, parameters = self._due_trigger(now), fresh_id, {}
        if self.is_running:
            return None
        if not trigger:
            request = next((request for request in requests if request.id not in self.record.handled), None)
            if request is None:
                return None
            trigger = request.trigger
            run_id = request.id
            parameters = job_messages.shorten_parameters(request.parameters)
            handled = (*self.record.handled, run_id)[-job_folder.REQUESTS_REMEMBERED :]
            self.record = _replace(self.record, handled=handled)
        run = job_messages.Run(run_id, trigger, now, parameters=parameters)
        self._update(runs=(*self.record.status.runs, run)[-job_messages.RUNS_KEPT :])
        return run

    def become_dormant(self, boot_id: str) -> None:
        """Record that the job's worker process exits until the next run."""
        self.record = _replace(self.record, dormant_in=boot_id)

    def update_run(self, run: job_messages.Run) -> None:
        """Record the new state of the current run."""
        self._update(runs=(*self.record.status.runs[:-1], run))

    def finish(self, run: job_messages.Run, now: float) -> None:
        """Record the result of the current run."""
        self._due_trigger(now)
        self.update_run(run)
        if run.result == job_messages.SUCCEEDED:
            self._update(last_success=now)

    def _due_trigger(self, now: float) -> str:
        """Check whether a scheduled run of the job must start now. Return the run's trigger (schedule or catch-up),
        or an empty string if no run is due. In either case, mark all scheduled times up to `now` as handled.
        """
        tolerated_s, self._tolerated_s = self._tolerated_s, CLOCK_STEP_S
        if self._schedule is None:
            return ""
        covered = self._handled_until(now)
        first = self._schedule.next_after(covered)
        trigger = ""
        if first is not None and first <= now:
            recent = self._schedule.next_after(max(covered, now - tolerated_s))
            if not self.is_running and recent is not None and recent <= now:
                trigger = job_messages.SCHEDULE
            elif not self.is_running and self._catch_up:
                trigger = job_messages.CATCH_UP
            else:
                self._update(skipped=now)
            covered = now
        self.record = _replace(self.record, covered=covered)
        self._update_next_run_time()
        return trigger

    def _handled_until(self, now: float) -> float:
        """Return the time up to which the job's schedule has been handled. All scheduled runs until then have been
        started or skipped, and must not start again.

        The result allows for two kinds of wrong clock:

        - The clock may have been far ahead. A stored time that lies far in the future is therefore ignored.
        - The machine may have booted with its clock at 1970. The result is therefore at least the start time of the
          latest scheduled run.
        """
        scheduled = {job_messages.SCHEDULE, job_messages.CATCH_UP}
        latest = now + CLOCK_STEP_S
        started = (run.started for run in self.record.status.runs if run.trigger in scheduled)
        covered = self.record.covered if self.record.covered <= latest else now
        return max([covered, *(time for time in started if time <= latest)])

    def _update_next_run_time(self) -> None:
        due = None if self._schedule is None else self._schedule.next_after(self.record.covered)
        self._update(next_run=due or 0.0)

    def _update(self, **fields: object) -> None:
        self.record = _replace(self.record, status=_replace(self.record.status, **fields))
