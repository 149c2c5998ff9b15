"""Keeps `--help` short for commands with many options or subcommands, and adds `--help-all` for the rest.

Nothing is marked as hidden, so completion, suggestions and the command reference still know every name.
"""

from collections.abc import Collection
from typing import Any

import click

_SHOWS_ALL = "tiercast.help_all"


def is_full_help_requested(context: click.Context) -> bool:
    """Return whether the user has requested the complete help."""
    return _SHOWS_ALL in context.meta


def _print_all(context: click.Context, _parameter: click.Parameter, wanted: bool) -> None:
    if wanted and not context.resilient_parsing:
        context.meta[_SHOWS_ALL] = True
        click.echo(context.get_help(), color=context.color)
        context.exit()


def help_all_option(things: str) -> click.Option:
    """Return the option `--help-all`. `things` names what the short help leaves out."""
    return click.Option(
        ["--help-all"],
        is_flag=True,
        is_eager=True,
        expose_value=False,
        callback=_print_all,
        help=f"Show all {things} and exit.",
    )


class Command(click.Command):
    """A command whose `--help` lists only the options in `common`, such as `("--dry-run", "--yes")`."""

    def __init__(self, *arguments: Any, common: Collection[str], **attributes: Any) -> None:  # noqa: ANN401 click's own signature
        super().__init__(*arguments, **attributes)
        assert set(common) <= {flag for parameter in self.params for flag in parameter.opts}
        self._common = {*common, "--help", "--help-all"}
        self.params.append(help_all_option("options"))

    def format_options(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        records = [
            parameter.get_help_record(context)
            for parameter in self.get_params(context)
            if is_full_help_requested(context) or self._common.intersection(parameter.opts)
        ]
        with formatter.section("Options"):
            formatter.write_dl([record for record in records if record is not None])
