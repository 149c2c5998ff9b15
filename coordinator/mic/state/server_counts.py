"""What MIC adds up of the servers' own metrics: restarts of programs by reason, and the certificate that ends first.

Pure. A server is asked again when its ack has changed, and once an hour. Laws: a total never falls; restarts from before
the first answer of a server are not counted; the reasons are few, whatever a server says.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

from coordinator import names
from coordinator.propagation import convergence
from coordinator.support import measurements

OTHER = "other"
AGAIN_S = 3600.0  # a certificate is renewed without an ack
RETRY_S = 10.0  # of a server that did not answer


class _Known(msgspec.Struct, frozen=True):
    epoch: names.Epoch | None
    """Of its ack when it answered; None: it never did."""
    tried: float
    counts: measurements.Counts | None


class Totals:
    """Since this MIC is in office."""

    def __init__(self) -> None:
        self.restarts: Counter[str] = Counter(dict.fromkeys((*measurements.RESTARTS, OTHER), 0))
        self._known: dict[names.ServerId, _Known] = {}

    def due(self, facts: Mapping[names.ServerId, convergence.Facts], now: float) -> list[names.ServerId]:
        """Linked servers to ask now, the one that was not asked for the longest time first."""
        found = []
        for server, one in facts.items():
            if one.links and one.ack is not None:
                known = self._known.get(server)
                moved = known is None or known.epoch != one.ack.epoch
                if known is None or now - known.tried >= (RETRY_S if moved else AGAIN_S):
                    found.append((0.0 if known is None else known.tried, server))
        return [server for _, server in sorted(found)]

    def missed(self, server: names.ServerId, now: float) -> None:
        """It did not answer."""
        known = self._known.get(server, _Known(None, now, None))
        self._known[server] = _Known(None, now, known.counts)

    def take(
        self, server: names.ServerId, epoch: names.Epoch, counts: measurements.Counts, now: float
    ) -> None:
        """Its answer; `epoch` is that of its ack before it was asked."""
        known = self._known.get(server)
        self._known[server] = _Known(epoch, now, counts)
        if known is None or known.counts is None:
            return
        for role, reasons in counts.restarts.items():
            before = known.counts.restarts.get(role, {})
            for reason, number in reasons.items():
                more = number - before.get(reason, 0)
                self.restarts[reason if reason in measurements.RESTARTS else OTHER] += max(0, more)

    def certificate_until(self, servers: Iterable[names.ServerId]) -> float:
        """When the first certificate of these servers expires; 0 where none is known."""
        known = (self._known.get(server) for server in servers)
        ends = (one.counts.certificate_until for one in known if one is not None and one.counts is not None)
        return min((end for end in ends if end), default=0.0)
