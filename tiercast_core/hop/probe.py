"""Checks that one server can reach a port on another server, before anything depends on that port.

The server that is going to use the port accepts TLS handshakes on the port and then closes each connection. The
checking server completes a handshake and verifies the identity of the server that responded. Only certificates are
exchanged.
"""

import asyncio
import contextlib

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.hop import link
from tiercast_core.support import dns_names


class Listener:
    """Responds to connectivity checks by accepting TLS handshakes on one address and port, until `close` is called."""

    def __init__(self, server: asyncio.Server) -> None:
        self._server = server

    def close(self) -> None:
        self._server.close()


async def listen(address: str, port: int, own: link.LocalCredentials) -> Listener:
    """Listen for connectivity checks. Raises `UnreachableError` if the port is in use or the address is not
    local.
    """

    async def attend(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()

    try:
        return Listener(
            await asyncio.start_server(
                attend,
                dns_names.listening_address(address),
                port,
                ssl=own.server_context,
                ssl_handshake_timeout=limits.HELLO_S,
            )
        )
    except OSError as error:
        raise errors.UnreachableError(f"cannot listen on {address}:{port}: {redaction.reason(error)}") from error


async def check_reachable(
    place: tuple[str, int],
    own: link.LocalCredentials,
    wanted: names.ServerId,
    local_address: str | None = None,
) -> None:
    """Check that the server with the id `wanted` responds at `place`, an address and port. Raises
    `UnreachableError` if nothing responds, and `IdentityError` if a different server responds.
    """
    source = None if local_address is None else (local_address, 0)
    try:
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            _reader, writer = await asyncio.open_connection(
                *place, ssl=own.client, server_hostname="", local_addr=source
            )
    except (OSError, TimeoutError) as error:
        raise errors.UnreachableError(f"{place[0]}:{place[1]} does not respond: {redaction.reason(error)}") from error
    try:
        peer = own.peer(writer.transport)
    finally:
        writer.transport.abort()
    if peer.server_id != wanted:
        raise errors.IdentityError(
            f"a different server responded at {place[0]}:{place[1]}: its id is {peer.server_id} (expected {wanted})"
        )
