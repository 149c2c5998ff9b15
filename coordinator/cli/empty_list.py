"""Explains on stderr that a list is empty because a filter names a site, server or role type that does not exist.

The explanation changes neither stdout nor the exit code, because a script may filter by a name before that name
exists.
"""

from coordinator.apitypes import views
from coordinator.cli import fleet, session
from coordinator.cli.http import api_client
from coordinator.config import findings, selection


def explain(console: session.Session, client: api_client.Client, selector: selection.Selector) -> None:
    """Print a message for each site or server that the selector names but that does not exist."""
    for error in fleet.unknown_names(client, selector):
        console.message(f"{error.message}\n  hint: {error.hint}")


def explain_type(console: session.Session, client: api_client.Client, kind: str) -> None:
    """If no role has the type `kind`, say so and suggest a similar type that is in use."""
    view = client.call(api_client.Ask(path=f"{api_client.CFG}/roles?limit=1")).as_(views.RolesView)
    if kind not in view.counts:
        hint = findings.near(kind, view.counts, f"the types in use are {', '.join(view.counts)}")
        console.message(f"there is no role of the type {kind}\n  hint: {hint}")
