"""Defines a click group whose help shows a complete summary of every command at any terminal width, and the option
`--dir` of the commands in the group `server`.

The summary is the start of the command's docstring and is never cut inside a word. This module imports only
click.
"""

import collections
import importlib
import re
from typing import Any

import click

_SENTENCE = re.compile(r"\.(?:\s|$)")
_CLAUSE = re.compile(r"[;:?](?:\s|$)|\s\(")
SENTENCE_CHARACTERS = 80  # of a longer sentence, only the first clause is shown
CLAUSE_CHARACTERS = 20  # a shorter clause is not enough

dir_option = click.option(
    "--dir", "directory", default=None, help="The server's directory (default /var/lib/tiercast, or TIERCAST_DIR)."
)


class LazyCommands(collections.UserDict[str, Any]):
    """The commands of a group by name. A command that is given as `module:attribute` is imported when it is used."""

    def __getitem__(self, name: str) -> Any:  # noqa: ANN401 a command
        command = self.data[name]
        if not isinstance(command, str):
            return command
        module, _, attribute = command.partition(":")
        return getattr(importlib.import_module(module), attribute)


class Group(click.Group):
    """A click command group whose help wraps long command summaries instead of truncating them.

    `alone` names the default subcommand, which runs if the user passes options but no subcommand.
    """

    group_class = type

    def __init__(self, *args: Any, alone: str = "", **attributes: Any) -> None:  # noqa: ANN401 those of click
        super().__init__(*args, **attributes)
        self._alone = alone

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Insert the default subcommand, so that `rollout -o json` means `rollout show -o json`."""
        if self._alone and args and args[0].startswith("-") and args[0] not in ctx.help_option_names:
            args = [self._alone, *args]
        return super().parse_args(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of subcommands in the help text, each with its summary."""
        rows = [
            (name, summary(command))
            for name in self.list_commands(ctx)
            if (command := self.get_command(ctx, name)) is not None and not command.hidden
        ]
        if rows:
            with formatter.section("Commands"):
                formatter.write_dl(rows)


def summary(command: click.Command) -> str:
    """Return the first sentence of a command's help, or its first clause if the sentence is long."""
    text = " ".join((command.help or "").partition("\n\n")[0].split())
    sentence = _SENTENCE.split(text, maxsplit=1)[0]
    match = _CLAUSE.search(sentence, CLAUSE_CHARACTERS)
    if match is None or len(sentence) <= SENTENCE_CHARACTERS:
        return sentence
    end = match.end() if sentence[match.start()] == "?" else match.start()
    return sentence[:end].rstrip()
