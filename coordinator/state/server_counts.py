"""Aggregates the servers' own metrics: program restarts by reason, and the earliest certificate expiry. This module
does no I/O.

A server is polled when its ack changes, and once an hour. Totals never decrease, and restarts from before a
server's first response are not counted. The set of reasons stays small, whatever a server reports.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from tiercast.api import measurements
from tiercast_core import names
from tiercast_core.propagation import convergence

OTHER = "other"
AGAIN_S = 3600.0  # a certificate is renewed without an ack
RETRY_S = 10.0  # of a server that did not answer


class _LastServerCounts(msgspec.Struct, frozen=True):
    epoch: names.Epoch | None
    """The epoch (boot counter and sequence number) of the server's ack when the server last reported its metrics,
    or None if it never has.
    """
    tried: float
    counts: measurements.ServerMetrics | None


class Totals:
    """The totals of the servers' metrics since this coordinator became the leader."""

    def __init__(self) -> None:
        self.restarts: Counter[str] = Counter(dict.fromkeys((*measurements.RESTARTS, OTHER), 0))
        self._known: dict[names.ServerId, _LastServerCounts] = {}

    def due_servers(self, facts: Mapping[names.ServerId, convergence.Facts], now: float) -> list[names.ServerId]:
        """Return the connected servers to poll now, starting with the one that has waited longest."""
        candidates = []
        for server, one in facts.items():
            if one.links and one.ack is not None:
                known = self._known.get(server)
                ack_changed = known is None or known.epoch != one.ack.epoch
                if known is None or now - known.tried >= (RETRY_S if ack_changed else AGAIN_S):
                    candidates.append((0.0 if known is None else known.tried, server))
        return [server for _, server in sorted(candidates)]

    def record_miss(self, server: names.ServerId, now: float) -> None:
        """Record that a server did not respond to the request for its metrics."""
        known = self._known.get(server, _LastServerCounts(None, now, None))
        self._known[server] = _LastServerCounts(None, now, known.counts)

    def record_counts(
        self, server: names.ServerId, epoch: names.Epoch, counts: measurements.ServerMetrics, now: float
    ) -> None:
        """Update the totals with the restarts that a server has counted since its previous report. `epoch`
        identifies the server's latest ack at the time of the poll, by boot counter and sequence number.
        """
        known = self._known.get(server)
        self._known[server] = _LastServerCounts(epoch, now, counts)
        if known is None or known.counts is None:
            return
        for role, reasons in counts.restarts.items():
            before = known.counts.restarts.get(role, {})
            for reason, number in reasons.items():
                increase = number - before.get(reason, 0)
                self.restarts[reason if reason in measurements.RESTARTS else OTHER] += max(0, increase)

    def certificate_until(self, servers: Iterable[names.ServerId]) -> float:
        """Return the earliest expiry time among these servers' certificates, or 0 if it is unknown."""
        known = (self._known.get(server) for server in servers)
        ends = (one.counts.certificate_until for one in known if one is not None and one.counts is not None)
        return min((end for end in ends if end), default=0.0)
