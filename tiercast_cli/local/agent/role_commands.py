"""Defines the `tiercast server` commands that act on the roles of this machine: `logs`, `restart`, `run-job`,
`import` and `open-window`. None of these commands needs the coordinator.
"""

import datetime as dt
import functools
import os
import pathlib
import time
from collections.abc import Mapping

import click
import msgspec

from tiercast import errors
from tiercast.api import findings, job_messages, program_messages
from tiercast.common import clock, durations, redaction, settings, units, wording
from tiercast_cli.console import command_group, set_option, yes_option
from tiercast_core.document import references
from tiercast_core.support import role_copies
lazy from nodeagent.main import control_client
lazy from nodeagent.supervision import job_folder, log_reader
lazy from tiercast_cli.local.agent import import_bundle
lazy from tiercast_core.propagation import operations
lazy from tiercast_core.propagation.protocol import server_status

FAILED, TIMED_OUT = 5, 6
"""The exit codes for a failure and for a timeout, which are the same as those of the other Tiercast commands."""
POLL_S = 0.2
FAILED_S = 5.0  # a program that fails on its first attempt may start on the next one


class _AgentClient:
    """A client for the server agent that runs in a given directory."""

    def __init__(self, directory: str | None) -> None:
        self.option = settings.dir_option(directory)
        self.layout = settings.find_layout(os.environ, directory)
        self.ask = functools.partial(control_client.request, self.layout)

    def find(self, name: str) -> tuple[str, server_status.RoleStatus]:
        """Look up a role on this server, and return the name of its worker process and the role's status. Raises
        `NotFoundError` if this server has no such role, and `UnreachableError` if the server agent is not running.
        """
        status = msgspec.json.decode(self.ask("status"), type=server_status.Status)
        roles = {role.role: (node.node, role) for node in status.nodes for role in node.roles}
        copies = [role for role in roles if role_copies.is_qualified_name(name, role, status.server, status.site)]
        if name not in roles and len(copies) == 1:
            return roles[copies[0]]
        if name not in roles:
            hint = (
                f"the roles on this server are {wording.listing(sorted(roles))}"
                if roles
                else "this server has no roles"
            )
            raise errors.NotFoundError(
                f"there is no role {name[:64]} on this server",
                hint=findings.suggest(name[:64], roles, hint),
            )
        return roles[name]


def _parse_duration_option(_context: click.Context, _parameter: click.Parameter, text: str | None) -> float | None:
    try:
        return None if text is None else units.parse_duration_s(text)
    except ValueError:
        raise click.BadParameter(f"the value must be {units.DURATION_FORM}") from None


def _printable(text: str) -> str:
    return "".join(character if character.isprintable() or character in "\t\n" else "?" for character in text)


@click.command()
@command_group.dir_option
@click.argument("role")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until you press Ctrl-C.")
@click.option(
    "--since",
    callback=_parse_duration_option,
    metavar="DURATION",
    help="Print only the lines from this recent period.",
)
@click.option("--tail", type=click.IntRange(min=0), metavar="N",
              help="Print only the last N lines [default: 1000; all with --since or --previous].")  # fmt: skip
@click.option("-p", "--previous", is_flag=True, help="Print the output of the previous run.")
def logs(
    directory: str | None, role: str, since: float | None, tail: int | None, *, follow: bool, previous: bool
) -> None:
    """Print the output of a role on this server. The log of a program can be read even if the server is stopped."""
    if follow and previous:
        raise errors.UsageError(
            "--follow cannot be combined with --previous, because the previous run has ended",
            hint="omit -f or --previous",
        )
    path = _log_of(_AgentClient(directory), role)
    wanted = program_messages.LogRange(
        tail=tail if tail is not None else -1 if previous or since is not None else 1000,
        since=0.0 if since is None else clock.SystemClock().wall() - since,
        previous=previous,
        follow=follow,
    )
    while True:
        try:
            page = log_reader.read(path, wanted)
        except OSError as error:
            raise errors.NotFoundError(f"cannot read the log of {role}: {redaction.reason(error)}") from error
        except LookupError:
            raise errors.NotFoundError(f"{role} has no previous run on this server") from None
        for line in page.lines:
            moment = "-" if line.at is None else f"{dt.datetime.fromtimestamp(line.at, dt.UTC):%Y-%m-%d %H:%M:%SZ}"
            click.echo(f"{moment:<20}  {_printable(line.text)}")
        if not page.more and not follow:
            return
        wanted = msgspec.structs.replace(wanted, after=page.next)
        time.sleep(0 if page.more else POLL_S)


def _log_of(server: _AgentClient, name: str) -> pathlib.Path:
    """Return a role's own log or, for a role without a program, the log of its worker process."""
    logs_by_role = {path.stem: path for path in server.layout.logs.glob("*.log")}
    if name in logs_by_role:
        return logs_by_role[name]
    node, role = server.find(name)
    if role.role in logs_by_role:
        return logs_by_role[role.role]
    if role.type in references.PROGRAMS:
        raise errors.NotFoundError(f"{name} has no log, because it has never run on this server")
    return server.layout.logs / f"{node}.log"


@click.command()
@command_group.dir_option
@click.argument("role")
@click.option("--timeout", callback=_parse_duration_option, default="10m", show_default=True, metavar="DURATION",
              help="Wait this long for the role to become ready.")  # fmt: skip
@yes_option.accepted
def restart(directory: str | None, role: str, timeout: float) -> int:
    """Restart a role on this server with its current parameters, and wait until it is ready."""
    server = _AgentClient(directory)
    role = server.find(role)[1].role
    server.ask(operations.RESTART.name, role.encode())
    began, failed_since = time.monotonic(), None
    while True:
        time.sleep(POLL_S)
        state, elapsed_s = server.find(role)[1], time.monotonic() - began
        if state.level == "ready":
            click.echo(f"{role}: ready after {durations.format_duration(elapsed_s)}")
            return 0
        failed_since = (failed_since or elapsed_s) if state.health == "failed" else None
        has_failed = failed_since is not None and elapsed_s - failed_since >= FAILED_S
        if has_failed or elapsed_s >= timeout:
            break
    outcome = "failed after the restart" if has_failed else f"is not ready after {durations.format_duration(elapsed_s)}"
    click.echo(f"error: {role} {outcome}: {_printable(state.detail or state.health)}", err=True)
    click.echo(f"  hint: run `tiercast server logs {role}{server.option}` to see the role's output", err=True)
    return FAILED if has_failed else TIMED_OUT


@click.command("run-job")
@command_group.dir_option
@click.argument("role")
@set_option.parameters
@yes_option.accepted
def run_job(directory: str | None, role: str, parameters: Mapping[str, str] | None = None) -> int:
    """Run a job on this server now, and print its output. If the job is already running, the new run starts after
    the current run has ended.
    """
    server = _AgentClient(directory)
    state = server.find(role)[1]
    role = state.role
    if state.type not in references.JOBS:
        raise errors.RefusedError(f"{role} is a role of type {state.type}, and only jobs can be run")
    folder = job_folder.Folder(server.layout.root, state.identity or role)
    request = job_folder.Request(
        clock.SystemClock().wall(), clock.SystemRandom().token(8), job_messages.LOCAL, parameters or {}
    )
    try:
        code = folder.submit(request)
    except OSError as error:
        raise errors.NoSpaceError(f"cannot store the request to run the job: {redaction.reason(error)}") from error
    if code:
        not_ready = f"the job is not ready ({_printable(state.detail)})" if state.detail else "the job is not ready"
        reason = "too many runs of the job are already queued" if code == job_messages.QUEUE_FULL else not_ready
        raise errors.RefusedError(
            f"cannot run {role}: {reason}",
            hint=f"run `tiercast server status{server.option}` to see the state of the job",
        )
    while (result := folder.result(request.id)) is not None and not result.is_finished:
        time.sleep(POLL_S)
    if result is None or result.run is None:
        raise errors.UnknownOutcomeError(
            "the result of the job's run is no longer stored; run `tiercast server logs "
            f"{role}{server.option}` to see its output"
        )
    run = result.run
    if run.output_bytes > job_messages.OUTPUT_BYTES:
        shown_size = units.format_size(job_messages.OUTPUT_BYTES)
        total_size = units.format_size(run.output_bytes)
        click.echo(f"[output truncated to the last {shown_size} of {total_size}]", err=True)
    click.echo(_printable(result.output), nl=False)
    cause = f" ({_printable(run.detail)})" if run.detail else ""
    click.echo(f"{role}: {run.result} after {durations.format_duration(run.duration_s)}{cause}", err=True)
    return 0 if run.result == job_messages.SUCCEEDED else FAILED


@click.command("import")
@command_group.dir_option
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@click.option("--receipt", type=click.Path(path_type=pathlib.Path, dir_okay=False), metavar="FILE",
              help="Write the receipt to this file [default: FILE.receipt].")  # fmt: skip
@click.option("--timeout", callback=_parse_duration_option, default="5m", show_default=True, metavar="DURATION",
              help="Wait this long for the site's servers before writing the receipt.")  # fmt: skip
@click.option("--now", is_flag=True, help="Let this server start the revision outside its maintenance window.")
@yes_option.accepted
def import_(
    directory: str | None,
    file: pathlib.Path,
    receipt: pathlib.Path | None,
    timeout: float,
    *,
    now: bool = False,
) -> int:
    """Import a bundle that `tiercast bundle create` wrote.

    The command verifies the bundle, passes it to this server and to the site relay, and writes a receipt.

    The exit code is 5 if a server of the site has failed, and 6 if a server was not ready in time or waits for its
    maintenance window.
    """
    return import_bundle.run(
        _AgentClient(directory).layout, file, receipt or pathlib.Path(f"{file}.receipt"), timeout, now=now
    )


@click.command("open-window")
@command_group.dir_option
@yes_option.accepted
def open_window(directory: str | None) -> int:
    """Let this server start the revision that waits for its maintenance window.

    The other servers of the site keep waiting. If the change keeps replicas up, the server still waits until another
    replica is ready.
    """
    server = _AgentClient(directory)
    revision = operations.OPEN_WINDOW.decode_response(server.ask(operations.OPEN_WINDOW.name))
    if revision:
        click.echo(
            f"revision {revision} no longer waits for the window; follow it with `tiercast server "
            f"status{server.option}`"
        )
    else:
        click.echo("no revision is waiting on this server")
    return 0
