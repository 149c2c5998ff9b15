"""Defines the messages with which a machine that has no identity yet joins the cluster. This module does no I/O.

The machine sends a preface and then starts TLS, in which only the server has a certificate. The server sends a
greeting, the machine sends one request, the server sends one response, and the connection closes. An
unauthenticated peer can do nothing else.
"""

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import names
from tiercast_core.propagation.protocol import messages

PROTOCOL = 1
JOIN = "servers.join"
INSTALL = "servers.install"
LEAVE = "servers.leave"
REQUEST_BYTES = limits.FRAME_BYTES_UNAUTHENTICATED
ANSWER_BYTES = limits.FRAME_BYTES
HEADER_BYTES = 4


class Greeting(msgspec.Struct, frozen=True, array_like=True):
    """The first message that a server sends to a joining machine. It contains the cluster's CA certificates and the
    server's time.
    """

    protocol: int
    roots: tuple[bytes, ...]
    """The CA certificates in PEM format, starting with the CA that issued the server's own certificate."""
    wall: float
    """The server's wall-clock time."""


class Request(msgspec.Struct, frozen=True, array_like=True):
    """A machine's request to join the cluster, which is the only message that the machine sends."""

    line: str
    """The id of the join token."""
    csr: bytes
    """The certificate signing request (PKCS #10, DER)."""
    wall: float
    """The joining machine's wall-clock time, or 0 to skip the clock check."""
    proof: bytes


class RelayedRequest(msgspec.Struct, frozen=True, array_like=True):
    """A machine's join request together with the machine's address, as the join endpoint relays it to the
    coordinator.
    """

    source: str
    """The machine's address as the listener saw it. It is used only for the audit log."""
    body: bytes
    claim: messages.Claim | None = None
    """The machine of the server that makes the request, if the request comes from a server."""


class Answer(msgspec.Struct, frozen=True, array_like=True):
    """The response to a join request. It comes from the coordinator, or from a site relay that cannot reach the
    coordinator. `code` is empty on success.
    """

    code: str
    data: bytes
    """The JSON encoding of a `AuthenticatedGrant` on success, or of a `Problem` on failure. The field is empty if the
    response comes from a site relay.
    """


class AuthenticatedGrant(msgspec.Struct, frozen=True):
    """The coordinator's response to a successful join request: an encoded `Grant`, and an HMAC that proves that the
    sender knows the join token's secret.
    """

    grant: bytes
    proof: bytes


class Grant(msgspec.Struct, frozen=True):
    """The certificate, membership record and other data that the coordinator issues to a newly joined server."""

    server_id: names.ServerId
    name: names.ServerName
    state: str
    certificate_pem: bytes
    ca_pem: bytes
    trust: bytes
    admission: bytes
    parents: tuple[tuple[str, int], ...]
    """The address and port of each coordinator."""


class LeaveRequest(msgspec.Struct, frozen=True, array_like=True):
    """A server's signed request to leave the cluster permanently."""

    server_id: names.ServerId
    public: bytes
    signature: bytes
    rehearse: bool
    """Whether to only report what would happen, without leaving."""


class LeaveResponse(msgspec.Struct, frozen=True):
    """The coordinator's response to a server's request to leave the cluster."""

    name: str
    placed: bool
    """Whether the active revision lists the server."""
    version: names.Version
    backlog: str = ""
    """Describes the outbox entries that the server has not delivered, if it has any."""


class Problem(msgspec.Struct, frozen=True):
    """The reason why the coordinator rejected a request."""

    code: str = ""
    detail: str = ""
    hint: str = ""


_GREETING = msgspec.msgpack.Decoder(Greeting)
_REQUEST = msgspec.msgpack.Decoder(Request)
_CARRIED = msgspec.msgpack.Decoder(RelayedRequest)
_ANSWER = msgspec.msgpack.Decoder(Answer)
_GRANT = msgspec.msgpack.Decoder(Grant)
_LEAVE = msgspec.msgpack.Decoder(LeaveRequest)
_UNREADABLE = (msgspec.DecodeError, ValueError, RecursionError)


def encode_frame(word: msgspec.Struct) -> bytes:
    """Encode a message, prefixed with its length as four big-endian bytes."""
    payload = msgspec.msgpack.encode(word)
    return len(payload).to_bytes(HEADER_BYTES, "big") + payload


def encode(word: msgspec.Struct) -> bytes:
    return msgspec.msgpack.encode(word)


def decode_greeting(payload: bytes) -> Greeting:
    """Decode the server's greeting to a joining machine. Raises `ProtocolError` if the payload is malformed, as do
    all decoders in this module.
    """
    return _decode(_GREETING, payload)


def decode_request(payload: bytes) -> Request:
    return _decode(_REQUEST, payload)


def decode_relayed(payload: bytes) -> RelayedRequest:
    return _decode(_CARRIED, payload)


def decode_answer(payload: bytes) -> Answer:
    return _decode(_ANSWER, payload)


def decode_grant(payload: bytes) -> Grant:
    return _decode(_GRANT, payload)


def decode_leave(payload: bytes) -> LeaveRequest:
    return _decode(_LEAVE, payload)


def _decode[Word: msgspec.Struct](decoder: msgspec.msgpack.Decoder[Word], payload: bytes) -> Word:
    try:
        return decoder.decode(payload)
    except _UNREADABLE as error:
        raise errors.ProtocolError(f"received a malformed join message ({redaction.reason(error)})") from None
