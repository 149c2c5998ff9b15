"""Answers the coordinator's requests about the jobs of this server.

A request to run a job is accepted only if the coordinator has signed the request, and only if the accepted document
places the job on this server.
"""

import pathlib

import anyio
import anyio.to_thread
import msgspec

from coordinator import effects
from coordinator.config import references
from coordinator.propagation import operations
from coordinator.propagation.protocol import orders
from coordinator.support import job_messages
from nodeagent.servershell import core
from nodeagent.supervision import job_folder

POLL_S = 0.05
WAIT_S = 6.0  # below the time after which the coordinator gives up on a response
JOBS_REPORTED = (
    100  # with all their runs, they fit into one response; of more jobs, only the last two runs are sent
)


class JobRequests:
    """Handles the requests about jobs for one server agent."""

    def __init__(self, directory: pathlib.Path, shell: core.Shell, clock: effects.Clock) -> None:
        self._directory = directory
        self._shell = shell
        self._clock = clock
        self._submitting = anyio.Lock()

    async def report(self, _request: None) -> job_messages.Report:
        """Return the state of all jobs of this server."""
        return await anyio.to_thread.run_sync(self._report, self._folders())

    def _folders(self) -> dict[str, job_folder.Folder]:
        planned = (node.planned for node in self._shell.nodes.values() if node.planned is not None)
        return {
            placed.name: job_folder.Folder(self._directory, placed.name)
            for node in planned
            for placed in node.roles
            if placed.type in references.JOBS
        }

    def _report(self, folders: dict[str, job_folder.Folder]) -> job_messages.Report:
        jobs = {role: folder.status() for role, folder in folders.items()}
        if len(jobs) > JOBS_REPORTED:
            jobs = {role: msgspec.structs.replace(job, runs=job.runs[-2:]) for role, job in jobs.items()}
        return job_messages.Report(self._clock.wall(), jobs)

    async def start(self, order: orders.JobOrder) -> None:
        """Queue a run. Raises `RejectedError` with the code `NOT_READY` or `QUEUE_FULL`."""
        folder = self._folders().get(order.role)
        if folder is None:
            raise operations.RejectedError(job_messages.NOT_READY)
        request = job_folder.Request(self._clock.wall(), order.run, job_messages.REQUEST)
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
            if result.finished or not anyio.current_time() < until:
                return result
            await anyio.sleep(pause_s)
            pause_s = min(2 * pause_s, 10 * POLL_S)
        raise operations.RejectedError(job_messages.NO_RUN)
