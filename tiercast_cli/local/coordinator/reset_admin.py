"""The `tiercast server reset-admin` command, which restores access when all passwords are lost.

It uses the running coordinator's control socket, which only the server's user and root can open. The coordinator
commits the change and its audit entry in one transaction. The password comes from a prompt or standard input.
"""

import os
import sys

import click

from tiercast import errors
from tiercast.common import decoding, settings
from tiercast_cli.console import command_group, yes_option
from tiercast_core.host import secret_input
lazy from coordinator.runtime.store import control_socket


@click.command(name="reset-admin")
@click.option(
    "--name",
    default="admin",
    show_default=True,
    help="Name of the administrator. The account is created if it does not exist.",
)
@click.option("--password-stdin", "from_stdin", is_flag=True, help="Read the password from the first line of stdin.")
@command_group.dir_option
@yes_option.accepted
def reset_admin(name: str, directory: str | None, *, from_stdin: bool) -> None:
    """Reset an administrator's password when nobody can log in.

    The account given by --name becomes an administrator of the master domain. The command revokes all tokens of the
    account and the one-time secret from `server init`. The audit log records the reset. The active coordinator must
    be running on this machine.
    """
    layout = settings.find_layout(os.environ, directory)
    password = _read_new_password(name, from_stdin=from_stdin)
    if odd := secret_input.whitespace_warning(password):
        click.echo(f"check the password: {odd}", err=True)
    path = layout.socket(control_socket.NAME)
    answer = control_socket.send_request(
        path, control_socket.ControlRequest("reset-admin", name=name, password=password)
    )
    if answer is None:
        raise errors.NoCoordinatorError(
            f"no coordinator is running on this machine (nothing is listening on {path})",
            hint="run this command on the active coordinator's machine (see `tiercast store status`), "
            "or start this server with `tiercast server run`",
        )
    click.echo(answer.told)
    click.echo(f"next: tiercast login {name}", err=True)


def _read_new_password(name: str, *, from_stdin: bool) -> str:
    """Read the new password from standard input or a prompt. Raises `UsageError` if neither is available."""
    if from_stdin:
        return secret_input.read_stdin(sys.stdin.buffer)
    if not sys.stdin.isatty():
        raise errors.UsageError(
            "cannot prompt for the password without a terminal",
            hint="pass the password on standard input with --password-stdin",
        )
    password: str = click.prompt(f"new password for {name}", hide_input=True, confirmation_prompt="again", err=True)
    return decoding.normalize_nfc(password)
