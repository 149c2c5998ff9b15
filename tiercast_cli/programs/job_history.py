"""Lists the past runs of jobs, for `tiercast jobs NAME --history`."""

import urllib.parse
from collections.abc import Iterator, Sequence

import msgspec

from tiercast.api import job_messages
from tiercast.api import jobs as api
from tiercast.common import durations, wording
from tiercast.connection import api_client
from tiercast_cli.console import exits, session
from tiercast_cli.console.output import printing

HEAD = ("JOB", "RESULT", "SERVER", "STARTED", "DURATION", "TRIGGER", "DETAIL")


def show(console: session.Session, rows: Sequence[api.JobRow], form: str, *, failed: bool) -> int:
    """Print the runs of the jobs in `rows`, newest first. With `failed`, print only the runs that did not succeed."""
    client = console.client()
    histories = []
    for row in rows:
        path = f"{api_client.CFG}/roles/{urllib.parse.quote(row.role, safe='')}/runs"
        runs = client.call(api_client.Ask(path=path)).as_(api.JobHistory).runs
        wanted = tuple(run for run in runs if not failed or run.result in job_messages.FAILURES)
        histories.append(api.JobHistory(row.role, wanted))
    structured = printing.format_structured(form, msgspec.json.encode({"jobs": histories}))
    if structured is not None:
        console.say(structured)
    elif not any(history.runs for history in histories):
        console.message("no failed run is known" if failed else "no run is known")
    elif form == "name":
        console.say("\n".join(history.role for history in histories if history.runs))
    else:
        console.say_coloured(list(_lines(console, histories)))
    if form == "table" and (offline := sorted({row.server for row in rows if not row.online})):
        console.message(
            f"{wording.count(len(offline), 'offline server')} may have newer results: {wording.listing(offline)}"
        )
    return exits.Exit.OK


def _lines(console: session.Session, histories: Sequence[api.JobHistory]) -> Iterator[str]:
    """Yield a table of the runs, with the last lines of a failed run's output below that run."""
    runs = [(history.role, run) for history in histories for run in history.runs]
    [header], *row_lines = printing.table_rows(HEAD, [_cells(role, run) for role, run in runs])
    yield header
    for (_role, run), lines in zip(runs, row_lines, strict=True):
        yield from printing.colour_column(console, [header, *lines], 1)[1:]
        yield from (f"  | {session.clean(line)}" for line in run.last_lines.splitlines())


def _cells(role: str, run: api.PastRun) -> tuple[str, ...]:
    notes = (
        " ".join(f"{name}={value}" for name, value in run.parameters.items()),
        f"{run.attempts} attempts" if run.attempts > 1 and run.result != job_messages.RUNNING else "",
        run.detail,
    )
    duration = durations.format_duration(run.duration_s) if run.duration_s else "-"
    started = printing.format_time(run.started)
    return role, run.result, run.server, started, duration, run.trigger, "; ".join(filter(None, notes))
