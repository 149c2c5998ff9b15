"""Limits the bytes of messages that one connection, and all connections of a port together, hold in memory. This
module does no I/O.

Invariant: the second half of the port's budget is only for connections that hold nothing yet. A few slow clients
therefore cannot keep the other clients waiting.
"""

from collections.abc import Callable
from typing import Final

SMALL_BYTES: Final = 4096  # a smaller message is not counted
FREE_BYTES: Final = 64 * 1024  # for each connection, even if the port's budget is used up
OVERDRAFT: Final = 2  # times the budgets, for the responses to writes, which cannot be built again


class PortMemoryBudget:
    """The budget of a port, for either requests or responses."""

    def __init__(self, port_bytes: int, connection_bytes: int) -> None:
        self.port_bytes, self.connection_bytes = port_bytes, connection_bytes
        self.held_bytes = 0
        self.waiting: dict[MessageReservation, tuple[int, Callable[[], None]]] = {}
        """The claims that wait for room, oldest first, each with the size that it needs and its callback."""

    @property
    def unreserved_bytes(self) -> int:
        """The amount from which connections that already hold something must wait, or are refused."""
        return self.port_bytes // 2

    @property
    def is_contended(self) -> bool:
        """Whether a call is waiting while so much is held that other connections may be the cause."""
        return bool(self.waiting) and self.held_bytes > self.port_bytes // 2 - self.connection_bytes // 2


class ConnectionShare:
    """The part of a budget that one connection holds."""

    def __init__(self, budget: PortMemoryBudget) -> None:
        self.budget = budget
        self.held_bytes = 0

    def has_room(self, size_bytes: int, factor: int = 1) -> bool:
        """Return whether the connection may hold `size_bytes` more, if the limits are multiplied by `factor`."""
        budget, total = self.budget, self.held_bytes + size_bytes
        if total <= FREE_BYTES:
            return True
        if self.held_bytes <= FREE_BYTES:
            return budget.held_bytes + size_bytes <= factor * budget.port_bytes
        return (
            total <= factor * budget.connection_bytes
            and budget.held_bytes + size_bytes <= factor * budget.port_bytes // 2
        )


class MessageReservation:
    """The bytes that one call holds for its current message."""

    __slots__ = ("_share", "size_bytes")

    def __init__(self, share: ConnectionShare) -> None:
        self._share = share
        self.size_bytes = 0

    def resize(self, size_bytes: int, factor: int = 1) -> bool:
        """Hold `size_bytes` instead of the current size, and return True. If there is no room, change nothing and
        return False.
        """
        if size_bytes > self.size_bytes and not self._share.has_room(size_bytes - self.size_bytes, factor):
            return False
        self.set(size_bytes)
        return True

    def wait(self, size_bytes: int, granted: Callable[[], None]) -> None:
        """Release the current bytes. Hold `size_bytes` as soon as there is room, and then call `granted`."""
        self.release()
        if self.resize(size_bytes):
            granted()
        else:
            self._share.budget.waiting[self] = size_bytes, granted

    def release(self) -> None:
        """Hold nothing, and stop waiting."""
        if self.size_bytes or self._share.budget.waiting:
            self.set(0)

    def set(self, size_bytes: int) -> None:
        """Hold exactly `size_bytes`, whether or not there is room, and stop waiting."""
        budget, change = self._share.budget, size_bytes - self.size_bytes
        budget.waiting.pop(self, None)
        budget.held_bytes += change
        self._share.held_bytes += change
        self.size_bytes = size_bytes
        if change < 0:
            for claim, (wanted_bytes, granted) in tuple(budget.waiting.items()):
                if claim.resize(wanted_bytes):
                    granted()
