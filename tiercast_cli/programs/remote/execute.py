"""Defines `tiercast exec`, which runs a command on many servers."""

import contextlib
import os
import stat
from collections.abc import Iterator, Sequence

import click
import msgspec

from tiercast import errors
from tiercast.api import remote
from tiercast.common import durations, limits, wording
from tiercast.connection import api_client
from tiercast_cli.console import exits, fleet, interrupts, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.programs.remote import inputs, results, runs, sessions, terminal
from tiercast_core.document import selection


@click.command(
    name="exec",
    context_settings={"allow_interspersed_args": False},
    epilog=options.examples(
        "tiercast exec --site 'b0*' --at-once 10 --stop-on-failure -- df -h",
        "tiercast exec --on b002-a -- sh -c 'dmesg | tail'",
        "tiercast exec --on b002-a -t -- bash",
        "tiercast exec --as db1 --site b002 -i -- psql < fix.sql",
    ),
)
@click.argument("command", nargs=-1, required=True, metavar="-- COMMAND [ARGUMENT]...")
@click.option("-t", "--tty", is_flag=True, help="Connect this terminal to the command. Select exactly one server.")
@click.option(
    "-i", "--stdin", is_flag=True, help="Forward standard input to the command, and keep its standard error separate."
)
@click.option(
    "--raw",
    is_flag=True,
    help="Print only the command's output, and keep its standard error separate. Select exactly one server.",
)
@click.option(
    "--as",
    "role",
    default="",
    metavar="ROLE",
    help=(
        "Run the command on the role's server, with the role's user, directory and environment. With --site, a short "
        "name is enough. For a container, the command runs on the host."
    ),
)
@click.option(
    "--at-once",
    type=click.IntRange(min=1),
    metavar="N",
    help=(
        f"Run the command on at most this many servers at a time [default: {limits.EXEC_AT_ONCE}, or 1 with "
        "--stop-on-failure]."
    ),
)
@click.option(
    "--stop-on-failure", is_flag=True, help="Do not start the command on further servers after it has failed on one."
)
@click.option(
    "--timeout",
    type=options.Duration(),
    metavar="DURATION",
    help="Stop the command on a server after this time [default: 5m, or 8h with -t, --raw, or -i on one server].",
)
@click.option("--dry-run", is_flag=True, help="List the selected servers without running the command.")
@options.system
@printing.output_option("table", "json")
@fleet.selector_options
@yes_option.accepted
def execute(  # noqa: PLR0913 one parameter per option
    *,
    command: tuple[str, ...],
    selector: selection.Selector,
    tty: bool,
    stdin: bool,
    raw: bool,
    role: str,
    at_once: int | None,
    stop_on_failure: bool,
    timeout: float | None,
    form: str,
    dry_run: bool,
) -> int:
    """Run a command on servers, and print its output.

    The command runs without a shell, as the user that `exec` names in the document. If you name one server and redirect
    the output, the output is exact. The exit code is 5 if the command failed on a server, 6 if a result is not known, 7
    if some servers are offline, 8 if all are offline, and 9 if a server forbids commands.
    """
    _check_options(selector, role, form, timeout, tty=tty, raw=raw)
    console = session.current()
    api = sessions.Sessions(console, console.client())
    fields = {name: value for name, value in msgspec.structs.asdict(selector).items() if value}
    answer = api.post("targets", remote.Select(**fields, role=role))
    targets = answer.as_(remote.Targets).servers
    if dry_run:
        return _list_targets(console, answer, form)
    if (tty or raw) and len(targets) > 1:
        raise _too_many_servers_error(targets, "--tty" if tty else "--raw")
    is_stream = len(targets) == 1 and (tty or raw or stdin)
    is_plain = form != "json" and bool(
        is_stream or (role and len(targets) == 1) or [target.server for target in targets] == [selector.server]
    )
    request = remote.Start(
        id=api.id, servers=(), command=command, role=role, terminal=terminal.describe(console) if tty else None,
        timeout_s=timeout or (limits.EXEC_TERMINAL_TIMEOUT_S if is_stream else limits.EXEC_TIMEOUT_S),
        unlimited=is_plain and not tty, stdin=stdin and not tty, separate_stderr=(stdin or raw) and not tty,
    )  # fmt: skip
    run = runs.Run(console, api, request, targets)
    if request.stdin:
        run.input = (
            inputs.StreamedInput(api, console.stdin.fileno()) if is_stream else inputs.SharedInput(api, console.stdin)
        )
    elif not tty and inputs.is_redirected(console.stdin):
        console.message("warning: the command gets no standard input; add -i to forward it")
    with contextlib.ExitStack() as reporting:
        reporting.callback(results.report, console, list(run.results.values()), form, is_plain=is_plain)
        with _stop_on_failure(run, reporting), contextlib.ExitStack() as stack:
            show = _prepare_direct_output(stack, console, api, targets, tty=tty) if is_plain else None
            at_once = at_once or (1 if stop_on_failure else limits.EXEC_AT_ONCE)
            run.perform(at_once, show, stop_on_failure=stop_on_failure)
    return results.exit_code(list(run.results.values()), is_exact=is_plain and not console.is_watched)


def _too_many_servers_error(targets: Sequence[remote.Target], option: str) -> errors.UsageError:
    listed = wording.listing(target.server for target in targets)
    return errors.UsageError(
        f"{option} needs exactly one server, but {listed} are selected", hint="select one with --on"
    )


@contextlib.contextmanager
def _stop_on_failure(run: runs.Run, reporting: contextlib.ExitStack) -> Iterator[None]:
    """Stop the command if this process is interrupted or fails. If the output's reader has gone away, also cancel the
    report.
    """
    try:
        with interrupts.interruptible():
            yield
    except KeyboardInterrupt:
        run.stop()
        raise click.exceptions.Exit(exits.Exit.INTERRUPTED) from None
    except (OSError, errors.TiercastError) as error:
        if isinstance(error, BrokenPipeError):
            reporting.pop_all()
        with contextlib.suppress(OSError, errors.TiercastError):
            run.stop()
        raise


def _prepare_direct_output(
    stack: contextlib.ExitStack,
    console: session.Session,
    api: sessions.Sessions,
    targets: Sequence[remote.Target],
    *,
    tty: bool,
) -> results.Sink:
    """Prepare this process for the output of a single server, and return the function that prints that output."""
    if tty:
        stack.enter_context(terminal.forward_stdin(console, api.id, targets[0].server))
    with contextlib.suppress(OSError):  # a stream without a descriptor never blocks
        if not stat.S_ISREG(os.fstat(console.binary.fileno()).st_mode):
            stack.enter_context(api.keep_alive())
    return results.LinePrinter(console) if console.is_watched and not tty else console.unfiltered


def _check_options(
    selector: selection.Selector, role: str, form: str, timeout_s: float | None, *, tty: bool, raw: bool
) -> None:
    if selector == selection.Selector() and not role:
        raise errors.UsageError(
            "no server was selected",
            hint="put --on, --as, --site, --label or --like before the command; --site '*' selects all servers",
        )
    if (tty or raw) and form == "json":
        raise errors.UsageError(f"{'--tty' if tty else '--raw'} cannot be combined with -o json")
    if tty and raw:
        raise errors.UsageError("--tty cannot be combined with --raw, because a terminal changes the output")
    if timeout_s is not None and not 0 < timeout_s <= limits.EXEC_TIMEOUT_MAX_S:
        raise errors.UsageError(
            f"invalid --timeout: {durations.format_duration(timeout_s)} (must be more than 0 and at most "
            f"{durations.format_duration(limits.EXEC_TIMEOUT_MAX_S)})"
        )


def _list_targets(console: session.Session, answer: api_client.Answer, form: str) -> int:
    targets = answer.as_(remote.Targets).servers
    rows = [(one.server, one.site, one.user or "forbidden", "yes" if one.online else "no") for one in targets]
    console.say(
        printing.format_structured(form, answer.body)
        or "\n".join(printing.table(("SERVER", "SITE", "USER", "ONLINE"), rows))
    )
    return exits.Exit.OK
