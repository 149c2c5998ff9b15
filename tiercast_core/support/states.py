"""Orders the states of servers and roles. The coordinator, the command line and the web UI all use this order, and
docs/reference/states.md describes the states.
"""

from collections.abc import Mapping

REPLACED = "its identity is revoked, and another machine has its name"
"""The reason with which a revoked server is listed after its replacement has joined."""
WORST_FIRST = (
    "stranded", "lost", "failed", "refused", "reverted", "degraded", "stale", "offline", "unknown", "pending", "held",
    "leaving", "applying", "progressing", "maintenance", "scheduled", "converged", "ready", "not_installed", "parked",
)  # fmt: skip
"""All states."""
OFFLINE = ("lost", "unknown", "pending")
"""The states of a server that users read as `offline`. The reason beside the state tells them apart."""
_ONLY_OF_ROLES = frozenset({"refused", "degraded", "progressing", "ready"})
OF_SERVERS = tuple(state for state in WORST_FIRST if state not in _ONLY_OF_ROLES)


def severity(state: str) -> int:
    """Return the position of a state in `WORST_FIRST`. A state that only a newer version knows counts as the worst."""
    return WORST_FIRST.index(state) if state in WORST_FIRST else 0


def label(state: str) -> str:
    """Return the state of a server, or the state that a role or site takes from its servers, as users read it."""
    return "offline" if state in OFFLINE else state


def format_counts(counts: Mapping[str, int]) -> str:
    """Format the number of servers or roles in each state, as in `12 ready, 1 offline`."""
    by_label: dict[str, int] = {}
    for state, number in counts.items():
        by_label[label(state)] = by_label.get(label(state), 0) + number
    return ", ".join(f"{number} {word}" for word, number in by_label.items())
