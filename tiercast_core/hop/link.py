"""Implements one connection between a parent and a child, over TLS or a Unix socket. The connection sends and
receives frames, and its buffers have size limits.

A `Link` does not interpret frames and does not know which end is the parent. It calls its `LinkEvents` from the
event loop, so those callbacks must not block.

Invariants, which hold whatever the peer sends:

- The connection ends with exactly one `closed` call and one reason.
- The connection holds at most one frame and one write buffer in memory.
- Nothing is received after `close`.
"""

import asyncio
import asyncio.sslproto
import itertools
import os
import socket
import ssl
import struct
import typing
from collections import deque
from collections.abc import Callable, Iterable
from typing import Protocol

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.host import logs
from tiercast_core.propagation.protocol import messages, packing, wire
from tiercast_core.support import connection_errors, rate_limit
from tiercast_core.trust import peers

# asyncio gives each of its own TLS connections, such as those of joining machines, a read buffer of 256 KiB.
asyncio.sslproto.SSLProtocol.max_size = 32 * 1024

CLOSE_S = 2.0  # how long written data may still be sent; then a peer that does not read is disconnected
PACE = rate_limit.RateLimit(limits.FRAMES_AT_ONCE, 1 / limits.FRAMES_PER_S)
REST_S = 0.25  # often enough for heartbeats
WRITE_HIGH_BYTES = (
    64 * 1024
)  # above this `drained` waits, until a quarter is left: a chunk of a body (256 KiB) counts as sent only after that
BULK = (messages.Ask, messages.Answer)
BULK_BYTES = 2 * limits.ASK_BYTES  # the largest request and its answer at once; above it the peer is too slow
SMALL_BULK_BYTES = limits.WRITE_BUFFER_BYTES  # over a link without documents
PACKED_BYTES = 16 * 1024  # a larger offer mostly consists of a body that is already compressed
UNPACKED_BYTES = 2048  # for the rate limit, so many decompressed bytes count as one more frame
FRAME_OVERHEAD_BYTES = 64  # Python's overhead per queued frame, which would otherwise make small ones free

_UCRED = struct.Struct("3i")  # pid, uid, gid
_ROOT_UID = 0

_LOG = logs.Log("hop")
_IDS = itertools.count(1)


class UnixPeer(msgspec.Struct, frozen=True):
    """The process that connected to a Unix socket, as the kernel reports it."""

    uid: int
    pid: int

    def __str__(self) -> str:
        return f"process {self.pid}"


Peer = peers.PeerIdentity | UnixPeer


class LocalCredentials(Protocol):
    """The TLS credentials of the local end of a connection. `credentials.Credentials` implements this protocol."""

    @property
    def server_context(self) -> ssl.SSLContext: ...

    @property
    def client(self) -> ssl.SSLContext: ...

    @property
    def revoked(self) -> frozenset[names.ServerId]: ...

    def peer(self, transport: asyncio.BaseTransport) -> peers.PeerIdentity:
        """Return the peer's identity after a completed handshake. Raises `IdentityError` if the peer's
        certificate is not trusted.
        """
        ...

    def counts(self, peer: peers.PeerIdentity) -> bool:
        """Return whether the CA that issued the peer's certificate is still trusted."""
        ...

    def watch(self, on_change: Callable[[], None]) -> None:
        """Register `on_change` to be called whenever a CA is retired. `unwatch_ca_retirement` removes the callback."""

    def unwatch_ca_retirement(self, on_change: Callable[[], None]) -> None: ...


def unix_peer(connected: socket.socket) -> UnixPeer:
    """Return the peer of a Unix socket. Raises `IdentityError` unless the peer runs as this user or as root."""
    pid, uid, _gid = _UCRED.unpack(connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
    if uid not in {os.geteuid(), _ROOT_UID}:
        raise errors.IdentityError(
            f"the process at the other end of the socket belongs to another user: uid {uid} "
            f"(expected {os.geteuid()} or root)"
        )
    return UnixPeer(uid, pid)


class LinkEvents(Protocol):
    """The callbacks of a connection, in the order in which they are called."""

    def opened(self, link: Link) -> None:
        """Handle a new connection. This is called after the peer has been authenticated and before any frame is
        delivered.
        """

    def received(self, link: Link, frame: messages.AnyFrame) -> None: ...

    def closed(self, link: Link, reason: str) -> None:
        """Handle the end of a connection. This is called exactly once for every opened connection, whichever side
        closed it.
        """


class AckBatcher(Protocol):
    """A batch that collects the acks and heartbeats of many connections."""

    def add(self, link_id: names.LinkId, data: bytes) -> bool:
        """Add `data` to the batch if it is exactly one ack or one plain heartbeat. Return whether the data was
        added.

        A plain heartbeat is a `Heartbeat` frame without a signed coordinator heartbeat in it. `data` must be
        shorter than `wire.SMALL_BYTES`.
        """
        ...

    def end(self) -> None:
        """Handle all batched acks and heartbeats now. Call this before handling any other input, so that the order
        of arrival is preserved.
        """


class Counters:
    """The numbers of frames and bytes sent and received."""

    __slots__ = ("bytes_in", "bytes_out", "frames_in", "frames_out", "frames_skipped")

    def __init__(self) -> None:
        self.frames_skipped = 0
        """The number of frames skipped because only newer versions know their kind."""
        self.frames_in = self.frames_out = self.bytes_in = self.bytes_out = 0


class Link(asyncio.Protocol):
    """A connection between a parent and a child that carries frames. It starts to operate when the handshake is
    complete.
    """

    listener_kind = connection_errors.Listener.HOP

    __slots__ = (
        "_abort_timer",
        "_buffer",
        "_bulk",
        "_bulk_bytes",
        "_bulk_limit_bytes",
        "_drained",
        "_events",
        "_frames",
        "_free",
        "_known",
        "_limit_bytes",
        "_loop",
        "_lost",
        "_paced",
        "_packer",
        "_progress",
        "_reason",
        "_recognise",
        "_resting",
        "_shared",
        "_taken",
        "_transport",
        "_unpacker",
        "acks",
        "counters",
        "id",
        "local",
        "open",
        "peer",
        "piling",
        "refused",
        "write",
    )  # fmt: skip

    peer: Peer
    """The authenticated peer. It is set before `opened` is called."""

    def __init__(self, events: LinkEvents, recognise: Callable[[asyncio.BaseTransport], Peer]) -> None:
        """Create the connection. `recognise` returns the peer's identity, or raises `IdentityError`."""
        self.id = names.LinkId(next(_IDS))
        self.local = False
        """Whether both ends are on this machine. The value is set when `opened` is called."""
        self.counters = Counters()
        """This connection's traffic, excluding frames that were batched in `acks` or sent by `send_to_all`."""
        self.refused: errors.IdentityError | None = None
        self._events = events
        self._recognise = recognise
        self._buffer = bytearray()
        self._bulk: deque[bytes] = deque()
        self._bulk_bytes = 0
        self._limit_bytes = limits.FRAME_BYTES_UNAUTHENTICATED
        self._bulk_limit_bytes = SMALL_BULK_BYTES
        self._reason: str | None = None
        self.open = True
        """True until either side closes the connection."""
        self._loop = asyncio.get_running_loop()
        self._known = self._loop.create_future()
        self._lost = self._loop.create_future()
        self._drained = asyncio.Event()
        self._drained.set()
        self.piling = False
        """Whether the write buffer exceeds `WRITE_HIGH_BYTES`. The buffer's size limit is checked only while this
        is true.
        """
        self._abort_timer: asyncio.TimerHandle | None = None
        self._paced = True
        self._packer: packing.Packer | None = None
        self._unpacker: packing.Unpacker | None = None
        self._progress = (0, 0)
        """The numbers of received frames and bytes at the last call of `is_receiving`."""
        self._shared: list[bytes] = []
        self._resting = False
        self._frames = rate_limit.Bucket(PACE, self._loop.time())
        self._taken, self._free = 0, limits.FRAMES_AT_ONCE - 1
        """`_taken` is the number of frames received since the last rate-limit check. `_free` is how many frames
        may arrive before the next check.
        """
        self.acks: AckBatcher | None = None
        """The batch in which this connection's acks are collected, if any."""
        self._transport: asyncio.Transport
        self.write: Callable[[bytes], None]
        """A function that writes an encoded frame without any checks. Unless the connection compresses its frames,
        this is the transport's own `write` method.
        """

    def __repr__(self) -> str:
        return f"Link({self.id})"

    @property
    def transport(self) -> asyncio.BaseTransport:
        return self._transport

    @property
    def unsent_bytes(self) -> int:
        """Return the number of bytes that were written but not yet passed to the kernel."""
        return self._transport.get_write_buffer_size() if self.open else 0

    def is_receiving(self) -> bool:
        """Return whether a frame is arriving slowly. That is the case if bytes have arrived since the last call,
        but have not completed a frame.
        """
        frames, size_bytes = self._progress
        self._progress = (self.counters.frames_in, self.counters.bytes_in)
        return bool(self._buffer) and self.counters.frames_in == frames and self.counters.bytes_in > size_bytes

    def authenticated(self, *, documents: bool = False) -> None:
        """Mark the peer as authorized, which allows the peer to send large frames.

        Set `documents` for a peer that forwards the requests of many users, such as a web role. Such a peer may
        send whole documents. Its connection has no rate limit, because the requests are rate-limited per account
        instead. Every other connection has its own rate limit.
        """
        self._limit_bytes = limits.FRAME_BYTES
        if documents:
            self._bulk_limit_bytes = BULK_BYTES
            self._paced = False
        if not self._known.done():
            self._known.set_result(None)

    def send(self, frame: messages.AnyFrame) -> None:
        """Send one frame. If the connection is closed, the frame is silently dropped, because the `closed` callback
        already notifies the owner.
        """
        if self.open:
            self.send_encoded(wire.encode(frame), bulk=isinstance(frame, BULK))

    def send_encoded(self, data: bytes, *, bulk: bool = False) -> None:
        """Send a frame that `wire.encode` has encoded. The same bytes may be sent on many connections.

        If `bulk` is set, the frame waits in a separate queue while the write buffer is full, so that sending a
        whole document does not delay heartbeats. Bulk frames keep their order. Those that are still waiting when
        the connection closes are lost.
        """
        if not self.open:
            return
        if not bulk:
            counters = self.counters
            counters.frames_out += 1
            counters.bytes_out += len(data)
            self._transport.write(data)
            if self.piling and self._transport.get_write_buffer_size() > limits.WRITE_BUFFER_BYTES:
                self.drop("slow")
            return
        self._bulk.append(data)
        self._bulk_bytes += len(data) + FRAME_OVERHEAD_BYTES
        self._write_bulk()
        if self._bulk_bytes > self._bulk_limit_bytes:
            self.drop("slow")

    def send_packed(self, data: bytes) -> None:
        """Compress an encoded frame and send it. This method may be used only if the peer supports the newest
        protocol version.
        """
        self._packer = self._packer or packing.Packer()
        self.send_encoded(self._packer.pack(data))

    def send_shared(self, data: bytes) -> None:
        """Like `send_packed`, but send all such frames of one iteration of the event loop in one write."""
        if not self._shared:
            self._loop.call_soon(self._flush_batched)
        self._shared.append(data)

    def _flush_batched(self) -> None:
        frames, self._shared = self._shared, []
        packer = self._packer = self._packer or packing.Packer()
        self.counters.frames_out += len(frames) - 1
        self.send_encoded(b"".join(map(packer.pack, frames)))

    async def drained(self) -> None:
        """Wait until the write buffer has space or the connection has closed."""
        await self._drained.wait()

    def close(self, reason: str) -> None:
        """Close the connection once the buffered data has been sent, but wait at most `CLOSE_S`. If the connection
        is closed more than once, only the first `reason` is reported.
        """
        if self.open:
            self.open, self._reason = False, reason
            self._transport.close()
            self._abort_timer = self._loop.call_later(CLOSE_S, self._transport.abort)

    def drop(self, reason: str) -> None:
        """Close the connection immediately and discard unsent data."""
        if self.open:
            self.open, self._reason = False, reason
            self._transport.abort()

    async def known(self) -> None:
        """Wait until the peer is authorized or the connection has closed."""
        await asyncio.shield(self._known)

    async def lost(self) -> None:
        """Wait until the connection has closed and the owner's `closed` callback has run."""
        await asyncio.shield(self._lost)

    # Called by asyncio.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = typing.cast("asyncio.Transport", transport)
        self._transport.set_write_buffer_limits(high=WRITE_HIGH_BYTES)
        self.write = self._transport.write
        try:
            self.peer = self._recognise(transport)
        except errors.IdentityError as error:
            self.refused = error
            self.drop(error.message)
            return
        self.local = _is_local(transport)
        self._events.opened(self)

    def data_received(self, data: bytes) -> None:
        acks = self.acks
        if acks is not None:
            if len(data) < wire.SMALL_BYTES and self.open and not self._buffer and not self._resting:
                if acks.add(self.id, data):
                    self._taken += 1
                    if self._taken > self._free:
                        self._pace()
                    return
                if ack_frames := wire.split_ack_frames(data):  # a server that gets from `accepted` to `ready` quickly
                    for ack_frame in ack_frames:
                        self.data_received(ack_frame)
                    return
            acks.end()
        self.take(data)

    def take(self, data: bytes) -> None:
        """Process bytes from the peer, and pass each complete frame to the `received` callback."""
        if not self.open:
            return
        self.counters.bytes_in += len(data)
        try:
            if not self._buffer and not self._resting and (payload := wire.single_payload(data, self._limit_bytes)):
                self._take_frame(payload)  # the usual case
            else:
                self._buffer += data
                self._take_frames()
        except errors.ProtocolError as error:
            self._close_on_protocol_error(error)

    def _close_on_protocol_error(self, error: errors.ProtocolError) -> None:
        _LOG.warning(
            "closing a connection after a protocol error",
            link=self.id,
            peer=_peer_name(self.peer),
            reason=error.message,
        )
        self.drop(f"protocol error: {error.message}")

    def connection_lost(self, exc: Exception | None) -> None:
        if self.acks is not None:
            self.acks.end()
        if self._abort_timer is not None:
            self._abort_timer.cancel()
        self.open = False
        if self._reason is None:
            self._reason = f"lost: {redaction.reason(exc)}" if exc is not None else "closed by the peer"
        self._buffer.clear()
        self._bulk.clear()
        self.write = self._transport.write  # a cycle would keep the compression streams in memory
        self._drained.set()
        if not self._known.done():
            self._known.set_result(None)
        self._lost.set_result(None)
        if self.refused is None:
            self._events.closed(self, self._reason)

    def pause_writing(self) -> None:
        self.piling = True
        self._drained.clear()

    def resume_writing(self) -> None:
        self.piling = False
        self._drained.set()
        self._write_bulk()

    def _write_bulk(self) -> None:
        while self._bulk and self._drained.is_set() and self.open:
            data = self._bulk.popleft()
            self._bulk_bytes -= len(data) + FRAME_OVERHEAD_BYTES
            self.send_encoded(data)

    def _take_frames(self) -> None:
        offset = 0
        while self.open and not self._resting and (size := self._next_frame_size(offset)) is not None:
            start = offset + wire.HEADER_BYTES
            offset = start + size
            with memoryview(self._buffer)[start:offset] as payload:
                self._take_frame(payload)
        del self._buffer[:offset]

    def _take_frame(self, payload: bytes | memoryview) -> None:
        self.counters.frames_in += 1
        if payload and payload[0] == packing.MARK:
            payload = self._unpack(bytes(payload))
        try:
            frame = wire.decode(payload)
        except wire.UnknownFrameError as unknown:
            self._skip(unknown)
        else:
            if type(frame) is messages.Heartbeat:  # the next check may be a whole heartbeat interval away
                self._progress = (self.counters.frames_in, self.counters.bytes_in)
            self._events.received(self, frame)
        self._taken += 1
        if self._taken > self._free:
            self._pace()

    def _unpack(self, payload: bytes) -> bytes:
        """Decompress the payload of a frame. Once a peer has sent a compressed frame, this end also compresses the
        frames that it sends to that peer.
        """
        if self._unpacker is None:
            self._unpacker = packing.Unpacker()
            if self._packer is None:
                self._packer, self.write = packing.Packer(packing.SMALL_WINDOW_BITS), self._write_packed
        payload = self._unpacker.unpack(payload, self._limit_bytes)
        self._taken += len(payload) // UNPACKED_BYTES
        return payload

    def _write_packed(self, data: bytes) -> None:
        assert self._packer is not None
        self._transport.write(self._packer.pack(data) if len(data) <= PACKED_BYTES else data)

    def _skip(self, unknown: wire.UnknownFrameError) -> None:
        self.counters.frames_skipped += 1
        if self.counters.frames_skipped == 1:
            _LOG.info("skipped an unknown frame", link=self.id, peer=_peer_name(self.peer), reason=unknown.message)

    def _pace(self) -> None:
        """Pause reading from a peer that exceeds its rate limit. The peer's send buffers then fill up, and other
        connections are unaffected.
        """
        self._frames.spent += self._taken
        self._frames.refill(self._loop.time())
        self._taken, self._free = 0, int(limits.FRAMES_AT_ONCE - 1 - self._frames.spent)
        if self._frames.wait_s > 0 and self._paced and self.open:
            self._resting = True
            self._transport.pause_reading()
            self._loop.call_later(REST_S, self._resume_after_pause)

    def _resume_after_pause(self) -> None:
        self._resting = False
        if self.open:
            self._pace()
            if not self._resting:
                self.take(b"")
        if self.open and not self._resting:
            self._transport.resume_reading()

    def _next_frame_size(self, start: int) -> int | None:
        """Return the size of the frame at offset `start` of the receive buffer, or None if the frame is incomplete.
        If the header announces an oversized frame, raise `ProtocolError` without waiting for the rest.
        """
        available_bytes = len(self._buffer) - start - wire.HEADER_BYTES
        if available_bytes < 0:
            return None
        size = int.from_bytes(self._buffer[start : start + wire.HEADER_BYTES], "big")
        if size > self._limit_bytes:
            raise errors.ProtocolError(
                f"the peer sent a frame that is too large: {size} bytes (limit {self._limit_bytes})"
            )
        return size if available_bytes >= size else None


def _is_local(transport: asyncio.BaseTransport) -> bool:
    """Return whether both ends of a connection are on this machine. That is the case for a Unix socket, for two
    equal addresses, and for two loopback addresses.
    """
    local_end, remote_end = transport.get_extra_info("sockname"), transport.get_extra_info("peername")
    if not isinstance(local_end, tuple) or not isinstance(remote_end, tuple):
        return True
    return bool(local_end[0] == remote_end[0]) or all(str(end[0]).startswith("127.") for end in (local_end, remote_end))


def send_to_all(links: Iterable[Link | None], data: bytes) -> int:
    """Send an encoded frame on every open connection in `links`, and return the number of those connections.

    Unlike `Link.send_encoded`, this function does not update the connections' traffic counters.
    """
    sent = 0
    for connection in links:
        if connection is not None and connection.open:
            sent += 1
            connection.write(data)
            if connection.piling and connection.unsent_bytes > limits.WRITE_BUFFER_BYTES:
                connection.drop("slow")
    return sent


def _peer_name(peer: Peer) -> str:
    return peer.server_id if isinstance(peer, peers.PeerIdentity) else str(peer)
