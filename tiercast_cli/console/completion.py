"""Provides shell completion for the names of sites, servers, roles and other objects. The names are fetched from
the API with a short timeout.

Completion never fails, never prompts, and prints nothing but names.
"""

import contextlib
import threading
from collections.abc import Callable, Iterable

import click
import msgspec

from tiercast import errors
from tiercast.api import artifacts as artifact_types
from tiercast.api import base, people, views
from tiercast.api import secrets as secret_types
from tiercast.connection import api_client, contexts
from tiercast_cli.console import session

PATIENCE_S = 0.3  # the shell ignores keystrokes while it waits
NAMES = 200


def sites(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    path = f"{api_client.CFG}/status"
    return _complete(context, begun, path, base.StatusView, lambda view: (site.site for site in view.sites))


def servers(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    path = f"{api_client.CFG}/servers?limit=1000"
    return _complete(context, begun, path, views.ServersView, lambda view: (server.server for server in view.servers))


def roles(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    path = f"{api_client.CFG}/roles?limit=1000"
    return _complete(context, begun, path, views.RolesView, lambda view: (row.role for row in view.roles))


def groups(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    path = f"{api_client.CFG}/status"
    return _complete(context, begun, path, base.StatusView, lambda view: (group.group for group in view.groups))


def secrets(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    path = f"{api_client.ADMIN}/secrets"
    return _complete(context, begun, path, secret_types.Listing, lambda view: (secret.name for secret in view.secrets))


def artifacts(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    path = f"{api_client.ADMIN}/artifacts"
    return _complete(
        context, begun, path, artifact_types.Artifacts, lambda view: (artifact.name for artifact in view.artifacts)
    )


def complete_accounts(context: click.Context, _parameter: click.Parameter, begun: str) -> list[str]:
    path = f"{api_client.ADMIN}/people"
    return _complete(
        context, begun, path, people.PeopleView, lambda view: dict.fromkeys(person.name for person in view.people)
    )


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
    path = f"{api_client.CFG}/revisions"
    return _complete(
        context,
        begun,
        path,
        base.HistoryView,
        lambda view: (str(revision.version.revision) for revision in view.revisions),
    )


def _complete[View](
    context: click.Context, prefix: str, path: str, response: type[View], names_in: Callable[[View], Iterable[str]]
) -> list[str]:
    """Return the names with this prefix in the response to a quick request for `path`."""
    console = context.find_object(session.Session)
    if console is None:
        return []
    names: list[str] = []

    def fetch_names() -> None:
        with contextlib.suppress(errors.TiercastError, msgspec.MsgspecError, OSError):
            answer = console.client().call(api_client.Ask(path=path, timeout_s=PATIENCE_S, patient=False))
            names.extend(name for name in names_in(answer.as_(response)) if name.startswith(prefix))

    thread = threading.Thread(target=fetch_names, daemon=True)  # so that a slow answer does not delay the exit
    thread.start()
    thread.join(PATIENCE_S)
    return [] if thread.is_alive() else names[:NAMES]
