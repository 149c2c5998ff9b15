"""Defines the requests and responses for jobs. The conventions of `tiercast.api.base` apply."""

from collections.abc import Mapping
from typing import Annotated

import msgspec

from tiercast.api import job_messages

BATCH = 100  # jobs in one request; each result can have 64 KiB of output
WHEN_BACK_MAX_S = 30 * 24 * 3600.0
QUEUED, OFFLINE, REJECTED, UNKNOWN = "queued", "offline", "rejected", "unknown"
CANCELLED = "cancelled"


class ListJobs(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests one page of the list of jobs. The request accepts the same selectors as the list of roles."""

    site: str = ""
    server: str = ""
    label: str = ""
    like: str = ""
    after: str = ""
    limit: int = 1000


class QueuedRun(msgspec.Struct, frozen=True):
    """A requested run that waits for its offline server until the Unix time `until`."""

    id: str
    author: str
    until: float
    parameters: Mapping[str, str] = {}


class JobRow(msgspec.Struct, frozen=True):
    """One job with its last known state. Times are seconds since 1970, or 0 if there is none."""

    role: str
    server: str
    site: str
    schedule: str = ""
    online: bool = False
    """Whether the job's server is connected. An offline server may have runs that it has not reported yet."""
    reported: bool = False
    """Whether the server has ever reported the job."""
    last_run: job_messages.Run | None = None
    last_success: float = 0.0
    next_run: float = 0.0
    skipped: float = 0.0
    """When a scheduled run was last skipped, because the machine was off or the previous run had not finished."""
    queued_until: float = 0.0
    """If a requested run is waiting for an offline server, the time until which that run stays queued."""
    queued: tuple[QueuedRun, ...] = ()
    parameters: Mapping[str, str | None] = {}
    """The default of each parameter that the job declares, or null if a value is required."""


class JobsView(msgspec.Struct, frozen=True):
    jobs: tuple[JobRow, ...]
    next: str = ""
    unmatched: tuple[str, ...] = ()
    """The site and server names in the request that match nothing, as in `site=nroth`."""


class ReadHistory(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the past runs of a job that the coordinator has stored."""

    role: str


class PastRun(job_messages.Run, frozen=True):
    """One run in the history of a job."""

    server: str = ""
    last_lines: str = ""
    """The end of the output of a recent failed run. The field is empty unless the caller may read logs."""


class JobHistory(msgspec.Struct, frozen=True):
    role: str
    runs: tuple[PastRun, ...]
    """The runs, newest first."""


class StartRuns(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Starts one run of each listed job. Repeating the request with the same idempotency key does not start the
    runs again.
    """

    roles: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=BATCH)]
    when_back_s: Annotated[float, msgspec.Meta(ge=0, le=WHEN_BACK_MAX_S)] = 0.0
    """How many seconds a run stays queued if its server is offline."""
    parameters: Mapping[str, str] = {}
    """The values of the parameters that the jobs declare."""


class CancelRuns(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Cancels the queued runs of the listed jobs. A run that has started is not affected."""

    roles: Annotated[tuple[str, ...], msgspec.Meta(min_length=1, max_length=BATCH)]
    id: str = ""
    """Cancel only the run with this id."""


class ReadRuns(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the state of job runs, and waits up to `wait_s` seconds for the runs to finish."""

    runs: Annotated[Mapping[str, job_messages.RunId], msgspec.Meta(max_length=BATCH)]
    """The id of the run to read for each job, keyed by the job's role name."""
    wait_s: float = 0.0


class RunView(msgspec.Struct, frozen=True):
    """The state of a job run that a user has requested."""

    role: str
    server: str
    site: str
    id: str
    state: str
    """The state of the run: `waiting` for an earlier run, `running`, or one of the results `succeeded`, `failed`,
    `timed-out`, `interrupted` and `skipped`. A run that has not started is `queued` (until its server reconnects),
    `offline`, `rejected` or `cancelled`. `unknown` means that the server did not respond, so the run may have started.
    """
    detail: str = ""
    exit_code: int | None = None
    duration_s: float = 0.0
    output: str = ""
    """The end of the standard output and standard error of a finished run."""
    output_bytes: int = 0
    """The size of the run's complete output in bytes."""
    truncated: bool = False
    attempts: int = 1


class RunsView(msgspec.Struct, frozen=True):
    runs: tuple[RunView, ...]
