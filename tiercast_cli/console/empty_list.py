"""Explains on stderr that a list is empty or incomplete because a filter names a site, server or role type that does
not exist.

The explanation changes neither stdout nor the exit code, because a script may filter by a name before that name
exists.
"""

from tiercast.api import findings, views
from tiercast.connection import api_client
from tiercast_cli.console import fleet, session
from tiercast_core.document import selection
from tiercast_core.support import name_lists


def report_unknown_names(
    console: session.Session,
    client: api_client.Client,
    selector: selection.Selector,
    *,
    is_empty: bool = True,
) -> None:
    """Print a message for each site or server that the selector names but that does not exist. `is_empty` says whether
    the list has no entries.
    """
    if not is_empty and not fleet.has_several_values(selector):
        return
    for error in fleet.unknown_name_errors(client, selector):
        console.message(f"{error.message}\n  hint: {error.hint}")


def report_unused_role_type(console: session.Session, client: api_client.Client, kind: str) -> None:
    """If no role has one of the types in the list `kind`, say so and suggest a similar type that is in use."""
    view = client.call(api_client.Ask(path=f"{api_client.CFG}/roles?limit=1")).as_(views.RolesView)
    for name in name_lists.split(kind):
        if name not in view.counts:
            hint = findings.suggest(name, view.counts, f"the types in use are {', '.join(view.counts)}")
            console.message(f"there is no role of the type {name}\n  hint: {hint}")
