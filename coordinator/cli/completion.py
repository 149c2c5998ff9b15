"""Provides shell completion for the names of sites, servers, roles and other objects. The names are fetched from
the API with a short timeout.

Completion never fails, never prompts, and prints nothing but names.
"""

import contextlib
import threading
import urllib.parse
from collections.abc import Callable, Iterable

import click
import msgspec

from coordinator.cli import session
from tiercast import errors
from tiercast.api import artifacts as artifact_types
from tiercast.api import base, people, views
from tiercast.api import secrets as secret_types
from tiercast.connection import api_client, contexts

PATIENCE_S = 0.3  # the shell ignores keystrokes while it waits
NAMES = 200


def sites(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        view = client.call(_build_quick_request(f"{api_client.CFG}/status")).as_(base.StatusView)
        return (site.site for site in view.sites)

    return _complete(context, begun, found)


def servers(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        query = urllib.parse.urlencode({"limit": 1000})
        view = client.call(_build_quick_request(f"{api_client.CFG}/servers?{query}")).as_(views.ServersView)
        return (server.server for server in view.servers)

    return _complete(context, begun, found)


def roles(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        query = urllib.parse.urlencode({"limit": 1000})
        view = client.call(_build_quick_request(f"{api_client.CFG}/roles?{query}")).as_(views.RolesView)
        return (row.role for row in view.roles)

    return _complete(context, begun, found)


def groups(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        view = client.call(_build_quick_request(f"{api_client.CFG}/status")).as_(base.StatusView)
        return (group.group for group in view.groups)

    return _complete(context, begun, found)


def secrets(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        view = client.call(_build_quick_request(f"{api_client.ADMIN}/secrets")).as_(secret_types.Listing)
        return (secret.name for secret in view.secrets)

    return _complete(context, begun, found)


def artifacts(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        view = client.call(_build_quick_request(f"{api_client.ADMIN}/artifacts")).as_(artifact_types.Artifacts)
        return (artifact.name for artifact in view.artifacts)

    return _complete(context, begun, found)


def complete_accounts(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        view = client.call(_build_quick_request(f"{api_client.ADMIN}/people")).as_(people.PeopleView)
        return dict.fromkeys(person.name for person in view.people)

    return _complete(context, begun, found)


def complete_contexts(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    """Complete a context's name from the contexts file, without sending a request."""
    console = context.find_object(session.Session)
    if console is None:
        return []
    try:
        known = contexts.read(contexts.path(console.environment))
    except errors.TiercastError:
        return []
    return sorted(name for name in known.contexts if name.startswith(begun))


def revisions(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    def found(client: api_client.Client) -> Iterable[str]:
        view = client.call(_build_quick_request(f"{api_client.CFG}/revisions")).as_(base.HistoryView)
        return (str(revision.version.revision) for revision in view.revisions)

    return _complete(context, begun, found)


def _build_quick_request(path: str) -> api_client.Ask:
    return api_client.Ask(path=path, timeout_s=PATIENCE_S, patient=False)


def _complete(context: click.Context, prefix: str, result: Callable[[api_client.Client], Iterable[str]]) -> list[str]:
    console = context.find_object(session.Session)
    if console is None:
        return []
    names: list[str] = []

    def fetch_names() -> None:
        with contextlib.suppress(errors.TiercastError, msgspec.MsgspecError, OSError):
            names.extend(name for name in result(console.client()) if name.startswith(prefix))

    thread = threading.Thread(
        target=fetch_names, daemon=True
    )  # a daemon, so that a slow answer does not delay the exit
    thread.start()
    thread.join(PATIENCE_S)
    return [] if thread.is_alive() else names[:NAMES]
