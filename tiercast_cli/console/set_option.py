"""The option `--set NAME=VALUE`, which passes parameters to a run of a job."""

from collections.abc import Sequence

import click


def _parse_assignments(_context: click.Context, _option: click.Parameter, words: Sequence[str]) -> dict[str, str]:
    values: dict[str, str] = {}
    for word in words:
        name, equals, value = word.partition("=")
        if not name or not equals:
            raise click.BadParameter(f"{word[:64]!r} must have the form NAME=VALUE")
        if name in values:
            raise click.BadParameter(f"{name[:64]!r} is set twice")
        if word.encode(errors="replace").decode() != word:
            raise click.BadParameter(f"the value of {name[:64]!r} is not valid UTF-8")
        values[name] = value
    return values


parameters = click.option(
    "--set",
    "parameters",
    multiple=True,
    callback=_parse_assignments,
    metavar="NAME=VALUE",
    help="Set a parameter that the job declares. Repeat the option for several parameters.",
)
