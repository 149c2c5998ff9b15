"""The `tiercast server rotate-ca`, `rotate-keys` and `rotation` commands, which run on the active coordinator's
machine.

They need no token, because a user who can open the coordinator's control socket can read the keys anyway.
"""

import os
from typing import IO

import click

from tiercast import errors
from tiercast.common import settings, wording
from tiercast_cli.console import command_group, yes_option
lazy from coordinator.runtime.store import control_socket
lazy from coordinator.servers import rotate_keys as servers_rotate_keys


@click.command(name="rotate-ca")
@command_group.dir_option
@yes_option.accepted
def rotate_ca(directory: str | None) -> None:
    """Start a rotation of the certificate authority.

    Every server receives a certificate from the new CA. The old CA is removed once all servers have a new
    certificate.
    """
    _print_rotation_progress(_request_rotation(directory, "rotate-ca"))


@click.command(name="rotate-keys")
@command_group.dir_option
@yes_option.accepted
def rotate_keys(directory: str | None) -> None:
    """Start a rotation of the signing key.

    Everything that the old key signed is signed again with the new key. The old key is removed once all servers
    have received the new signatures.
    """
    _print_rotation_progress(_request_rotation(directory, "rotate-keys"))


@click.command(name="rotation")
@click.option(
    "--ca",
    "file",
    type=click.File("w", encoding="utf-8", lazy=True),
    metavar="FILE",
    help="Write the newest CA to FILE (`-`: standard output), for `tiercast context ca`.",
)
@command_group.dir_option
def rotation(directory: str | None, file: IO[str] | None) -> None:
    """Show which servers still depend on an old CA or signing key."""
    result = _request_rotation(directory, "rotation")
    if file is None:
        _print_rotation_progress(result)
    else:
        file.write(result.newest_ca)


def _request_rotation(directory: str | None, verb: str) -> servers_rotate_keys.RotationProgress:
    layout = settings.find_layout(os.environ, directory)
    request = control_socket.ControlRequest(verb)  # type: ignore[arg-type]  # one of its literals, named by the command
    answer = control_socket.send_request(layout.socket(control_socket.NAME), request)
    if answer is None or answer.rotation is None:
        raise errors.NoCoordinatorError(
            f"no coordinator is running on the server in {layout.root}",
            hint="run this command on the active coordinator's machine, which `tiercast store status` shows",
        )
    return answer.rotation


def _print_rotation_progress(progress: servers_rotate_keys.RotationProgress) -> None:
    click.echo(f"CAs           {progress.roots} trusted")
    click.echo(f"signing keys  {progress.keys} trusted")
    if progress.roots == 1 and progress.keys == 1:
        click.echo("no rotation is in progress")
        return
    if not progress.waiting:
        click.echo("every server is up to date; the old CA or key will be removed within seconds")
        return
    server_names = wording.listing(
        (item.name for item in progress.waits_for), len(progress.waits_for), total=progress.waiting
    )
    click.echo(f"waiting for   {server_names}")
    for blocker in progress.waits_for:
        click.echo(f"  {blocker.name}: {_wait_reason(blocker)}")
    click.echo(
        "the old CA or key stays trusted until every server has updated, and all servers keep working",
        err=True,
    )


def _wait_reason(waited: servers_rotate_keys.LaggingServer) -> str:
    """Return why the rotation is waiting for a server, and what the operator can do."""
    if waited.held:
        return "needs the old signing key until it has started a waiting change; see `tiercast status`"
    if waited.link:
        return (
            f"{'unassigned, ' if waited.parked else ''}{waited.link}; the server has been notified and will "
            "update automatically"
        )
    if waited.parked:
        return (
            "unassigned and offline; start the server, or remove it with `tiercast server leave` on "
            f"its machine or with `tiercast server expel {waited.server_id}`"
        )
    return (
        "offline; the server will update when it reconnects. If it is gone permanently, run `tiercast "
        f"server expel {waited.name}`"
    )
