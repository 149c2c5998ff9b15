"""Limits a wait for the programs of a server to stop, without cutting short a program that is draining."""

import math
import pathlib
from collections.abc import Callable

from nodeagent.supervision import ready_marks

POLL_INTERVAL_S = 1.0  # each check reads a file of every worker process


class DrainAwareDeadline:
    """A time limit that begins again for as long as a program below `nodes` is draining. `on_draining` is called once
    for each such program.
    """

    def __init__(
        self,
        nodes: pathlib.Path,
        within_s: float,
        monotonic: Callable[[], float],
        on_draining: Callable[[str], None] = lambda _role: None,
    ) -> None:
        self._nodes, self._within_s, self._monotonic = nodes, within_s, monotonic
        self._on_draining = on_draining
        self._seen: set[str] = set()
        self._looked_at = -math.inf
        self.renew()

    def renew(self) -> None:
        self._ends_at = self._monotonic() + self._within_s

    def has_passed(self) -> bool:
        now = self._monotonic()
        if now >= min(self._looked_at + POLL_INTERVAL_S, self._ends_at):
            self._looked_at = now
            for role in ready_marks.draining_programs(self._nodes):
                self.renew()
                if role not in self._seen:
                    self._seen.add(role)
                    self._on_draining(role)
        return now >= self._ends_at
