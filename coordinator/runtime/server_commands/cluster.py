"""The commands `tiercast store form` and `tiercast store ready`, which run a cluster unattended."""

import json
import os
import pathlib
import socket

import click

from tiercast import errors
from tiercast.common import redaction, settings

JOIN_TIMEOUT = "20s"  # then the member asks for a new token
RESPONSE_S = 5.0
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
@_DIR
def form(members: str, secret_file: str, name: str | None, cluster_address: str, directory: str | None) -> None:
    """Create or join a cluster together with the other members, unless this directory has a server.

    Run the command on each member before every `tiercast server run`. It creates a cluster only if the directories of
    all members are empty.
    """
    from coordinator.runtime.cluster import member_list  # noqa: PLC0415 heavy, and `ready` runs often
    from coordinator.runtime.server_commands import empty_member  # noqa: PLC0415 as above
    from tiercast.connection import contexts  # noqa: PLC0415 as above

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

    own = member_list.parse(members, name or socket.gethostname(), pathlib.Path(secret_file))
    path = contexts.path(os.environ)
    empty_member.form(empty_member.Setup(layout, own, cluster_address.strip(), path, join, _print))


@click.command()
@_DIR
def ready(directory: str | None) -> int:
    """Check that this member has caught up, votes and serves clients. Otherwise, print why and exit with code 1."""
    # The module `control_socket` takes too long to import for a probe.
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as link, link.makefile("rb") as responses:
        link.settimeout(RESPONSE_S)
        try:
            link.connect(_layout(directory).socket("store"))
            link.sendall(b'{"verb": "ready"}\n')
            response = json.loads(responses.readline())
            obstacle = response["detail"] or response["told"]
        except (FileNotFoundError, ConnectionRefusedError):
            obstacle = "no coordinator is running in this directory"
        except (OSError, ValueError) as error:
            obstacle = f"the coordinator does not respond: {redaction.reason(error)}"
    click.echo(f"not ready: {obstacle}" if obstacle else "ready")
    return 1 if obstacle else 0


def _layout(directory: str | None) -> settings.ServerDirectoryLayout:
    return settings.ServerDirectoryLayout(settings.read(os.environ, {"dir": directory}).dir)


def _print(text: str) -> None:
    click.echo(text, err=True)
