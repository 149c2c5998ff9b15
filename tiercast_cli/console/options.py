"""Defines the options and parameter types that several commands share."""

import functools
import re
from collections.abc import Callable
from typing import Any

import click

from tiercast import errors
from tiercast.common import durations
from tiercast.connection import api_client
from tiercast_cli.console import completion, revision_number, session
from tiercast_core.support import name_lists
lazy from tiercast.common import endpoints

_Command = Callable[..., Any]
_BARE = re.compile(r"[A-Za-z0-9_-]+", re.ASCII)
"""Matches a word that could be either a server's name or a host name."""


def selector_option(
    *declarations: str,
    single: bool = False,
    **attributes: Any,  # noqa: ANN401 click's own attributes
) -> Callable[[_Command], _Command]:
    """Return an option that names what a command acts on. The command receives all values as one comma-separated
    list, or an empty string if the option was omitted. An empty value is an error. If `single` is true, several
    values are an error too.
    """
    default = {} if attributes.get("required") else {"default": ""}
    return click.option(*declarations, cls=_SingleNameOption if single else _CombiningOption, **default, **attributes)


class _CombiningOption(click.Option):
    """A text option whose repeated values are combined, instead of the last value replacing the others."""

    def add_to_parser(self, parser: Any, _context: click.Context) -> None:  # noqa: ANN401 click's own signature
        parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append")

    def type_cast_value(self, _context: click.Context, value: Any) -> Any:  # noqa: ANN401 as above
        return name_lists.join_values(self.opts[0], value) if isinstance(value, list) else value


class _SingleNameOption(_CombiningOption):
    def type_cast_value(self, context: click.Context, value: Any) -> Any:  # noqa: ANN401 as above
        combined = super().type_cast_value(context, value)
        if isinstance(combined, str) and "," in combined:
            raise errors.UsageError(
                f"{self.opts[0]} takes one value, but several were given: {combined[:64]}",
                hint="run the command once for each value",
            )
        return combined


def application(text: str) -> Callable[[_Command], _Command]:
    """Return the option `--app`, with this help text."""
    return selector_option("--app", "application", single=True, metavar="NAME", help=text)


def split_entries(_context: click.Context, parameter: click.Parameter, values: tuple[str, ...]) -> tuple[str, ...]:
    """Split the values of a repeatable parameter at commas, and reject empty entries. This is a click callback."""
    return name_lists.split(name_lists.join_values(_parameter_name(parameter), values))


def not_empty(_context: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    """Reject an empty value, which would be mistaken for an omitted one. This is a click callback."""
    if value is not None and not value.strip():
        raise name_lists.empty_selector_error(_parameter_name(parameter))
    return value


def _parameter_name(parameter: click.Parameter) -> str:
    return parameter.opts[0] if isinstance(parameter, click.Option) else parameter.opts[0].upper()


def system(command: _Command) -> _Command:
    """Add the options `--server` and `--context`, which select the system to connect to. Every command that calls
    the API needs these options.
    """
    command = click.option(
        "--server",
        metavar="URL",
        expose_value=False,
        callback=_store_in_session("server"),
        help="Connect to the system at this address (TIERCAST_SERVER).",
    )(command)
    return context(command)


def connection_and_on_options(command: _Command) -> _Command:
    """Add the options `--on`, `--context` and `--server` to a command that can filter by server. In such a command,
    `--server` accepts either the name of a server to filter by or the address of the system.
    """
    command = selector_option(
        "--on",
        metavar="SERVER",
        help="Show only the entries that concern this server.",
        shell_complete=completion.servers,
    )(command)
    command = click.option(
        "--server",
        metavar="SERVER or URL",
        expose_value=False,
        callback=_store_server_option,
        help=(
            "Filter by server, like --on. A URL, or any other value that is not a server's name, is used as the "
            "system's address instead (TIERCAST_SERVER)."
        ),
    )(command)
    return context(command)


def _store_server_option(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
    console = context.find_object(session.Session)
    if not_empty(context, parameter, value) and console is not None:
        setattr(console, "named" if _BARE.fullmatch(value or "") else "server", value)


def call_with_server[Answer](console: session.Session, on: str, ask: Callable[[str], Answer]) -> Answer:
    """Call `ask` with the name of the server that `--on` or `--server` selects, and return the result.

    The value of `--server` can be a server's name or the system's address. If no server has that name, connect to
    the value as an address, and call `ask` again with an empty name.
    """
    if on or not console.named:
        return ask(on)
    try:
        return ask(console.named)
    except errors.TiercastError as error:
        if api_client.code_of(error) not in {"not_found", "usage", "unreachable"}:
            raise
        console.server = console.named
        return ask("")


def context(command: _Command) -> _Command:
    """Add the option `--context` without `--server`. Use this decorator for a command that defines its own
    `--server` option.
    """
    return click.option(
        "--context",
        metavar="NAME",
        expose_value=False,
        callback=_store_in_session("context"),
        help="Use this context; see `tiercast context list`.",
        shell_complete=completion.complete_contexts,
    )(command)


def _store_in_session(field: str) -> Callable[[click.Context, click.Parameter, str | None], None]:
    def keep(context: click.Context, parameter: click.Parameter, value: str | None) -> None:
        console = context.find_object(session.Session)
        if not_empty(context, parameter, value) and console is not None:
            setattr(console, field, value)

    return keep


class Duration(click.ParamType[float]):
    """Parses a duration such as `90s` or `1h30m`."""

    name = "duration"

    def convert(self, value: Any, parameter: click.Parameter | None, context: click.Context | None) -> float:  # noqa: ANN401 click's own signature
        if isinstance(value, float):
            return value
        try:
            return durations.parse_seconds(str(value))
        except errors.UsageError as error:
            self.fail(f"{error.message}; {error.hint}", parameter, context)


class Endpoint(click.ParamType[str]):
    """Parses an address with a port, such as `10.1.0.11:7401` or `[fd00::11]:7401`."""

    name = "place"

    def convert(self, value: Any, parameter: click.Parameter | None, context: click.Context | None) -> str:  # noqa: ANN401 click's own signature

        if endpoints.parse(str(value)) is None:
            self.fail(
                f"{value!r} is not an address with a port; write HOST:PORT, such as 10.1.0.11:7401",
                parameter,
                context,
            )
        return str(value)


def combine(*options: Callable[[Any], Any]) -> Callable[[click.decorators.FC], click.decorators.FC]:
    """Return one decorator that adds all these options, in this order."""
    return lambda command: functools.reduce(lambda decorated, option: option(decorated), reversed(options), command)


def examples(*lines: str) -> str:
    """Return a click epilog that lists example commands below the options in a command's help. Click does not
    rewrap the lines.
    """
    return "\n".join(("\b", "Examples:", *(f"  {line}" for line in lines)))


yes = click.option(
    "-y",
    "--yes",
    is_flag=True,
    help=(
        "Do not ask for confirmation. Without this option, a command that needs confirmation fails if "
        "there is no terminal."
    ),
)
allow_removals = click.option(
    "--allow-removals",
    type=click.IntRange(min=0),
    default=None,
    metavar="N",
    envvar="TIERCAST_ALLOW_REMOVALS",
    help=(
        "Allow the change to remove up to N servers and roles. This option is required to remove a site, a "
        "stateful role or most of the programs (TIERCAST_ALLOW_REMOVALS)."
    ),
)
overwrite = click.option(
    "--overwrite",
    is_flag=True,
    help="Allow the change to undo the change of another account, or to replace its prepared revision. --yes does not "
    "confirm that.",
)
message = click.option(
    "-m", "--message", default="", help="Record this text in the history as the reason for the change."
)
dry_run = click.option(
    "--dry-run",
    is_flag=True,
    help="Validate the change and show what it would do, without changing anything.",
)
if_revision = click.option(
    "--if-revision",
    type=revision_number.Revision(),
    default=None,
    metavar="N",
    help="Make the change only if N is the active revision.",
)
wait = click.option(
    "--wait",
    "level",
    type=click.Choice(("none", "scheduled", "reachable", "all")),
    default="reachable",
    show_default=True,
    help="Choose which servers must be ready before the command exits. With `scheduled`, a reachable server may also "
    "have stored the change for its maintenance window.",
)
timeout = click.option(
    "--timeout",
    type=Duration(),
    default="10m",
    show_default=True,
    help="Stop waiting for the servers after this time. The rollout continues even when the command stops waiting.",
)
change = combine(wait, timeout, message, yes, dry_run, system)
"""The options of a command that makes a new revision from the active one."""
