"""Reads the interval of the heartbeats between the coordinator and the relays of a site.

The compiler stores a site's `heartbeat` setting in a label.
"""

from collections.abc import Mapping

from tiercast.common import limits, units
from tiercast_core import names
from tiercast_core.document import expansion, model, references

LABEL = "tiercast.heartbeat"
LONGEST_S = limits.STALE_S / 2  # a site then finds a new coordinator before its servers report that they are stale


def interval_s(document: model.Document, site: names.SiteName) -> int:
    """Return the heartbeat interval that is configured for a site, in whole seconds, or 0 if the site uses the
    default interval.
    """
    entry = document.sites.get(site)
    if entry is None or LABEL not in entry.labels:
        return 0
    try:
        seconds = int(min(units.parse_duration_s(entry.labels[LABEL]), LONGEST_S))
    except ValueError:
        return 0
    return seconds if seconds > limits.HEARTBEAT_S else 0


def intervals_s(expanded: expansion.Expanded) -> Mapping[names.SiteName, int]:
    """Return the heartbeat interval in seconds of each site whose interval is longer than the default."""
    document = expanded.document
    wanted = {site: seconds for site in document.sites if (seconds := interval_s(document, site))}
    excluded = sites_with_standbys(expanded) if wanted else {}
    return {site: seconds for site, seconds in wanted.items() if site not in excluded}


def sites_with_standbys(expanded: expansion.Expanded) -> Mapping[names.SiteName, names.RoleName]:
    """Return the sites that run an instance of a standby set, each with the name of one such role.

    These sites must keep the default heartbeat interval. If a coordinator fails, the site relay has to switch to
    another coordinator quickly, or the lease of an active instance may expire.
    """
    roles = (*expanded.by_type.get(references.PROCESS, ()), *expanded.seconds)
    return {placed.site: placed.name for placed in roles if placed.lease and placed.site is not None}
