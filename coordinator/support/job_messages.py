"""Defines the reports that a server sends about its jobs, and the requests for those reports. All are sent as
JSON.
"""

from collections.abc import Mapping
from typing import Annotated

import msgspec

NOT_READY, QUEUE_FULL, NO_RUN = "not_ready", "queue_full", "no_run"

WAITING, RUNNING = "waiting", "running"
SUCCEEDED, FAILED, TIMED_OUT, INTERRUPTED = "succeeded", "failed", "timed-out", "interrupted"
FAILURES = frozenset({FAILED, TIMED_OUT, INTERRUPTED})
SCHEDULE, CATCH_UP, REQUEST, LOCAL = "schedule", "catch-up", "request", "local"

RUNS_KEPT = 20  # per job, each with its output
RUNS_WAITING = 16  # requests that wait for the current run of one job
OUTPUT_BYTES = 64 * 1024  # per run; as JSON, even six times as much fits into one response of a server
DETAIL_CHARACTERS = 300

Word = Annotated[str, msgspec.Meta(max_length=64)]
RunId = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}$(?!\n)", examples=["5f0c2a9e41b7d386"])]
Seconds = Annotated[float, msgspec.Meta(ge=0, le=2e11)]


class Run(msgspec.Struct, frozen=True):
    """One run of a job. Times are seconds since 1970 by the server's clock."""

    id: Word
    trigger: Word
    """What started the run: `schedule`, `catch-up`, `request` (`tiercast run`) or `local` (`tiercast server
    run-job`).
    """
    started: Seconds
    result: Word = RUNNING
    """The result of the run: `running`, `succeeded`, `failed`, `timed-out` or `interrupted`."""
    duration_s: Seconds = 0.0
    exit_code: int | None = None
    """The program's exit code, or null if the program did not start, was killed by a signal, or is still running."""
    detail: Annotated[str, msgspec.Meta(max_length=DETAIL_CHARACTERS)] = ""
    """Why the run did not succeed."""
    output_bytes: int = 0
    """The size of the run's output, including the part that was discarded."""


class Status(msgspec.Struct, frozen=True):
    """The state of one job on its server."""

    runs: Annotated[tuple[Run, ...], msgspec.Meta(max_length=RUNS_KEPT)] = ()
    """The latest runs, oldest first."""
    last_success: Seconds = 0.0
    """When the last successful run ended, or 0."""
    next_run: Seconds = 0.0
    """When the next scheduled run is due, or 0."""
    skipped: Seconds = 0.0
    """The last time at which a scheduled run was due but did not happen, or 0."""

    @property
    def last_finished(self) -> Run | None:
        return next((run for run in reversed(self.runs) if run.result != RUNNING), None)

    @property
    def has_failed(self) -> bool:
        """Return whether the job's last finished run did not succeed."""
        run = self.last_finished
        return run is not None and run.result in FAILURES


class Report(msgspec.Struct, frozen=True):
    """The state of a server's jobs, which the server sends in response to the operation `jobs`."""

    now: Seconds
    """The current time on the server's clock. The other times in the report come from the same clock."""
    jobs: Mapping[str, Status]


class ResultRequest(msgspec.Struct, frozen=True):
    """Requests the result of a run, and waits up to `wait_s` seconds for the run to finish."""

    role: str
    run: RunId
    wait_s: float = 0.0


class Result(msgspec.Struct, frozen=True):
    """The response to a `job-result` request, which asks for the result of a job run. `run` is null while the requested
    run is waiting for an earlier run to finish.
    """

    run: Run | None = None
    output: Annotated[str, msgspec.Meta(max_length=OUTPUT_BYTES)] = ""
    """The last part of the output of a finished run."""

    @property
    def finished(self) -> bool:
        return self.run is not None and self.run.result != RUNNING
