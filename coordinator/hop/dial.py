"""Makes one attempt to connect to a parent. The attempt succeeds or fails within `DIAL_TIMEOUT_S`.

The subscriber decides when to try and which parent to dial. Like an incoming connection, the new one accepts only
small frames until its owner calls `authenticated`.
"""

import asyncio
import socket
import ssl

from coordinator import errors, limits
from coordinator.hop import link, tls_transport
from coordinator.support import redaction, tcp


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
    client = own.client
    try:
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            connected = await tcp.connect(address, port, local_address)
            await tls_transport.start(connected, client, made, server_side=False)
    except ssl.SSLCertVerificationError as wrong:
        raise errors.IdentityError(
            f"{address}:{port} does not belong to this cluster: {wrong.verify_message}"
        ) from wrong
    except TimeoutError as wrong:
        raise errors.UnreachableError(
            f"{address}:{port} did not respond within {limits.DIAL_TIMEOUT_S} s"
        ) from wrong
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
