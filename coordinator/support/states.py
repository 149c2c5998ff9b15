"""Orders the states of servers and roles. The coordinator, the command line and the web UI all use this order, and
docs/reference/states.md describes the states.
"""

WORST_FIRST = (
    "stranded", "lost", "failed", "refused", "reverted", "degraded", "stale", "offline", "unknown", "pending", "held",
    "leaving", "applying", "progressing", "maintenance", "converged", "ready", "parked",
)  # fmt: skip
"""All states. The web UI shows `offline` for a server that is not connected."""
_ONLY_OF_ROLES = frozenset({"refused", "degraded", "progressing", "ready"})
OF_SERVERS = tuple(state for state in WORST_FIRST if state not in _ONLY_OF_ROLES)


def severity(state: str) -> int:
    """Return the position of a state in `WORST_FIRST`. A state that only a newer version knows counts as the worst."""
    return WORST_FIRST.index(state) if state in WORST_FIRST else 0
