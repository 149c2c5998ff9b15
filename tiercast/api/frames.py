"""Defines the frames of a direct connection between a client and a coordinator, and splits a byte stream into them.
This module does no I/O.

A frame is a length of four bytes followed by a MessagePack array. The bodies of requests and responses are the same
JSON as in the HTTP API, unless a request has `takes_msgpack`. A later version may append fields to a frame; any other
change needs a new `PREFACE`.
"""

import struct
from typing import Annotated, Final, Generic, Literal, TypeVar

import msgspec

from tiercast import errors
from tiercast.common import limits

PREFACE: Final = b"direct/1\n"
HEADER_BYTES: Final = 4
HELLO_BYTES: Final = 4096  # all that a client may send before it is authenticated
BODY_BYTES: Final = 2 * limits.KV_TXN_BYTES  # as over HTTPS
REQUEST_BYTES: Final = BODY_BYTES + 4096
RESULT_BYTES: Final = 2 * limits.DOCUMENT_BYTES  # as over HTTPS
RESPONSE_BYTES: Final = RESULT_BYTES + 4096
WINDOW_BYTES: Final = 256 * 1024
"""A stream pauses while this many bytes of its bodies have been sent, but not reported as consumed."""

STREAM: Final = "kv.stream"
"""The operation that takes a `kv.Watch`, and responds with one `kv.Watched` after another."""
TURN: Final = "kv.turn"
"""The operation that takes a `kv.AwaitTurn`, and responds with a `kv.Turn`."""
REPORT: Final = "kv.report"
"""The operation `kv.ack` for a caller that needs only an error. A success usually gets no response."""
CONNECTION: Final = 0
"""The number of the response to `Hello`, and of an error that ends the connection."""

_Number = Annotated[int, msgspec.Meta(ge=1)]


class _Frame(msgspec.Struct, frozen=True, array_like=True):
    pass


class Hello(_Frame, frozen=True, tag=1):
    """The client's first frame. The token applies to every request on the connection."""

    token: str


class Request(_Frame, frozen=True, tag=2):
    """Starts an operation. No other unfinished request on the connection may have the same number."""

    number: _Number
    verb: Annotated[str, msgspec.Meta(max_length=64)]
    body: bytes
    request_id: Annotated[str, msgspec.Meta(pattern=r"\A[!-~]{0,128}\Z")] = ""
    takes_msgpack: bool = False
    """Whether the response to a get of one large binary value may be MessagePack. Release 0.13.0 sends JSON anyway."""


class Cancel(_Frame, frozen=True, tag=3):
    """Ends a stream or a wait. A change that has been requested is still made."""

    number: _Number


class Consumed(_Frame, frozen=True, tag=4):
    """Reports that the program has read further bodies of a stream."""

    number: _Number
    size_bytes: _Number


class Ping(_Frame, frozen=True, tag=5):
    """Requests a `Pong`."""


class Pong(_Frame, frozen=True, tag=6):
    """Shows that the coordinator's process is running."""

    is_receipt: bool = False
    """Whether this frame confirms a part of a slowly arriving request, instead of answering a `Ping`."""


class Response(_Frame, frozen=True, tag=7):
    """The result of a request. If `code` is not empty, the body is a `base.Problem`."""

    number: int
    code: str = ""
    body: bytes = b""
    more: bool = False
    """Whether further responses to the same request follow."""


class PutBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A `kv.Put` in base64, which msgspec converts from and to bytes."""

    key: bytes
    value: bytes
    lease: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
    request: str
    encoding: Literal["base64"]
    unless_used: bool = False


class GetBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A `kv.Range` for the current value of one key."""

    key: str


FromClient = Hello | Request | Cancel | Consumed | Ping
FromServer = Response | Pong
CLIENT_FRAMES: Final["msgspec.msgpack.Decoder[FromClient]"] = msgspec.msgpack.Decoder(FromClient)
SERVER_FRAMES: Final["msgspec.msgpack.Decoder[FromServer]"] = msgspec.msgpack.Decoder(FromServer)

_Kind = TypeVar("_Kind")
_unpack_header: Final = struct.Struct(">I").unpack_from
_encode: Final = msgspec.msgpack.Encoder().encode


def encode(frame: FromClient | FromServer) -> bytes:
    data = _encode(frame)
    return len(data).to_bytes(HEADER_BYTES) + data


class Parser(Generic[_Kind]):
    """Collects the bytes of one direction of a connection, and returns its frames in order."""

    def __init__(self, decoder: "msgspec.msgpack.Decoder[_Kind]", limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._decode = decoder.decode
        self._buffer = bytearray()

    def __len__(self) -> int:
        """Return the number of bytes that have not been returned as frames yet."""
        return len(self._buffer)

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def take(self) -> _Kind | None:
        """Return the next frame, or None if it is incomplete. Raises `ProtocolError` for a malformed frame, and for
        an oversized one as soon as its length has arrived. The message never quotes the frame, which may hold a token.
        """
        buffer = self._buffer
        if len(buffer) < HEADER_BYTES:
            return None
        (size_bytes,) = _unpack_header(buffer)
        if size_bytes > self.limit_bytes:
            raise errors.ProtocolError(f"the frame is too large: {size_bytes} bytes (limit {self.limit_bytes})")
        end = HEADER_BYTES + size_bytes
        if len(buffer) < end:
            return None
        try:
            frame = self._decode(buffer[HEADER_BYTES:end])
        except (msgspec.DecodeError, RecursionError):
            raise errors.ProtocolError(
                f"the frame of {size_bytes} bytes is malformed",
                hint="send a MessagePack array that starts with a known frame type and has that type's fields",
            ) from None
        del buffer[:end]
        return frame
