"""Serves etcd's API as JSON on the gRPC port: `/v3/*`, and the pages of `monitoring`.

Each request is translated and passed to a gRPC handler, so JSON and gRPC requests undergo the same checks. An etcd
path that has no handler is reported as unimplemented.
"""

import http
from collections.abc import AsyncIterator
from typing import Any, Final

import anyio.to_thread
import grpc
import msgspec

from coordinator.api.etcd import (
    grpc_server,
    http_calls,
    json_messages,
    monitoring,
    not_served,
    refusals,
    service,
)
from tiercast import errors
from tiercast_core.support import connection_errors

PREFIXES: Final = ("/v3", "/v3beta", "/v3alpha")
"""The path prefixes of the JSON API. Clients written for etcd 3.3 and older use the second and the third prefix."""
JSON: Final = http_calls.JSON
INLINE_BYTES: Final = 64 * 1024  # 10 ms

PATHS: Final = {
    "/kv/range": "KV/Range",
    "/kv/put": "KV/Put",
    "/kv/deleterange": "KV/DeleteRange",
    "/kv/txn": "KV/Txn",
    "/kv/compaction": "KV/Compact",
    "/watch": "Watch/Watch",
    "/lease/grant": "Lease/LeaseGrant",
    "/lease/revoke": "Lease/LeaseRevoke",
    "/kv/lease/revoke": "Lease/LeaseRevoke",
    "/lease/keepalive": "Lease/LeaseKeepAlive",
    "/lease/timetolive": "Lease/LeaseTimeToLive",
    "/kv/lease/timetolive": "Lease/LeaseTimeToLive",
    "/lease/leases": "Lease/LeaseLeases",
    "/kv/lease/leases": "Lease/LeaseLeases",
    "/lock/lock": "Lock/Lock",
    "/lock/unlock": "Lock/Unlock",
    "/election/campaign": "Election/Campaign",
    "/election/proclaim": "Election/Proclaim",
    "/election/leader": "Election/Leader",
    "/election/observe": "Election/Observe",
    "/election/resign": "Election/Resign",
    "/cluster/member/list": "Cluster/MemberList",
    "/cluster/member/add": "Cluster/MemberAdd",
    "/cluster/member/remove": "Cluster/MemberRemove",
    "/cluster/member/update": "Cluster/MemberUpdate",
    "/cluster/member/promote": "Cluster/MemberPromote",
    "/maintenance/alarm": "Maintenance/Alarm",
    "/maintenance/status": "Maintenance/Status",
    "/maintenance/defragment": "Maintenance/Defragment",
    "/maintenance/hash": "Maintenance/Hash",
    "/maintenance/snapshot": "Maintenance/Snapshot",
    "/maintenance/transfer-leadership": "Maintenance/MoveLeader",
    "/maintenance/downgrade": "Maintenance/Downgrade",
    "/auth/authenticate": "Auth/Authenticate",
    "/auth/enable": "Auth/AuthEnable",
    "/auth/disable": "Auth/AuthDisable",
    "/auth/status": "Auth/AuthStatus",
    "/auth/user/add": "Auth/UserAdd",
    "/auth/user/get": "Auth/UserGet",
    "/auth/user/list": "Auth/UserList",
    "/auth/user/delete": "Auth/UserDelete",
    "/auth/user/changepw": "Auth/UserChangePassword",
    "/auth/user/grant": "Auth/UserGrantRole",
    "/auth/user/revoke": "Auth/UserRevokeRole",
    "/auth/role/add": "Auth/RoleAdd",
    "/auth/role/get": "Auth/RoleGet",
    "/auth/role/list": "Auth/RoleList",
    "/auth/role/delete": "Auth/RoleDelete",
    "/auth/role/grant": "Auth/RoleGrantPermission",
    "/auth/role/revoke": "Auth/RoleRevokePermission",
}

_METHODS: Final = {prefix + path: method for prefix in PREFIXES for path, method in PATHS.items()}
_PAGES: Final[dict[str, monitoring.Answer]] = {
    "/version": monitoring.version,
    "/health": monitoring.health,
    "/livez": monitoring.livez,
    "/readyz": monitoring.readyz,
    "/metrics": monitoring.metrics,
}

_CODE = grpc.StatusCode
_HTTP: Final = {
    _CODE.CANCELLED: 408,
    _CODE.INVALID_ARGUMENT: 400,
    _CODE.DEADLINE_EXCEEDED: 504,
    _CODE.NOT_FOUND: 404,
    _CODE.ALREADY_EXISTS: 409,
    _CODE.PERMISSION_DENIED: 403,
    _CODE.UNAUTHENTICATED: 401,
    _CODE.RESOURCE_EXHAUSTED: 429,
    _CODE.FAILED_PRECONDITION: 412,
    _CODE.ABORTED: 409,
    _CODE.OUT_OF_RANGE: 400,
    _CODE.UNIMPLEMENTED: 501,
    _CODE.UNAVAILABLE: 503,
}
"""The HTTP status for each gRPC status. Any other gRPC status maps to 500."""


class _RefusedError(Exception):
    """A gRPC handler has rejected a JSON request by calling `abort`. The error holds the gRPC status and the
    equivalent HTTP status.
    """

    def __init__(self, status: grpc.StatusCode, message: str, http_status: int = 0) -> None:
        super().__init__(message)
        self.code: int = status.value[0]
        self.message = message
        self.http = http.HTTPStatus(http_status or _HTTP.get(status, 500))


class _GrpcContextAdapter:
    """Wraps an HTTP request so that a gRPC handler can use it as its context object."""

    def __init__(self, call: http_calls.Call) -> None:
        self._call = call
        self.peer, self.auth_context, self.token = call.peer, call.auth_context, call.token
        self.reserve_response = call.reserve_response

    async def abort(self, status: grpc.StatusCode, message: str) -> None:
        raise _RefusedError(status, message)

    async def write(self, answer: Any) -> None:
        await self._call.respond(http.HTTPStatus.OK, JSON, b'{"result":' + await _encode(answer) + b"}\n")


class Gateway:
    """Serves etcd's JSON API by passing each HTTP request to the corresponding gRPC handler."""

    def __init__(self, served: service.Dispatcher, rows: tuple[service.MethodSpec, ...]) -> None:
        """Create the gateway. `rows` is the table of supported etcd methods."""
        self._served = served
        self._rows = {f"{row.service.partition('.')[2]}/{row.method}": row for row in rows}

    async def serve(self, call: http_calls.Call) -> None:
        """Handle an HTTP request, and convert any error to etcd's JSON error format."""
        try:
            await self._route(call)
        except _RefusedError as refused:
            await _send_error(call, refused)
        except errors.TiercastError as error:
            await _send_error(call, _RefusedError(*refusals.status_and_message(error)))
        except ConnectionError:
            pass  # the client is gone
        except Exception as error:  # noqa: BLE001 a client never sees a stack trace
            connection_errors.report(connection_errors.Listener.ETCD, error)
            await _send_error(call, _RefusedError(_CODE.UNKNOWN, "tiercast: an unexpected error occurred"))

    async def _route(self, call: http_calls.Call) -> None:
        verb, path = call.target
        if path in _METHODS and verb == "POST":
            await self._respond(_METHODS[path], call)
        elif path in _PAGES and verb in {"GET", "HEAD"}:
            await call.respond(http.HTTPStatus.OK, *await _PAGES[path](self._served, _GrpcContextAdapter(call)))
        else:
            is_known = path in _METHODS or path in _PAGES
            raise _no_route_error(call, http.HTTPStatus.METHOD_NOT_ALLOWED if is_known else http.HTTPStatus.NOT_FOUND)

    async def _respond(self, method: str, call: http_calls.Call) -> None:
        """Handle a JSON request by calling the handler of the gRPC method `method`, such as `KV/Range`."""
        row, context = self._rows.get(method), _GrpcContextAdapter(call)
        if row is None:
            name, _, verb = method.partition("/")
            raise refusals.unsupported_error(verb, not_served.COMMANDS[f"etcdserverpb.{name}"][verb])
        handle, authorize = self._served.handler_for(row), self._served.authorizer(row)
        if row.stream is not None:
            call.is_stream = True
            await handle(_stream_requests(row, call), context)
            return
        body = await call.read_body(None if authorize is None else lambda _call: authorize(context))
        request = json_messages.parse_request_body(body, row.takes)

        async def make(request: Any, _call: object) -> bytes:
            return await _encode(await handle(request, context))

        await call.respond(http.HTTPStatus.OK, JSON, await call.build(make, bytes, request, row.only_reads))


async def reject_non_grpc_request(call: http_calls.Call) -> None:
    """Reject an HTTP request to a port that has no JSON API."""
    await _send_error(call, _no_route_error(call, http.HTTPStatus.NOT_FOUND, "; this port serves only gRPC"))


def _no_route_error(call: http_calls.Call, status: http.HTTPStatus, note: str = "") -> _RefusedError:
    if grpc_server.is_grpc(call.header("content-type").encode(errors="replace")):
        message = "tiercast: gRPC requires HTTP/2; configure the proxy to use HTTP/2 for this port"
        return _RefusedError(_CODE.UNIMPLEMENTED, message, http.HTTPStatus.HTTP_VERSION_NOT_SUPPORTED)
    verb, path = call.target
    message = f"tiercast: {status.phrase.lower()}: {verb[:20]} {ascii(path[:100])[1:-1]}{note}"
    return _RefusedError(_CODE.UNIMPLEMENTED, message, status)


async def _encode(answer: Any) -> bytes:
    """Encode a protobuf response as JSON. A large response is encoded in a thread, because encoding 16 MiB of small
    keys would block the event loop for seconds.
    """
    if answer.ByteSize() < INLINE_BYTES:
        return json_messages.encode(answer)
    return await anyio.to_thread.run_sync(json_messages.encode, answer)


async def _stream_requests(row: service.MethodSpec, call: http_calls.Call) -> AsyncIterator[Any]:
    """Yield each request of a stream as soon as it has arrived."""
    splitter = json_messages.RequestParser(row.takes)
    async for chunk in call.chunks():
        for item in splitter.feed(chunk):
            yield item
    for item in splitter.feed(b"", end=True):
        yield item


async def _send_error(call: http_calls.Call, refused: _RefusedError) -> None:
    """Send an error as the response, or as the last message of a stream."""
    if call.is_stream:
        error = {
            "grpc_code": refused.code,
            "http_code": refused.http.value,
            "message": refused.message,
            "http_status": refused.http.phrase,
        }
        body = msgspec.json.encode({"error": error}) + b"\n"
    else:
        body = msgspec.json.encode({"error": refused.message, "message": refused.message, "code": refused.code})
    await call.respond(refused.http, JSON, body)
