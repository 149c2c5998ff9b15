"""Defines `tiercast version` and `tiercast completion`."""

import platform

import click
import msgspec
lazy from click import shell_completion

from tiercast_cli.console import exits, session
from tiercast_cli.console.output import printing
from tiercast_core import program


@click.command()
@printing.output_option("table", "json", "yaml")
def version(form: str) -> int:
    """Print the version of Tiercast."""
    console = session.current()
    number = program.VERSION
    python = platform.python_version()
    structured = printing.format_structured(form, msgspec.json.encode({"tiercast": number, "python": python}))
    console.say(structured if structured is not None else f"tiercast {number} (python {python})")
    return exits.Exit.OK


@click.command()
@click.argument("shell", type=click.Choice(("bash", "zsh", "fish")))
def completion(shell: str) -> int:
    """Print a shell completion script.

    To enable completion in bash, run: eval "$(tiercast completion bash)"
    """
    console = session.current()
    root = click.get_current_context().find_root()
    kind = shell_completion.get_completion_class(shell)
    assert kind is not None
    console.raw(kind(root.command, {}, "tiercast", "_TIERCAST_COMPLETE").source())
    return exits.Exit.OK
