"""The command `logs`: what the programs of roles print, read from their servers page by page.

Law: each line is printed once; where some are not kept any more, that is said. A terminal gets the text, never its controls.
"""

import urllib.parse
from collections.abc import Sequence

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import programs
from coordinator.cli import completion, exits, options, rollout_wait, session
from coordinator.cli.commands import restart
from coordinator.cli.http import api_client
from coordinator.cli.output import printing, role_text

PAUSE_S = 0.5  # a program that never stops printing is asked twice a second
WAIT_S = 6.0  # the server answers as soon as there is a line
_NO_TIME = "-".ljust(24)
_HELD_BACK = 'a program in Python prints at once with `environment: {PYTHONUNBUFFERED: "1"}`'


@click.command(
    epilog=options.examples(
        "tiercast logs web1 --since 1h",
        "tiercast logs 'web*' -f",
        "tiercast logs web1 --previous",
        "tiercast logs web1 --tail 20 -o json",
    )
)
@click.argument("roles", nargs=-1, required=True, metavar="ROLE...", shell_complete=completion.roles)
@click.option("--on", default="", metavar="SERVER", shell_complete=completion.servers,
              help="Read the log on this server, where the role was before.")  # fmt: skip
@click.option("-f", "--follow", is_flag=True, help="Print new lines until Ctrl-C.")
@click.option(
    "--since",
    type=options.Duration(),
    metavar="DURATION",
    help="Only lines of this last time span: 90s, 5m, 1h30m.",
)
@click.option("--tail", type=click.IntRange(min=0), metavar="N",
              help="Only the last N lines [default: 1000; all with --since or --previous].")  # fmt: skip
@click.option(
    "-p", "--previous", is_flag=True, help="Only the run before the last start, for example after a crash."
)
@options.system
@printing.output("table", "plain", "json")
def logs(  # noqa: PLR0913 one parameter of each option
    roles: Sequence[str],
    on: str,
    since: float | None,
    tail: int | None,
    form: str,
    *,
    follow: bool,
    previous: bool,
) -> int:
    """Print the output of a role's program with the time of each line; `-o plain` leaves out the times.

    A role without a program of its own (mic, ic, dc, ws) shows the log of its worker node.
    """
    if follow and previous:
        raise errors.UsageError(
            "the run before the last start has ended: nothing follows", hint="leave out -f"
        )
    shown = session.current()
    if tail is None:
        tail = programs.ALL_LINES if previous or since is not None else programs.LAST_LINES
    begin = {"tail": str(tail)}
    if since is not None:
        begin["since"] = str(int(shown.clock.wall() - since))
    begin |= {name: "true" for name, wanted in (("previous", previous), ("follow", follow)) if wanted}
    asked = shown.client()
    wanted = tuple(_wanted(asked, roles))
    several = len(wanted) > 1
    followed = [_Followed(shown, role, on, (form, several), begin) for role in wanted]
    for one in followed:
        one.catch_up(asked)
    if not follow:
        return exits.Exit.OK
    click.get_current_context().with_resource(shown.streaming())
    try:
        while True:
            for one in followed:
                one.wait(asked, 0.0 if several else WAIT_S)
            shown.sleep(2 * PAUSE_S if several else PAUSE_S)
    except KeyboardInterrupt:
        return exits.Exit.INTERRUPTED


def _wanted(asked: api_client.Client, words: Sequence[str]) -> dict[str, None]:
    """Their names, each once; patterns mean programs, as those of `restart` do. Raises `NotFoundError`."""
    found: dict[str, None] = {}
    for word in words:
        named = [one.role for one in restart.matching(asked, word)] if restart.is_pattern(word) else [word]
        if not named:
            raise errors.NotFoundError(f"no program has a role like {word}", hint="tiercast roles")
        found |= dict.fromkeys(named)
    return found


class _Followed:
    """One role, up to the line that was printed last."""

    def __init__(
        self, shown: session.Session, role: str, on: str, form: tuple[str, bool], begin: dict[str, str]
    ) -> None:
        self._shown = shown
        self._role = role
        self._form, self._named = form
        self._begin = begin | ({"on": on} if on else {})
        self._next = self._server = self._trouble = ""

    def catch_up(self, asked: api_client.Client) -> None:
        """All that is there."""
        page = self._page(asked, 0.0)
        if not page.lines and not page.more and self._begin["tail"] != "0":
            yet = " yet" if "follow" in self._begin else ""
            self._shown.message(f"{self._role}: no lines{yet} on {page.server}")
            if not self._begin.keys() & {"since", "previous"}:
                self._shown.message(f"  hint: {_HELD_BACK}")
        while page.more:
            page = self._page(asked, 0.0)

    def wait(self, asked: api_client.Client, wait_s: float) -> None:
        """Print what is new, or wait for it; what passes is told once and waited for."""
        try:
            began = self._shown.clock.monotonic()
            page = self._page(asked, wait_s)
            if wait_s and not page.lines and self._shown.clock.monotonic() - began < 1.0:
                self._shown.sleep(1.0)  # many wait already, so this one was not let wait there
            while page.more:
                page = self._page(asked, 0.0)
            self._trouble = ""
        except errors.TiercastError as problem:
            if api_client.code_of(problem) not in rollout_wait.PASSING:
                raise
            if not self._trouble:
                self._shown.message(f"{self._role}: {problem.message}; trying again")
            self._trouble = problem.message
            self._shown.sleep(1.0)

    def _page(self, asked: api_client.Client, wait_s: float) -> programs.LogView:
        query = self._begin | ({"after": self._next} if self._next else {})
        if wait_s:
            query["wait"] = f"{wait_s:g}s"
        path = f"{api_client.CFG}/roles/{urllib.parse.quote(self._role, safe='')}/logs"
        ask = api_client.Ask(
            path=f"{path}?{urllib.parse.urlencode(query)}", timeout_s=WAIT_S + rollout_wait.SLACK_S
        )
        page = asked.call(ask).as_(programs.LogView)
        if self._server not in {"", page.server}:
            self._shown.message(f"{self._role} is on {page.server} now")
        elif page.lost:
            self._shown.message(f"{self._role}: lines before these are not kept any more")
        self._next, self._server = page.next, page.server
        self._print(page)
        return page

    def _print(self, page: programs.LogView) -> None:
        if page.lines:
            self._shown.raw("".join(f"{self._line(page, one)}\n" for one in page.lines))

    def _line(self, page: programs.LogView, one: programs.LogLine) -> str:
        if self._form == "json":
            told = {"role": page.role, "server": page.server, "at": one.at, "text": one.text}
            return msgspec.json.encode(told).decode()
        text = role_text.uncoloured(one.text) if self._form == "table" else one.text
        before = f"{page.role}  " if self._named else ""
        if self._form == "plain":
            return before + text
        return f"{moment(one.at)}  {before}{text}"


def moment(at: float | None) -> str:
    """UTC, to the millisecond."""
    if at is None:
        return _NO_TIME
    whole = printing.moment(at)
    return f"{whole[:-1]}.{int(at * 1000) % 1000:03d}Z" if whole.endswith("Z") else whole
