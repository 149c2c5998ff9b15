"""Recognises the programs that may take long to stop, such as a queue worker that finishes its job. The module is pure.

Such a program is *draining* from its stop signal until it has exited. Its worker process enforces `stop.timeout` and
reports the status code `DRAINING`. Every other time limit of a stop or a change is suspended while that code is
reported.
"""

from collections.abc import Mapping

from coordinator import limits
from coordinator.config import leases, references

DRAINING = "draining"


def excessive_timeout_s(role_type: str, params: Mapping[str, object]) -> float:
    """Return a program's `stop.timeout` if it exceeds the usual limit, and otherwise 0. `params` need not be valid."""
    stop = params.get("stop") if role_type in references.PROGRAMS else None
    seconds = leases.seconds(stop.get("timeout"), 0.0) if isinstance(stop, Mapping) else 0.0
    return min(seconds, limits.LONG_STOP_S) if seconds > limits.SHORT_STOP_S else 0.0
