"""Makes all transfers between a coordinator and a site wait for the same two budgets, one for each direction.
`pacing.BandwidthBudget` makes the decisions.

Heartbeats, changes, published keys and small requests never wait. The kernel counts the bytes on their connections, and
the transfers get the rest of the bandwidth.
"""

import asyncio
import collections
import enum
import math
from collections.abc import Awaitable, Callable, Iterable

import anyio

from tiercast_core.support import pacing, tcp

COUNT_S = 1.0  # between two readings of the kernel's counters
PATIENCE_S = 5.0  # the client of an artifact gives up after 15 s of silence

Transport = asyncio.BaseTransport
Connections = Callable[[str], Iterable[Transport]]
"""Returns the connections of a site whose traffic does not wait."""


class Direction(enum.IntEnum):
    """A direction of a site's line. The value is an index into the result of `tcp.transferred_bytes`."""

    TO_SITE = 0
    FROM_SITE = 1


class _DirectionBudget:
    """One direction of one site's line."""

    def __init__(self) -> None:
        self.budget = pacing.BandwidthBudget()
        self.changed = anyio.Event()
        self.counted_at = -math.inf
        self.counts: dict[Transport, int] = {}


class SiteBudgets:
    """The budgets of all sites that have a bandwidth limit."""

    def __init__(self) -> None:
        self.connections: Connections = lambda _site: ()
        self._lines: dict[tuple[str, Direction], _DirectionBudget] = collections.defaultdict(_DirectionBudget)

    async def wait(
        self,
        site: str,
        direction: Direction,
        piece: pacing.PendingChunk,
        bytes_per_s: float | None,
        keep_alive: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Wait until the site's bandwidth limit, if it has one, allows a piece of a transfer. `keep_alive` is called
        after every `PATIENCE_S` seconds of waiting.
        """
        if bytes_per_s is None:
            return
        line, now = self._lines[site, direction], anyio.current_time()
        line.budget.join(piece, now)
        try:
            keep_alive_at = now + PATIENCE_S
            while True:
                now = anyio.current_time()
                if now >= line.counted_at + COUNT_S:
                    self._count(site, direction, bytes_per_s, now)
                if not (delay_s := line.budget.request(piece, bytes_per_s, now)):
                    return
                if now < keep_alive_at:
                    with anyio.move_on_after(min(delay_s, keep_alive_at - now) + pacing.EARLY_S):
                        await line.changed.wait()
                    continue
                keep_alive_at = now + PATIENCE_S
                if keep_alive is not None:
                    await keep_alive()
        finally:
            line.budget.leave(piece)
            line.changed.set()
            line.changed = anyio.Event()

    def _count(self, site: str, direction: Direction, bytes_per_s: float, now: float) -> None:
        line = self._lines[site, direction]
        counts = {
            transport: tcp.transferred_bytes(connected)[direction]
            for transport in self.connections(site)
            if not transport.is_closing() and (connected := transport.get_extra_info("socket")) is not None
        }
        size_bytes = sum(max(0, count - line.counts.get(one, 0)) for one, count in counts.items())
        line.budget.charge(size_bytes, bytes_per_s, line.counted_at)
        line.counts, line.counted_at = counts, now
