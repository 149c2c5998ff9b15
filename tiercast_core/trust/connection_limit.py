"""Limits the number of unauthenticated connections. At the limit, a connection from the source address with the
most connections is evicted.

If new connections were rejected at the limit instead, one peer could lock out all others by never finishing its
handshakes.

Invariants:

- At most `room` connections are open.
- At the limit, a new connection evicts the oldest connection of the source that has the most connections. The new
  connection already counts for its own source. A source can therefore never evict a connection of a source that has
  fewer connections.
"""

import contextlib
import ipaddress
import socket
from collections import OrderedDict
from collections.abc import Callable

IPV6_PREFIX = 64  # the smallest network that providers assign to one customer


class PendingConnections:
    """Tracks and limits the unauthenticated connections of one listener."""

    def __init__(self, room: int) -> None:
        self._room = room
        self._tickets = 0
        self._by_source: dict[str, OrderedDict[int, Callable[[], object]]] = {}
        self._sources: dict[int, str] = {}
        self.pushed_out = 0
        """The number of connections that have been evicted so far."""

    def __len__(self) -> int:
        return len(self._sources)

    def register(self, source: str, give_way: Callable[[], object]) -> int:
        """Register an unauthenticated connection, and return a number (its ticket) with which `unregister` removes it.
        If the connection is evicted later, it is removed automatically, and `give_way` is called to close it.
        """
        while len(self._sources) >= self._room:
            self.evict_one(source)
        self._tickets += 1
        self._sources[self._tickets] = source
        self._by_source.setdefault(source, OrderedDict())[self._tickets] = give_way
        return self._tickets

    def unregister(self, ticket: int) -> None:
        """Stop counting a connection, because it has been authenticated or has ended. A second call with the same
        ticket has no effect.
        """
        source = self._sources.pop(ticket, None)
        if source is not None:
            connections = self._by_source[source]
            del connections[ticket]
            if not connections:
                del self._by_source[source]

    def evict_one(self, source: str) -> bool:
        """Evict one connection to make room for a new one from `source`. Return False if there is none to evict."""
        if not self._sources:
            return False
        largest = max(self._by_source.values(), key=len)
        own = self._by_source.get(source, largest)
        ticket, evict = next(iter((own if len(own) == len(largest) else largest).items()))
        self.unregister(ticket)
        self.pushed_out += 1
        evict()
        return True


def shut_down(connected: socket.socket) -> None:
    """Shut down a connection that another task is handling. That task sees the end of the stream, as if the peer
    had closed the connection.

    The task is not cancelled, because cancelling a handshake that has only just begun would leak a transport that
    nothing closes.
    """
    with contextlib.suppress(OSError):  # the peer has already closed it
        connected.shutdown(socket.SHUT_RDWR)


def client_key(address: str) -> str:
    """Return the key under which connections from an IP address are counted for per-client limits. For IPv4,
    including IPv4-mapped IPv6, the key is the address itself. For IPv6, the key is the /64 network.
    """
    try:
        parsed = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return address
    if isinstance(parsed, ipaddress.IPv4Address):
        return str(parsed)
    if parsed.ipv4_mapped is not None:
        return str(parsed.ipv4_mapped)
    return str(ipaddress.ip_network((parsed, IPV6_PREFIX), strict=False))
