"""Carries a server's services to a peer, as the continuation of a connection of `peer_replicas`.

The watching server sends a `peer_replicas.WatchRequest`. The other server then sends a `Report` at once and after each
change, in pieces that end with an empty message. An empty message on its own is a heartbeat. The watching server
responds to both with an empty message, so that each end notices the other's silence.
"""

import msgspec

from nodeagent.servershell.restarts import peer_replicas
from tiercast import errors
from tiercast.api import service_messages
from tiercast_core.hop import streams

REPORT_BYTES = 4 * 1024 * 1024  # more than 10,000 services of one server


class Report(msgspec.Struct, frozen=True, array_like=True):
    """The services of one server."""

    server: str
    """The sender's name, because its address may have belonged to another server in the recipient's revision."""
    services: tuple[service_messages.Service, ...]


async def send(stream: streams.Stream, report: Report | None) -> None:
    """Send a report, or a heartbeat for None, and wait for the peer's confirmation."""
    data = b"" if report is None else msgspec.msgpack.encode(report)
    for offset in range(0, len(data) + peer_replicas.PIECE_BYTES, peer_replicas.PIECE_BYTES):
        await stream.send(data[offset : offset + peer_replicas.PIECE_BYTES])
    await stream.receive()


async def receive(stream: streams.Stream) -> Report | None:
    """Return the next report, or None for a heartbeat. Raises one of `peer_replicas.PROBLEMS` on failure."""
    data = bytearray()
    while piece := await stream.receive():
        data += piece
        if len(data) > REPORT_BYTES:
            raise errors.ProtocolError(f"a report of services is too large (limit {REPORT_BYTES} bytes)")
    await stream.send(b"")
    return msgspec.msgpack.decode(data, type=Report) if data else None
