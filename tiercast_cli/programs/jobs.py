"""Defines `tiercast jobs`, which lists jobs with their last and next runs."""

import fnmatch
from collections.abc import Sequence

import click
import msgspec

from tiercast import errors
from tiercast.api import findings, job_messages
from tiercast.api import jobs as api
from tiercast.common import durations, wording
from tiercast.connection import api_client
from tiercast_cli.console import completion, empty_list, exits, fleet, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.programs import job_history, queued_runs
from tiercast_core.document import selection
from tiercast_core.support import role_copies

HEAD = ("JOB", "RESULT", "SERVER", "LAST RUN", "DURATION", "NEXT RUN", "DETAIL")


@click.command(
    epilog=options.examples(
        "tiercast jobs",
        "tiercast jobs 'backup*' --failed",
        "tiercast jobs backup --site b002 --history",
        "tiercast jobs --queued",
        "tiercast jobs --site b001 --cancel",
    )
)
@click.argument("names", nargs=-1, metavar="[JOB]...", shell_complete=completion.roles)
@click.option("--failed", is_flag=True, help="Show only the jobs whose last run did not succeed.")
@click.option(
    "--history",
    is_flag=True,
    help="List the past runs of the selected jobs, with the last lines of failed runs.",
)
@click.option("--queued", is_flag=True, help="List the runs that wait for offline servers, instead of the jobs.")
@click.option("--cancel", is_flag=True, help="Cancel the queued runs of the selected jobs.")
@options.system
@printing.output_option("table", "json", "yaml", "name")
@fleet.selector_options
@yes_option.accepted
def jobs(  # noqa: PLR0913 one parameter per option
    names: Sequence[str],
    selector: selection.Selector,
    form: str,
    *,
    failed: bool,
    queued: bool,
    cancel: bool,
    history: bool = False,
) -> int:
    """List jobs with the result and duration of their last run, and the time of their next run.

    If a job's server is offline, the list shows the last known result. Newer results arrive when the server
    reconnects.
    """
    if history and (queued or cancel):
        raise errors.UsageError("--history cannot be combined with --queued or --cancel")
    if (cancel or history) and not names and selector == selection.Selector():
        raise errors.UsageError("no job was specified", hint="name a job or a pattern, such as '*' for all jobs")
    console = session.current()
    client = console.client()
    if cancel:
        fleet.require_known_names(client, selector)
    rows = select(client, names, selector)
    empty_list.report_unknown_names(console, client, selector, is_empty=not rows)
    if history:
        return job_history.show(console, rows, form, failed=failed)
    offline = sorted({row.server for row in rows if not row.online})
    rows = [row for row in rows if not failed or _has_failed(row)]
    if queued or cancel:
        rows = [row for row in rows if row.queued_until]
        return (queued_runs.cancel if cancel else queued_runs.show)(console, rows, form)
    structured = printing.format_structured(form, msgspec.json.encode({"jobs": rows}))
    if structured is not None:
        console.say(structured)
    elif not rows:
        none_failed = "no job is known to have failed" if offline else "no job has failed"
        console.message(none_failed if failed else "no jobs found; a job is a role with `type: job`")
    elif form == "name":
        console.say("\n".join(row.role for row in rows))
    else:
        now = console.clock.wall()
        console.say_coloured(
            printing.colour_column(console, printing.table(HEAD, [_cells(row, now) for row in rows]), 1)
        )
    if failed and offline and form == "table":
        console.message(
            f"{wording.count(len(offline), 'offline server')} may have newer results: {wording.listing(offline)}"
        )
    return exits.Exit.OK


def select(client: api_client.Client, words: Sequence[str], selector: selection.Selector) -> list[api.JobRow]:
    """Return the jobs that match both the selector and one of the names or patterns in `words`. Raises
    `NotFoundError` if a name or pattern matches no job.
    """
    rows = msgspec.convert(fleet.fetch_all_pages(client, "jobs", selector)["jobs"], list[api.JobRow])
    selected: set[str] = set()
    for word in words:
        matching = {row.role for row in rows if fnmatch.fnmatchcase(row.role, word)}
        matching = matching or {
            row.role for row in rows if role_copies.is_qualified_name(word, row.role, row.server, row.site)
        }
        matching = matching or {row.role for row in rows if role_copies.is_companion_name(word, row.role)}
        if not matching:
            raise not_found(client, selector, word, [row.role for row in rows])
        selected |= matching
    return [row for row in rows if not words or row.role in selected]


def not_found(
    client: api_client.Client, selector: selection.Selector, word: str, known: Sequence[str]
) -> errors.NotFoundError:
    """Return the error for a name or pattern that matches no job."""
    scope = "" if selector == selection.Selector() else " on the selected servers"
    otherwise = f"the jobs{scope} are {wording.listing(known)}" if known else "a job is a role with `type: job`"
    return next(fleet.unknown_name_errors(client, selector), None) or errors.NotFoundError(
        f"no job{scope} matches {word!r}", hint=findings.suggest(word.strip("*?"), known, otherwise)
    )


def _has_failed(row: api.JobRow) -> bool:
    return row.last_run is not None and row.last_run.result in job_messages.FAILURES


def _cells(row: api.JobRow, now: float) -> tuple[str, ...]:
    run, notes = row.last_run, []
    if not row.online:
        notes.append("server offline")
    if run is not None and run.detail:
        notes.append(run.detail)
    if row.skipped > (0.0 if run is None else run.started):
        notes.append("a scheduled run was skipped")
    if row.queued_until:
        notes.append(f"run queued until {printing.format_time(row.queued_until)}")
    following = _relative_time(row.next_run, now) if row.next_run else "-" if row.schedule else "on request"
    is_outdated = not row.online and 0 < row.next_run <= now
    if is_outdated:
        following = "unknown"
        notes.append(f"no result yet for the run that was due {_relative_time(row.next_run, now)}")
    if run is None:
        result = "never run" if row.reported and not is_outdated else "unknown"
        last: tuple[str, ...] = (result, row.server, "-", "-")
    else:
        timed = run.result != job_messages.RUNNING and run.duration_s
        last = (
            run.result,
            row.server,
            _relative_time(run.started, now),
            durations.format_duration(run.duration_s) if timed else "-",
        )
    return (row.role, *last, following, "; ".join(notes))


def _relative_time(wall: float, now: float) -> str:
    return (
        f"in {durations.format_duration(wall - now)}" if wall > now else f"{durations.format_duration(now - wall)} ago"
    )
