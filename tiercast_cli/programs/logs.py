"""Defines `tiercast logs`, which reads the output of programs from their servers page by page.

Each line is printed once. If lines were deleted before they could be read, the command reports the gap. If one
server is offline or fails, the logs of the other servers are still printed. Control characters are not passed to a
terminal.
"""

import math
import urllib.parse
from collections.abc import Sequence

import click
import msgspec

from tiercast import errors
from tiercast.api import program_messages, programs
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, fleet, options, polling, session
from tiercast_cli.console.output import printing
from tiercast_core.document import selection

PAUSE_S = 0.5  # a program that prints continuously is polled twice per second
WAIT_S = 6.0  # the server responds as soon as there is a new line
OFFLINE_RETRY_S = 10.0  # while several logs are followed, an offline server must not slow down the others
_NO_TIME = "-".ljust(24)
_BUFFERED = 'a Python program buffers its output unless you set `environment: {PYTHONUNBUFFERED: "1"}`'


@click.command(
    epilog=options.examples(
        "tiercast logs web1 --since 1h",
        "tiercast logs 'web*' --site north -f",
        "tiercast logs --app signs --site north",
        "tiercast logs web1 --previous",
        "tiercast logs web1 --tail 20 -o json",
    )
)
@click.argument("roles", nargs=-1, metavar="[ROLE]...", shell_complete=completion.roles)
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until you press Ctrl-C.")
@click.option("--since", type=options.Duration(), metavar="DURATION",
              help="Print only the lines from this recent period, such as 5m or 1h30m.")  # fmt: skip
@click.option("--tail", type=click.IntRange(min=0), metavar="N",
              help="Print only the last N lines [default: 1000; all with --since or --previous].")  # fmt: skip
@click.option(
    "-p",
    "--previous",
    is_flag=True,
    help="Print the output of the program's previous run, for example after a crash.",
)
@options.application("Select only the roles of this application.")
@options.system
@printing.output_option("table", "plain", "json")
@fleet.selector_options
def logs(  # noqa: PLR0913 one parameter per option
    roles: Sequence[str],
    selector: selection.Selector,
    since: float | None,
    tail: int | None,
    form: str,
    *,
    follow: bool,
    previous: bool,
) -> int:
    """Print the output of programs, with a timestamp on each line.

    To omit the timestamps, use `-o plain`. For Tiercast's own roles (types mic, ic, dc and ws), the command prints
    the log of the worker process that runs the role. If a role has moved, `tiercast logs ROLE --on SERVER` prints
    the log that the role left on its former server.

    The command skips offline servers and lists them. The exit code is 7 if some servers were skipped, and 8 if no
    server could be reached.
    """
    if not roles and selector == selection.Selector():
        raise errors.UsageError(
            "no role was specified", hint="name a role or a pattern, or use a selector such as --site"
        )
    if follow and previous:
        raise errors.UsageError(
            "-f cannot be combined with --previous, because the previous run has ended and prints no new lines",
            hint="omit -f or --previous",
        )
    console = session.current()
    if tail is None:
        tail = programs.ALL_LINES if previous or since is not None else programs.LAST_LINES
    query = {"tail": str(tail)}
    if since is not None:
        query["since"] = str(int(console.clock.wall() - since))
    query |= {name: "true" for name, wanted in (("previous", previous), ("follow", follow)) if wanted}
    client, offline = console.client(), fleet.SkippedRoles()
    selected, reachable = fleet.select_with_short_names(
        client, roles, selector, lambda words: _select(client, words, selector, offline)
    )
    readers = {target: _reader(console, target, selector, (form, len(selected) > 1), query) for target in selected}
    with console.streaming():
        for target in (unread := list(reachable)):
            if copies := _print_existing(client, target, readers[target], offline, selector):
                del readers[target]
                style = (form, len(readers) + len(copies) > 1)
                new = [copy for copy in copies if all(copy.role != known.role for known in readers)]
                readers |= {copy: _reader(console, copy, selector, style, query) for copy in new}
                unread += offline.filter_reachable(client, new, selector)
        offline_code = offline.finish(console, len(readers))
        if follow:
            try:
                _follow(console, client, list(readers.values()))
            except KeyboardInterrupt:
                return exits.Exit.INTERRUPTED
    return next((reader.code for reader in readers.values() if reader.code), offline_code)


def _reader(
    console: session.Session,
    target: fleet.Target,
    selector: selection.Selector,
    style: tuple[str, bool],
    query: dict[str, str],
) -> _Reader:
    is_pinned = selector.site or selector.server or selector.label  # otherwise a role is followed when it moves
    return _Reader(console, target.role, style, query | ({"on": target.server} if is_pinned else {}))


def _select(
    client: api_client.Client, words: Sequence[str], selector: selection.Selector, offline: fleet.SkippedRoles
) -> tuple[Sequence[fleet.Target], Sequence[fleet.Target]]:
    """Return two lists: all selected roles, and the selected roles whose servers are not known to be offline."""
    names = [word for word in words if not fleet.is_pattern(word)]
    one_server = not fleet.is_pattern(selector.server) and "," not in selector.server
    everywhere = selection.Selector(application=selector.application)
    if len(names) == len(words) and one_server and everywhere == msgspec.structs.replace(selector, server=""):
        if selector.application:
            fleet.select_roles(client, names, everywhere)  # rejects the roles of other applications
        targets = [fleet.Target(name, selector.server, "", "") for name in names]
        return targets, targets
    for name in () if selector.application else names:
        fleet.describe_role(client, name)  # reports a mistyped name
    selected = fleet.select_roles(client, words, selector)
    return selected, offline.filter_reachable(client, selected, selector)


def _print_existing(
    client: api_client.Client,
    target: fleet.Target,
    reader: _Reader,
    offline: fleet.SkippedRoles,
    selector: selection.Selector,
) -> list[fleet.Target]:
    """Print the lines that a role's log already contains. If the role's server is unreachable, add the role to
    `offline`. If the log cannot be read for another reason, report the error. If the name turns out to be a
    short name from the document, return the roles that were generated from it.
    """
    try:
        reader.catch_up(client)
    except errors.TiercastError as error:
        if fleet.server_is_unreachable(error):
            server = target.server or fleet.describe_role(client, target.role).server
            offline.add(msgspec.structs.replace(target, server=server))
        elif api_client.code_of(error) == "not_found" and (copies := _find_generated_roles(client, target, selector)):
            return copies
        else:
            reader.fail(error)
    return []


def _find_generated_roles(
    client: api_client.Client, target: fleet.Target, selector: selection.Selector
) -> list[fleet.Target]:
    try:
        return [] if target.site else fleet.find_generated_roles(client, target.role, selector)
    except errors.TiercastError:
        return []  # the caller may be allowed to read logs, but not to list roles


def _follow(console: session.Session, client: api_client.Client, readers: Sequence[_Reader]) -> None:
    """Keep printing the new lines of several logs, and retry the servers that are offline. Return only when every
    log has failed with a permanent error.
    """
    while readers := [reader for reader in readers if not reader.code]:
        several = len(readers) > 1
        for reader in readers:
            reader.poll(client, 0.0 if several else WAIT_S)
        console.sleep(2 * PAUSE_S if several else PAUSE_S)


class _Reader:
    """Prints the log of one role and remembers how far it has read."""

    def __init__(self, console: session.Session, role: str, form: tuple[str, bool], query: dict[str, str]) -> None:
        """Create a reader for the log of `role`. `form` is a pair: the output format, and whether to start each
        line with the role's name.
        """
        self.code = exits.Exit.OK
        """The exit code of the error that ended the reading, if there was one."""
        self._console = console
        self._role = role
        self._form, self._with_name = form
        self._query = query
        self._next = self._server = ""
        self._retrying = False
        self._retry_at = -math.inf

    def fail(self, error: errors.TiercastError) -> None:
        """If the error concerns only this role, print it and stop reading the role's log. Otherwise, raise the
        error.
        """
        code = api_client.code_of(error)
        if code not in {"not_found", "refused", "protocol"}:
            raise error
        self.code = exits.of_code(code)
        self._console.message(f"error: {error.message}" + (f"\n  hint: {error.hint}" if error.hint else ""))

    def catch_up(self, client: api_client.Client) -> None:
        """Print the lines that the role's log already contains."""
        page = self._page(client, 0.0)
        if not page.lines and not page.more and self._query["tail"] != "0":
            yet = " yet" if "follow" in self._query else ""
            self._console.message(f"{self._role}: no lines{yet} on {page.server}")
            if not self._query.keys() & {"since", "previous"} and not self._with_name:
                self._console.message(f"  hint: {_BUFFERED}")
        while page.more:
            page = self._page(client, 0.0)

    def poll(self, client: api_client.Client, wait_s: float) -> None:
        """Print the log's new lines, waiting up to `wait_s` seconds for them. After a temporary error, print one
        message and let later calls retry.
        """
        started = self._console.clock.monotonic()
        if started < self._retry_at:
            return
        try:
            page = self._page(client, wait_s)
            if wait_s and not page.lines and self._console.clock.monotonic() - started < 1.0:
                self._console.sleep(1.0)  # the server did not wait, because it is busy or has no log file
            while page.more:
                page = self._page(client, 0.0)
            self._retrying = False
        except errors.TiercastError as error:
            if api_client.code_of(error) not in errors.TEMPORARY:
                self.fail(error)
                return
            if not self._retrying:
                self._console.message(f"{self._role}: {error.message}; retrying")
            self._retrying = True
            if wait_s:
                self._console.sleep(1.0)
            else:
                self._retry_at = self._console.clock.monotonic() + OFFLINE_RETRY_S

    def _page(self, client: api_client.Client, wait_s: float) -> programs.LogView:
        query = self._query | ({"after": self._next} if self._next else {})
        if wait_s:
            query["wait"] = f"{wait_s:g}s"
        path = f"{fleet.role_path(self._role)}/logs?{urllib.parse.urlencode(query)}"
        page = client.call(api_client.Ask(path=path, timeout_s=WAIT_S + polling.SLACK_S)).as_(programs.LogView)
        if self._server not in {"", page.server}:
            self._console.message(f"{self._role} has moved to {page.server}")
        elif page.lost:
            self._console.message(f"{self._role}: earlier lines have been deleted from the log")
        self._next, self._server = page.next, page.server
        if page.lines:
            self._console.raw("".join(f"{self._format(page, line)}\n" for line in page.lines))
        return page

    def _format(self, page: programs.LogView, line: program_messages.LogLine) -> str:
        if self._form == "json":
            fields = {"role": page.role, "server": page.server, "at": line.at, "text": line.text}
            return msgspec.json.encode(fields).decode()
        text = session.strip_colours(line.text) if self._form == "table" else line.text
        prefix = f"{page.role}  " if self._with_name else ""
        if self._form == "plain":
            return prefix + text
        return f"{format_time(line.at)}  {prefix}{text}"


def format_time(at: float | None) -> str:
    """Format a timestamp in UTC with milliseconds."""
    if at is None:
        return _NO_TIME
    whole = printing.format_time(at)
    return f"{whole[:-1]}.{int(at * 1000) % 1000:03d}Z" if whole.endswith("Z") else whole
