"""Implements the subset of gRPC over HTTP/2 (RFC 9113) that a minimal etcd client needs.

The client opens its flow-control windows to the maximum once, so that it sends no window updates during a run. It
respects the server's windows. It sends headers as literals and never decodes the headers that it receives.
"""

import asyncio
import struct
from collections import defaultdict, deque
from collections.abc import Iterator
from typing import cast

_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _SETTINGS, _PING, _WINDOW = 0, 1, 4, 6, 8
_END_STREAM, _END_HEADERS, _ACK = 0x1, 0x4, 0x1
_HEAD_BYTES = 9
_FRAME_BYTES = 16384
_WINDOW_BYTES = 65535
_WIDE = 2**31 - 1
_GRPC = struct.Struct(">BI")


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, flags)) + stream.to_bytes(4, "big") + payload


def _text(word: bytes) -> bytes:
    assert len(word) < 127
    return bytes((len(word),)) + word


def headers(path: bytes) -> bytes:
    """Encode the headers of a gRPC request with HPACK. Entries of HPACK's static table are used if possible, and
    everything else is sent as a literal.
    """
    return (
        b"\x83\x86\x04" + _text(path) + b"\x01" + _text(b"bench")
        + b"\x0f\x10" + _text(b"application/grpc") + b"\x00" + _text(b"te") + _text(b"trailers")
    )  # fmt: skip


class Connection(asyncio.Protocol):
    """An HTTP/2 client connection that carries gRPC calls, one per stream."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._messages: defaultdict[int, bytearray] = defaultdict(bytearray)
        self._stream = -1
        self._room = _WINDOW_BYTES
        self._stream_room: dict[int, int] = {}
        self._initial = _WINDOW_BYTES
        self._unsent: deque[tuple[int, bytes, bool]] = deque()
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        settings = struct.pack(">HIHI", 2, 0, 4, _WIDE)  # no push; the client's windows
        grant = (_WIDE - _WINDOW_BYTES).to_bytes(4, "big")
        self._transport.write(_PREFACE + frame(_SETTINGS, 0, 0, settings) + frame(_WINDOW, 0, 0, grant))

    def message(self, stream: int, payload: bytes) -> None:
        """Handle a complete gRPC message."""

    def ended(self, stream: int) -> None:
        """Handle the end of a stream. If no message has arrived on it, the server has rejected the request."""

    def call(self, path: bytes, payload: bytes, *, last: bool) -> int:
        """Open a stream, send one message and return the stream's number. `last` means that no more messages
        follow.
        """
        self._stream += 2
        stream = self._stream
        self._stream_room[stream] = self._initial
        self._transport.write(frame(_HEADERS, _END_HEADERS, stream, headers(path)))
        data = _GRPC.pack(0, len(payload)) + payload
        for position in range(0, len(data), _FRAME_BYTES):
            piece = data[position : position + _FRAME_BYTES]
            self._unsent.append((stream, piece, last and position + len(piece) == len(data)))
        self._flush()
        return stream

    def _flush(self) -> None:
        """Send as much queued data as the server's flow-control windows allow."""
        while self._unsent:
            stream, piece, last = self._unsent[0]
            if len(piece) > min(self._room, self._stream_room.get(stream, 0)):
                return
            self._unsent.popleft()
            self._room -= len(piece)
            self._stream_room[stream] -= len(piece)
            if last:
                del self._stream_room[stream]
            self._transport.write(frame(_DATA, _END_STREAM if last else 0, stream, piece))

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        position = 0
        while len(self._buffer) - position >= _HEAD_BYTES:
            size = int.from_bytes(self._buffer[position : position + 3], "big")
            end = position + _HEAD_BYTES + size
            if len(self._buffer) < end:
                break
            stream = int.from_bytes(self._buffer[position + 5 : position + 9], "big")
            self._frame(
                self._buffer[position + 3],
                self._buffer[position + 4],
                stream,
                bytes(self._buffer[position + 9 : end]),
            )
            position = end
        del self._buffer[:position]

    def _frame(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if kind == _DATA:
            self._data(stream, payload)
        elif kind == _WINDOW:
            self._granted(stream, int.from_bytes(payload, "big"))
        elif kind == _PING and not flags & _ACK:
            self._transport.write(frame(_PING, _ACK, 0, payload))
        elif kind == _SETTINGS and not flags & _ACK:
            for key, value in struct.iter_unpack(">HI", payload):
                if key == 4:  # also applies to open streams
                    for stream_open in self._stream_room:
                        self._stream_room[stream_open] += value - self._initial
                    self._initial = value
            self._transport.write(frame(_SETTINGS, _ACK, 0))
            self._flush()
        if flags & _END_STREAM and kind in (_DATA, _HEADERS):
            self._messages.pop(stream, None)
            self.ended(stream)

    def _granted(self, stream: int, more: int) -> None:
        if stream == 0:
            self._room += more
        elif stream in self._stream_room:
            self._stream_room[stream] += more
        self._flush()

    def _data(self, stream: int, payload: bytes) -> None:
        pending = self._messages[stream]
        pending += payload
        while len(pending) >= _GRPC.size:
            _, size = _GRPC.unpack_from(pending)
            if len(pending) < _GRPC.size + size:
                return
            message = bytes(pending[_GRPC.size : _GRPC.size + size])
            del pending[: _GRPC.size + size]
            self.message(stream, message)


# --- protocol buffers -----------------------------------------------------------------------------------------------


def field(number: int, value: bytes) -> bytes:
    """Encode a protobuf field that contains bytes or a message."""
    return bytes((number << 3 | 2,)) + _varint(len(value)) + value


def _varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def fields(message: bytes | memoryview) -> Iterator[tuple[int, int | memoryview]]:
    """Decode a protobuf message into the number and value of each field, in order."""
    view, position = memoryview(message), 0
    while position < len(view):
        key, position = _read_varint(view, position)
        value, position = _read_varint(view, position)
        if key & 7 == 2:
            yield key >> 3, view[position : position + value]
            position += value
        else:
            yield key >> 3, value


def _read_varint(view: memoryview, position: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = view[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
        shift += 7
