"""Holds the coordinator's data about jobs: the last report of each server, and the runs queued for offline servers.

This module does no I/O. Events are derived by comparing each report with the previous one. Invariant: a run
produces at most one event, even if the leader changes.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping

import msgspec

from coordinator.auth import requesters
from coordinator.state import job_history
from tiercast.api import job_messages
from tiercast.api import jobs as api
from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document import expansion, references

REPORTS = b"/private/jobs/reports/"
QUEUE = b"/private/jobs/queue/"
IDLE_POLL_S = 300.0  # finds the runs that a technician has started on the server
RETRY_S = 10.0
RUNNING_POLL_S = (2.0, 30.0)
REPEATED_FAILURE_S = 3600.0  # a job that keeps failing causes one event in this time, so it cannot displace all others


class QueuedRequest(msgspec.Struct, frozen=True):
    """A request to run jobs that is queued until their offline servers reconnect."""

    run: str
    author: str
    until: float
    """When the request expires, as Unix time."""
    servers: Mapping[names.RoleName, names.ServerName]
    """Maps each job that has not been sent yet to the server on which the job was placed when the run was
    requested.
    """
    requester: requesters.Requester | None = None
    parameters: dict[str, str] = {}


Jobs = Mapping[str, job_messages.Status]


class JobReportTable:
    """Holds the servers' latest job reports and the queued runs in the coordinator's memory."""

    def __init__(self) -> None:
        self.loaded = False
        self.reports: dict[names.ServerName, Jobs] = {}
        self.unsaved: set[names.ServerName] = set()
        self.pending_events: list[tuple[names.ServerName, str, job_messages.Run]] = []
        """The job runs for which an event still has to be stored, each with its server and role."""
        self.queue: dict[str, QueuedRequest] = {}
        """The number of instructions to run a job that this leader has sent."""
        self.new_runs: dict[str, tuple[api.PastRun, ...]] = {}
        """The finished runs that still have to be added to the stored history of each job."""
        self._complete: set[names.ServerName] = set()
        """The servers whose runs have all been passed on to the history since this coordinator became the leader."""
        self._due: dict[names.ServerName, tuple[float, object]] = {}

    def load(self, reports: Mapping[bytes, bytes], queue: Iterable[bytes]) -> None:
        """Load the stored reports, keyed by store key, and the stored queue. Only the first call has an effect."""
        if self.loaded:
            return
        for key, value in reports.items():
            self.reports[names.ServerName(key.removeprefix(REPORTS).decode())] = msgspec.msgpack.decode(
                value, type=Jobs
            )
        requests = (msgspec.msgpack.decode(value, type=QueuedRequest) for value in queue)
        self.queue, self.loaded = {queued.run: queued for queued in requests}, True

    def status(self, server: names.ServerName | None, role: str) -> job_messages.Status | None:
        """Return the last known state of a job."""
        return self.reports.get(server, {}).get(role) if server else None

    def failed_run(self, server: str, role: str) -> job_messages.Run | msgspec.UnsetType:
        """Return the last finished run of a job if that run did not succeed."""
        status = self.status(names.ServerName(server), role)
        return (status is not None and status.has_failed and status.last_finished) or msgspec.UNSET

    def failed_jobs(self, expanded: expansion.Expanded, sites: Collection[str]) -> list[str]:
        """Return the names of the enabled jobs at these sites whose last run did not succeed."""
        jobs = (job for kind in references.JOBS for job in expanded.by_type.get(kind, ()) if job.site in sites)
        return sorted(job.name for job in jobs if (status := self.status(job.server, job.name)) and status.has_failed)

    def is_due(self, server: names.ServerName, connection: object, now: float) -> bool:
        """Return whether a server should be polled for its job report now.

        If `connection` differs from its value at the last poll, the next poll is due immediately. The caller passes
        a value that changes whenever the server reconnects or sends a different ack.
        """
        due, polled_connection = self._due.get(server, (now, None))
        return now >= due or polled_connection != connection

    def record_poll(self, server: names.ServerName, connection: object, now: float) -> None:
        """Record that the server is being polled. If its report does not arrive, the server is polled again
        later.
        """
        self._due[server] = (now + 2 * RETRY_S, connection)

    def schedule_early_poll(self, server: names.ServerName, now: float) -> None:
        """Schedule an early poll of a server, because the server has just been asked to run a job."""
        if server in self._due:
            self._due[server] = (now + RUNNING_POLL_S[0], self._due[server][1])

    def next_report_request(self, server: names.ServerName) -> job_messages.ReportRequest:
        """Return the request for a server's next report, which omits the runs that are known."""
        jobs = self.reports.get(server, {}) if server in self._complete else {}
        return job_messages.ReportRequest(
            {role: run.id for role, status in jobs.items() if (run := status.last_finished)}
        )

    def record_report(self, server: names.ServerName, report: job_messages.Report, now: float) -> None:
        """Record a server's job report, queue the events that it causes, and schedule the server's next poll."""
        before, known = self.reports.get(server, {}), self.next_report_request(server).known
        self._complete.add(server)
        for role, status in report.jobs.items():
            self.pending_events += ((server, role, run) for run in _runs_needing_event(before.get(role), status))
            if status.last_finished is not None and status.last_finished.id != known.get(role):
                runs = job_history.from_report(server, status, report.last_lines.get(role, {}))
                self.new_runs[role] = job_history.merge_runs(self.new_runs.get(role, ()), runs)
        jobs = {role: _trim_to_latest_runs(status, before.get(role)) for role, status in report.jobs.items()}
        if jobs != before:
            self.reports[server] = jobs
            self.unsaved.add(server)
        pause_s = min([IDLE_POLL_S, *(_poll_delay_s(status, report.now) for status in jobs.values())])
        self._due[server] = (now + pause_s, self._due.get(server, (now, None))[1])


def _trim_to_latest_runs(status: job_messages.Status, before: job_messages.Status | None) -> job_messages.Status:
    """Return a job's status, reduced to only the last finished run and the current run. A replaced server does not
    know the job's last success, so that time is taken from the earlier status.
    """
    if before is not None and not status.last_success:
        status = msgspec.structs.replace(status, last_success=before.last_success)
    latest_runs = (status.last_finished, *status.runs[-1:])
    return msgspec.structs.replace(status, runs=tuple(run for run in status.runs[-2:] if run in latest_runs))


def _poll_delay_s(status: job_messages.Status, server_now: float) -> float:
    """Return the seconds to wait before a job is polled again. The wait depends on the age of the job's current
    run, or else on the time of its next scheduled run.
    """
    shortest_s, longest_s = RUNNING_POLL_S
    if status.runs and status.runs[-1].result == job_messages.RUNNING:
        return min(max(server_now - status.runs[-1].started, shortest_s), longest_s)
    return max(status.next_run - server_now, 0.0) + shortest_s if status.next_run else IDLE_POLL_S


def _runs_needing_event(before: job_messages.Status | None, after: job_messages.Status) -> Iterator[job_messages.Run]:
    """Yield the new runs that deserve an event: failures, and the first success after a failure."""
    previous = None if before is None else before.last_finished
    finished = [run for run in after.runs if run.result != job_messages.RUNNING]
    ids = [run.id for run in finished]
    for run in finished[ids.index(previous.id) + 1 if previous and previous.id in ids else 0 :]:
        if _failure_result(run) != _failure_result(previous) or (
            previous is not None
            and run.result in job_messages.FAILURES
            and run.started // REPEATED_FAILURE_S != previous.started // REPEATED_FAILURE_S
        ):
            yield run
        previous = run


def _failure_result(run: job_messages.Run | None) -> str:
    return run.result if run is not None and run.result in job_messages.FAILURES else ""


def describe(role: str, run: job_messages.Run) -> str:
    """Return the text of the event for a job run. The text includes the run's start time, because the result may
    reach the coordinator days later.
    """
    started = wording.format_time(run.started)
    return f"job {role}, started {started}" + (f": {run.detail}" if run.detail else "")
