"""Implements the server side of an HTTP/2 connection (RFC 9113): frames, streams and flow control. This module does
no I/O.

The module implements only what a gRPC server needs, so it never uses server push and it ignores priorities. The
`hpack` library decodes the clients' headers.

Invariants:

- The server never sends more data than the client's flow-control windows allow.
- A stream buffers at most `WINDOW_BYTES` of request data, unless `expect` has raised the limit.
- Any violation of the protocol raises `ViolationError` and ends the connection.
"""

import enum
import struct
from collections.abc import Callable, Mapping
from typing import Final, Protocol

import hpack

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
FRAME_BYTES: Final = 16 * 1024  # the default, which every client accepts
WINDOW_BYTES: Final = 65_535  # the default for a stream
CONNECTION_WINDOW_BYTES: Final = 16 * 1024 * 1024  # the windows of the streams limit the memory
HEADER_BYTES: Final = 16 * 1024  # all headers of one request
CACHED_HEADERS: Final = 16
END_STREAM = ACK = 0x01
END_HEADERS, PADDED, PRIORITY = 0x04, 0x08, 0x20
DATA, HEADERS, RST_STREAM, SETTINGS, PUSH_PROMISE, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = (
    0,
    1,
    *range(3, 10),
)
HEADER_TABLE_SIZE, MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE, MAX_HEADER_LIST_SIZE = 1, 3, 4, 6

_HEAD: Final = struct.Struct(">IBI")  # the length and the type, the flags, and the stream
_SETTING: Final = struct.Struct(">HI")
_NUMBER: Final = struct.Struct(">I")
_MAX_NUMBER: Final = 2**31 - 1
_PRIORITY_BYTES, _PING_BYTES = 5, 8
_EMPTY_TABLE: Final = b"\x20"  # tells the client that this server's headers use no dynamic table

Headers = Mapping[bytes, bytes]


class Code(enum.IntEnum):
    """The HTTP/2 error codes that this server sends."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    FLOW_CONTROL_ERROR = 3
    FRAME_SIZE_ERROR = 6
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


class ViolationError(Exception):
    """The client has violated the protocol or exceeded a limit."""

    def __init__(self, code: Code) -> None:
        super().__init__(code.name)
        self.code = code


class Stream:
    """An HTTP/2 stream, which carries one request and its response."""

    __slots__ = ("ended", "headers", "number", "receive_window", "received", "send_window", "unsent")

    def __init__(self, number: int, headers: Headers, send_window: int) -> None:
        self.number = number
        self.headers = headers
        self.received = bytearray()
        """The request data that has been received but not processed yet."""
        self.ended = False
        """Whether the client has sent the whole request."""
        self.unsent = bytearray()
        """The response data that cannot be sent until the client enlarges its flow-control window."""
        self.send_window = send_window
        self.receive_window = WINDOW_BYTES


class Events(Protocol):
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
        """Handle a request that the client has cancelled."""


def frame(kind: int, flags: int, stream: int, payload: bytes | bytearray = b"") -> bytes:
    """Encode an HTTP/2 frame."""
    return _HEAD.pack(len(payload) << 8 | kind, flags, stream) + payload


def encode_headers(*headers: tuple[str, str]) -> bytes:
    """Encode headers as an HPACK block. The block does not use the dynamic table, so it can be reused on any
    connection.
    """
    return hpack.Encoder().encode([hpack.NeverIndexedHeaderTuple(*pair) for pair in headers], huffman=False)


class Connection:
    """The HTTP/2 state of one client's connection. The methods append the bytes to send to `output`, and the caller
    must write those bytes to the client after every method call.
    """

    def __init__(self, events: Events, max_streams: int) -> None:
        settings = _SETTING.pack(MAX_CONCURRENT_STREAMS, max_streams)
        settings += _SETTING.pack(MAX_HEADER_LIST_SIZE, HEADER_BYTES)
        self.output = bytearray(frame(SETTINGS, 0, 0, settings))
        self.is_established = False
        """Whether the client has sent the connection preface."""
        self._events = events
        self._streams: dict[int, Stream] = {}
        self._blocked: dict[int, Stream] = {}
        self._last_stream = 0
        self._input = b""
        self._unfinished: tuple[int, int, bytes] | None = None
        """The header block that continues in the next frame, if there is one: its stream, its flags and the bytes
        received so far.
        """
        self._decoder = _HeaderDecoder()
        self._header_prefix = b""
        self._send_window = self._initial_window = WINDOW_BYTES
        self._unacknowledged_bytes = 0
        self._grant(0, CONNECTION_WINDOW_BYTES - WINDOW_BYTES)

    # Sending.

    def send_headers(self, stream: Stream, block: bytes) -> None:
        """Send the headers of a response."""
        self._send_block(stream, block, END_HEADERS)

    def send_data(self, stream: Stream, data: bytes) -> None:
        """Send response data. Data that exceeds the client's flow-control windows waits in `stream.unsent`."""
        size = len(data)
        if not stream.unsent and size <= min(FRAME_BYTES, self._send_window, stream.send_window):
            self._send_window -= size
            stream.send_window -= size
            self.output += frame(DATA, 0, stream.number, data)
            return
        stream.unsent += data
        self._blocked[stream.number] = stream
        self._send_waiting(stream)

    def finish(self, stream: Stream, block: bytes) -> None:
        """Send the trailers of a response, and close the stream. All data of the response must already have been
        sent.
        """
        assert not stream.unsent
        self._send_block(stream, block, END_HEADERS | END_STREAM)
        if not stream.ended:
            self.output += frame(RST_STREAM, 0, stream.number, _NUMBER.pack(Code.NO_ERROR))
        self._streams.pop(stream.number, None)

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
        self.output += frame(GOAWAY, 0, 0, _NUMBER.pack(self._last_stream) + _NUMBER.pack(code))

    def _send_block(self, stream: Stream, block: bytes, flags: int) -> None:
        assert len(block) < FRAME_BYTES
        self.output += frame(HEADERS, flags, stream.number, self._header_prefix + block)
        self._header_prefix = b""

    def _send_waiting(self, stream: Stream) -> None:
        while (size := min(len(stream.unsent), FRAME_BYTES, self._send_window, stream.send_window)) > 0:
            self._send_window -= size
            stream.send_window -= size
            self.output += frame(DATA, 0, stream.number, stream.unsent[:size])
            del stream.unsent[:size]
        if not stream.unsent:
            del self._blocked[stream.number]
            self._events.progressed(stream)

    def _send_all_waiting(self) -> None:
        while self._blocked and self._send_window > 0:
            stream = next((one for one in self._blocked.values() if one.send_window > 0), None)
            if stream is None:
                return
            self._blocked[stream.number] = self._blocked.pop(stream.number)  # the streams take turns
            self._send_waiting(stream)

    def _grant(self, number: int, size_bytes: int) -> None:
        self.output += frame(WINDOW_UPDATE, 0, number, _NUMBER.pack(size_bytes))

    # Receiving.

    def receive(self, data: bytes) -> None:
        """Process bytes from the client. Raises `ViolationError` if the client violates the protocol."""
        data, position = self._input + data, 0
        if not self.is_established:
            _require(PREFACE.startswith(data[: len(PREFACE)]))
            if len(data) < len(PREFACE):
                self._input = data
                return
            self.is_established, position = True, len(PREFACE)
        while (start := position + _HEAD.size) <= len(data):
            head, flags, number = _HEAD.unpack_from(data, position)
            size, kind = head >> 8, head & 0xFF
            if size > FRAME_BYTES:
                raise ViolationError(Code.FRAME_SIZE_ERROR)
            if start + size > len(data):
                break
            position = start + size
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
            _require(0 < number <= self._last_stream)
        return stream

    def _on_data(self, flags: int, number: int, payload: bytes) -> None:
        self._unacknowledged_bytes += len(payload)
        if self._unacknowledged_bytes > CONNECTION_WINDOW_BYTES // 4:
            self._grant(0, self._unacknowledged_bytes)
            self._unacknowledged_bytes = 0
        stream = self._stream(number)
        if stream is None or stream.ended:
            return
        stream.receive_window -= len(payload)
        if stream.receive_window < 0:
            raise ViolationError(Code.FLOW_CONTROL_ERROR)
        stream.received += _without_padding(payload) if flags & PADDED else payload
        stream.ended = bool(flags & END_STREAM)
        self._events.progressed(stream)

    def _on_headers(self, flags: int, number: int, payload: bytes) -> None:
        if flags & PADDED:
            payload = _without_padding(payload)
        if flags & PRIORITY:
            _require(len(payload) >= _PRIORITY_BYTES, Code.FRAME_SIZE_ERROR)
            payload = payload[_PRIORITY_BYTES:]
        if not flags & END_HEADERS:
            self._unfinished = number, flags, payload
            return
        headers = self._decoder.decode(payload)  # even for a closed stream, because it updates the table
        if number > self._last_stream:
            _require(number % 2 == 1)
            self._last_stream = number
            new_stream = self._streams[number] = Stream(number, headers, self._initial_window)
            new_stream.ended = bool(flags & END_STREAM)
            self._events.opened(new_stream)
        elif (stream := self._stream(number)) is not None:
            _require(bool(flags & END_STREAM))
            stream.ended = True
            self._events.progressed(stream)

    def _on_continuation(self, flags: int, number: int, payload: bytes) -> None:
        assert self._unfinished is not None
        (expected, first_flags, start), self._unfinished = self._unfinished, None
        _require(number == expected)
        _require(len(start) + len(payload) <= HEADER_BYTES, Code.ENHANCE_YOUR_CALM)
        _require(bool(payload or flags & END_HEADERS), Code.ENHANCE_YOUR_CALM)
        self._on_headers(first_flags & END_STREAM | flags & END_HEADERS, number, start + payload)

    def _on_reset(self, _flags: int, number: int, payload: bytes) -> None:
        _require(len(payload) == _NUMBER.size, Code.FRAME_SIZE_ERROR)
        if (stream := self._stream(number)) is not None:
            del self._streams[number]
            self._blocked.pop(number, None)
            self._events.reset(stream)

    def _on_settings(self, flags: int, number: int, payload: bytes) -> None:
        _require(number == 0)
        _require(len(payload) % _SETTING.size == 0, Code.FRAME_SIZE_ERROR)
        if flags & ACK:
            return
        settings = dict(_SETTING.iter_unpack(payload))
        if HEADER_TABLE_SIZE in settings:
            self._header_prefix = _EMPTY_TABLE
        window = settings.get(INITIAL_WINDOW_SIZE, self._initial_window)
        _require(window <= _MAX_NUMBER, Code.FLOW_CONTROL_ERROR)
        for stream in self._streams.values() if window != self._initial_window else ():
            stream.send_window += window - self._initial_window
        self._initial_window = window
        self.output += frame(SETTINGS, ACK, 0)
        self._send_all_waiting()

    def _on_ping(self, flags: int, number: int, payload: bytes) -> None:
        _require(number == 0)
        _require(len(payload) == _PING_BYTES, Code.FRAME_SIZE_ERROR)
        if not flags & ACK:
            self.output += frame(PING, ACK, 0, payload)

    def _on_window_update(self, _flags: int, number: int, payload: bytes) -> None:
        _require(len(payload) == _NUMBER.size, Code.FRAME_SIZE_ERROR)
        increment = _NUMBER.unpack(payload)[0] & _MAX_NUMBER
        _require(increment > 0)
        if number == 0:
            self._send_window += increment
            _require(self._send_window <= _MAX_NUMBER, Code.FLOW_CONTROL_ERROR)
            self._send_all_waiting()
        elif (stream := self._stream(number)) is not None:
            stream.send_window += increment
            _require(stream.send_window <= _MAX_NUMBER, Code.FLOW_CONTROL_ERROR)
            if stream.unsent:
                self._send_waiting(stream)

    def _on_push_promise(self, _flags: int, _number: int, _payload: bytes) -> None:
        raise ViolationError(Code.PROTOCOL_ERROR)


_HANDLERS: Final[Mapping[int, Callable[[Connection, int, int, bytes], None]]] = {
    DATA: Connection._on_data,  # noqa: SLF001 the class's own table
    HEADERS: Connection._on_headers,  # noqa: SLF001
    CONTINUATION: Connection._on_continuation,  # noqa: SLF001
    RST_STREAM: Connection._on_reset,  # noqa: SLF001
    SETTINGS: Connection._on_settings,  # noqa: SLF001
    PING: Connection._on_ping,  # noqa: SLF001
    WINDOW_UPDATE: Connection._on_window_update,  # noqa: SLF001
    PUSH_PROMISE: Connection._on_push_promise,  # noqa: SLF001
}


class _HeaderDecoder:
    """Decodes the HPACK header blocks of one connection.

    A client repeats the same few blocks, so the decoded headers are cached. Blocks refer to entries in HPACK's
    dynamic table, so the cache is cleared whenever that table changes.
    """

    def __init__(self) -> None:
        self._decoder = hpack.Decoder(max_header_list_size=HEADER_BYTES)
        self._cache: dict[bytes, Headers] = {}

    def decode(self, block: bytes) -> Headers:
        """Decode a header block and return its headers. If a name is repeated, its first value is used.

        Raises `ViolationError` if the block is malformed or too large.
        """
        if (cached := self._cache.get(block)) is not None:
            return cached
        table = self._decoder.header_table
        before = table.maxsize, tuple(table.dynamic_entries)
        try:
            headers: Headers = dict(reversed(list(self._decoder.decode(block, raw=True))))
        except hpack.HPACKError as error:
            raise ViolationError(Code.COMPRESSION_ERROR) from error
        is_unchanged = before == (table.maxsize, tuple(table.dynamic_entries))
        if not is_unchanged or len(self._cache) >= CACHED_HEADERS:
            self._cache.clear()
        if is_unchanged and len(block) <= HEADER_BYTES // CACHED_HEADERS:
            self._cache[block] = headers
        return headers


def _without_padding(payload: bytes) -> bytes:
    _require(bool(payload) and payload[0] < len(payload))
    return payload[1 : len(payload) - payload[0]]


def _require(condition: bool, code: Code = Code.PROTOCOL_ERROR) -> None:
    if not condition:
        raise ViolationError(code)
