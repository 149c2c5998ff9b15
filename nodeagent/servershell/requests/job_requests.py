"""Answers the coordinator's requests about the jobs of this server.

A request to run a job is accepted only if the coordinator has signed the request, and only if the accepted document
places the job on this server.
"""

import pathlib
from collections.abc import Mapping

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core
from nodeagent.supervision import job_folder
from tiercast import errors
from tiercast.api import job_messages
from tiercast_core import effects
from tiercast_core.document import expansion, job_parameters, references
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import orders

POLL_S = 0.05
WAIT_S = 6.0  # below the time after which the coordinator gives up on a response
REPORT_BYTES = 900 * 1024  # fits into one response; of a larger report, only the last two runs of each job are sent
LAST_LINES_CHARACTERS = 32_000  # in one report, which must cross a slow line in a few seconds


class JobRequests:
    """Handles the requests about jobs for one server agent."""

    def __init__(self, directory: pathlib.Path, shell: core.Shell, clock: effects.Clock) -> None:
        self._directory = directory
        self._shell = shell
        self._clock = clock
        self._submitting = anyio.Lock()

    async def report(self, request: job_messages.ReportRequest) -> job_messages.Report:
        """Return the state of all jobs of this server, with the runs that the coordinator does not know yet."""
        return await anyio.to_thread.run_sync(self._report, self._folders(), request.known)

    def _jobs(self) -> dict[str, expansion.PlacedRole]:
        planned = (node.planned for node in self._shell.nodes.values() if node.planned is not None)
        return {placed.name: placed for node in planned for placed in node.roles if placed.type in references.JOBS}

    def _folders(self) -> dict[str, job_folder.Folder]:
        return {role: job_folder.Folder(self._directory, job.identity) for role, job in self._jobs().items()}

    def _report(self, folders: dict[str, job_folder.Folder], known: Mapping[str, str]) -> job_messages.Report:
        jobs = {role: _without_runs_before(folder.status(), known.get(role)) for role, folder in folders.items()}
        if len(msgspec.json.encode(jobs)) > REPORT_BYTES:
            jobs = {role: msgspec.structs.replace(job, runs=job.runs[-2:]) for role, job in jobs.items()}
        failed = sorted(
            (age, role, run.id)
            for role, job in jobs.items()
            for age, run in enumerate(one for one in reversed(job.runs) if one.result in job_messages.FAILURES)
            if run.id != known.get(role)
        )
        last_lines: dict[str, dict[str, str]] = {}
        remaining = LAST_LINES_CHARACTERS
        for _age, role, run_id in failed:  # the latest failure of every job comes first
            if remaining <= 0:
                break
            if text := job_messages.last_lines(folders[role].output(run_id)):
                last_lines.setdefault(role, {})[run_id] = text
                remaining -= len(text)
        return job_messages.Report(self._clock.wall(), jobs, last_lines)

    async def start(self, order: orders.JobOrder) -> None:
        """Queue a run. Raises `RejectedError` with the code `NOT_READY`, `QUEUE_FULL` or `BAD_PARAMETERS`."""
        job = self._jobs().get(order.role)
        if job is None:
            raise operations.RejectedError(job_messages.NOT_READY)
        try:
            job_parameters.environment(job_parameters.of_role(job.params), order.parameters)
        except errors.RefusedError as error:
            raise operations.RejectedError(job_messages.BAD_PARAMETERS, error.message) from error
        folder = job_folder.Folder(self._directory, job.identity)
        request = job_folder.Request(self._clock.wall(), order.run, job_messages.REQUEST, order.parameters)
        async with self._submitting:
            if code := await anyio.to_thread.run_sync(folder.submit, request):
                raise operations.RejectedError(code)

    async def result(self, request: job_messages.ResultRequest) -> job_messages.Result:
        """Return the state of a run. Raises `RejectedError` with the code `NO_RUN`."""
        folder, until = self._folders().get(request.role), anyio.current_time() + min(request.wait_s, WAIT_S)
        pause_s = POLL_S
        while folder is not None:
            result = await anyio.to_thread.run_sync(folder.result, request.run)
            if result is None:
                break
            if result.is_finished or not anyio.current_time() < until:
                return result
            await anyio.sleep(pause_s)
            pause_s = min(2 * pause_s, 10 * POLL_S)
        raise operations.RejectedError(job_messages.NO_RUN)


def _without_runs_before(status: job_messages.Status, run_id: str | None) -> job_messages.Status:
    """Return a job's status without the runs before the given one."""
    first = next((index for index, run in enumerate(status.runs) if run.id == run_id), 0)
    return msgspec.structs.replace(status, runs=status.runs[first:])
