"""Lists and cancels the runs that wait for offline servers, for `tiercast jobs --queued` and `--cancel`."""

import itertools
from collections.abc import Sequence

import msgspec

from tiercast.api import jobs as api
from tiercast.connection import api_client
from tiercast_cli.console import exits, session
from tiercast_cli.console.output import printing

CANCEL = f"{api_client.CFG}/jobs/cancel"
_NONE = "no run of the selected jobs is queued"


def show(console: session.Session, rows: Sequence[api.JobRow], form: str) -> int:
    """Print the queued runs of the jobs in `rows`."""
    if printing.print_structured(console, form, msgspec.json.encode({"jobs": rows})):
        return exits.Exit.OK
    if not rows:
        console.message(_NONE)
    elif form == "name":
        console.say("\n".join(row.role for row in rows))
    else:
        cells = [
            (row.role, row.server, run.id, run.author, printing.format_time(run.until))
            for row in rows
            for run in row.queued
        ]
        console.say("\n".join(printing.table(("JOB", "SERVER", "RUN", "REQUESTED BY", "EXPIRES"), cells)))
    return exits.Exit.OK


def cancel(console: session.Session, rows: Sequence[api.JobRow], form: str) -> int:
    """Cancel the queued runs of the jobs in `rows`, and print the result of each."""
    client, roles = console.client(), [row.role for row in rows]
    runs: list[api.RunView] = []
    for batch in itertools.batched(roles, api.BATCH, strict=False):
        request = api.CancelRuns(roles=batch)
        ask = console.build_post(CANCEL, request)
        runs += client.call(ask).as_(api.RunsView).runs
    if printing.print_structured(console, form, msgspec.json.encode(api.RunsView(tuple(runs)))):
        return exits.Exit.OK
    if not runs:
        console.message(_NONE)
    elif form == "name":
        console.say("\n".join(run.role for run in runs))
    else:
        console.say("\n".join(f"{run.role}: {run.detail or f'cancelled run {run.id}'}" for run in runs))
    return exits.Exit.OK
