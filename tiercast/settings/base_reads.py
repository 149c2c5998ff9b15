"""Keeps a program on a server from getting the base of a folder in place of its site's values."""

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import service_messages, site_values
from tiercast.common import key_names, settings, wording
from tiercast.connection import api_client, key_requests, local_socket
from tiercast.connection.portable import agent, runtimes
from tiercast.settings import reports

PYTHON_OPTIONS, COMMAND_OPTIONS = ("`tiercast.Local()`", "allow_base=True"), ("--local", "--base")


class Reader(NamedTuple):
    """A program that is about to read keys from the coordinator."""

    environment: Mapping[str, str]
    reads: Callable[[str], bool]
    """Whether an absolute key has any effect on the program."""
    options: tuple[str, str]
    """How its user selects the site's values, and how the base."""


async def check(
    runtime: runtimes.Runtime, send: Callable[[api_client.Ask], Awaitable[api_client.Answer]], key: str, reader: Reader
) -> None:
    """Raise `UsageError` if this machine's site overrides a key that the program reads in the owned folder of `key`.
    If the agent does not tell the site, the values of every site count, and an outage raises `UnreachableError`.
    The values of a staged change do not count, because a program must be able to start at a pilot site.
    """
    site, failure = reader.environment.get(reports.SITE_VARIABLE, ""), None
    if not site and not _may_be_server(reader.environment):
        return
    try:
        site = site or await _ask_for_site(runtime, reader.environment)
    except errors.TiercastError as error:
        failure = error
    try:
        found = (await send(key_requests.get("sites", {"key": key, "site": site}))).as_(site_values.FolderSites)
    except errors.TiercastError as error:
        if api_client.code_of(error) in {errors.NotFoundError.code, errors.NotAllowedError.code}:
            return  # the site does not get the folder, or the token may not read all of it
        raise
    values: list[site_values.Value | site_values.Difference] = [*found.values, *found.differences]
    for one in values:
        if one.section not in {"", site_values.STAGED} and reader.reads(one.key):
            name, (local, base) = wording.escape_line_breaks(one.key.removeprefix(key_names.ROOT)), reader.options
            # A traceback shows no hint, so the message has the advice.
            if site:
                message = f"site {site} has its own value for {name}; use {local} to get it, or {base} for the base"
                raise errors.UsageError(message)
            kind = errors.UnreachableError if isinstance(failure, errors.UnreachableError) else errors.UsageError
            cause = f" ({failure.message})" if failure else ""
            raise kind(
                f"some sites have their own value for {name}, and this server's site is not known{cause}; "
                f"set {reports.SITE_VARIABLE}, or use {base} for the base"
            )


def find_site(environment: Mapping[str, str]) -> str:
    """Return this machine's site, or an empty string if it is no server. Raises `TiercastError` if that is unknown."""
    site = environment.get(reports.SITE_VARIABLE, "")
    return (
        site if site or not _may_be_server(environment) else runtimes.run(_ask_for_site(runtimes.BLOCKING, environment))
    )


def _may_be_server(environment: Mapping[str, str]) -> bool:
    try:
        settings.find_layout(environment, None).identity.stat()
    except OSError as error:
        return isinstance(error, PermissionError) or bool(settings.variable(environment, local_socket.VARIABLE))
    return True


async def _ask_for_site(runtime: runtimes.Runtime, environment: Mapping[str, str]) -> str:
    with local_socket.converting_errors():
        line = await agent.ask(runtime, local_socket.path(environment, None), {"get": "names", "like": ""})
    return msgspec.json.decode(line, type=service_messages.LocalNames).site
