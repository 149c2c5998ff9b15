"""Validates the bandwidth limits of sites."""

from coordinator import limits
from coordinator.config import bandwidth, findings
from coordinator.config.rules import rule_input
from coordinator.support import units


def valid(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the `bandwidth` of each site is valid and high enough for a transfer to work (rule S19)."""
    for name, site in scope.document.sites.items():
        path = ("sites", name, "bandwidth")
        try:
            is_too_low = (
                bool(site.bandwidth) and units.bytes_per_s(site.bandwidth) < bandwidth.MIN_BYTES_PER_S
            )
        except ValueError:
            message = f"invalid bandwidth {site.bandwidth[:40]!r}"
            collector.error("S19", path, message, f"write {units.BANDWIDTH_FORM}")
            continue
        if is_too_low:
            message = (
                f"the site's bandwidth is too low: {site.bandwidth} (minimum {limits.BANDWIDTH_MIN_KBIT}kbit)"
            )
            collector.error(
                "S19", path, message, "raise `bandwidth`, or remove it to allow unlimited bandwidth"
            )
