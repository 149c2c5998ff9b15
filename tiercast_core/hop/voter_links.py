"""Implements the connections over which the servers of a site exchange failover reports, with which they vote on
the active instance of a program.

The connections use the port of the server agent. A connection is a stream of the service `streams.VOTES`.
The server that opened the connection sends requests, and receives one response to each request.
"""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.hop import link, streams
from tiercast_core.host import logs
from tiercast_core.propagation.failover import records

RESPONSE_S = 3.0
PROBLEMS = (OSError, EOFError, errors.TiercastError)
"""The exceptions that a failed connection raises."""
_LOG = logs.Log("servershell.failover")

Respond = Callable[[names.ServerId, bytes], Awaitable[bytes]]


async def connect(contact: records.Contact, own: link.LocalCredentials, local_address: str | None) -> streams.Stream:
    """Connect to another server that votes on failovers. On failure, raises one of the exception types in
    `PROBLEMS`.
    """
    connection = await streams.dial(contact.address, limits.PORT_SHELL, own, local_address, streams.VOTES)
    if contact.server_id not in {"", connection.peer.server_id}:
        connection.abort()
        raise errors.IdentityError(f"the server that responded at {contact.address} is not {contact.server}")
    return connection


async def exchange(connection: streams.Stream, request: bytes) -> bytes:
    """Send a request to another voter and return the response."""
    async with asyncio.timeout(RESPONSE_S):
        await connection.send(request)
        return await connection.receive()


class Listener:
    """Accepts connections from failover voters on the server agent's port."""

    def __init__(self, own: link.LocalCredentials, respond: Respond) -> None:
        self._own = own
        self._respond = respond
        self._open: set[streams.Stream] = set()
        self._closed = False

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Serve one connection until it closes. The handshake must be complete by `until`, a time on the event
        loop's clock.
        """
        try:
            connection = await streams.accept(connected, until, self._own, streams.VOTES)
        except PROBLEMS as problem:
            _LOG.debug("connection of a voter rejected", reason=redaction.reason(problem))
            return
        self._open.add(connection)
        try:
            with contextlib.suppress(*PROBLEMS):
                while not self._closed:
                    async with asyncio.timeout(streams.VOTES.silent_s):
                        request = await connection.receive()
                        await connection.send(await self._respond(connection.peer.server_id, request))
        finally:
            self._open.discard(connection)
            connection.abort()

    def close(self) -> None:
        """Close all connections from failover voters, so that the server agent does not wait for them when it
        stops.
        """
        self._closed = True
        for connection in tuple(self._open):
            connection.abort()
