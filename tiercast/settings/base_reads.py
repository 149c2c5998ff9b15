"""Keeps a program on a server from getting the base of a folder in place of its site's values."""

import contextlib
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import service_messages, site_values
from tiercast.common import key_names, wording
from tiercast.connection import api_client, key_requests, local_socket
from tiercast.connection.portable import agent, runtimes
from tiercast.settings import reports

PYTHON_HINT = "use `tiercast.Local()` to get the site's values, or pass allow_base=True if you mean the base"
COMMAND_HINT = "add --local to get the site's values, or --base if you mean the base"


class Reader(NamedTuple):
    """A program that is about to read keys from the coordinator."""

    environment: Mapping[str, str]
    reads: Callable[[str], bool]
    """Whether an absolute key has any effect on the program."""
    hint: str


async def check(
    runtime: runtimes.Runtime, send: Callable[[api_client.Ask], Awaitable[api_client.Answer]], key: str, reader: Reader
) -> None:
    """Raise `UsageError` if this machine's site overrides a key that the program reads in the owned folder of `key`.
    The values of a staged change do not count, because a program must be able to start at a pilot site.
    """
    if not (site := await _find_site(runtime, reader.environment)):
        return
    try:
        found = (await send(key_requests.get("sites", {"key": key, "site": site}))).as_(site_values.FolderSites)
    except errors.TiercastError as error:
        if api_client.code_of(error) in {errors.NotFoundError.code, errors.NotAllowedError.code}:
            return  # the site does not get the folder, or the token may not read all of it
        raise
    for one in found.values:
        if one.section not in {"", site_values.STAGED} and reader.reads(one.key):
            name = wording.escape_line_breaks(one.key.removeprefix(key_names.ROOT))
            message = f"site {site} has its own value for {name}, but the coordinator gives the base"
            raise errors.UsageError(message, hint=reader.hint)


async def _find_site(runtime: runtimes.Runtime, environment: Mapping[str, str]) -> str:
    if site := environment.get(reports.SITE_VARIABLE):
        return site
    # An error means that this machine is no server, or that its agent is not accessible.
    with contextlib.suppress(errors.TiercastError), local_socket.converting_errors():
        line = await agent.ask(runtime, local_socket.path(environment, None), {"get": "names", "like": ""})
        return msgspec.json.decode(line, type=service_messages.LocalNames).site
    return ""
