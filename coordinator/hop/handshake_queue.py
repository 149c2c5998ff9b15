"""Decides which TLS handshake a process computes next. This module does no I/O.

If a process computes all its handshakes at the same time, each of them takes as long as all of them together.
Under overload they then all time out, and the repeated attempts keep the process busy without connecting anyone.
The queue therefore orders the *steps* of the handshakes. A step is the computation that follows the arrival of
data. A connection is in the queue only while it has a step to compute, so silent peers and slow networks delay
nobody.

Invariants: no handshake is started while a started one can be continued. The sources of new handshakes take
turns. Only a handshake on which no time has been spent is rejected, and only under overload.
"""

import enum
import math
from collections import OrderedDict
from collections.abc import Hashable
from typing import Generic, TypeVar

from coordinator import limits

OVERLOAD = 16
"""The number of waiting new handshakes at which the process counts as overloaded."""

Handshake = TypeVar("Handshake", bound=Hashable)


class Verdict(enum.Enum):
    """What to do with the handshake at the front of the queue."""

    COMPUTE = "compute"
    REJECT = "reject"
    """The client is likely to give up before the response arrives, so it is told to try again later."""


class HandshakeQueue(Generic[Handshake]):
    """The handshakes that have a step to compute."""

    def __init__(self) -> None:
        self._started: OrderedDict[Handshake, None] = OrderedDict()
        self._new: OrderedDict[str, OrderedDict[Handshake, float]] = OrderedDict()
        """The handshakes that have not been started, by source address. Each has the time since which its client
        has been waiting.
        """
        self._sources: dict[Handshake, str] = {}
        self._overloaded_until = -math.inf
        self._is_rejecting = False
        """Whether the last handshake was rejected while others were waiting. If so, the process still counts as
        overloaded.
        """

    def __len__(self) -> int:
        return len(self._started) + len(self._sources)

    def add_new(self, handshake: Handshake, source: str, since: float = math.inf) -> None:
        """Queue the first step of a handshake. `since` is when the client's request arrived. An outgoing handshake
        has no such time and is never rejected.
        """
        self._sources[handshake] = source
        self._new.setdefault(source, OrderedDict())[handshake] = since

    def add_started(self, handshake: Handshake) -> None:
        """Queue a further step of a handshake in which this process has already sent data."""
        self._started[handshake] = None

    def remove(self, handshake: Handshake) -> None:
        """Remove a handshake whose connection has closed. If it is not in the queue, nothing happens."""
        self._started.pop(handshake, None)
        source = self._sources.pop(handshake, None)
        if source is not None:
            del self._new[source][handshake]
            if not self._new[source]:
                del self._new[source]

    def take(self, now: float) -> tuple[Handshake, Verdict]:
        """Remove the next handshake, and return it with its verdict. The queue must not be empty."""
        if self._started:
            return self._started.popitem(last=False)[0], Verdict.COMPUTE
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
        return handshake, Verdict.REJECT if is_late else Verdict.COMPUTE
