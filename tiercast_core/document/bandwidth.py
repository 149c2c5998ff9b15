"""Reads the bandwidth limits of a site.

Each limit is stored in a site label (see `rollout_settings.to_stored_form`).
"""

from tiercast.common import limits, units
from tiercast_core import names
from tiercast_core.document import model

LABEL = "tiercast.bandwidth"
UPLINK_LABEL = "tiercast.uplink"
MIN_BYTES_PER_S = limits.BANDWIDTH_MIN_KBIT * 1000 / 8


def bytes_per_s(document: model.Document, site: names.SiteName) -> float | None:
    """Return how fast artifacts may be sent to a site, or None if there is no limit."""
    return _limit(document, site, LABEL)


def uplink_bytes_per_s(document: model.Document) -> float | None:
    """Return how fast the master site may send to all other sites together, or None if there is no limit."""
    masters = (name for name, site in document.sites.items() if site.type != "communication")
    return next(filter(None, (_limit(document, name, UPLINK_LABEL) for name in masters)), None)


def _limit(document: model.Document, site: names.SiteName, label: str) -> float | None:
    entry = document.sites.get(site)
    if entry is None or label not in entry.labels:
        return None
    try:
        return max(MIN_BYTES_PER_S, units.bytes_per_s(entry.labels[label]))
    except ValueError:
        return None
