"""Keeps a program on a server from getting the base of a folder in place of its site's values."""

import contextlib

import click

from tiercast import errors
from tiercast.api import site_values
from tiercast.connection import api_client, key_requests, local_socket
from tiercast.settings import reports
from tiercast_cli.console import session
from tiercast_cli.keys.settings import site_text

option = click.option("--base", is_flag=True, help="Read the base, even if this server's site has values of its own.")


def check(console: session.Session, key: str, *, is_prefix: bool) -> None:
    """Raise `UsageError` if this machine's site overrides an absolute key, or any key with that prefix."""
    if not (site := _find_site(console)):
        return
    try:
        ask = key_requests.get("sites", {"key": key, "site": site})
        values = console.client().call(ask).as_(site_values.FolderSites).values
    except errors.TiercastError as error:
        if api_client.code_of(error) in {errors.NotFoundError.code, errors.NotAllowedError.code}:
            return  # the site does not get the folder, or the token may not read all of it
        raise
    if any(one.section and (one.key.startswith(key) if is_prefix else one.key == key) for one in values):
        raise errors.UsageError(
            f"site {site} has its own values in {site_text.format_folder(key)}, but the coordinator gives the base",
            hint="add --local to get the site's values, or --base if you mean the base",
        )


def _find_site(console: session.Session) -> str:
    if site := console.environment.get(reports.SITE_VARIABLE):
        return site
    with contextlib.suppress(errors.TiercastError):  # this machine is no server, or its agent is not accessible
        return local_socket.read_names(local_socket.path(console.environment, None)).site
    return ""
