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


def read(file: str | None, stdin: BinaryIO, *, new: bool, warn: Callable[[str], None] = _to_stderr) -> tuple[str, ...]:
    """Read the passphrase from `file` or from a prompt. For a `new` backup, return only the passphrase itself. For
    an existing backup, return every variant of the passphrase that may decrypt it, in the order in which to try
    them.

    Raises `UsageError` if there is neither a terminal nor a passphrase file, or if the file for a new backup begins
    with a heading instead of the passphrase.
    """
    if file is None:
        if not stdin.isatty():
            raise errors.UsageError(
                "cannot prompt for the passphrase without a terminal",
                hint="pass the passphrase in a file with --passphrase-file",
            )
        typed: str = click.prompt("passphrase", hide_input=True, confirmation_prompt=new, err=True)
        variants: tuple[str, ...] = (decoding.normalize_nfc(typed), typed)
    elif file == STDIN:
        variants = _first_line(stdin, secret_input.PIPED, warn, new=new)
    else:
        try:
            with pathlib.Path(file).open("rb") as opened:
                variants = _first_line(opened, f"the first line of {file}", warn, new=new)
        except OSError as error:
            raise errors.UsageError(f"cannot read {file}: {redaction.reason(error)}") from error
    return variants[:1] if new else tuple(dict.fromkeys(variants))


def _first_line(stream: BinaryIO, source: str, warn: Callable[[str], None], *, new: bool) -> tuple[str, ...]:
    def is_heading(line: bytes) -> bool:
        return _HEADING.match(secret_input.possible_decodings(line, source, new=False)[0]) is not None

    line, has_more = secret_input.first_line(stream, waits=is_heading)
    if has_more and is_heading(line):
        problem = "the passphrase file begins with a comment or a heading, and only its first line is the passphrase"
        if new:
            raise errors.UsageError(
                problem,
                hint="put the passphrase alone on the first line, because anyone could guess a heading",
            )
        warn(f"warning: {problem}; if that line opens the backup, anyone who guesses it can read the backup")
    elif has_more and new:
        warn("warning: only the first line of the passphrase file is the passphrase; the other lines are ignored")
    return secret_input.possible_decodings(line, source, new=new)
