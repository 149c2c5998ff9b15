"""Formats the health, progress and presence of sites, servers and roles."""

from collections.abc import Sequence

from tiercast.api import base, programs, views
from tiercast_cli.console import session
from tiercast_cli.console.output import printing
from tiercast_core.support import conditions, states

HEAD = ("HEALTH", "PROGRESS", "PRESENCE")
NOT_INSTALLED = "not installed"
OLD_SETTINGS = "old settings"


def cells(view: base.SiteView | base.ServerView | programs.RoleDescribed) -> tuple[str, str, str]:
    """Return the cells for the columns `HEAD`."""
    health, progress, presence = view.health, view.progress, view.presence
    if progress == conditions.CURRENT and isinstance(view, base.SiteView | base.ServerView) and view.old_settings:
        progress = OLD_SETTINGS
    elif progress == conditions.CURRENT and presence == conditions.OFFLINE:  # it may have missed a change of settings
        progress = f"was {progress}"
    is_outdated = health and presence == conditions.OFFLINE
    return f"was {health}" if is_outdated else health, progress, presence.replace("_", " ")


def format_line(console: session.Session, view: base.SiteView | base.ServerView) -> str:
    """Return the condition in one line, as in `healthy, scheduled, online`."""
    return ", ".join(console.coloured(session.clean(cell)) for cell in cells(view) if cell)


def table(console: session.Session, head: Sequence[str], rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table whose second to fourth columns are `HEAD`."""
    lines = printing.table(head, rows)
    for column in (3, 2, 1):  # from the right, because a colour shifts what follows it
        lines = printing.colour_column(console, lines, column)
    return lines


def role_state(row: views.RoleRow) -> str:
    """Return the state of a role as users read it. A role that waits for a change is ready, unless it is new."""
    if row.presence == conditions.NOT_INSTALLED:
        return NOT_INSTALLED
    if row.state == "held" and row.presence:
        state = "ready" if row.health else conditions.SCHEDULED
    else:
        state = states.label(row.state)
    return "failed" if row.failed_run and state == "ready" else state
