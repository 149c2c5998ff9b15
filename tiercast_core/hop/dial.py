"""Makes one attempt to connect to a parent.

The TCP connection must be open within `DIAL_TIMEOUT_S`. The parent then has another `DIAL_TIMEOUT_S` to respond to
the TLS handshake, or longer on a slow network.

The subscriber decides when to connect and to which parent. Like an incoming connection, a new outgoing connection
accepts only small frames until its owner calls `authenticated`.
"""

import asyncio
import socket
import ssl

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core.hop import link, resolver, tls_transport
from tiercast_core.support import tcp

ROUND_TRIPS = 4  # added to the time for a response, which allows for two lost packets on a slow line


class BusyError(errors.UnreachableError):
    """The parent is running, but rejected the connection because it is overloaded with TLS handshakes."""


def handshake_timeout_s(connected: socket.socket) -> float:
    """Return how long the peer may take to respond to the TLS handshake on this connection."""
    longest_s = max(limits.DIAL_TIMEOUT_S, limits.HANDSHAKE_S)
    return min(longest_s, limits.DIAL_TIMEOUT_S + ROUND_TRIPS * tcp.round_trip_s(connected))


async def dial(
    address: str,
    port: int,
    own: link.LocalCredentials,
    events: link.LinkEvents,
    *,
    local_address: str | None = None,
) -> link.Link:
    """Connect to a parent over TLS, and return the connection after `events.opened` has been called.

    `local_address` is the source address, which is needed if several servers share one machine. Raises
    `UnreachableError` if the connection fails, and `IdentityError` if the peer does not belong to this cluster.
    """
    connection = link.Link(events, own.peer)
    client, timeout_s = own.client, limits.DIAL_TIMEOUT_S
    try:
        async with asyncio.timeout(timeout_s):
            connected = await resolver.connect(address, port, local_address)
        timeout_s = handshake_timeout_s(connected)
        async with asyncio.timeout(max(timeout_s, limits.HANDSHAKE_S)):
            with resolver.track_handshake(connected):
                await tls_transport.start(connected, client, connection, server_side=False, response_s=timeout_s)
    except tls_transport.BusyError as error:
        raise BusyError(f"the server at {address}:{port} is too busy to accept another connection") from error
    except ssl.SSLCertVerificationError as error:
        raise errors.IdentityError(
            f"the server at {address}:{port} does not belong to this cluster: {error.verify_message}"
        ) from error
    except TimeoutError as error:
        raise errors.UnreachableError(f"{address}:{port} did not respond within {timeout_s:.1f} s") from error
    except OSError as error:
        raise errors.UnreachableError(f"{address}:{port} cannot be reached: {redaction.reason(error)}") from error
    return _raise_if_denied(connection)


async def dial_unix(path: str, events: link.LinkEvents) -> link.Link:
    """Connect to the server agent's Unix socket. Raises `UnreachableError` if the connection fails, and
    `IdentityError` if the listening process belongs to another user.
    """
    loop = asyncio.get_running_loop()
    connected = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connected.setblocking(False)
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            await loop.sock_connect(connected, path)
        peer = link.unix_peer(connected)
        connection = link.Link(events, lambda _: peer)
        await loop.create_unix_connection(lambda: connection, sock=connected)
    except (OSError, errors.IdentityError) as error:
        connected.close()
        if isinstance(error, errors.IdentityError):
            raise
        raise errors.UnreachableError(f"{path} cannot be reached: {redaction.reason(error)}") from error
    return _raise_if_denied(connection)


def _raise_if_denied(connection: link.Link) -> link.Link:
    if connection.refused is not None:
        raise connection.refused
    return connection
