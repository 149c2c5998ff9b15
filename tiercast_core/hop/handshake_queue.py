"""Decides which TLS handshake a process computes next. This module does no I/O.

If a process interleaves all its handshakes, each handshake takes as long as all of them together. Under overload,
all handshakes then time out, and the clients' retries keep the process busy although no client gets connected.

The queue therefore orders the *steps* of the handshakes. A step is the computation that follows the arrival of
data. A connection is in the queue only while it has a step to compute, so silent peers and slow networks do not
delay other clients.

Invariants:

- No new handshake is started while a handshake in progress can be continued.
- New handshakes are started round-robin by source address.
- A handshake is rejected only under overload, and only if no CPU time has been spent on it yet.
"""

import enum
import math
from collections import OrderedDict
from collections.abc import Hashable

from tiercast.common import limits

OVERLOAD = 16
"""The number of waiting new handshakes at which the process counts as overloaded."""


class HandshakeAction(enum.Enum):
    """What to do with the handshake at the front of the queue."""

    COMPUTE = "compute"
    REJECT = "reject"
    """Reject the handshake, so that the client tries again later. The client would probably time out before the
    response arrived.
    """


class HandshakeQueue[Handshake: Hashable]:
    """The TLS handshakes that are waiting for CPU time, in the order in which the process continues them."""

    def __init__(self) -> None:
        self._started: OrderedDict[Handshake, None] = OrderedDict()
        self._new: OrderedDict[str, OrderedDict[Handshake, float]] = OrderedDict()
        """The handshakes that have not been started, by source address. Each has the time since which its client
        has been waiting.
        """
        self._sources: dict[Handshake, str] = {}
        self._overloaded_until = -math.inf
        self._is_rejecting = False
        """Whether the last handshake was rejected while other handshakes were waiting. If so, the process still
        counts as overloaded.
        """

    def __len__(self) -> int:
        return len(self._started) + len(self._sources)

    def add_new(self, handshake: Handshake, source: str, since: float = math.inf) -> None:
        """Queue the first step of a TLS handshake. For an incoming handshake, `since` is the time at which the
        client's first message arrived. For an outgoing handshake, omit `since`; such a handshake is never rejected.
        """
        self._sources[handshake] = source
        self._new.setdefault(source, OrderedDict())[handshake] = since

    def add_started(self, handshake: Handshake) -> None:
        """Queue the next step of a TLS handshake that is in progress. A handshake is in progress once this process
        has sent data for it.
        """
        self._started[handshake] = None

    def remove(self, handshake: Handshake) -> None:
        """Remove a handshake whose connection has closed. If it is not in the queue, nothing happens."""
        self._started.pop(handshake, None)
        source = self._sources.pop(handshake, None)
        if source is not None:
            del self._new[source][handshake]
            if not self._new[source]:
                del self._new[source]

    def take(self, now: float) -> tuple[Handshake, HandshakeAction]:
        """Remove the next handshake from the queue, and return it with the decision to compute or reject it. The
        queue must not be empty.
        """
        if self._started:
            return self._started.popitem(last=False)[0], HandshakeAction.COMPUTE
        longest_wait_s = limits.DIAL_TIMEOUT_S / 2
        if len(self._sources) >= OVERLOAD:
            self._overloaded_until = now + longest_wait_s
        source, waiting = next(iter(self._new.items()))
        handshake, since = next(iter(waiting.items()))
        is_late = now - since > longest_wait_s and (now < self._overloaded_until or self._is_rejecting)
        if not is_late:  # a rejection costs almost nothing, so it does not use up the source's turn
            self._new.move_to_end(source)
        self.remove(handshake)
        self._is_rejecting = is_late and bool(self._sources)
        return handshake, HandshakeAction.REJECT if is_late else HandshakeAction.COMPUTE
