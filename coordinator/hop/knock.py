"""Tries whether one server reaches a port of another before anything depends on it.

The one that will listen there answers handshakes and closes; the other one shakes hands and looks who it is. Law: nothing
but certificates is exchanged.
"""

import asyncio
import contextlib

from coordinator import errors, limits, names
from coordinator.hop import link
from coordinator.support import redaction


class Listener:
    """Answers handshakes at one place until it is closed."""

    def __init__(self, server: asyncio.Server) -> None:
        self._server = server

    def close(self) -> None:
        self._server.close()


async def listen(address: str, port: int, own: link.Own) -> Listener:
    """Raises `UnreachableError` where the place is taken or is none of this machine."""

    async def attend(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()

    try:
        return Listener(
            await asyncio.start_server(
                attend, address, port, ssl=own.server, ssl_handshake_timeout=limits.HELLO_S
            )
        )
    except OSError as wrong:
        raise errors.UnreachableError(
            f"cannot listen at {address}:{port}: {redaction.reason(wrong)}"
        ) from wrong


async def knock(
    place: tuple[str, int], own: link.Own, wanted: names.ServerId, local_address: str | None = None
) -> None:
    """Raises `UnreachableError`, `IdentityError` where another server answers."""
    source = None if local_address is None else (local_address, 0)
    try:
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            _reader, writer = await asyncio.open_connection(
                *place, ssl=own.client, server_hostname="", local_addr=source
            )
    except (OSError, TimeoutError) as wrong:
        raise errors.UnreachableError(
            f"{place[0]}:{place[1]} does not answer: {redaction.reason(wrong)}"
        ) from wrong
    try:
        peer = own.peer(writer.transport)
    finally:
        writer.transport.abort()
    if peer.server_id != wanted:
        raise errors.IdentityError(f"another server answers at {place[0]}:{place[1]}")
