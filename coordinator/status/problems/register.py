"""Keeps the list of open problems from one observation to the next. The module is pure.

Invariants:

- A problem keeps its start for as long as it is open.
- A problem ends only when its subject is known to be well or gone. While the subject cannot be observed, for example
  because its site is offline, the problem stays open but is not listed.
"""

from collections.abc import Callable, Iterable

import msgspec

from tiercast.api import problems


class Entry(msgspec.Struct, frozen=True):
    """One open problem, as the coordinator stores it."""

    problem: problems.OpenProblem
    noticed: float
    """When a coordinator first observed the problem, as Unix time. This can be later than the problem's start."""
    is_listed: bool = True


class OpenProblemRegistry:
    """The open problems, by ID."""

    def __init__(self) -> None:
        self.entries: dict[str, Entry] = {}

    def load(self, stored: Iterable[Entry]) -> None:
        """Add the problems of the previous leader. The next observation updates them."""
        self.entries |= {entry.problem.id: entry for entry in stored}

    def observe(
        self,
        found: Iterable[problems.OpenProblem],
        is_unknown: Callable[[problems.OpenProblem], bool],
        wall: float,
    ) -> None:
        """Update the list with the problems that exist now. `is_unknown` says whether the subject of an earlier
        problem cannot be observed.
        """
        entries = {}
        for problem in found:
            before, severity = self.entries.get(problem.id), problem.severity
            if before is not None and before.problem.severity == problems.INFO != problem.severity:
                before = None  # it needs attention only from now on
            elif before is not None and severity == problems.INFO and is_unknown(before.problem):
                severity = before.problem.severity  # a failed role that is starting again has not recovered yet
            # The clock may have been set back since the problem was noticed.
            since = before.problem.since if before and before.problem.since <= wall else problem.since or wall
            noticed = wall if before is None else min(before.noticed, wall)
            entries[problem.id] = Entry(msgspec.structs.replace(problem, since=since, severity=severity), noticed)
        for key, entry in self.entries.items():
            if key not in entries and is_unknown(entry.problem):
                entries[key] = msgspec.structs.replace(entry, is_listed=False, noticed=min(entry.noticed, wall))
        self.entries = entries

    def listed_problems(self) -> list[problems.OpenProblem]:
        """Return the problems that the last observation has found, worst first."""
        return sorted((one.problem for one in self.entries.values() if one.is_listed), key=problems.rank)
