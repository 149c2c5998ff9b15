"""Recognises the programs that may take long to stop, such as a queue worker that finishes its job. The module is pure.

Such a program has a long `stop.timeout` or any `stop.delay`, and is *draining* from the beginning of its stop until it
has exited. Its worker process enforces both times and reports the status code `DRAINING`. Every other time limit of a
stop or a change is suspended while that code is reported.
"""

from collections.abc import Mapping

from tiercast.common import limits
from tiercast_core.document import leases, references

DRAINING = "draining"


def delay_s(role_type: str, params: Mapping[str, object]) -> float:
    """Return a program's `stop.delay`. `params` need not be valid."""
    return _stop_duration_s(role_type, params, "delay", 0.0)


def drain_timeout_s(role_type: str, params: Mapping[str, object]) -> float:
    """Return how long a program may drain, or 0 if it stops within the usual time. `params` need not be valid.

    Even a short delay counts, because delays always take their whole time, and add up along `start_after`.
    """
    timeout_s = _stop_duration_s(role_type, params, "timeout", limits.STOP_TIMEOUT_S)
    if not delay_s(role_type, params) and timeout_s <= limits.SHORT_STOP_S:
        return 0.0
    return min(delay_s(role_type, params) + timeout_s, limits.LONG_STOP_S)


def _stop_duration_s(role_type: str, params: Mapping[str, object], key: str, default_s: float) -> float:
    stop = params.get("stop") if role_type in references.PROGRAMS else None
    return leases.seconds(stop.get(key), default_s) if isinstance(stop, Mapping) else default_s
