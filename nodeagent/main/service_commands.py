"""Defines the commands `tiercast server install` and `tiercast server uninstall`."""

import os
from collections.abc import Callable
from typing import Any

import click

from coordinator.host import settings, yes_option

_OPTIONS = (
    click.option("--dry-run", is_flag=True, help="Do not change anything. With `install`, print the unit."),
    click.option("--unit", default="tiercast", show_default=True, help="The name of the systemd unit."),
    click.option(
        "--dir",
        "directory",
        default=None,
        help="The server's directory (default /var/lib/tiercast, or TIERCAST_DIR).",
    ),
)


def _shared(command: Callable[..., Any]) -> Callable[..., Any]:
    for option in _OPTIONS:
        command = option(command)
    return command


@click.command()
@_shared
@click.option("--user", help="Run the server as this user (default: the owner of its directory).")
@click.option("--now", is_flag=True, help="Also start or restart the service, and wait until it is ready.")
@yes_option.accepted
def install(directory: str | None, unit: str, user: str | None, *, dry_run: bool, now: bool) -> None:
    """Install this server as a systemd service that starts at boot.

    Restarting the service leaves the server's programs running.
    """
    from nodeagent.main import install_service, systemd_unit  # noqa: PLC0415 only this command needs them

    layout = settings.Layout(settings.read(os.environ, {"dir": directory}).dir)
    wanted = install_service.Wanted(layout, systemd_unit.name(unit), now, dry_run)
    for line in install_service.install(install_service.MACHINE, wanted, user):
        click.echo(line)


@click.command()
@_shared
@yes_option.accepted
def uninstall(directory: str | None, unit: str, *, dry_run: bool) -> None:
    """Stop this server's systemd service and remove its unit. The server's data is kept, and its programs keep running."""
    from nodeagent.main import install_service, systemd_unit  # noqa: PLC0415 as above

    layout = settings.Layout(settings.read(os.environ, {"dir": directory}).dir)
    wanted = install_service.Wanted(layout, systemd_unit.name(unit), dry_run=dry_run)
    for line in install_service.uninstall(install_service.MACHINE, wanted):
        click.echo(line)
