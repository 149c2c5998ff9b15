"""The `--passphrase-file` option of the commands that write or read a backup.

The passphrase comes from a prompt, a file or standard input, never from the command line.
"""

import pathlib
from typing import BinaryIO

import click

from coordinator import errors
from coordinator.host import secret_input
from coordinator.support import decoding

STDIN = "-"
OPTION = click.option(
    "--passphrase-file",
    default=None,
    metavar="FILE",
    help="Read the passphrase from the first line of this file (`-`: standard input) instead of a prompt.",
)


def read(file: str | None, stdin: BinaryIO, *, new: bool) -> tuple[str, ...]:
    """Read the passphrase from `file` or from a prompt. For a `new` backup, return only the passphrase itself. For
    an existing backup, return every variant of the passphrase that may decrypt it, in the order in which to try
    them.

    Raises `UsageError` if there is neither a terminal nor a passphrase file.
    """
    if file is None:
        if not stdin.isatty():
            raise errors.UsageError(
                "cannot prompt for the passphrase without a terminal",
                hint="pass the passphrase in a file with --passphrase-file",
            )
        typed: str = click.prompt("passphrase", hide_input=True, confirmation_prompt=new, err=True)
        variants: tuple[str, ...] = (decoding.composed(typed), typed)
    elif file == STDIN:
        variants = secret_input.piped(stdin, new=new)
    else:
        variants = secret_input.file(pathlib.Path(file), new=new)
    return variants[:1] if new else tuple(dict.fromkeys(variants))
