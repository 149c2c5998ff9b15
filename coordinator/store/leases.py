"""Decides when the Raft leader may propose that a lease has expired. A lease is due to expire when it has not been
renewed for its full time to live, as measured on the leader's monotonic clock.

This module does no I/O, and it spends no time on leases that are not due.

Invariant: a lease never expires early. Its timer restarts whenever the leader applies a renewal. A new leader also
restarts the timer of every lease.
"""

import heapq
from typing import Final

from coordinator.store import commands, mvcc

RETRY_S: Final = 1.0
# The heap is cleaned up when its outdated entries exceed the number of leases by this many.
SPARE: Final = 64


class LeaseClock:
    """The deadlines of all leases during one leader's term."""

    def __init__(self, state: mvcc.State, now: float) -> None:
        self._ends: dict[int, tuple[float, int]] = {
            int.from_bytes(key, "big"): (now + lease.ttl_s, lease.keepalives) for key, lease in state.leases.pairs()
        }
        self._order: list[tuple[float, int]] = []
        """A heap of expiry times. It may contain outdated times."""
        self._sweep()
        self.deadline: float | None = None
        """The time at which the next lease is due to expire, or None if there are no leases."""
        self._update_deadline()

    def _update_deadline(self) -> None:
        while self._order and not self._is_current(*self._order[0]):
            heapq.heappop(self._order)
        self.deadline = self._order[0][0] if self._order else None

    def on_applied(self, command: commands.Command | None, result: mvcc.Result, state: mvcc.State, now: float) -> None:
        """Update a lease's deadline after a command has changed the lease."""
        match command:
            case commands.LeaseGrant():
                if isinstance(result, mvcc.Applied) and isinstance(result.answer, int):
                    self._renew(result.answer, state, now)
            case commands.LeaseKeepalive(lease) | commands.LeaseExpire(lease) | commands.LeaseRevoke(lease):
                self._renew(lease, state, now)
            case _:
                pass

    def due_expiries(self, now: float) -> tuple[commands.LeaseExpire, ...]:
        """Return an expiry command for each lease whose time is up. A proposed command can be lost, so it is
        returned again if the lease still exists `RETRY_S` later.
        """
        result: list[commands.LeaseExpire] = []
        while self._order and self._order[0][0] <= now:
            expiry_s, lease = heapq.heappop(self._order)
            if self._is_current(expiry_s, lease):
                count = self._ends[lease][1]
                result.append(commands.LeaseExpire(lease, count))
                self._set(lease, now + RETRY_S, count)
        self._update_deadline()
        return tuple(result)

    def _is_current(self, expiry_s: float, lease: int) -> bool:
        """Return whether an expiry time from the heap (`expiry_s`) is still current. It is outdated if the lease has
        been renewed or removed since.
        """
        expiry = self._ends.get(lease)
        return expiry is not None and expiry[0] == expiry_s

    def _renew(self, number: int, state: mvcc.State, now: float) -> None:
        lease = state.leases.get(mvcc.id_key(number))
        if lease is None:
            self._ends.pop(number, None)
        elif self._ends.get(number, (0.0, -1))[1] != lease.keepalives:
            self._set(number, now + lease.ttl_s, lease.keepalives)
        self._update_deadline()

    def _set(self, number: int, expiry_s: float, keepalives: int) -> None:
        self._ends[number] = (expiry_s, keepalives)
        heapq.heappush(self._order, (expiry_s, number))
        if len(self._order) > 2 * len(self._ends) + SPARE:
            self._sweep()

    def _sweep(self) -> None:
        self._order = [(expiry_s, lease) for lease, (expiry_s, _count) in self._ends.items()]
        heapq.heapify(self._order)
