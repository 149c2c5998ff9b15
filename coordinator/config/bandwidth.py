"""Reads the bandwidth limit of a site.

The limit is stored in a site label (see `rollout_settings.portable`), because older servers accept any label but
reject unknown keys.
"""

from coordinator import limits, names
from coordinator.config import model
from coordinator.support import units

LABEL = "tiercast.bandwidth"
MIN_BYTES_PER_S = limits.BANDWIDTH_MIN_KBIT * 1000 / 8


def bytes_per_s(document: model.Document, site: names.SiteName) -> float | None:
    """Return how fast artifacts may be sent to a site, or None if there is no limit."""
    entry = document.sites.get(site)
    try:
        return None if entry is None else max(MIN_BYTES_PER_S, units.bytes_per_s(entry.labels.get(LABEL, "")))
    except ValueError:
        return None
