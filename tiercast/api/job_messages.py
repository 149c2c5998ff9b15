"""Defines the reports that a server sends about its jobs, and the requests for those reports. All are sent as
JSON.
"""

from collections.abc import Mapping
from typing import Annotated

import msgspec

NOT_READY, QUEUE_FULL, NO_RUN, BAD_PARAMETERS = "not_ready", "queue_full", "no_run", "bad_parameters"

WAITING, RUNNING = "waiting", "running"
SUCCEEDED, FAILED, TIMED_OUT, INTERRUPTED = "succeeded", "failed", "timed-out", "interrupted"
SKIPPED = "skipped"
"""The result of a job that follows a standby group, on a server that does not run the active instance."""
FAILURES = frozenset({FAILED, TIMED_OUT, INTERRUPTED})
SCHEDULE, CATCH_UP, REQUEST, LOCAL = "schedule", "catch-up", "request", "local"

RUNS_KEPT = 20  # per job, each with its output
RUNS_WAITING = 16  # requests that wait for the current run of one job
OUTPUT_BYTES = 64 * 1024  # per run; as JSON, even six times as much fits into one response of a server
DETAIL_CHARACTERS = 300
VALUE_CHARACTERS = 100  # of a parameter's value in the record of a run
LAST_LINES, LAST_LINES_CHARACTERS = 20, 2000  # of a failed run's output, in the coordinator's history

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
    """The result of the run: `running`, `succeeded`, `failed`, `timed-out`, `interrupted` or `skipped`."""
    duration_s: Seconds = 0.0
    exit_code: int | None = None
    """The program's exit code, or null if the program did not start, was killed by a signal, or is still running."""
    detail: Annotated[str, msgspec.Meta(max_length=DETAIL_CHARACTERS)] = ""
    """Why the run did not succeed."""
    output_bytes: int = 0
    """The size of the run's output, including the part that was discarded."""
    attempts: int = 1
    """How often the program was started, including the retries. The result and the output are those of the last
    attempt.
    """
    parameters: Mapping[str, str] = {}
    """The values that the request has set. Long values are shortened."""


def shorten_parameters(parameters: Mapping[str, str]) -> dict[str, str]:
    """Return the parameters of a run as its record keeps them."""
    return {
        name: value if len(value) <= VALUE_CHARACTERS else f"{value[: VALUE_CHARACTERS - 3]}..."
        for name, value in parameters.items()
    }


def last_lines(output: str) -> str:
    """Return the part of a failed run's output that the coordinator's history keeps."""
    return "\n".join(output.rstrip()[-LAST_LINES_CHARACTERS:].split("\n")[-LAST_LINES:])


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


class ReportRequest(msgspec.Struct, frozen=True):
    """Requests the state of a server's jobs."""

    known: Mapping[str, str] = {}
    """For each job, the id of the last finished run that the coordinator knows. The report omits the earlier runs."""


class Report(msgspec.Struct, frozen=True):
    """The state of a server's jobs, which the server sends in response to the operation `jobs`."""

    now: Seconds
    """The current time on the server's clock. The other times in the report come from the same clock."""
    jobs: Mapping[str, Status]
    last_lines: Mapping[str, Mapping[str, str]] = {}
    """The end of the output of new failed runs, by job and run id."""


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
    def is_finished(self) -> bool:
        return self.run is not None and self.run.result != RUNNING
