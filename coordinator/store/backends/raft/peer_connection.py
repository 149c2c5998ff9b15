"""Receives data on an incoming connection from another Raft member or from an unknown peer. Nothing is sent on an
incoming connection.

The module makes no Raft decisions. Large messages are decrypted directly into their final buffer, because copying
costs more than decrypting.

Invariants:

- Within `limits.HELLO_S`, a peer must send a greeting that matches its certificate.
- Malformed data closes the connection and has no other effect.
"""

import asyncio
import ssl
import struct
from typing import Final, Protocol, cast

import msgspec

from coordinator.store.backends.raft import messages
from tiercast import errors
from tiercast.common import limits
from tiercast_core.support import connection_errors

FRAGMENT_BYTES: Final = 256 * 1024
MESSAGE_BYTES: Final = (
    limits.STORE_TXN_BYTES + 8 * 1024 * 1024
)  # one transaction with its keys, or a batch of small ones
HEAD: Final = struct.Struct("<IB")  # length, flags
LAST: Final = 1
BULK: Final = 2
STAGE_BYTES: Final = 64 * 1024  # many small messages are read at once
_FRAME: msgspec.msgpack.Decoder[messages.Frame] = msgspec.msgpack.Decoder(messages.Frame)
_PEER_ERRORS = (errors.TiercastError, msgspec.MsgspecError)


class Host(Protocol):
    """The callbacks of the transport that owns the connections. They must not block."""

    def admit(self, connection: IncomingConnection) -> bool:
        """Register a new incoming connection, and return whether it is within the connection limit."""
        ...

    def identify(self, certificate: bytes | None) -> str:
        """Return the member to which a certificate belongs. Raises `IdentityError` if it belongs to no member."""
        ...

    def on_greeting(self, sender: str, greeting: bytes) -> None:
        """Handle the peer's first message. Raises `IdentityError` if the greeting does not match the certificate,
        and `MsgspecError` if it is malformed.
        """
        ...

    def on_frame(self, sender: str, frame: messages.Frame) -> None: ...

    def on_closed(self, connection: IncomingConnection, sender: str | None) -> None:
        """Handle the closing of an incoming connection. `sender` is the peer's member id, or None if the peer had
        not identified itself yet.
        """
        ...


class IncomingConnection(asyncio.BufferedProtocol):
    """One incoming connection, from its handshake until it closes."""

    listener_kind = connection_errors.Listener.RAFT

    def __init__(self, host: Host) -> None:
        self._host = host
        self._transport: asyncio.Transport
        self._peer = ""
        self.sender: str | None = None
        """The member at the other end, once its greeting has been accepted."""
        self._timer: asyncio.TimerHandle | None = None
        self._stage = memoryview(bytearray(STAGE_BYTES))
        self._staged = 0
        self._body: memoryview | None = None
        """The buffer for a fragment that is too large for the staging buffer. `_filled` counts the bytes received
        into it.
        """
        self._filled = 0
        self._flags = 0
        self._parts: dict[int, list[bytes | memoryview]] = {0: [], BULK: []}
        self._sizes = {0: 0, BULK: 0}

    def abort(self) -> None:
        self._transport.abort()

    # Callbacks from the event loop.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._timer = asyncio.get_running_loop().call_later(limits.HELLO_S, self.abort)
        if not self._host.admit(self):
            self.abort()
            return
        self.verify_peer()

    def verify_peer(self) -> None:
        """Close the connection if the peer's certificate no longer belongs to a member."""
        if self._transport.is_closing():
            return
        tls: ssl.SSLObject = self._transport.get_extra_info("ssl_object")
        try:
            peer = self._host.identify(tls.getpeercert(binary_form=True))
        except _PEER_ERRORS:
            self.abort()
            return
        if self._peer and peer != self._peer:
            self.abort()
        self._peer = peer

    def connection_lost(self, _problem: Exception | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._host.on_closed(self, self.sender)

    def get_buffer(self, _sizehint: int) -> memoryview:
        return self._stage[self._staged :] if self._body is None else self._body[self._filled :]

    def buffer_updated(self, size_bytes: int) -> None:
        if self._transport.is_closing():
            return
        try:
            if self._body is None:
                self._staged += size_bytes
                self._process_buffer()
                return
            self._filled += size_bytes
            if self._filled == len(self._body):
                body, self._body = self._body, None
                self._on_fragment(self._flags, body)
        except _PEER_ERRORS:
            self.abort()  # a member reconnects; an unknown peer is dropped

    # Fragments and messages.

    def _process_buffer(self) -> None:
        """Process the complete message fragments in the connection's receive buffer. If an incomplete fragment is
        too large for that buffer, move the fragment to a buffer of its own.
        """
        position = 0
        while self._staged - position >= HEAD.size and not self._transport.is_closing():
            size, flags = HEAD.unpack_from(self._stage, position)
            limit = limits.FRAME_BYTES_UNAUTHENTICATED if self.sender is None else FRAGMENT_BYTES
            if size > limit:
                raise errors.ProtocolError(f"a frame from the peer is too large: {size} bytes (limit {limit})")
            begin, end = position + HEAD.size, position + HEAD.size + size
            if end <= self._staged:
                self._on_fragment(flags, bytes(self._stage[begin:end]))
                position = end
            elif HEAD.size + size > STAGE_BYTES:
                self._body, self._flags = memoryview(bytearray(size)), flags
                self._filled = self._staged - begin
                self._body[: self._filled] = self._stage[begin : self._staged]
                self._staged = 0
                return
            else:
                break
        if left := self._staged - position:
            self._stage[:left] = bytes(self._stage[position : self._staged])
        self._staged = left

    def _on_fragment(self, flags: int, data: bytes | memoryview) -> None:
        if self.sender is None:
            self._on_greeting(bytes(data))
            return
        lane = flags & BULK
        if flags & LAST and not self._parts[lane]:
            self._host.on_frame(self.sender, _FRAME.decode(data))
            return
        self._parts[lane].append(data)
        self._sizes[lane] += len(data)
        if self._sizes[lane] > MESSAGE_BYTES:
            raise errors.ProtocolError(f"a message from the peer is too large (limit {MESSAGE_BYTES} bytes)")
        if flags & LAST:
            parts = self._parts[lane]
            self._parts[lane], self._sizes[lane] = [], 0
            self._host.on_frame(self.sender, _FRAME.decode(b"".join(parts)))

    def _on_greeting(self, data: bytes) -> None:
        self._host.on_greeting(self._peer, data)
        self.sender = self._peer
        if self._timer is not None:
            self._timer.cancel()
