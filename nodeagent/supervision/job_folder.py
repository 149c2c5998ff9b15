"""Manages the directory `jobs/<role>/`, through which a job's worker process, the server agent and local commands
communicate.

Only the worker process writes the job's history (`Record`) and output. To request a run, the server agent or a
local command adds a file to `requests/` and wakes the worker process through a named pipe. The pipe has a reader
only while the job's role is running, or while the server agent stands in for a dormant worker process.

Invariant: a request is recorded as handled before its run starts and before its file is removed, so each request
causes at most one run.
"""

import contextlib
import errno
import os
import pathlib
from collections.abc import Iterator, Mapping

import msgspec

from tiercast.api import job_messages
from tiercast_core.host import disk

DIRECTORY = "jobs"
REQUESTS_REMEMBERED = 256  # the coordinator repeats a request only until it has been confirmed
_RECORD, _WAKE, _REQUESTS, _OUTPUT = "record.json", "wake", "requests/", "output/"


class Record(msgspec.Struct, frozen=True):
    """The saved state of a job, which survives a restart. It contains the latest runs, and records which scheduled
    times and which requests have been handled.
    """

    status: job_messages.Status = job_messages.Status()
    schedule: str = ""
    """The `Schedule.key` of the schedule that `covered` refers to, used to detect a change of the schedule."""
    covered: float = 0.0
    """The time up to which every scheduled run of the job has been started or skipped."""
    handled: tuple[str, ...] = ()
    """The ids of the latest requests that were started."""
    dormant_in: str = ""
    """The id of the machine's boot in which the job's worker process became dormant, until the process starts again."""


class Request(msgspec.Struct, frozen=True):
    """A request for a run that has not started yet."""

    accepted: float
    id: str
    trigger: str
    parameters: Mapping[str, str] = {}


class Folder:
    """The directory that holds one job's history, output and run requests. Methods that write raise `OSError` on
    failure.
    """

    def __init__(self, server_directory: pathlib.Path, role: str) -> None:
        self._path = server_directory / DIRECTORY / role

    @property
    def _disk(self) -> disk.DirectoryDisk:
        return disk.DirectoryDisk(self._path)

    def _read(self, name: str) -> bytes:
        try:
            return (self._path / name).read_bytes()
        except OSError:
            return b""

    def record(self) -> Record:
        """Return the job's stored history, or an empty `Record` if the file is missing or damaged."""
        try:
            return msgspec.json.decode(self._read(_RECORD), type=Record)
        except msgspec.DecodeError:
            return Record()

    def requests(self) -> list[Request]:
        """Return the queued requests to run the job, oldest first."""
        requests = []
        for path in (self._path / _REQUESTS).glob("*.json"):
            with contextlib.suppress(msgspec.DecodeError):
                requests.append(msgspec.json.decode(self._read(_REQUESTS + path.name), type=Request))
        return sorted(requests, key=lambda request: (request.accepted, request.id))

    def is_idle_until(self, wall: float) -> bool:
        """Return whether the job has no run in progress, no requested run, and no scheduled run up to this time."""
        if self.requests():  # first, because a request is removed only after its run has been recorded
            return False
        status = self.record().status
        is_running = any(run.result == job_messages.RUNNING for run in status.runs)
        return not is_running and not 0 < status.next_run <= wall

    # --- for the worker process ------------------------------------------------------------------------------------

    def save(self, record: Record) -> None:
        """Store the job's history durably. Then delete the run requests that have been handled, and the output of
        the runs that are no longer in the history.
        """
        files = self._disk
        files.write(_RECORD, msgspec.json.encode(record))
        outputs = {_OUTPUT + run.id for run in record.status.runs}
        handled = {f"{_REQUESTS}{request_id}.json" for request_id in record.handled}
        for name in (set(files.names(_OUTPUT)) - outputs) | (set(files.names(_REQUESTS)) & handled):
            files.remove(name)

    def save_output(self, run: str, output: bytes) -> None:
        self._disk.write(_OUTPUT + run, output)

    @contextlib.contextmanager
    def listen(self) -> Iterator[int]:
        """Yield a file descriptor that becomes readable when someone requests a run of the job."""
        self._disk.root.mkdir(mode=0o700, exist_ok=True)
        with contextlib.suppress(FileExistsError):
            os.mkfifo(self._path / _WAKE, 0o600)
        pipe = os.open(self._path / _WAKE, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            yield pipe
        finally:
            os.close(pipe)

    # --- for the server agent and local commands -------------------------------------------------------------------

    def _wake_worker(self, data: bytes) -> bool:
        """Write `data` to the named pipe that wakes the job's worker process. Return whether the pipe has a reader,
        which means that the job's role is running.
        """
        try:
            pipe = os.open(self._path / _WAKE, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        except OSError as error:
            if error.errno in {errno.ENXIO, errno.ENOENT}:
                return False
            raise
        with contextlib.suppress(BlockingIOError, BrokenPipeError):
            os.write(pipe, data)
        os.close(pipe)
        return True

    def submit(self, request: Request) -> str:
        """Queue a request to run the job, unless the same request is already queued or has been handled. Return an
        error code from `job_messages`, or an empty string on success.
        """
        waiting = [waiting.id for waiting in self.requests()]
        if request.id in waiting or request.id in self.record().handled:
            return ""
        if not self._wake_worker(b""):
            return job_messages.NOT_READY
        if len(waiting) >= job_messages.RUNS_WAITING:
            return job_messages.QUEUE_FULL
        self._disk.write(f"{_REQUESTS}{request.id}.json", msgspec.json.encode(request))
        self._wake_worker(b"!")
        return ""

    def status(self) -> job_messages.Status:
        """Return the job's latest runs and its next scheduled time. If the job's role is not running, an unfinished
        run is shown as interrupted, and there is no next time.
        """
        running = self._wake_worker(b"")
        status = self.record().status
        return status if running else msgspec.structs.replace(mark_interrupted(status), next_run=0.0)

    def result(self, run_id: str) -> job_messages.Result | None:
        """Return the state of a run, or None if the run is unknown."""
        is_waiting = any(request.id == run_id for request in self.requests())
        run = next((run for run in self.status().runs if run.id == run_id), None)
        if run is None:
            return job_messages.Result() if is_waiting else None
        return job_messages.Result(run, self.output(run_id))

    def output(self, run_id: str) -> str:
        """Return the stored output of a finished run."""
        return self._read(_OUTPUT + run_id).decode(errors="replace")


def mark_interrupted(status: job_messages.Status) -> job_messages.Status:
    """Return a copy of a job's status in which every run that is still marked as running is marked as interrupted."""
    detail = "the machine or the worker process stopped during the run"
    runs = tuple(
        msgspec.structs.replace(run, result=job_messages.INTERRUPTED, detail=detail)
        if run.result == job_messages.RUNNING
        else run
        for run in status.runs
    )
    return msgspec.structs.replace(status, runs=runs)
