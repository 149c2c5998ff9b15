"""Turns click's usage errors into Tiercast's messages and hints.

A hint suggests the most similar valid command, option or value. If nothing is similar, the hint points to the
command's help. This module never runs a command.
"""

import re
from collections.abc import Sequence

import click

from tiercast_cli.console import usage_hints

_NUMBER = re.compile(r"^('.*') is not a valid integer(?: range)?$", re.DOTALL)
_CHOSEN = re.compile(r"'([^']*)' is not one of")


def explain(error: click.ClickException, root: click.Group, arguments: Sequence[str]) -> tuple[str, str]:
    """Return the message and the hint for a usage error."""
    context = error.ctx if isinstance(error, click.UsageError) else None
    path = context.command_path if context is not None else _path(root, arguments)
    help_of = f"{path} --help"
    match error:
        case click.NoSuchCommand():
            suggestion = usage_hints.command(error, root, path, arguments)
            return f"unknown command {error.command_name!r}", suggestion or help_of
        case click.NoSuchOption():
            suggestion = usage_hints.for_unknown_option(error, root, path, arguments)
            return f"unknown option {error.option_name}", suggestion or help_of
        case click.MissingParameter():
            others = _other_missing_options(error, arguments)
            if others:
                return f"{', '.join((_display_name(error.param), *others))} are missing", help_of
            return f"{_display_name(error.param)} is missing{_choices(error.param)}", help_of
        case click.BadParameter():
            chosen = _CHOSEN.match(error.message)
            suggestion = usage_hints.for_invalid_choice(error.param, chosen[1]) if chosen else ""
            return f"{_display_name(error.param)}: {restyle(error.message)}", suggestion or help_of
        case click.UsageError():
            suggestion = usage_hints.for_unexpected_argument(error, root, path, arguments)
            return restyle(error.format_message()), suggestion or help_of
        case _:
            return restyle(error.format_message()), help_of


def restyle(message: str) -> str:
    """Convert one of click's error messages to Tiercast's style, which starts in lower case and has no full stop."""
    text = _NUMBER.sub(r"\1 is not a whole number", message.strip().removesuffix("."))
    return text[:1].lower() + text[1:] if text[:2].istitle() else text


def _display_name(parameter: click.Parameter | None) -> str:
    """Return a parameter's name as the user sees it, such as `--timeout` or `SERVER`."""
    if parameter is None:
        return "an argument"
    if isinstance(parameter, click.Option):
        return max(parameter.opts, key=len)
    name = parameter.metavar or (parameter.name or "argument").upper()
    return name.strip("[]").removesuffix("...")


def _other_missing_options(error: click.MissingParameter, arguments: Sequence[str]) -> list[str]:
    """Return the required options that are missing in addition to the option in `error`. Click itself reports only
    the first missing option.
    """
    command = error.ctx.command if error.ctx is not None else None
    typed_options = {word.partition("=")[0] for word in arguments}
    return [
        _display_name(one)
        for one in (command.params if command is not None else ())
        if isinstance(one, click.Option)
        and one.required
        and one is not error.param
        and not typed_options & set(one.opts)
    ]


def _choices(parameter: click.Parameter | None) -> str:
    if parameter is None or not isinstance(parameter.type, click.Choice):
        return ""
    return f" (choose from {', '.join(str(item) for item in parameter.type.choices)})"


def _path(root: click.Group, arguments: Sequence[str]) -> str:
    """Return the name of the command that the arguments invoke, such as `tiercast kv get`. The name is needed for
    errors that click raises without a context.
    """
    words, command = [root.name or ""], root
    context = click.Context(root)
    for word in arguments:
        subcommand = command.get_command(context, word)
        if subcommand is None:
            break
        words.append(word)
        if not isinstance(subcommand, click.Group):
            break
        command = subcommand
    return " ".join(words)
