"""Messages for machines that join without an identity: values, their encoding, and their bounds. Pure.

The machine sends `PREFACE`, then starts TLS, in which only the server has a certificate; the server sends its
greeting, the machine one request, the server one answer, and the connection ends. Unauthenticated peers can do
nothing else.
"""

from typing import TypeVar

import msgspec

from coordinator import errors, limits, names
from coordinator.support import redaction

_Word = TypeVar("_Word", bound=msgspec.Struct)

PREFACE = b"tiercast-join/1\n"
"""Sent before TLS, which begins with another byte: a machine without an identity never reaches the TLS listener of
the hop.
"""
PROTOCOL = 1
JOIN = "servers.join"
LEAVE = "servers.leave"
REQUEST_BYTES = limits.FRAME_BYTES_UNAUTHENTICATED
ANSWER_BYTES = limits.FRAME_BYTES
HEADER_BYTES = 4


class Greeting(msgspec.Struct, frozen=True, array_like=True):
    """The server's first message."""

    protocol: int
    roots: tuple[bytes, ...]
    """CA certificates, PEM; the one that issued its own certificate first."""
    wall: float
    """Its wall clock."""


class Request(msgspec.Struct, frozen=True, array_like=True):
    """The machine's only message."""

    line: str
    """Id of the join line."""
    csr: bytes
    """PKCS #10, DER."""
    wall: float
    """Its wall clock; 0 skips the comparison."""
    proof: bytes


class Carried(msgspec.Struct, frozen=True, array_like=True):
    """A request as it is relayed to MIC."""

    source: str
    """Address of the machine, as the listener saw it; for the audit only."""
    body: bytes


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """The answer of MIC, or of a relay that cannot reach it; `code` is empty on success."""

    code: str
    data: bytes
    """JSON: `Sealed`, or a problem; empty where a relay answers."""


class Sealed(msgspec.Struct, frozen=True):
    """A grant as it is sent, with the proof that its sender can derive the line's secret."""

    grant: bytes
    proof: bytes


class Grant(msgspec.Struct, frozen=True):
    """The identity of a new server."""

    server_id: names.ServerId
    name: names.ServerName
    state: str
    certificate_pem: bytes
    ca_pem: bytes
    trust: bytes
    admission: bytes
    parents: tuple[tuple[str, int], ...]
    """Address and port of MIC."""


class Leave(msgspec.Struct, frozen=True, array_like=True):
    """A server's signed request to leave."""

    server_id: names.ServerId
    public: bytes
    signature: bytes
    rehearse: bool
    """Only report what would happen."""


class Left(msgspec.Struct, frozen=True):
    """What MIC knows of the leaving server."""

    name: str
    placed: bool
    """The active revision names it."""
    version: names.Version


class Problem(msgspec.Struct, frozen=True):
    """A refusal by MIC."""

    code: str = ""
    detail: str = ""
    hint: str = ""


_GREETING = msgspec.msgpack.Decoder(Greeting)
_REQUEST = msgspec.msgpack.Decoder(Request)
_CARRIED = msgspec.msgpack.Decoder(Carried)
_ANSWER = msgspec.msgpack.Decoder(Answer)
_GRANT = msgspec.msgpack.Decoder(Grant)
_LEAVE = msgspec.msgpack.Decoder(Leave)
_UNREADABLE = (msgspec.DecodeError, ValueError, RecursionError)


def framed(word: msgspec.Struct) -> bytes:
    """Length, four bytes big endian, and the value."""
    payload = msgspec.msgpack.encode(word)
    return len(payload).to_bytes(HEADER_BYTES, "big") + payload


def encode(word: msgspec.Struct) -> bytes:
    return msgspec.msgpack.encode(word)


def greeting(payload: bytes) -> Greeting:
    """Raises `ProtocolError`, as the other decoders do."""
    return _decoded(_GREETING, payload)


def request(payload: bytes) -> Request:
    return _decoded(_REQUEST, payload)


def carried(payload: bytes) -> Carried:
    return _decoded(_CARRIED, payload)


def answer(payload: bytes) -> Answer:
    return _decoded(_ANSWER, payload)


def grant(payload: bytes) -> Grant:
    return _decoded(_GRANT, payload)


def leave(payload: bytes) -> Leave:
    return _decoded(_LEAVE, payload)


def _decoded(decoder: "msgspec.msgpack.Decoder[_Word]", payload: bytes) -> _Word:
    try:
        return decoder.decode(payload)
    except _UNREADABLE as wrong:
        raise errors.ProtocolError(f"malformed join message ({redaction.reason(wrong)})") from None
