"""Listens for connections from the other Raft members. Each TLS handshake uses the current certificate and CAs.

The module does not use asyncio's server, because that server cannot change its TLS context and does not count
connections during their handshake.

Invariants:

- At most `MAX_HANDSHAKES` handshakes are pending, and no handshake lasts longer than `HELLO_S`.
- No number of unknown peers can lock out a member, provided that few connections come from the member's own
  address.
"""

import asyncio
import contextlib
import functools
import socket
import ssl
from collections.abc import Callable
from typing import Final

from coordinator.store.backends import silence
from tiercast.common import limits
from tiercast_core.support import connection_errors, dns_names, tcp
from tiercast_core.trust import connection_limit

MAX_HANDSHAKES: Final = 64  # enough for a few attempts by each of four other members, and for unknown peers


class Listener:
    """The listener of one member. Create it inside the running event loop."""

    def __init__(
        self,
        address: tuple[str, int],
        context: Callable[[], ssl.SSLContext],
        protocol_factory: Callable[[], asyncio.BaseProtocol],
    ) -> None:
        """Start listening. `protocol_factory` creates the protocol for each connection. Raises `OSError` if the address
        is not available.
        """
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        address = dns_names.listening_address(address[0]), address[1]
        self._listener = socket.create_server(address, family=family, backlog=limits.LISTEN_BACKLOG)
        self._context = context
        self._protocol_factory = protocol_factory
        self._pending_connections = connection_limit.PendingConnections(MAX_HANDSHAKES)
        self._loop = asyncio.get_running_loop()
        self._handshakes: dict[asyncio.Task[None], socket.socket] = {}
        self._acceptor = tcp.Acceptor(self._listener, self._accept)

    async def close(self) -> None:
        """Stop accepting connections, and abort the pending handshakes."""
        self._acceptor.close()
        for connected in self._handshakes.values():
            connection_limit.shut_down(connected)
        await asyncio.gather(*self._handshakes, return_exceptions=True)
        self._listener.close()

    def _accept(self, connected: socket.socket, address: str) -> None:
        with contextlib.suppress(OSError):  # it is closed already
            silence.set_dead_peer_timeout(connected)
        task = self._loop.create_task(self._handshake(connected))
        evict = functools.partial(connection_limit.shut_down, connected)
        ticket = self._pending_connections.register(connection_limit.client_key(address), evict)
        self._handshakes[task] = connected
        task.add_done_callback(functools.partial(self._on_task_done, ticket))

    def _on_task_done(self, ticket: int, task: asyncio.Task[None]) -> None:
        self._pending_connections.unregister(ticket)
        del self._handshakes[task]
        connection_errors.report_task(connection_errors.Listener.RAFT, task)

    async def _handshake(self, connected: socket.socket) -> None:
        try:
            await self._loop.connect_accepted_socket(
                self._protocol_factory, connected, ssl=self._context(), ssl_handshake_timeout=limits.HELLO_S
            )
        except OSError:  # handshake timeout, while the peer is still unauthenticated
            with contextlib.suppress(OSError):
                connected.close()
        except Exception:
            connected.close()
            raise
