"""Makes one attempt to connect to a parent. The TCP connection must be open within `DIAL_TIMEOUT_S`. The parent
then has the same time to respond to the TLS handshake, and more on a slow network.

The subscriber decides when to try and which parent to dial. Like an incoming connection, the new one accepts only
small frames until its owner calls `authenticated`.
"""

import asyncio
import socket
import ssl

from coordinator import errors, limits
from coordinator.hop import link, tls_transport
from coordinator.support import redaction, tcp

ROUND_TRIPS = 4  # added to the time for a response, which allows for two lost packets on a slow line


class BusyError(errors.UnreachableError):
    """The parent is running, but it has too many handshakes to compute."""


async def dial(
    address: str,
    port: int,
    own: link.Own,
    events: link.LinkEvents,
    *,
    local_address: str | None = None,
) -> link.Link:
    """Connect over TLS, and return after `events.opened` has been called.

    `local_address` is the source address, for servers that share one machine. Raises `UnreachableError`, or
    `IdentityError` if the peer does not belong to this cluster.
    """
    made = link.Link(events, own.peer)
    client, timeout_s = own.client, limits.DIAL_TIMEOUT_S
    try:
        async with asyncio.timeout(timeout_s):
            connected = await tcp.connect(address, port, local_address)
        longest_s = max(timeout_s, limits.HANDSHAKE_S)
        timeout_s = min(longest_s, timeout_s + ROUND_TRIPS * tcp.round_trip_s(connected))
        async with asyncio.timeout(longest_s):
            await tls_transport.start(connected, client, made, server_side=False, response_s=timeout_s)
    except tls_transport.BusyError as wrong:
        raise BusyError(f"{address}:{port} is busy with other connections") from wrong
    except ssl.SSLCertVerificationError as wrong:
        raise errors.IdentityError(
            f"{address}:{port} does not belong to this cluster: {wrong.verify_message}"
        ) from wrong
    except TimeoutError as wrong:
        raise errors.UnreachableError(f"{address}:{port} did not respond within {timeout_s:.1f} s") from wrong
    except OSError as wrong:
        raise errors.UnreachableError(
            f"{address}:{port} cannot be reached: {redaction.reason(wrong)}"
        ) from wrong
    return _accepted(made)


async def dial_unix(path: str, events: link.LinkEvents) -> link.Link:
    """Connect to the server agent's Unix socket. Raises `UnreachableError`, or `IdentityError` if another user
    owns it.
    """
    loop = asyncio.get_running_loop()
    connected = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        connected.setblocking(False)
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            await loop.sock_connect(connected, path)
        peer = link.unix_peer(connected)
        made = link.Link(events, lambda _: peer)
        await loop.create_unix_connection(lambda: made, sock=connected)
    except (OSError, errors.IdentityError) as wrong:
        connected.close()
        if isinstance(wrong, errors.IdentityError):
            raise
        raise errors.UnreachableError(f"{path} cannot be reached: {redaction.reason(wrong)}") from wrong
    return _accepted(made)


def _accepted(made: link.Link) -> link.Link:
    if made.refused is not None:
        raise made.refused
    return made
