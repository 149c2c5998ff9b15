"""Lets programs postpone a planned restart of their server (`restart_when`). The module is pure.

The server agent asks the worker process of each such program in turn. The restart goes ahead once all programs have
agreed in one round, or have used up their time.
"""

import math
from collections.abc import Container, Iterable

from tiercast.common import durations, limits
from tiercast_core import names
from tiercast_core.document import expansion, replica_sets
from tiercast_core.propagation.protocol import restarts

AGAIN_S = 2.0  # after a program has postponed the restart

Checks = tuple[tuple[names.RoleName, float], ...]
"""The roles that may postpone a restart, each with the longest time in seconds."""


def checks(current: expansion.Expanded, roles: Iterable[names.RoleName]) -> Checks:
    """Return the checks of those `roles` that have `restart_when` in the running document."""
    limits_s = ((role, replica_sets.max_postponement_s(current.roles[role])) for role in roles)
    return tuple((role, seconds) for role, seconds in limits_s if seconds)


class Postponement:
    """Tracks the programs that postpone one restart."""

    def __init__(self) -> None:
        self.status_note = ""
        """Which program postpones the restart, or an empty string."""
        self._agreed: set[names.RoleName] = set()
        self._used_s: dict[names.RoleName, float] = {}
        self._outstanding: tuple[names.RoleName, float] | None = None
        """The role whose response is outstanding, with its limit."""
        self._ask_at = -math.inf
        self._postponed_at: float | None = None
        self._has_agreed = False

    def reset_responses(self) -> None:
        """Forget the responses, because the restart has not followed them. The used time stays."""
        self._agreed.clear()
        self._outstanding, self._postponed_at, self.status_note = None, None, ""

    def _remaining(self, wanted: Checks) -> Checks:
        return tuple(
            (role, limit_s)
            for role, limit_s in wanted
            if role not in self._agreed and self._used_s.get(role, 0.0) < limit_s
        )

    def is_over(self, wanted: Checks, failed: Container[names.RoleName] = ()) -> bool:
        """Return whether no program postpones the restart any longer. A program that has failed is not asked."""
        self._agreed.update(role for role, _ in wanted if role in failed)
        if self._remaining(wanted):
            return False
        self.status_note, self._has_agreed = "", True
        return True

    def has_agreed(self, wanted: Checks, failed: Container[names.RoleName]) -> bool:
        """Return whether the programs have agreed in their last round, even if they are being asked again."""
        return self._has_agreed or all(role in failed for role, _ in wanted)

    def next_role_to_ask(self, wanted: Checks, now: float) -> names.RoleName | None:
        """Return the role to ask now, if any."""
        remaining = self._remaining(wanted)
        if self._outstanding is not None or now < self._ask_at or not remaining:
            return None
        self._outstanding = remaining[0]
        return self._outstanding[0]

    def record_response(self, reason: str, now: float) -> None:
        """Record the response of the role that was asked. `reason` is empty if the program agrees to the restart."""
        if self._outstanding is None:
            return
        (role, limit_s), self._outstanding = self._outstanding, None
        if not reason:
            self._agreed.add(role)
            return
        if self._postponed_at is not None:
            self._used_s[role] = self._used_s.get(role, 0.0) + now - self._postponed_at
        self._agreed.clear()
        self._postponed_at, self._ask_at, self._has_agreed = now, now + AGAIN_S, False
        # every new text is an ack that crosses the site's line
        if not self.status_note.startswith(f"{role} "):
            cause = reason[: limits.DETAIL_CHARACTERS // 3]
            self.status_note = (
                f"{role} {restarts.POSTPONES} for up to {durations.format_duration(limit_s)} (restart_when: {cause})"
            )
