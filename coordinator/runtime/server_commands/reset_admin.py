"""`tiercast server reset-admin`, found by entry point: restores access after every password is lost.

It uses the control socket of the running MIC, which only the server's user and root can open; MIC makes the change in
one transaction with its audit entry. The password comes from a prompt or standard input.
"""

import os
import sys

import click

from coordinator import errors
from coordinator.host import secret_input, settings
from coordinator.support import decoding


@click.command(name="reset-admin")
@click.option(
    "--name",
    default="admin",
    show_default=True,
    help="Name of the administrator; created if it does not exist.",
)
@click.option(
    "--password-stdin", "from_stdin", is_flag=True, help="Read the password from the first line of stdin."
)
@click.option("--dir", "directory", default=None, help="The server's directory (default /var/lib/tiercast, or TIERCAST_DIR).")  # fmt: skip
def reset_admin(name: str, directory: str | None, *, from_stdin: bool) -> None:
    """Make NAME an administrator of the master domain with a new password; the active MIC must run on this machine.

    All tokens of NAME end, and the one-time secret of `server init`. The audit records it.
    """
    from coordinator.runtime.store import control_socket  # noqa: PLC0415 heavy, and only this command needs it

    layout = settings.Layout(settings.read(os.environ, {"dir": directory}).dir)
    password = _password(name, from_stdin=from_stdin)
    if odd := secret_input.oddity(password):
        click.echo(f"the password: {odd}", err=True)
    path = layout.socket(control_socket.NAME)
    answer = control_socket.ask(path, control_socket.Ask("reset-admin", name=name, password=password))
    if answer is None:
        raise errors.NoCoordinatorError(
            f"no MIC runs on this machine (nothing listens on {path})",
            hint="tiercast server run, on the machine of the active MIC: `tiercast store status` names it",
        )
    click.echo(answer.told)
    click.echo(f"next: tiercast login {name}", err=True)


def _password(name: str, *, from_stdin: bool) -> str:
    """Read the password. Raises `UsageError` without a terminal or input."""
    if from_stdin:
        return secret_input.piped(sys.stdin.buffer, new=True)[0]
    if not sys.stdin.isatty():
        raise errors.UsageError(
            "there is no terminal to ask for the password on", hint="say --password-stdin"
        )
    request: str = click.prompt(
        f"new password for {name}", hide_input=True, confirmation_prompt="again", err=True
    )
    return decoding.composed(request)
