"""Validates the heartbeat intervals of sites."""

from tiercast.api import findings
from tiercast.common import limits, units
from tiercast_core.document import site_heartbeat
from tiercast_core.document.rules import rule_input


def check(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the `heartbeat` interval of each site is within the limits, and that a site with standbys keeps
    the default interval (rule S19).
    """
    sites = scope.document.sites
    texts = {
        name: site.labels[site_heartbeat.LABEL] for name, site in sites.items() if site_heartbeat.LABEL in site.labels
    }
    standbys = site_heartbeat.sites_with_standbys(scope.expanded) if texts else {}
    shortest_s, longest_s = limits.HEARTBEAT_S, site_heartbeat.LONGEST_S
    for name, text in texts.items():
        path = ("sites", name, "labels", site_heartbeat.LABEL)
        hint = f"write a duration from {shortest_s:g}s to {longest_s:g}s"
        try:
            seconds = units.parse_duration_s(text)
        except ValueError:
            collector.error("S19", path, f"invalid heartbeat interval {text[:40]!r}", hint)
            continue
        if not shortest_s <= seconds <= longest_s:
            collector.error("S19", path, f"the heartbeat interval is out of range: {text[:40]}", hint)
        elif name in standbys and site_heartbeat.interval_s(scope.document, name):
            collector.error(
                "S19",
                path,
                f"site {name} must use the default heartbeat interval, because role {standbys[name]} has a standby",
                f"remove `heartbeat` from the site, or set it to {shortest_s:g}s",
            )
