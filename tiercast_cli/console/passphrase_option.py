"""The `--passphrase-file` option of the commands that write or read a backup.

The passphrase comes from a prompt, a file or standard input, never from the command line.
"""

import pathlib
import re
from collections.abc import Callable
from typing import BinaryIO

import click

from tiercast import errors
from tiercast.common import decoding, redaction
from tiercast_core.host import secret_input

STDIN = "-"
OPTION = click.option(
    "--passphrase-file",
    default=None,
    metavar="FILE",
    help="Read the passphrase from the first line of this file (`-`: standard input) instead of a prompt.",
)
_HEADING = re.compile(
    r"\s*(-{4,5} ?BEGIN |(#+|;+|//|--|%YAML)\s|[-=#*]+\s*$|\[[\w .-]+\]\s*$|untrusted comment:|PuTTY-User-Key-File)"
)
"""A comment, or the first line of a common kind of key file."""


def _to_stderr(text: str) -> None:
    click.echo(text, err=True)


def read(file: str | None, stdin: BinaryIO, *, new: bool, warn: Callable[[str], None] = _to_stderr) -> str:
    """Read the passphrase of a `new` or an existing backup from `file`, or from a prompt.

    Raises `UsageError` if there is neither a terminal nor a passphrase file, if the file is not text, or if the file
    for a new backup begins with a heading instead of the passphrase.
    """
    source = {None: "the passphrase", STDIN: secret_input.PIPED}.get(file, f"the first line of {file}")
    return secret_input.decode(read_bytes(file, stdin, new=new, warn=warn), source, new=new)


def read_bytes(file: str | None, stdin: BinaryIO, *, new: bool, warn: Callable[[str], None] = _to_stderr) -> bytes:
    """Read the passphrase as `read` does, but do not decode it."""
    if file is None:
        if not stdin.isatty():
            raise errors.UsageError(
                "cannot prompt for the passphrase without a terminal",
                hint="pass the passphrase in a file with --passphrase-file",
            )
        typed: str = click.prompt("passphrase", hide_input=True, confirmation_prompt=new, err=True)
        return typed.encode(errors="surrogateescape")
    if file == STDIN:
        return _first_line(stdin, warn, new=new)
    try:
        with pathlib.Path(file).open("rb") as opened:
            return _first_line(opened, warn, new=new)
    except OSError as error:
        raise errors.UsageError(f"cannot read {file}: {redaction.reason(error)}") from error


def _is_heading(line: bytes) -> bool:
    try:
        return _HEADING.match(decoding.secret(line).partition("\n")[0]) is not None
    except decoding.NotTextError:
        return False


def _first_line(stream: BinaryIO, warn: Callable[[str], None], *, new: bool) -> bytes:
    line, has_more = secret_input.first_line(stream, waits=_is_heading)
    if has_more and _is_heading(line):
        problem = "the passphrase file begins with a comment or a heading, and only its first line is the passphrase"
        if new:
            raise errors.UsageError(
                problem,
                hint="put the passphrase alone on the first line, because anyone could guess a heading",
            )
        warn(f"warning: {problem}; if that line opens the backup, anyone who guesses it can read the backup")
    elif has_more and new:
        warn("warning: only the first line of the passphrase file is the passphrase; the other lines are ignored")
    return line
