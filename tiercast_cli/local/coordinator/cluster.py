"""The commands `tiercast store form` and `tiercast store ready`, which run a cluster unattended."""

import os
import pathlib
import socket

import click

from tiercast import errors
from tiercast.common import settings
from tiercast_core.host import ready_probe
lazy from coordinator.runtime.cluster import member_list
lazy from tiercast.connection import contexts
lazy from tiercast_cli.local.coordinator import empty_member

JOIN_TIMEOUT = "20s"  # then the member asks for a new token
_DIR = click.option(
    "--dir", "directory", default=None, help="The server's directory (default /var/lib/tiercast, or TIERCAST_DIR)."
)


@click.command()
@click.option(
    "--members",
    default="",
    envvar="TIERCAST_MEMBERS",
    metavar="NAMES",
    help="The DNS names of all three or five members, separated by commas (or TIERCAST_MEMBERS).",
)
@click.option(
    "--secret-file",
    default="",
    envvar="TIERCAST_MEMBERS_SECRET_FILE",
    metavar="FILE",
    help="The file with the secret that all members share (or TIERCAST_MEMBERS_SECRET_FILE).",
)
@click.option(
    "--name",
    envvar="TIERCAST_NAME",
    help="The first part of this member's DNS name (or TIERCAST_NAME) [default: the host name].",
)
@click.option(
    "--cluster-address",
    default="",
    envvar="TIERCAST_CLUSTER_ADDRESS",
    metavar="NAME",
    help="The `cluster_address` of a new cluster (or TIERCAST_CLUSTER_ADDRESS).",
)
@click.option(
    "--chart-settings",
    default="",
    envvar="TIERCAST_CHART_SETTINGS",
    metavar="NAMESPACE/NAME",
    help="The ConfigMap in which the Helm chart lists the pods that may log in (or TIERCAST_CHART_SETTINGS).",
)
@_DIR
def form(
    *,
    members: str,
    secret_file: str,
    name: str | None,
    cluster_address: str,
    chart_settings: str,
    directory: str | None,
) -> None:
    """Create or join a cluster together with the other members, unless this directory has a server.

    Run the command on each member before every `tiercast server run`. It creates a cluster only if the directories of
    all members are empty.
    """
    if not (members and secret_file):
        raise errors.UsageError(
            "both the list of members and the file with their secret are required",
            hint="set TIERCAST_MEMBERS and TIERCAST_MEMBERS_SECRET_FILE",
        )
    os.umask(0o077)  # all files created here are private to this user
    layout, current = _layout(directory), click.get_current_context()

    def join(token: str, address: str) -> None:
        command = current.find_root().command
        for word in ("server", "join"):  # it belongs to the server agent's package
            assert isinstance(command, click.Group)
            command = command.get_command(current, word) or command
        current.invoke(command, line=token, places=(address,), timeout=JOIN_TIMEOUT, quiet=True, directory=directory)

    own = member_list.parse(members, name or socket.gethostname(), pathlib.Path(secret_file), cluster_address.strip())
    if chart_settings:
        own = member_list.with_chart(own, chart_settings, os.environ)
    path = contexts.path(os.environ)
    empty_member.form(empty_member.Setup(layout, own, path, join, _print))


@click.command()
@_DIR
def ready(directory: str | None) -> int:
    """Check that this member has caught up, votes and serves clients. Otherwise, print why and exit with code 1."""
    return ready_probe.report(_layout(directory).socket("store"))


def _layout(directory: str | None) -> settings.ServerDirectoryLayout:
    return settings.ServerDirectoryLayout(settings.read(os.environ, {"dir": directory}).dir)


def _print(text: str) -> None:
    click.echo(text, err=True)
