"""Defines `tiercast server promote`, which makes a standby on this server active when neither the coordinator nor a
majority of the voting servers is reachable.
"""

import sys
import threading

import click
import msgspec

from tiercast import errors
from tiercast.common import clock, settings
from tiercast_cli.console import command_group
lazy from nodeagent.servershell.standbys import promotion
lazy from tiercast_cli.local.agent import commands
lazy from tiercast_core.propagation import operations

WAIT_S = 120.0
POLL_S = 0.25


@click.command()
@click.argument("role")
@command_group.dir_option
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation.")
def promote(role: str, directory: str | None, *, yes: bool) -> None:
    """Make the instance of ROLE on this server active, without the coordinator.

    Use this command if the server of the active instance has failed while the site is offline. Make sure first that the
    other server is switched off.
    """

    def ask(fence: int | None) -> promotion.Response:
        data = commands.ask_server(
            directory, operations.PROMOTE.name, msgspec.json.encode(promotion.Request(role, fence))
        )
        response = msgspec.json.decode(data, type=promotion.Response)
        if response.refusal:
            raise errors.RefusedError(response.refusal, hint=response.hint)
        return response

    response = ask(None)
    if not response.is_chosen:
        click.echo(f"warning: {response.warning}", err=True)
        if not yes and not sys.stdin.isatty():
            raise errors.UsageError(
                "the promotion must be confirmed, but there is no terminal to ask for confirmation",
                hint="confirm with --yes",
            )
        if not yes and not click.confirm(f"promote {role}?", err=True):
            click.echo("nothing was changed", err=True)
            return
        ask(response.fence)
    timer, pause = clock.SystemClock(), threading.Event()
    deadline = timer.monotonic() + WAIT_S
    while not (response := ask(None)).is_active:
        if timer.monotonic() >= deadline:
            hint = f"check the role's state with `tiercast server status{settings.dir_option(directory)}`"
            raise errors.TimedOutError(f"{role} did not become active within {WAIT_S:g} s", hint=hint)
        pause.wait(POLL_S)
    click.echo(f"{role} is active on this server, with fencing number {response.fence}")
