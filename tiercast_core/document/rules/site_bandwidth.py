"""Validates the bandwidth limits of sites."""

from tiercast.api import findings
from tiercast.common import limits, units
from tiercast_core.document import bandwidth
from tiercast_core.document.rules import rule_input


def check(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the `bandwidth` and the `uplink` of each site are valid and high enough for a transfer to work
    (rule S19).
    """
    for name, site in scope.document.sites.items():
        if site.bandwidth:
            _check(collector, ("sites", name, "bandwidth"), "bandwidth", site.bandwidth)
        if (uplink := site.labels.get(bandwidth.UPLINK_LABEL)) is not None:
            path = ("sites", name, "labels", bandwidth.UPLINK_LABEL)
            if site.type == "communication":
                hint = "move `uplink` to the master site, or limit the transfers to this site with `bandwidth`"
                collector.error("S19", path, "only the master site can have an `uplink`", hint)
            else:
                _check(collector, path, "uplink", uplink)


def _check(collector: findings.Findings, path: tuple[str, ...], key: str, text: str) -> None:
    try:
        is_too_low = units.bytes_per_s(text) < bandwidth.MIN_BYTES_PER_S
    except ValueError:
        collector.error("S19", path, f"invalid {key} {text[:40]!r}", f"write {units.BANDWIDTH_FORM}")
        return
    if is_too_low:
        message = f"the site's {key} is too low: {text} (minimum {limits.BANDWIDTH_MIN_KBIT}kbit)"
        collector.error("S19", path, message, f"raise `{key}`, or remove it to allow unlimited bandwidth")
