"""Defines `tiercast python`."""

import os
import sys
from typing import NoReturn

import click

from tiercast_cli.console import options


@click.command(
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
    epilog=options.examples("tiercast python consumer.py"),
)
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def python(arguments: tuple[str, ...]) -> NoReturn:
    """Run Tiercast's own Python, in which `import tiercast` works.

    The arguments are passed to Python unchanged.
    """
    os.execv(sys.executable, [sys.executable, *arguments])  # noqa: S606 the interpreter of this process
