"""Maintains the list of a job's past runs, which the coordinator stores under the job's identity. The module is pure.

The history belongs to the role rather than to its server, so it outlives a replaced machine. Runs are ordered by
their arrival, because a server's clock may be wrong. Adding the same runs twice changes nothing.
"""

from collections.abc import Iterable, Mapping

import msgspec

from tiercast.api import job_messages, jobs
from tiercast.common import limits

PREFIX = b"/private/jobs/history/"
Runs = tuple[jobs.PastRun, ...]
"""The runs of one job, oldest first."""


def to_past_run(server: str, run: job_messages.Run, last_lines: str = "") -> jobs.PastRun:
    """Return the history's record of a run. The sizes are limited, whatever the server has reported."""
    parameters = {name[:64]: value for name, value in list(run.parameters.items())[: limits.JOB_PARAMETERS]}
    fields = msgspec.structs.asdict(run)
    fields["parameters"] = job_messages.shorten_parameters(parameters)
    return jobs.PastRun(**fields, server=server, last_lines=job_messages.last_lines(last_lines))


def from_report(server: str, status: job_messages.Status, last_lines: Mapping[str, str]) -> Runs:
    """Return the finished runs in a server's report about one job."""
    finished = (run for run in status.runs if run.result != job_messages.RUNNING)
    return tuple(to_past_run(server, run, last_lines.get(run.id, "")) for run in finished)


def merge_runs(stored: Runs, reported: Iterable[jobs.PastRun]) -> Runs:
    """Add runs to a history, and drop the oldest runs and outputs that exceed the limits."""
    by_id = {run.id: run for run in stored}
    for run in reported:
        if run.last_lines or run.id not in by_id:
            by_id[run.id] = run
    runs = list(by_id.values())[-limits.JOB_HISTORY_RUNS :]
    with_output = [index for index, run in enumerate(runs) if run.last_lines]
    for index in with_output[: -limits.JOB_HISTORY_OUTPUTS]:
        runs[index] = msgspec.structs.replace(runs[index], last_lines="")
    return tuple(runs)
