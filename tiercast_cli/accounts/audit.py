"""Defines `tiercast audit`, which prints, follows or exports the audit log."""

import contextlib
import pathlib
import urllib.parse
from collections.abc import Callable, Iterator

import click
import msgspec

from tiercast import errors
from tiercast.api import people
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_core.support import new_file

AUDIT = f"{api_client.ADMIN}/audit"
PAGE = 500
WAIT_S = 20
PAUSE_S = 1.0
_HEAD = ("NUMBER", "TIME", "WHO", "SOURCE", "VERB", "OUTCOME", "DETAIL")
_NOBODY = "(anonymous)"


@click.command(
    epilog=options.examples(
        "tiercast audit --since 2h --outcome refused",
        "tiercast audit --who ada --verb cfg.apply",
        "tiercast audit --export audit.jsonl",
    )
)
@click.option(
    "--since",
    type=options.Duration(),
    default=None,
    help="Show only the entries from this recent period, such as 2h for the last two hours.",
)
@options.selector_option(
    "--who",
    help="Show only the requests of this account. Write NAME, or NAME@DOMAIN for an account outside the master domain.",
)
@options.selector_option(
    "--verb",
    help="Show only the requests for this API operation, such as cfg.apply. A part of a name, such as secrets, "
    "selects all operations that contain it.",
)
@options.selector_option(
    "--outcome",
    help=(
        "Show only the requests with this outcome: ok, refused (everything except ok), or an error "
        "code such as not_allowed."
    ),
)
@click.option(
    "-n",
    "--limit",
    type=click.IntRange(1, 10_000),
    default=50,
    show_default=True,
    help="Show at most this many entries.",
)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new entries until you press Ctrl-C.")
@click.option(
    "--export", "output", type=click.Path(path_type=pathlib.Path, dir_okay=False, allow_dash=True), default=None,
    help="Write all entries to FILE as JSON lines, oldest first. Use `-` for stdout.",
)  # fmt: skip
@options.system
@printing.output_option("table", "wide", "json", "yaml", "name")
def audit(  # noqa: PLR0913 one parameter per option
    *, since: float | None, who: str, verb: str, outcome: str, limit: int, follow: bool,
    output: pathlib.Path | None, form: str,
) -> int:  # fmt: skip
    """Show the audit log of changes and denied requests, newest first."""
    console = session.current()
    client = console.client()
    filters = {"who": who, "verb": verb, "outcome": outcome}
    if since is not None:
        filters["since"] = str(max(0, int(console.clock.wall() - since)))
    wanted = {name: value for name, value in filters.items() if value}
    if output is not None:
        return _export(console, client, wanted, output)
    if follow:
        with console.streaming():
            return _follow(console, client, wanted, form, limit)
    result = _fetch_newest(client, wanted, limit)
    if form in {"json", "yaml"}:
        console.say(printing.format_structured(form, msgspec.json.encode(result)) or "")
    else:
        _print(console, result.entries, form, head=True)
        complete_from = max(result.first, result.complete_from)
        if complete_from and result.entries and result.entries[-1].number <= complete_from:
            console.message(_deleted_entries_note(result))
    return exits.Exit.OK


def _page(client: api_client.Client, query: dict[str, str], *, patient: bool = True) -> people.AuditPage:
    path = f"{AUDIT}?{urllib.parse.urlencode(query)}"
    return client.call(api_client.Ask(path=path, patient=patient)).as_(people.AuditPage)


def _fetch_newest(client: api_client.Client, wanted: dict[str, str], limit: int) -> people.AuditPage:
    """Return the newest `limit` entries of the audit log that match the filters in `wanted`, fetching as many pages
    as necessary.
    """
    page = _page(client, {**wanted, "limit": str(min(limit, PAGE))})
    entries = list(page.entries)
    while page.more and len(entries) < limit:
        left = min(limit - len(entries), PAGE)
        page = _page(client, {**wanted, "limit": str(left), "before": str(page.next)})
        entries += page.entries
    return msgspec.structs.replace(page, entries=tuple(entries))


def _print(console: session.Session, entries: tuple[people.AuditView, ...], form: str, *, head: bool) -> None:
    if form == "name":
        if entries:
            console.say("\n".join(str(entry.number) for entry in entries))
        return
    if not entries and head:
        console.message("no audit log entries found")
        return
    more = ("REQUEST", "DIGEST", "REVISION") if form == "wide" else ()
    lines = printing.table((*_HEAD, *more), [_row(entry, wide=form == "wide") for entry in entries])
    console.say_coloured(lines if head else lines[1:])


def _row(entry: people.AuditView, *, wide: bool) -> tuple[str, ...]:
    more = (entry.request, printing.short_digest(entry.digest), str(entry.version)) if wide else ()
    caller = entry.who or _NOBODY
    return (
        str(entry.number),
        printing.format_time(entry.at),
        caller,
        entry.source,
        entry.verb,
        entry.outcome,
        entry.detail.removesuffix(": "),
        *more,
    )


def _deleted_entries_note(page: people.AuditPage) -> str:
    which = "some" if page.complete_from > page.first else "the"
    return (
        f"{which} audit log entries before number {max(page.first, page.complete_from)} have been deleted; to keep a "
        "complete log, run `tiercast audit --export FILE` regularly"
    )


# --- export and follow ------------------------------------------------------------------------------------------------


def _pages_oldest_first(client: api_client.Client, wanted: dict[str, str]) -> Iterator[people.AuditPage]:
    """Yield all pages of the audit log that match the filters in `wanted`, oldest first."""
    after = -1
    while True:
        query = {**wanted, "oldest_first": "true", "limit": str(PAGE)}
        page = _page(client, query if after < 0 else {**query, "after": str(after)})
        yield page
        if not page.more:
            return
        after = page.next


def _export(console: session.Session, client: api_client.Client, wanted: dict[str, str], output: pathlib.Path) -> int:
    count, numbers = 0, list[int]()
    with _export_writer(console, output) as write:
        for page in _pages_oldest_first(client, wanted):
            for entry in page.entries:
                write(msgspec.json.encode(entry) + b"\n")
            count += len(page.entries)
            numbers += [item.number for item in page.entries]
    text = f" (numbers {numbers[0]} to {numbers[-1]})" if numbers else ""
    console.message(f"wrote {count} entries{text} to {output}")
    if page.first or page.complete_from:
        console.message(_deleted_entries_note(page))
    return exits.Exit.OK


@contextlib.contextmanager
def _export_writer(console: session.Session, output: pathlib.Path) -> Iterator[Callable[[bytes], object]]:
    """Yield a function that writes the audit export to `output`, or to stdout if `output` is `-`.

    The file is created so that only its owner can read it. Raises `InUseError` if the file exists, and `UsageError`
    if it cannot be written.
    """
    if str(output) == "-":
        yield lambda data: console.raw(data.decode())
        return
    with new_file.create_export(output, "choose another file name") as file:
        yield file.write


def _follow(console: session.Session, client: api_client.Client, wanted: dict[str, str], form: str, limit: int) -> int:
    """Print the newest entries of the audit log, and then each new entry as it appears. If no coordinator responds,
    keep retrying.
    """
    result = _fetch_newest(client, wanted, limit)
    _print_streamed(console, result.entries[::-1], form, head=True)
    after = result.last
    while True:
        query = {**wanted, "oldest_first": "true", "after": str(after), "wait": f"{WAIT_S}s"}
        try:
            page = _page(client, query, patient=False)
        except errors.TiercastError as error:
            if api_client.code_of(error) not in errors.TEMPORARY:
                raise
            console.progress(f"no answer from {client.place}, retrying: {error.message}")
            console.sleep(PAUSE_S)
            continue
        _print_streamed(console, page.entries, form, head=False)
        after = page.next


def _print_streamed(console: session.Session, entries: tuple[people.AuditView, ...], form: str, *, head: bool) -> None:
    """Print audit log entries for `--follow`. Each entry is one line in JSON output, and one document in YAML
    output. If `head` is set, a table starts with its header.
    """
    if form == "json":
        for entry in entries:
            console.say(msgspec.json.encode(entry).decode())
    elif form == "yaml":
        for entry in entries:
            console.say("---\n" + (printing.format_structured("yaml", msgspec.json.encode(entry)) or ""))
    elif entries:
        _print(console, entries, form, head=head)
