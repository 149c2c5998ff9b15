"""Defines the messages of etcd's JSON gateway that the store uses. This module does no I/O.

In that format, bytes are base64, numbers are strings, and a missing field means zero.

Invariant: unknown fields in a response are ignored, because a newer etcd may add some.
"""

from typing import Any, Final

import msgspec

RANGE: Final = "/v3/kv/range"
TXN: Final = "/v3/kv/txn"
COMPACT: Final = "/v3/kv/compaction"
GRANT: Final = "/v3/lease/grant"
REVOKE: Final = "/v3/lease/revoke"
LEASED: Final = "/v3/lease/timetolive"
KEEP_ALIVE: Final = "/v3/lease/keepalive"
WATCH: Final = "/v3/watch"
VERSION: Final = "/version"
"""The API path that returns etcd's version. It is requested with GET, without authentication."""
METRICS: Final = "/metrics"
STATUS: Final = "/v3/maintenance/status"
ALARMS: Final = "/v3/maintenance/alarm"
MEMBERS: Final = "/v3/cluster/member/list"
LOGIN: Final = "/v3/auth/authenticate"

HAS_LEADER: Final = "Grpc-Metadata-hasleader"
"""The HTTP header that makes an etcd member fail immediately if it has no leader."""

Message = dict[str, Any]
"""An etcd request before it is encoded as JSON. Each value is a string, a number, bytes, a list or a nested
message.
"""


class Header(msgspec.Struct, frozen=True):
    cluster_id: int = 0
    member_id: int = 0
    revision: int = 0
    raft_term: int = 0


class Item(msgspec.Struct, frozen=True):
    key: bytes = b""
    value: bytes = b""
    create_revision: int = 0
    mod_revision: int = 0
    version: int = 0
    lease: int = 0


class HeaderResponse(msgspec.Struct, frozen=True):
    """An etcd response from which only the header is decoded."""

    header: Header = Header()


class Range(msgspec.Struct, frozen=True):
    header: Header = Header()
    kvs: tuple[Item, ...] = ()
    more: bool = False
    count: int = 0


class DeleteResponse(msgspec.Struct, frozen=True):
    deleted: int = 0


class OperationResponse(msgspec.Struct, frozen=True):
    """The result of one operation of a transaction. The field that is not None shows the type of the operation."""

    response_range: Range | None = None
    response_delete_range: DeleteResponse | None = None
    response_txn: Txn | None = None


class Txn(msgspec.Struct, frozen=True):
    header: Header = Header()
    succeeded: bool = False
    responses: tuple[OperationResponse, ...] = ()

    @property
    def items(self) -> list[Item]:
        """Return the keys that the transaction's own ranges have read."""
        return [item for done in self.responses if done.response_range for item in done.response_range.kvs]


class Lease(msgspec.Struct, frozen=True):
    header: Header = Header()
    ID: int = 0  # the gateway's own spelling
    TTL: int = 0


class LeaseTtlResponse(msgspec.Struct, frozen=True):
    """The response that lists the keys attached to a lease. Its TTL is negative if the lease does not exist."""

    header: Header = Header()
    TTL: int = 0
    granted_ttl_s: int = msgspec.field(default=0, name="grantedTTL")
    keys: tuple[bytes, ...] = ()


class Version(msgspec.Struct, frozen=True):
    etcdserver: str = ""


class Status(msgspec.Struct, frozen=True, rename="camel"):
    header: Header = Header()
    version: str = ""
    leader: int = 0
    raft_index: int = 0
    raft_term: int = 0
    raft_applied_index: int = 0
    db_size: int = 0
    db_size_in_use: int = 0
    errors: tuple[str, ...] = ()


class Member(msgspec.Struct, frozen=True):
    ID: int = 0
    name: str = ""
    clientURLs: tuple[str, ...] = ()  # noqa: N815 the gateway's own spelling


class Members(msgspec.Struct, frozen=True):
    header: Header = Header()
    members: tuple[Member, ...] = ()


class Alarm(msgspec.Struct, frozen=True):
    memberID: int = 0  # noqa: N815 the gateway's own spelling
    alarm: str = ""


class Alarms(msgspec.Struct, frozen=True):
    alarms: tuple[Alarm, ...] = ()


class Login(msgspec.Struct, frozen=True):
    token: str = ""


class StreamError(msgspec.Struct, frozen=True):
    """The error at the end of a stream. etcd 3.4 uses a different field name for the error code than later
    versions.
    """

    grpc_code: int = 0
    code: int = 0
    message: str = ""


class ErrorResponse(msgspec.Struct, frozen=True):
    """An error response from etcd. In a streamed response, the code and the message are nested in the `error`
    field.
    """

    code: int = 0
    message: str = ""
    error: str | StreamError = ""

    @property
    def grpc_status(self) -> int:
        """Return the gRPC status code."""
        nested = self.error
        return self.code if isinstance(nested, str) else nested.code or nested.grpc_code

    @property
    def text(self) -> str:
        """Return etcd's error message."""
        nested = self.error
        return (self.message or (nested if isinstance(nested, str) else nested.message)).strip()


class KeepAliveResponse(msgspec.Struct, frozen=True):
    """The response to a lease keep-alive, which etcd sends as a stream with one message."""

    result: Lease = Lease()
    error: StreamError | None = None


class Change(msgspec.Struct, frozen=True):
    kv: Item = Item()
    type: str = "PUT"


class WatchResponse(msgspec.Struct, frozen=True):
    header: Header = Header()
    created: bool = False
    canceled: bool = False
    cancel_reason: str = ""
    compact_revision: int = 0
    fragment: bool = False
    events: tuple[Change, ...] = ()


class WatchLine(msgspec.Struct, frozen=True):
    """One line of JSON in etcd's response to a watch request. The line contains either a result or an error."""

    result: WatchResponse | None = None
    error: StreamError | None = None


def encode(message: Message) -> bytes:
    return msgspec.json.encode(message)


_WATCH_LINE = msgspec.json.Decoder(WatchLine, strict=False)


def decode_watch_line(line: bytes) -> WatchLine:
    """Decode one line of a watch stream. Raises `msgspec.MsgspecError` if the line is malformed."""
    return _WATCH_LINE.decode(line)
