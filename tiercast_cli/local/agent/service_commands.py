"""Defines the commands `tiercast server install` and `tiercast server uninstall`."""

import os
import sys

import click

from tiercast import errors
from tiercast.common import settings
from tiercast_cli.console import command_group, yes_option
lazy from nodeagent.main import install_service, purge, systemd_unit

UNIT = "tiercast"
_UNIT = click.option("--unit", default=UNIT, show_default=True, help="The name of the systemd unit.")
_DRY_RUN = click.option("--dry-run", is_flag=True, help="Do not change anything. With `install`, print the unit.")


@click.command()
@command_group.dir_option
@_UNIT
@_DRY_RUN
@click.option("--user", help="Run the server as this user (default: the owner of its directory).")
@click.option("--now", is_flag=True, help="Also start or restart the service, and wait until it is ready.")
@yes_option.accepted
def install(directory: str | None, unit: str, user: str | None, *, dry_run: bool, now: bool) -> None:
    """Install this server as a systemd service that starts at boot.

    Restarting the service leaves the server's programs running.
    """
    layout = settings.find_layout(os.environ, directory)
    wanted = install_service.InstallOptions(layout, systemd_unit.name(unit), now, dry_run)
    for line in install_service.install(install_service.MACHINE, wanted, user):
        click.echo(line)


@click.command()
@command_group.dir_option
@_UNIT
@_DRY_RUN
@click.option(
    "--purge",
    is_flag=True,
    help="Also stop the programs, and delete the server's identity and Tiercast's installation.",
)
@click.option(
    "--delete-data",
    is_flag=True,
    help="With --purge, also delete the programs' data, the outbox, the logs and a coordinator's store.",
)
@click.option("-y", "--yes", is_flag=True, help="Do not ask for confirmation of --purge.")
def uninstall(
    directory: str | None,
    unit: str,
    *,
    dry_run: bool,
    purge: bool = False,
    delete_data: bool = False,
    yes: bool = False,
) -> None:
    """Stop this server's systemd service and remove its unit.

    Without --purge, the server's files are kept, and its programs keep running.
    """
    layout = settings.find_layout(os.environ, directory)
    if purge:
        _purge(
            layout,
            "" if unit == UNIT else systemd_unit.name(unit),
            dry_run=dry_run,
            delete_data=delete_data,
            yes=yes,
        )
        return
    if delete_data:
        raise errors.UsageError("--delete-data requires --purge")
    wanted = install_service.InstallOptions(layout, systemd_unit.name(unit), dry_run=dry_run)
    for line in install_service.uninstall(install_service.MACHINE, wanted):
        click.echo(line)


def _purge(layout: settings.ServerDirectoryLayout, unit: str, *, dry_run: bool, delete_data: bool, yes: bool) -> None:
    plan = purge.plan(install_service.MACHINE, layout, unit, delete_data=delete_data)
    for line in purge.describe(plan):
        click.echo(line, err=not dry_run)
    if dry_run:
        return
    if not yes:
        if not sys.stdin.isatty():
            raise errors.UsageError(
                "--purge must be confirmed, but there is no terminal to ask for confirmation",
                hint="confirm with --yes",
            )
        click.confirm("continue?", abort=True, err=True)
    purge.execute(install_service.MACHINE, plan, click.echo)
