"""Implements the server side of an HTTP/2 connection (RFC 9113): frames, streams and flow control. This module does
no I/O.

The module implements only what the etcd port needs, so it never uses server push and it ignores priorities. The h2
library is not used, because it takes about 130 µs to receive a small call and respond to it, and this module 10 µs.

Invariants:

- The server never sends more data than the client's flow-control windows allow.
- A stream buffers at most `WINDOW_BYTES` of request data, unless `expect` has raised the limit.
- Large responses take turns frame by frame, and a response that fits into one frame goes ahead of them.
- A violation of the protocol resets its stream if the RFC calls it a stream error. Any other violation raises
  `ViolationError` and ends the connection.
"""

import collections
import enum
import struct
from collections.abc import Callable, Mapping
from typing import Final, Protocol

from coordinator.api.etcd import http2_headers

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_BYTES: Final = 16 * 1024  # the default, which every client accepts
WINDOW_BYTES: Final = 65_535  # the default for a stream
CONNECTION_WINDOW_BYTES: Final = 16 * 1024 * 1024  # the windows of the streams limit the memory
BURST_BYTES: Final = 32 * 1024  # of data in one write; a line of 1 Mbit/s needs a quarter of a second for it
CLOSED_STREAMS: Final = 32  # whose late frames are recognised
END_STREAM = ACK = 0x01
END_HEADERS, PADDED, PRIORITY = 0x04, 0x08, 0x20
(
    DATA,
    HEADERS,
    PRIORITY_FRAME,
    RST_STREAM,
    SETTINGS,
    PUSH_PROMISE,
    PING,
    GOAWAY,
    WINDOW_UPDATE,
    CONTINUATION,
) = range(10)
(
    HEADER_TABLE_SIZE,
    ENABLE_PUSH,
    MAX_CONCURRENT_STREAMS,
    INITIAL_WINDOW_SIZE,
    MAX_FRAME_SIZE,
    MAX_HEADER_LIST_SIZE,
) = range(1, 7)

_HEAD: Final = struct.Struct(">IBI")  # the length and the type, the flags, and the stream
_SETTING: Final = struct.Struct(">HI")
_NUMBER: Final = struct.Struct(">I")
_MAX_NUMBER: Final = 2**31 - 1
_PRIORITY_BYTES, _PING_BYTES, _GOAWAY_BYTES = 5, 8, 8
_EMPTY_TABLE: Final = b"\x20"  # tells the client that this server's headers use no dynamic table
_NOTHING: Final = memoryview(b"")


class Code(enum.IntEnum):
    """The HTTP/2 error codes that this server sends."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class ViolationError(Exception):
    """The client has violated the protocol or exceeded a limit."""

    def __init__(self, code: Code) -> None:
        super().__init__(code.name)
        self.code = code


class Stream:
    """An HTTP/2 stream, which carries one request and its response."""

    __slots__ = (
        "ended",
        "headers",
        "missing_bytes",
        "number",
        "receive_window",
        "received",
        "send_window",
        "unsent",
    )

    def __init__(self, number: int, headers: http2_headers.Headers, send_window: int) -> None:
        self.number = number
        self.headers = headers
        self.received = bytearray()
        """The request data that has been received but not processed yet."""
        self.ended = False
        """Whether the client has sent the whole request."""
        length = headers.get(b"content-length")
        self.missing_bytes = None if length is None else int(length)
        """The part of the request's `content-length` that has not arrived yet."""
        self.unsent = _NOTHING
        """The response data that waits for its turn, or for the client to enlarge a flow-control window."""
        self.send_window = send_window
        self.receive_window = WINDOW_BYTES


class StreamCallbacks(Protocol):
    """The callbacks through which an HTTP/2 connection reports what happens on its streams. A callback must not
    block.
    """

    def opened(self, stream: Stream) -> None:
        """Handle a new request."""

    def progressed(self, stream: Stream) -> None:
        """Handle progress on a stream: request data has arrived, the request has ended, or all buffered response
        data has been sent.
        """

    def reset(self, stream: Stream) -> None:
        """Handle a stream that either side has reset. Nothing more may be sent on the stream."""


def encode_frame(kind: int, flags: int, stream: int, payload: bytes | bytearray | memoryview = b"") -> bytes:
    """Encode an HTTP/2 frame."""
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


class Connection:
    """The HTTP/2 state of one client's connection. Whenever the socket has room and `has_output` is true, the caller
    must write the result of `take_output` to the client.
    """

    def __init__(self, events: StreamCallbacks, max_streams: int) -> None:
        settings = _SETTING.pack(MAX_CONCURRENT_STREAMS, max_streams)
        settings += _SETTING.pack(MAX_HEADER_LIST_SIZE, http2_headers.HEADER_BYTES)
        self.output = bytearray(encode_frame(SETTINGS, 0, 0, settings))
        """The frames that are sent next, ahead of the data that waits in the streams."""
        self.is_established = False
        """Whether the client has sent the connection preface, including its settings."""
        self.is_peer_leaving = False
        """Whether the peer has sent GOAWAY."""
        self.sent_bytes = self.received_bytes = 0
        """The sizes of all response data and of all request data so far."""
        self._events = events
        self._max_streams = max_streams
        self._streams: dict[int, Stream] = {}
        self._ready = collections.OrderedDict[int, Stream]()
        """The streams that have unsent data, in the order of their turns. A stream leaves this queue while its own
        window is closed.
        """
        self._completed = collections.deque[int](maxlen=CLOSED_STREAMS)
        self._abandoned = collections.deque[int](maxlen=CLOSED_STREAMS)
        """The last streams that the server has reset. The client may still have frames in transit on them."""
        self._last_stream = 0
        self._input = b""
        self._has_preface = False
        self._unfinished: tuple[int, int, bytes] | None = None
        """The header block that continues in the next frame, if there is one: its stream, its flags and the bytes
        received so far.
        """
        self._decoder = http2_headers.Decoder()
        self._header_prefix = b""
        self._send_window = self._initial_window = WINDOW_BYTES
        self._unacknowledged_bytes = 0
        self._grant(0, CONNECTION_WINDOW_BYTES - WINDOW_BYTES)

    # Sending.

    @property
    def has_output(self) -> bool:
        return bool(self.output or (self._ready and self._send_window > 0))

    def take_output(self) -> bytearray:
        """Return the bytes to write next: all of `output`, and about `BURST_BYTES` of the streams' waiting data."""
        end = len(self.output) + BURST_BYTES
        while self._ready and self._send_window > 0 and len(self.output) < end:
            _, stream = self._ready.popitem(last=False)
            if (size := min(len(stream.unsent), FRAME_BYTES, self._send_window, stream.send_window)) > 0:
                self._send_data_frame(stream, stream.unsent[:size])
                stream.unsent = stream.unsent[size:] or _NOTHING
            if stream.unsent:
                self._schedule(stream)
            else:
                self._events.progressed(stream)
        output, self.output = self.output, bytearray()
        return output

    def send_headers(self, stream: Stream, block: bytes) -> None:
        """Send the headers of a response."""
        self._send_header_block(stream, block, END_HEADERS)

    def respond(self, stream: Stream, headers: bytes, data: bytes, trailers: bytes) -> bool:
        """Send a whole response and close the stream, if that is possible without waiting. Otherwise, send nothing and
        return False. Most responses are small, and this method costs a fraction of the separate calls.
        """
        size, number = len(data), stream.number
        is_small = len(self.output) < BURST_BYTES and size <= min(FRAME_BYTES, self._send_window, stream.send_window)
        if not (is_small and stream.ended) or self._header_prefix:
            return False
        self._send_window -= size
        self.sent_bytes += size
        self.output += b"".join((
            _HEAD.pack(len(headers) << 8 | HEADERS, END_HEADERS, number), headers,
            _HEAD.pack(size << 8 | DATA, 0, number), data,
            _HEAD.pack(len(trailers) << 8 | HEADERS, END_HEADERS | END_STREAM, number), trailers,
        ))  # fmt: skip
        del self._streams[number]
        self._completed.append(number)
        return True

    def send_data(self, stream: Stream, data: bytes) -> None:
        """Send response data. Data that cannot be sent immediately waits in `stream.unsent`."""
        if stream.unsent:
            stream.unsent = memoryview(bytes(stream.unsent) + data)
        elif len(self.output) < BURST_BYTES and len(data) <= min(FRAME_BYTES, self._send_window, stream.send_window):
            self._send_data_frame(stream, data)
        elif data:
            stream.unsent = memoryview(data)
            self._schedule(stream)
            if len(data) <= FRAME_BYTES and stream.number in self._ready:
                self._ready.move_to_end(stream.number, last=False)

    def finish(self, stream: Stream, block: bytes = b"") -> None:
        """End a response, with trailers if `block` is not empty, and close the stream. All data of the response
        must already have been sent.
        """
        assert not stream.unsent
        if block:
            self._send_header_block(stream, block, END_HEADERS | END_STREAM)
        else:
            self.output += encode_frame(DATA, END_STREAM, stream.number)
        del self._streams[stream.number]
        if stream.ended:
            self._completed.append(stream.number)
        else:
            self.reset(stream.number, Code.NO_ERROR)

    def reset(self, number: int, code: Code) -> None:
        """Reset a stream, and discard its unsent data."""
        self.output += encode_frame(RST_STREAM, 0, number, _NUMBER.pack(code))
        self._abandoned.append(number)
        self._discard_stream(number)

    def expect(self, stream: Stream, size_bytes: int) -> None:
        """Enlarge a stream's flow-control window if necessary, so that the receive buffer `stream.received` can
        grow to `size_bytes` bytes.
        """
        buffered = len(stream.received)
        if buffered + stream.receive_window < max(size_bytes, WINDOW_BYTES // 2):
            window = max(size_bytes, WINDOW_BYTES) - buffered
            self._grant(stream.number, window - stream.receive_window)
            stream.receive_window = window

    def go_away(self, code: Code = Code.NO_ERROR) -> None:
        """Tell the client to send its next requests on another connection."""
        self.output += encode_frame(GOAWAY, 0, 0, _NUMBER.pack(self._last_stream) + _NUMBER.pack(code))

    def _send_header_block(self, stream: Stream, block: bytes, flags: int) -> None:
        assert len(block) < FRAME_BYTES
        self.output += encode_frame(HEADERS, flags, stream.number, self._header_prefix + block)
        self._header_prefix = b""

    def _send_data_frame(self, stream: Stream, data: bytes | memoryview) -> None:
        size = len(data)
        self._send_window -= size
        stream.send_window -= size
        self.sent_bytes += size
        self.output += encode_frame(DATA, 0, stream.number, data)

    def _schedule(self, stream: Stream) -> None:
        if stream.unsent and stream.send_window > 0:
            self._ready[stream.number] = stream

    def _discard_stream(self, number: int) -> None:
        if (stream := self._streams.pop(number, None)) is not None:
            self._ready.pop(number, None)
            stream.unsent = _NOTHING
            self._events.reset(stream)

    def _grant(self, number: int, size_bytes: int) -> None:
        self.output += encode_frame(WINDOW_UPDATE, 0, number, _NUMBER.pack(size_bytes))

    # Receiving.

    def receive(self, data: bytes) -> None:
        """Process bytes from the client. Raises `ViolationError` if the client violates the protocol."""
        data, position = self._input + data, 0
        if not self._has_preface:
            _require(PREFACE.startswith(data[: len(PREFACE)]))
            if len(data) < len(PREFACE):
                self._input = data
                return
            self._has_preface, position = True, len(PREFACE)
        head_bytes, end = _HEAD.size, len(data)
        while (start := position + head_bytes) <= end:
            head, flags, number = _HEAD.unpack_from(data, position)
            size, kind = head >> 8, head & 0xFF
            if size > FRAME_BYTES:
                raise ViolationError(Code.FRAME_SIZE_ERROR)
            if start + size > end:
                break
            position = start + size
            if not self.is_established:
                _require(kind == SETTINGS and not flags & ACK)
                self.is_established = True
            if (self._unfinished is not None) != (kind == CONTINUATION):
                raise ViolationError(Code.PROTOCOL_ERROR)
            if (handle := _HANDLERS.get(kind)) is not None:
                handle(self, flags, number & _MAX_NUMBER, data[start:position])
        self._input = data[position:]

    def _stream(self, number: int) -> Stream | None:
        """Return the open stream with this number. Return None if the stream was closed while the client's frame
        was in transit.
        """
        stream = self._streams.get(number)
        if stream is None:
            _require(number % 2 == 1 and number <= self._last_stream)
        return stream

    def _on_data(self, flags: int, number: int, payload: bytes) -> None:
        self._unacknowledged_bytes += len(payload)
        if self._unacknowledged_bytes > CONNECTION_WINDOW_BYTES // 4:
            self._grant(0, self._unacknowledged_bytes)
            self._unacknowledged_bytes = 0
        data = _without_padding(payload) if flags & PADDED else payload
        stream = self._streams.get(number) or self._stream(number)
        if stream is None:
            _require(number not in self._completed, Code.STREAM_CLOSED)
        elif stream.ended:
            self.reset(number, Code.STREAM_CLOSED)
        else:
            stream.receive_window -= len(payload)
            if stream.receive_window < 0:
                raise ViolationError(Code.FLOW_CONTROL_ERROR)
            self._deliver(stream, data, is_last=bool(flags & END_STREAM))

    def _deliver(self, stream: Stream, data: bytes, *, is_last: bool) -> None:
        if stream.missing_bytes is not None:
            stream.missing_bytes -= len(data)
            if stream.missing_bytes < 0 or (is_last and stream.missing_bytes):
                self.reset(stream.number, Code.PROTOCOL_ERROR)
                return
        self.received_bytes += len(data)
        stream.received += data
        stream.ended = is_last
        self._events.progressed(stream)

    def _on_headers(self, flags: int, number: int, payload: bytes) -> None:
        if number % 2 == 0:
            raise ViolationError(Code.PROTOCOL_ERROR)
        if flags & PADDED:
            payload = _without_padding(payload)
        if flags & PRIORITY:
            _require(len(payload) >= _PRIORITY_BYTES, Code.FRAME_SIZE_ERROR)
            _require(_read_uint31(payload) != number)
            payload = payload[_PRIORITY_BYTES:]
        if not flags & END_HEADERS:
            self._unfinished = number, flags, payload
            return
        block = self._decoder.decode(payload)  # even for a closed stream, because it updates the table
        if block is None:
            raise ViolationError(Code.COMPRESSION_ERROR)
        self._on_header_block(number, block, is_last=bool(flags & END_STREAM))

    def _on_header_block(self, number: int, block: http2_headers.HeaderBlock, *, is_last: bool) -> None:
        if number > self._last_stream:
            self._open(number, block, is_last=is_last)
        elif (stream := self._streams.get(number)) is None:
            _require(number not in self._completed, Code.STREAM_CLOSED)
            _require(number in self._abandoned)
        elif stream.ended:
            self.reset(number, Code.STREAM_CLOSED)
        elif is_last and block.is_trailer:
            self._deliver(stream, b"", is_last=True)
        else:
            self.reset(number, Code.PROTOCOL_ERROR)

    def _open(self, number: int, block: http2_headers.HeaderBlock, *, is_last: bool) -> None:
        self._last_stream = number
        stream = Stream(number, block.headers, self._initial_window) if block.is_request else None
        if stream is None or (is_last and stream.missing_bytes):
            self.reset(number, Code.PROTOCOL_ERROR)
        elif len(self._streams) >= self._max_streams:
            self.reset(number, Code.REFUSED_STREAM)
        else:
            self._streams[number], stream.ended = stream, is_last
            self._events.opened(stream)

    def _on_continuation(self, flags: int, number: int, payload: bytes) -> None:
        assert self._unfinished is not None
        (expected, first_flags, start), self._unfinished = self._unfinished, None
        _require(number == expected)
        _require(len(start) + len(payload) <= http2_headers.HEADER_BYTES, Code.ENHANCE_YOUR_CALM)
        _require(bool(payload or flags & END_HEADERS), Code.ENHANCE_YOUR_CALM)
        self._on_headers(first_flags & END_STREAM | flags & END_HEADERS, number, start + payload)

    def _on_priority(self, _flags: int, number: int, payload: bytes) -> None:
        """Check a priority, and ignore it. An error ends the connection, because its stream may not exist yet."""
        _require(number != 0)
        _require(len(payload) == _PRIORITY_BYTES, Code.FRAME_SIZE_ERROR)
        _require(_read_uint31(payload) != number)

    def _on_reset(self, _flags: int, number: int, payload: bytes) -> None:
        _require(len(payload) == _NUMBER.size, Code.FRAME_SIZE_ERROR)
        if self._stream(number) is not None:
            self._discard_stream(number)

    def _on_settings(self, flags: int, number: int, payload: bytes) -> None:
        _require(number == 0)
        _require(not payload if flags & ACK else len(payload) % _SETTING.size == 0, Code.FRAME_SIZE_ERROR)
        if flags & ACK:
            return
        window = self._initial_window
        for name, value in _SETTING.iter_unpack(payload):
            _require(name != ENABLE_PUSH or value <= 1)
            _require(name != MAX_FRAME_SIZE or FRAME_BYTES <= value < 2**24)
            if name == INITIAL_WINDOW_SIZE:
                _require(value <= _MAX_NUMBER, Code.FLOW_CONTROL_ERROR)
                window = value
            elif name == HEADER_TABLE_SIZE:
                self._header_prefix = _EMPTY_TABLE
        for stream in self._streams.values() if window != self._initial_window else ():
            stream.send_window += window - self._initial_window
            _require(stream.send_window <= _MAX_NUMBER, Code.FLOW_CONTROL_ERROR)
            self._schedule(stream)
        self._initial_window = window
        self.output += encode_frame(SETTINGS, ACK, 0)

    def _on_ping(self, flags: int, number: int, payload: bytes) -> None:
        _require(number == 0)
        _require(len(payload) == _PING_BYTES, Code.FRAME_SIZE_ERROR)
        if not flags & ACK:
            self.output += encode_frame(PING, ACK, 0, payload)

    def _on_go_away(self, _flags: int, number: int, payload: bytes) -> None:
        _require(number == 0)
        _require(len(payload) >= _GOAWAY_BYTES, Code.FRAME_SIZE_ERROR)
        self.is_peer_leaving = True

    def _on_window_update(self, _flags: int, number: int, payload: bytes) -> None:
        if len(payload) != _NUMBER.size:
            raise ViolationError(Code.FRAME_SIZE_ERROR)
        increment = int.from_bytes(payload) & _MAX_NUMBER
        if number == 0:
            self._send_window += increment
            if increment == 0 or self._send_window > _MAX_NUMBER:
                raise ViolationError(Code.FLOW_CONTROL_ERROR if increment else Code.PROTOCOL_ERROR)
        elif (stream := self._streams.get(number) or self._stream(number)) is not None:
            stream.send_window += increment
            if increment == 0:
                self.reset(number, Code.PROTOCOL_ERROR)
            elif stream.send_window > _MAX_NUMBER:
                self.reset(number, Code.FLOW_CONTROL_ERROR)
            elif stream.unsent:
                self._schedule(stream)

    def _on_push_promise(self, _flags: int, _number: int, _payload: bytes) -> None:
        raise ViolationError(Code.PROTOCOL_ERROR)


_HANDLERS: Final[Mapping[int, Callable[[Connection, int, int, bytes], None]]] = {
    DATA: Connection._on_data,  # noqa: SLF001 the class's own table
    HEADERS: Connection._on_headers,  # noqa: SLF001
    CONTINUATION: Connection._on_continuation,  # noqa: SLF001
    PRIORITY_FRAME: Connection._on_priority,  # noqa: SLF001
    RST_STREAM: Connection._on_reset,  # noqa: SLF001
    SETTINGS: Connection._on_settings,  # noqa: SLF001
    PING: Connection._on_ping,  # noqa: SLF001
    GOAWAY: Connection._on_go_away,  # noqa: SLF001
    WINDOW_UPDATE: Connection._on_window_update,  # noqa: SLF001
    PUSH_PROMISE: Connection._on_push_promise,  # noqa: SLF001
}


def _read_uint31(payload: bytes) -> int:
    """Return the 31-bit number at the start of a frame's payload."""
    return int(_NUMBER.unpack_from(payload)[0]) & _MAX_NUMBER


def _without_padding(payload: bytes) -> bytes:
    _require(bool(payload), Code.FRAME_SIZE_ERROR)
    _require(payload[0] < len(payload))
    return payload[1 : len(payload) - payload[0]]


def _require(condition: bool, code: Code = Code.PROTOCOL_ERROR) -> None:
    if not condition:
        raise ViolationError(code)
