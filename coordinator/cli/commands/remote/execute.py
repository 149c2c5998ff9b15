"""Defines `tiercast exec`, which runs a command on many servers.

The request that starts a command is never repeated. If its response is lost, the next request shows whether it arrived.
"""

from collections.abc import Callable, Sequence

import click
import msgspec

from coordinator import errors, limits
from coordinator.apitypes import remote
from coordinator.cli import exits, fleet, interrupts, options, session
from coordinator.cli.commands.remote import results, sessions, terminal
from coordinator.cli.output import printing
from coordinator.client import api_client
from coordinator.config import selection
from coordinator.host import durations, yes_option
from coordinator.support import exec_messages, wording

STOP_S = 8.0  # how long an interrupted command waits for the results


@click.command(
    name="exec",
    context_settings={"allow_interspersed_args": False},
    epilog=options.examples(
        "tiercast exec --site 'b0*' --at-once 10 --stop-on-failure -- df -h",
        "tiercast exec --on b002-a -- sh -c 'dmesg | tail'",
        "tiercast exec --on b002-a -t -- bash",
    ),
)
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND [ARGUMENT]...")
@click.option(
    "-t", "--tty", is_flag=True, help="Connect this terminal to the command. Select exactly one server."
)
@click.option("--at-once", type=click.IntRange(min=1), metavar="N",
              help=f"Run the command on at most this many servers at a time [default: {limits.EXEC_AT_ONCE}, or 1 with --stop-on-failure].")  # fmt: skip
@click.option("--stop-on-failure", is_flag=True, help="Do not start the command on further servers after it has failed on one.")  # fmt: skip
@click.option("--timeout", type=options.Duration(), metavar="DURATION",
              help="Stop the command on a server after this time [default: 5m, or 8h with --tty].")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="List the selected servers without running the command.")
@options.system
@printing.output("table", "json")
@fleet.selectors
@yes_option.accepted
def execute(  # noqa: PLR0913 one parameter per option
    *,
    command: tuple[str, ...],
    selector: selection.Selector,
    tty: bool,
    at_once: int | None,
    stop_on_failure: bool,
    timeout: float | None,
    form: str,
    dry_run: bool,
) -> int:
    """Run a command on servers, and print its output.

    The command runs without a shell, as the user that `exec` names in the document. The exit code is 5 if the command
    failed on a server, 6 if a result is not known, 7 if some servers are offline, 8 if all are offline, and 9 if a
    server forbids commands.
    """
    timeout_s = _checked_timeout(timeout, tty=tty)
    _check_options(selector, form, tty=tty)
    console = session.current()
    api = sessions.Sessions(console, console.client())
    answer = api.post("targets", remote.Select(**msgspec.structs.asdict(selector)))
    targets = answer.as_(remote.Targets).servers
    if dry_run:
        return _list_targets(console, answer, form)
    if tty and len(targets) > 1:
        listed = wording.listing(target.server for target in targets)
        raise errors.UsageError(
            f"--tty needs exactly one server, but {listed} are selected", hint="select one with --on"
        )
    request = remote.Start(
        id=api.id,
        servers=(),
        command=command,
        timeout_s=timeout_s,
        terminal=terminal.describe(console) if tty else None,
    )
    is_plain = form != "json" and (tty or [target.server for target in targets] == [selector.server])
    run = Run(console, api, request, targets)
    try:
        with interrupts.interruptible():
            if tty:
                with terminal.attached(console, api.id, targets[0].server):
                    run.perform(1, console.unfiltered, stop_on_failure=False)
            else:
                show = results.Lines(console) if is_plain and console.is_watched else None
                run.perform(
                    at_once or (1 if stop_on_failure else limits.EXEC_AT_ONCE),
                    show,
                    stop_on_failure=stop_on_failure,
                )
    except KeyboardInterrupt:
        run.stop()
        return exits.Exit.INTERRUPTED
    finally:
        results.report(console, list(run.results.values()), form, is_plain=is_plain)
    return results.exit_code(list(run.results.values()))


def _check_options(selector: selection.Selector, form: str, *, tty: bool) -> None:
    if selector == selection.Selector():
        raise errors.UsageError(
            "no server was selected",
            hint="put --on, --site, --label or --like before the command; --site '*' selects all servers",
        )
    if tty and form == "json":
        raise errors.UsageError("--tty cannot be combined with -o json")


def _list_targets(console: session.Session, answer: api_client.Answer, form: str) -> int:
    targets = answer.as_(remote.Targets).servers
    rows = [(one.server, one.site, one.user or "forbidden", "yes" if one.online else "no") for one in targets]
    console.say(
        printing.structured(form, answer.body)
        or "\n".join(printing.table(("SERVER", "SITE", "USER", "ONLINE"), rows))
    )
    return exits.Exit.OK


def _checked_timeout(timeout_s: float | None, *, tty: bool) -> float:
    if timeout_s is None:
        return limits.EXEC_TERMINAL_TIMEOUT_S if tty else limits.EXEC_TIMEOUT_S
    if not 0 < timeout_s <= limits.EXEC_TIMEOUT_MAX_S:
        raise errors.UsageError(
            f"invalid --timeout: {durations.written(timeout_s)} (must be more than 0 and at most {durations.written(limits.EXEC_TIMEOUT_MAX_S)})"
        )
    return timeout_s


class Run:
    """Starts a command on the selected servers, and collects the results."""

    def __init__(
        self,
        console: session.Session,
        api: sessions.Sessions,
        request: remote.Start,
        targets: Sequence[remote.Target],
    ) -> None:
        self._console, self._api, self._request = console, api, request
        self.results = {
            one.server: results.Result(
                one.server, one.site, results.NOT_STARTED if one.online else exec_messages.OFFLINE
            )
            for one in targets
        }
        self._offsets: dict[str, int] = {}
        """The servers on which the command is running, each with the length of the output that has arrived."""
        self._has_failed = False

    def perform(self, at_once: int, show: Callable[[bytes], None] | None, *, stop_on_failure: bool) -> None:
        """Run the command everywhere. `show` prints output as it arrives, and gets an empty value at its end."""
        waiting = [one.server for one in self.results.values() if one.state == results.NOT_STARTED]
        while waiting or self._offsets:
            free = min(at_once, limits.EXEC_AT_ONCE) - len(self._offsets)
            if free and waiting and self._start(tuple(waiting[:free])):
                del waiting[:free]
            self._collect(show)
            if stop_on_failure and self._has_failed:
                waiting.clear()
            if show is None and self._console.terminal and self._offsets:
                self._console.progress(
                    f"waiting for {wording.listing(self._offsets, total=len(self._offsets) + len(waiting))}"
                )

    def stop(self) -> None:
        """Stop the command where it is running, and wait briefly for the results."""
        until = self._console.clock.monotonic() + STOP_S
        while self._offsets and self._console.clock.monotonic() < until:
            self._collect(None, stop=True)

    def _start(self, servers: tuple[str, ...]) -> bool:
        """Start the command on servers. Return False if the request was not carried out and may be sent again."""
        for server in servers:
            self._offsets[server], self.results[server].state = 0, exec_messages.UNKNOWN
        try:
            answer = self._api.post("start", msgspec.structs.replace(self._request, servers=servers))
        except errors.TiercastError as error:
            if api_client.code_of(error) in {errors.UnknownOutcomeError.code, "timed_out", "lost"}:
                return True
            for server in servers:
                self.results[server].state = results.NOT_STARTED
                del self._offsets[server]
            if self._offsets and api_client.code_of(error) in errors.TEMPORARY:
                return False
            raise
        for view in answer.as_(remote.Sessions).sessions:
            self._record(view, None)
        return True

    def _collect(self, show: Callable[[bytes], None] | None, *, stop: bool = False) -> None:
        for view in self._api.read(self._offsets, stop=stop) if self._offsets else ():
            self._record(view, show)

    def _record(self, view: remote.Session, show: Callable[[bytes], None] | None) -> None:
        result = self.results[view.server]
        self._offsets[view.server] += len(view.data)
        result.received_bytes = self._offsets[view.server]
        if show is None:
            result.data += view.data
        elif view.data:
            show(view.data)
        if view.state == exec_messages.RUNNING:
            return
        if show is not None:
            show(b"")
        del self._offsets[view.server]
        result.state, result.last = view.state, view
        self._has_failed |= view.state not in {exec_messages.SUCCEEDED, exec_messages.OFFLINE}
