"""Derives the lease duration of an active program instance from the parameters of its role. The module is pure."""

from collections.abc import Mapping
from typing import Any

from tiercast.common import units

LEASE_S = 30.0
STOP_S = 10.0
ABOVE_STOP_S = 20.0  # besides the time in which the program ends
FOR_EVER = "0s"


def group_lease_duration(params: Mapping[str, Any]) -> str:
    """Return the lease duration for the active instance of a standby group, such as `30s`. Unless the role sets
    `lease`, the duration is derived from the role's stop timeout.
    """
    lease = params.get("lease")
    if isinstance(lease, str):
        return lease
    stop = params.get("stop")
    timeout_s = seconds(stop.get("timeout") if isinstance(stop, Mapping) else None, STOP_S)
    return f"{max(LEASE_S, timeout_s + ABOVE_STOP_S):g}s"


def seconds(text: object, otherwise: float) -> float:
    """Parse a duration such as `30s`, or return `otherwise` if the value is not a duration."""
    try:
        return units.parse_duration_s(text) if isinstance(text, str) else otherwise
    except ValueError:
        return otherwise
