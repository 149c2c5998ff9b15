"""Defines `tiercast server renew`, which renews this server's certificate without waiting for half of its
lifetime to pass.
"""

import click

from tiercast.common import settings
from tiercast_cli.console import command_group, yes_option
lazy from tiercast_cli.local.agent import commands


@click.command()
@command_group.dir_option
@click.option("--new-key", is_flag=True, help="Create a new private key, in case the old one was exposed.")
@yes_option.accepted
def renew(directory: str | None, *, new_key: bool) -> None:
    """Request a new certificate for this server. Nothing is restarted. `server status` shows when the
    certificate expires.
    """
    commands.ask_server(directory, "renew", b"new key" if new_key else b"")
    click.echo(
        "requested a new certificate; it will be issued as soon as the coordinator is reachable; check the result "
        f"with `tiercast server status{settings.dir_option(directory)}`",
        err=True,
    )
