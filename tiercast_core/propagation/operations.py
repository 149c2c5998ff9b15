"""The table of operations: every request that an `ask` frame can carry, apart from those of the HTTP API.

A row gives the types of the request and the response, who may send the request, who handles it, and whether
the coordinator signs it. Encoding, permissions and the manual's page of protocol operations are derived from the
table. A request that is not in the table is denied. The module is pure.
"""

import dataclasses
import enum
from collections.abc import Mapping
from typing import Any, cast

import msgspec

from tiercast import errors
from tiercast.api import exec_messages, job_messages, machine_facts, measurements, program_messages, service_messages
from tiercast.common import limits, redaction
from tiercast_core.propagation import holdings, interim, stopwatch
from tiercast_core.propagation.child import prepared_body
from tiercast_core.propagation.keys import messages as key_messages
from tiercast_core.propagation.keys import reader_table
from tiercast_core.propagation.parent import requests, restart_permits
from tiercast_core.propagation.protocol import (
    activity,
    api_clients,
    exec_orders,
    join_messages,
    orders,
    port_messages,
    server_status,
    versions,
)
from tiercast_core.trust import signing


class SenderKind(enum.Enum):
    """The kind of connection on which a request arrives. The values are the terms that the manual uses."""

    PARENT = "parent"
    PEER = "peer"
    """Another server, which uses this server as its parent because it has no other parent."""
    LOCAL = "local command"
    AGENT = "the server agent"
    RELAY_CHILD = "any child of a site relay"
    RELAY = "a site relay"
    WEB_ROLE = "the `ws` role"
    DOMAIN_CENTRE = "the `dc` role"


class HandlingComponent(enum.Enum):
    """The component that responds to a request. The other components forward the request."""

    AGENT = "Server agent"
    RELAY = "Site relay"
    COORDINATOR = "Coordinator"
    WORKER = "Worker process"
    WEB_ROLE = "Web role"


class RejectedError(Exception):
    """Raised by a handler to respond with an error code that belongs to its operation, such as `no_log`."""

    def __init__(self, code: str, message: str = "") -> None:
        super().__init__(message or code)
        self.code, self.message = code, message


@dataclasses.dataclass(frozen=True, eq=False)
class Operation[Request, Response]:
    """One row of the table. A message of the type `bytes` is sent as it is, and one of `NoneType` is empty."""

    name: str
    request: type[Request]
    response: type[Response]
    senders: tuple[SenderKind, ...]
    handler: HandlingComponent = HandlingComponent.AGENT
    signed: str = ""
    """The object kind under which the coordinator signs the request; see `orders`. Every request from a parent that
    changes a server must be signed, because a site relay could otherwise forge the request.
    """
    binary: bool = False
    """Whether the messages are MessagePack instead of JSON. A signed request is always MessagePack."""
    timeout_s: float = requests.ASK_TIMEOUT_S
    """How long a site relay waits for the response to its own request while the connection stays open."""
    since: int = versions.OLDEST
    """The first supported protocol version that has the operation. An older server responds with `not_allowed`."""

    def encode_request(self, request: Request, signer: signing.Signer | None = None) -> bytes:
        """Encode a request. A signed operation needs the `signer`."""
        if not self.signed:
            return self._encode(request)
        assert signer is not None
        return signer.sign(self.signed, msgspec.msgpack.encode(request))

    def decode_request(self, data: bytes) -> Request:
        """Decode a request that is not signed. Raises `UsageError` if the request cannot be read."""
        assert not self.signed
        if not data and not self.binary and issubclass(self.request, msgspec.Struct):
            data = b"{}"  # a sender may omit a request whose fields all have defaults
        return self._decode(data, self.request, errors.UsageError)

    def encode_response(self, response: Response) -> bytes:
        return self._encode(response)

    def decode_response(self, data: bytes) -> Response:
        """Decode a response. Raises `ProtocolError` if the response cannot be read."""
        return self._decode(data, self.response, errors.ProtocolError)

    def _encode(self, value: object) -> bytes:
        if value is None or isinstance(value, bytes):
            return value or b""
        return msgspec.msgpack.encode(value) if self.binary else msgspec.json.encode(value)

    def _decode[Value](self, data: bytes, kind: type[Value], failure: type[errors.TiercastError]) -> Value:
        if kind in {bytes, _Empty}:
            return cast("Value", data if kind is bytes else None)
        try:
            return msgspec.msgpack.decode(data, type=kind) if self.binary else msgspec.json.decode(data, type=kind)
        except msgspec.DecodeError as error:
            raise failure(f"a message of the operation {self.name} cannot be read") from error


_Empty = type(None)
_PARENT, _LOCAL = (SenderKind.PARENT,), (SenderKind.LOCAL,)
_UPWARD = (SenderKind.LOCAL, SenderKind.RELAY_CHILD)
_COORDINATOR = HandlingComponent.COORDINATOR

# From the coordinator to a server
STATUS = Operation("status", _Empty, server_status.Status, _PARENT + _LOCAL)
RAISE_BOOT = Operation("boot", bytes, _Empty, _PARENT)
REJECT_COPY = Operation("reject-copy", bytes, _Empty, _PARENT)
CHECK = Operation("check", _Empty, prepared_body.PrepareStatus, _PARENT)
TRACE = Operation("trace", stopwatch.TraceRequest, stopwatch.Timings, _PARENT)
PORTS = Operation("ports", port_messages.PortCheck, port_messages.PortCheckResult, _PARENT)
COUNTS = Operation("counts", _Empty, measurements.ServerMetrics, _PARENT)
METRICS = Operation("metrics", _Empty, tuple[measurements.Family, ...], _PARENT + _LOCAL)
LOG = Operation("log", program_messages.LogRequest, program_messages.LogPage, _PARENT)
EXITS = Operation("exits", program_messages.ExitsRequest, dict[str, program_messages.History], _PARENT)
RESTART = Operation("restart", orders.Order, _Empty, _PARENT + _LOCAL, signed=orders.KIND)
STORE = Operation("store", orders.StoreOrder, bytes, _PARENT, signed=orders.STORE_KIND)
ACTIVITY = Operation("activity", activity.Decisions, activity.Answer, _PARENT, signed=activity.KIND, binary=True)
JOBS = Operation("jobs", job_messages.ReportRequest, job_messages.Report, _PARENT)
JOB_START = Operation("job-start", orders.JobOrder, _Empty, _PARENT, signed=orders.JOB_KIND)
JOB_RESULT = Operation("job-result", job_messages.ResultRequest, job_messages.Result, _PARENT)
MACHINE = Operation("machine", _Empty, machine_facts.Facts, _PARENT, binary=True)
SERVICES = Operation("services", _Empty, service_messages.ServiceList, _PARENT, binary=True)
READERS = Operation("readers", reader_table.Query, reader_table.ServerReaders, _PARENT, binary=True)

# From the coordinator to a server, for `tiercast exec`, `cp` and `port-forward`
EXEC_TICKET = Operation("exec-ticket", _Empty, str, _PARENT)
EXEC_START = Operation("exec-start", exec_orders.RunCommand, _Empty, _PARENT, signed="exec-start")
EXEC_OPEN = Operation("exec-open", exec_orders.OpenFile, _Empty, _PARENT, signed="exec-open")
EXEC_READ = Operation(
    "exec-read", exec_orders.ReadOutput, exec_messages.OutputChunk, _PARENT, signed="exec-read", binary=True
)
EXEC_INPUT = Operation("exec-input", exec_orders.TerminalInput, int, _PARENT, signed="exec-input")
EXEC_PUT = Operation("exec-put", exec_orders.Put, _Empty, _PARENT, signed="exec-put")
EXEC_CONNECT = Operation("exec-connect", exec_orders.ConnectToLocalPort, _Empty, _PARENT, signed="exec-connect")
EXEC_WRITE = Operation(
    "exec-write", exec_orders.Write, exec_messages.InputStatus, _PARENT, signed="exec-write", binary=True
)

# From the coordinator to a site relay
HOLDINGS = Operation("holdings", _Empty, holdings.RelayInventory, _PARENT, HandlingComponent.RELAY, binary=True)
READ_ARTIFACT = Operation(
    "read-artifact", holdings.ReadArtifact, holdings.ArtifactChunk, _PARENT, HandlingComponent.RELAY, binary=True
)
INTERIM = Operation("interim", interim.Delivery, _Empty, _PARENT, HandlingComponent.RELAY, binary=True)

# From the coordinator to a web role, which has no other parent
WS_REDIRECT = Operation("ws.redirect", api_clients.Redirect, api_clients.Remaining, _PARENT, HandlingComponent.WEB_ROLE)

# From a local command to the server agent
STOP = Operation("stop", _Empty, _Empty, _LOCAL)
REST = Operation("rest", _Empty, _Empty, _LOCAL)
RETRY = Operation("retry", _Empty, _Empty, _LOCAL)
REFRESH = Operation("refresh", _Empty, _Empty, _LOCAL)
REFRESH_ALL = Operation("refresh-all", _Empty, _Empty, _LOCAL)
RENEW_NOW = Operation("renew", bytes, _Empty, _LOCAL)
IMPORT = Operation("import", _Empty, bytes, _LOCAL)
PROMOTE = Operation("promote", bytes, bytes, _LOCAL)
OPEN_WINDOW = Operation("open-window", _Empty, int, _LOCAL)

# From the server agent to a worker process
MAY_RESTART = Operation("may-restart", bytes, bytes, (SenderKind.AGENT,), HandlingComponent.WORKER)

# Towards the coordinator, which authenticates a forwarded request by the request's content
PERMIT = Operation(
    "permit", restart_permits.Request, bytes, (SenderKind.RELAY_CHILD,), HandlingComponent.RELAY, binary=True
)
PEER_SERVICES = Operation(
    "peer-services",
    bytes,
    service_messages.ServiceList,
    (SenderKind.RELAY_CHILD,),
    HandlingComponent.RELAY,
    binary=True,
)
ENROLL = Operation("servers.enroll", bytes, bytes, _UPWARD, _COORDINATOR)
JOIN = Operation(join_messages.JOIN, bytes, bytes, _UPWARD, _COORDINATOR)
INSTALL = Operation(join_messages.INSTALL, bytes, bytes, (SenderKind.RELAY,), _COORDINATOR)
LEAVE = Operation(join_messages.LEAVE, bytes, bytes, (SenderKind.PEER, *_UPWARD), _COORDINATOR)
RENEW = Operation(requests.RENEW, bytes, bytes, _UPWARD, _COORDINATOR)
SECRET = Operation(requests.SECRET, bytes, bytes, (SenderKind.PEER, *_UPWARD), _COORDINATOR)
SITE_REVISION = Operation("servers.revision", bytes, bytes, (SenderKind.PEER, *_UPWARD), _COORDINATOR)
SETTINGS_FAILED = Operation("settings.failed", _Empty, _Empty, (SenderKind.RELAY_CHILD,), _COORDINATOR)
KV_WRITE = Operation(
    "kv.write",
    key_messages.Write,
    key_messages.Written,
    (SenderKind.RELAY,),
    _COORDINATOR,
    binary=True,
    timeout_s=limits.KV_FORWARDED_S,
)
WS_CERTIFICATE = Operation("ws.certificate", bytes, bytes, (SenderKind.WEB_ROLE,), _COORDINATOR)
ROSTER = Operation("dc.roster", bytes, bytes, (SenderKind.DOMAIN_CENTRE,), _COORDINATOR)

TABLE: Mapping[str, Operation[Any, Any]] = {
    row.name: row for row in tuple(globals().values()) if isinstance(row, Operation)
}


def find_permitted(name: str, sender: SenderKind | None) -> Operation[Any, Any] | None:
    """Return the operation with this name, or None if it does not exist or `sender` may not request it."""
    operation = TABLE.get(name)
    return operation if operation is not None and sender in operation.senders else None


FAILURES = (RejectedError, errors.TiercastError, OSError)
"""The exceptions of a handler that `failure` turns into a response."""


def failure(error: RejectedError | errors.TiercastError | OSError) -> tuple[str, bytes]:
    """Return the error code and the message with which to respond after a handler has raised `error`."""
    if isinstance(error, OSError):
        code = errors.NoSpaceError.code if errors.lacking(error) else errors.RefusedError.code
        return code, redaction.reason(error).encode()
    return error.code, error.message.encode()
