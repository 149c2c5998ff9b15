"""Lists the commands and their options, and checks a command line against them without running it."""

import functools
import re
import shlex
from collections.abc import Iterator

import click

from tiercast_cli import main


@functools.cache
def commands() -> tuple[tuple[tuple[str, ...], click.Command], ...]:
    """(words, command) of all that can be run, groups too, in the order of the help."""
    return tuple(_below(main.root, (), click.Context(main.root, info_name="tiercast")))


def _below(
    command: click.Command, words: tuple[str, ...], context: click.Context
) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    if words:
        yield words, command
    if isinstance(command, click.Group):
        for name in command.list_commands(context):
            below = command.get_command(context, name)
            assert below is not None, (*words, name)
            yield from _below(below, (*words, name), context)


def options(command: click.Command) -> Iterator[click.Option]:
    return (one for one in command.params if isinstance(one, click.Option) and not one.hidden)


def flags(command: click.Command) -> set[str]:
    return {flag for one in options(command) for flag in (*one.opts, *one.secondary_opts)} | {"-h", "--help"}


def wrong_with(call: str, known: dict[tuple[str, ...], click.Command]) -> str:
    """The error that a user who types the command would see, or an empty string if the command is valid."""
    try:
        words = shlex.split(call.replace("...", ""))
    except ValueError:
        words = call.split()
    path: tuple[str, ...] = ()
    while len(path) < len(words) and (*path, words[len(path)]) in known:
        path = (*path, words[len(path)])
    if not path:
        return f"no such command: {call}"
    command = known[path]
    rest = words[len(path) :]
    if isinstance(command, click.Group) and rest and re.fullmatch(r"[a-z][a-z-]+", rest[0]):
        return f"{' '.join(path)} has no command {rest[0]!r}: {call}"
    if rest and (default := getattr(command, "default_command", "")):
        command = known[(*path, default)]
    own = rest[: rest.index("--")] if "--" in rest else rest
    given = {re.sub(r"[=,.:)\]].*", "", word) for word in own if re.match(r"--?[a-z]", word)}
    unknown = given - flags(command)
    return f"{' '.join(path)} has no {', '.join(sorted(unknown))}: {call}" if unknown else ""
