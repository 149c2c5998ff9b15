"""Limits the read barriers whose callers have a callback, and therefore no task with a timeout of its own.

Invariant: every callback is called exactly once, after at most twice `PATIENCE_S`.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from coordinator.store.backends.raft import machine

WAITING: Final = 1024  # a round trip's worth of reads; the callers of further ones use a task, which their port counts
PATIENCE_S: Final = 1.0  # longer than a round trip between members, and shorter than the timeout of a read


class Confirmations:
    """The waiting callbacks of one Raft member. They share one timer, which costs a read almost nothing."""

    def __init__(self, state_machine: machine.StateMachine) -> None:
        self._machine = state_machine
        self._waiting: set[int] = set()
        self._timer: asyncio.TimerHandle | None = None

    def add(self, on_confirmed: Callable[[bool], None]) -> int | None:
        """Register a read barrier, and return its ticket number. If too many are waiting, fail it and return None."""
        if len(self._waiting) >= WAITING:
            on_confirmed(False)
            return None

        def finish(index: int | None) -> None:  # quoted, so that no request builds the union
            self._waiting.remove(ticket)
            on_confirmed(index is not None and index <= self._machine.applied)

        ticket = self._machine.pending.add_reader(finish)
        self._waiting.add(ticket)
        if self._timer is None:
            self._set_timer()
        return ticket

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(PATIENCE_S, self._expire, tuple(self._waiting))

    def _expire(self, tickets: tuple[int, ...]) -> None:
        for ticket in tickets:
            self._machine.pending.end_read_barrier(ticket, None)
        self._timer = None
        if self._waiting:
            self._set_timer()
