"""Formats which sites run which version of an application, and what they wait for."""

import collections
from typing import NamedTuple

from tiercast.api import applications
from tiercast.common import wording
from tiercast_cli.console import session
from tiercast_cli.console.output import printing, releases

HEAD = ("RUNS", "STATE", "SITES", "NEXT", "WAITS FOR")
SITES_NAMED = 10
PINS_SHOWN = 10  # with more different values, the rows name only the variables


class _Row(NamedTuple):
    """What the sites of one row have in common. The rows are sorted in the order of these fields."""

    is_pinned: bool
    runs: str
    state: str
    next_release: str
    wait: str
    revisions: str


def table(console: session.Session, application: applications.Application, *, wide: bool = False) -> list[str]:
    """Format one row for each group of sites that run the same, and have the same state and the same wait. With
    `wide`, list every site, and separate the sites by their revisions too.
    """
    different_pins = {tuple(site.pins.items()) for site in application.sites if site.pins}
    with_values = wide or len(different_pins) <= PINS_SHOWN
    groups: dict[_Row, list[str]] = collections.defaultdict(list)
    for site in application.sites:
        is_installed = site.state != applications.NOT_INSTALLED
        row = _Row(
            bool(site.pins),
            _format_running(application, site, with_values=with_values) if is_installed else "",
            site.state.replace("_", " "),
            _format_next(application, site),
            f"{site.waits_for}, until {printing.format_time(site.until)}" if site.until else site.waits_for,
            ", ".join(str(revision or "older") for revision in site.revisions) if wide else "",
        )
        groups[row].append(site.site + (" (offline)" if is_installed and not site.online else ""))
    rows = [
        (
            row.runs,
            row.state,
            *([row.revisions] if wide else []),
            wording.listing(sites, len(sites) if wide else SITES_NAMED),
            row.next_release,
            row.wait,
        )
        for row, sites in sorted(groups.items())
    ]
    head = (*HEAD[:2], "REVISION", *HEAD[2:]) if wide else HEAD
    return ["", *printing.colour_column(console, printing.table(head, rows), 1)] if rows else []


def _format_next(application: applications.Application, site: applications.Site) -> str:
    """Name the releases that a site waits for. A change that starts immediately, such as a rollback, has no unfinished
    release, and neither has a change from before a recovery. If the coordinator names no change, the site waits for the
    active version.
    """
    awaited = {
        one.revision: releases.format_name(one) for one in application.releases if site.site in one.sites.waiting
    }
    awaited |= {
        one.first_revision or one.revision: _format_version(one, with_message=True)
        for one in application.versions
        if one.revision in site.missed_revisions
    }
    if awaited or not site.waits_for or min(site.revisions, default=0) >= application.revision:
        return ", ".join(awaited[revision] for revision in sorted(awaited))
    active = (one for one in application.versions if one.revision == application.revision)
    return _format_version(next(active, applications.Version(revision=application.revision)), with_message=True)


def _format_running(application: applications.Application, site: applications.Site, *, with_values: bool) -> str:
    """Return a text such as `shop/1 (pinned)`, or `revision 5 (new prices)` if the site's roles have no artifacts."""
    if site.artifacts is not None:
        parts, notes = list(site.artifacts), ["pinned"] if site.pins else []
    else:
        versions = {one.revision: one for one in application.versions}
        revisions = () if site.is_uncertain else site.revisions
        parts = [
            _format_version(
                versions.get(one, applications.Version(revision=one)),
                with_message=not (site.pins or site.has_fallen_back),
            )
            for one in revisions
        ]
        pins = [
            f"{name}={wording.shorten(value, releases.MESSAGE_CHARACTERS)}" if with_values else name
            for name, value in site.pins.items()
        ]
        notes = [f"pinned: {wording.listing(pins, 3)}"] if pins else []
        if site.has_fallen_back:
            parts = [f"the version before {parts[-1]}"] if parts else []
    parts += ["unknown"] if site.is_uncertain else []
    notes += ["last reported"] if parts and parts != ["unknown"] and not site.online else []
    return (", ".join(parts) or "nothing") + (f" ({'; '.join(notes)})" if notes else "")


def _format_version(version: applications.Version, *, with_message: bool) -> str:
    revision, message = version.revision, version.message if with_message else ""
    if not revision:
        return "a revision older than the history"
    return f"revision {revision}" + (f" ({wording.shorten(message, releases.MESSAGE_CHARACTERS)})" if message else "")
