"""Reads passwords from a prompt without echo, or from the first line of stdin. A password is never read from a
command-line argument or an environment variable.
"""

import getpass
import sys

import click

from tiercast import errors
from tiercast.common import decoding, limits
from tiercast_cli.console import session
from tiercast_core.host import secret_input

from_stdin = click.option(
    "--password-stdin", "from_stdin", is_flag=True, help="Read the password from the first line of stdin."
)


def read_current_password(console: session.Session, *, from_stdin: bool, question: str = "password: ") -> str:
    """Read an existing password. Raises `UsageError` if there is no terminal and no password on stdin."""
    if from_stdin:
        return _read_line(console)
    _require_terminal(console)
    return _read_hidden(console, question)


def read_new_password(console: session.Session, *, from_stdin: bool, whose: str) -> str:
    """Read a new password. On a terminal, the user must type it twice. Raises `UsageError` if the password is too
    short or the two entries differ.
    """
    if from_stdin:
        password = _read_line(console)
        if odd := secret_input.whitespace_warning(password):
            console.message(f"warning about the new password: {odd}")
        return password
    _require_terminal(console)
    first = _read_hidden(console, f"new password for {whose}: ")
    if len(first) < limits.PASSWORD_CHARACTERS_MIN:  # checked here so that the user need not type it twice
        raise errors.UsageError(
            f"the password must have at least {limits.PASSWORD_CHARACTERS_MIN} characters",
            hint="try again with a longer password, such as a phrase of several words; nothing was changed",
        )
    if _read_hidden(console, "again: ") != first:
        raise errors.UsageError("the two passwords do not match", hint="nothing was changed; try again")
    return first


def prompt_twice(console: session.Session, question: str) -> bytes:
    """Prompt for a secret value twice, without echo, and return the value. Raises `UsageError` if the two entries
    differ.
    """
    first = _read_hidden(console, question)
    if _read_hidden(console, "again: ") != first:
        raise errors.UsageError("the two values do not match", hint="nothing was changed; try again")
    return first.encode(errors="surrogateescape")


def prompt(console: session.Session, question: str, otherwise: str = "") -> str:
    """Ask a question whose answer is not secret, and return the answer, or `otherwise` if the answer is empty.
    Raises `UsageError` if stdin is not a terminal.
    """
    _require_terminal(console)
    console.ask(f"{question} [{otherwise}]: " if otherwise else f"{question}: ")
    return _read_line(console) or otherwise


def _require_terminal(console: session.Session) -> None:
    if not console.terminal:
        raise errors.UsageError(
            "cannot prompt for a password, because there is no terminal",
            hint="use --password-stdin, and give the account name as an argument",
        )


def _read_hidden(console: session.Session, question: str) -> str:
    if console.stdin is sys.stdin.buffer:
        return decoding.normalize_nfc(getpass.getpass(question, stream=sys.stderr))
    console.ask(question)
    return _read_line(console)


def _read_line(console: session.Session) -> str:
    line, console.stdin = secret_input.next_line(console.stdin)
    return line
