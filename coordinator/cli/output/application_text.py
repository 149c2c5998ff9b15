"""Formats which sites run which version of an application, and what they wait for."""

import itertools

from coordinator.apitypes import applications
from coordinator.cli import session
from coordinator.cli.output import printing
from coordinator.support import wording

HEAD = ("RUNS", "STATE", "CHANGE", "SITES", "WAITS FOR")


def table(console: session.Session, application: applications.Application) -> list[str]:
    """Format one row for each group of sites that have the same versions, the same state and the same wait."""
    versions = {one.revision: one for one in application.versions}
    rows = []
    for (revisions, state, wait, until), sites in itertools.groupby(
        sorted(application.sites, key=_site_grouping_key), _site_grouping_key
    ):
        newest = versions.get(revisions[-1]) if revisions else None
        rows.append(
            (
                ", ".join(str(revision or "older") for revision in revisions),
                state.replace("_", " "),
                "" if newest is None else newest.message or wording.listing(newest.artifacts),
                wording.listing(
                    [one.site + ("" if one.online or not revisions else " (offline)") for one in sites]
                ),
                f"{wait}, until {printing.format_time(until)}" if until else wait,
            )
        )
    return ["", *printing.colour_column(console, printing.table(HEAD, rows), 1)] if rows else []


def _site_grouping_key(site: applications.Site) -> tuple[tuple[int, ...], str, str, float]:
    return site.revisions, site.state, site.waits_for, site.until
