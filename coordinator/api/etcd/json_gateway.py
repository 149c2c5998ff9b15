"""Serves etcd's API as JSON over HTTP/1.1 on the gRPC port: `/v3/*`, `/version`, `/health` and `/metrics`.

Each request is translated and passed to a gRPC handler, so JSON and gRPC requests undergo the same checks. The
token is taken from the request's headers. An etcd path that has no handler is reported as unimplemented. A
request body larger than `SMALL_BYTES` is read only after the caller has been authorized.
"""

import functools
import http
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final

import anyio.to_thread
import grpc
import msgspec
from aiohttp import hdrs, web

from coordinator import errors, limits
from coordinator.api.etcd import (
    client_certificates,
    json_messages,
    logins,
    monitoring,
    not_served,
    refusals,
    service,
)
from coordinator.api.http import connections
from coordinator.api.requests import bodies
from coordinator.apitypes import routes
from coordinator.host import descriptors

PREFIXES: Final = ("/v3", "/v3beta", "/v3alpha")
"""The path prefixes of the JSON API. Clients written for etcd 3.3 and older use the second and the third prefix."""
JSON: Final = "application/json"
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

    def __init__(self, status: grpc.StatusCode, message: str) -> None:
        super().__init__(message)
        self.code: int = status.value[0]
        self.message = message
        self.http = http.HTTPStatus(_HTTP.get(status, 500))


class _Call:
    """Wraps an HTTP request so that a gRPC handler can use it as its context object. The wrapper provides the
    peer's address, the client certificate, the token, `abort` and `write`.
    """

    def __init__(self, request: web.Request) -> None:
        self._request = request
        self.begun: web.StreamResponse | None = None
        """The HTTP response of a stream, or None until the stream's first message has been sent."""

    def peer(self) -> str:
        return self._request.remote or ""

    def auth_context(self) -> dict[str, list[bytes]]:
        ssl_object: ssl.SSLObject | None = self._request.get_extra_info("ssl_object")
        certificate = ssl_object.getpeercert(binary_form=True) if ssl_object is not None else None
        return (
            {client_certificates.AUTH_PROPERTY: [ssl.DER_cert_to_PEM_cert(certificate).encode()]}
            if certificate
            else {}
        )

    @property
    def token(self) -> str:
        return logins.token(self._request.headers.get)

    async def abort(self, status: grpc.StatusCode, message: str) -> None:
        raise _RefusedError(status, message)

    async def write(self, answer: Any) -> None:
        await self._write_line(b'{"result":' + await _encode(answer) + b"}\n")

    async def end_with_error(self, refused: _RefusedError) -> web.StreamResponse:
        """Send an error as the last message of a streaming JSON response."""
        error_body = {
            "grpc_code": refused.code,
            "http_code": refused.http.value,
            "message": refused.message,
            "http_status": refused.http.phrase,
        }
        line = msgspec.json.encode({"error": error_body}) + b"\n"
        if self.begun is None:
            return web.Response(body=line, status=refused.http, content_type=JSON)
        await self._write_line(line)
        return self.begun

    async def _write_line(self, line: bytes) -> None:
        if self.begun is None:
            self.begun = web.StreamResponse(headers={hdrs.CONTENT_TYPE: JSON})
            await self.begun.prepare(self._request)
        await self.begun.write(line)


def application(served: service.Service, rows: tuple[service.Row, ...]) -> web.Application:
    """Create the HTTP application that serves etcd's JSON API. `rows` is the table of supported etcd methods."""
    gateway = _Gateway(served, {f"{row.service.partition('.')[2]}/{row.method}": row for row in rows})
    app = web.Application(middlewares=[gateway.guard], client_max_size=routes.Body.VALUES.size_bytes)
    app[connections.GUESTS] = gateway.guests
    for prefix in PREFIXES:
        for path, method in PATHS.items():
            respond = functools.partial(gateway.respond, method)
            app.router.add_post(prefix + path, respond, expect_handler=_defer_continue)
    for path, handler in (
        ("/version", monitoring.version),
        ("/health", monitoring.health),
        ("/metrics", monitoring.metrics),
    ):
        app.router.add_get(path, functools.partial(gateway.answer_get, handler))
    app.on_response_prepare.append(_set_server_header)
    return app


class _Gateway:
    """Serves etcd's JSON API by passing each HTTP request to the corresponding gRPC handler."""

    def __init__(self, served: service.Service, rows: dict[str, service.Row]) -> None:
        self._served = served
        self._rows = rows
        self._budget = bodies.Budget()
        self.guests = connections.Guests(descriptors.available(limits.KV_ETCD_CONNECTIONS))

    @web.middleware
    async def guard(
        self, request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
    ) -> web.StreamResponse:
        """Call an HTTP handler, and convert any error that it raises to etcd's JSON error format."""
        self.guests.begun(request.protocol)
        try:
            return await handler(request)
        except web.HTTPException as refused:
            message = f"tiercast: {refused.reason.lower()}: {request.method[:20]} {request.path[:100]}"
            code = _CODE.UNIMPLEMENTED if refused.status in {404, 405} else _CODE.INVALID_ARGUMENT
            return _refusal(refused.status, code.value[0], message)
        except _RefusedError as refused:
            return _refusal(refused.http, refused.code, refused.message)
        except errors.TiercastError as error:
            refusal = _RefusedError(*refusals.status_and_message(error))
            return _refusal(refusal.http, refusal.code, refusal.message)
        except Exception:  # noqa: BLE001 the handler has written it into the log; never a stack trace to a client
            return _refusal(500, _CODE.UNKNOWN.value[0], "tiercast: an unexpected error occurred")

    async def respond(self, method: str, request: web.Request) -> web.StreamResponse:
        """Handle a JSON request by calling the handler of the gRPC method `method`, such as `KV/Range`."""
        row, call = self._rows.get(method), _Call(request)
        if row is None:
            name, _, verb = method.partition("/")
            raise refusals.unsupported(verb, not_served.COMMANDS[f"etcdserverpb.{name}"][verb])
        if row.stream is not None:
            return await self._respond_with_stream(row, call, request)
        size_bytes = bodies.announced(request, routes.Body.VALUES)
        if size_bytes > bodies.SMALL_BYTES:
            await self._served.check(row, call)
        with self._budget.held(size_bytes):
            data = json_messages.read(await bodies.read(request, routes.Body.VALUES), row.takes)
            with self.guests.at_work(request.protocol):
                answer = await self._served.behaviour(row)(data, call)
        return web.Response(body=await _encode(answer), content_type=JSON)

    async def answer_get(self, answer: monitoring.Answer, request: web.Request) -> web.Response:
        """Handle a GET request for `/version`, `/health` or `/metrics` by calling the handler `answer`."""
        kind, body = await answer(self._served, _Call(request))
        return web.Response(body=body, headers={hdrs.CONTENT_TYPE: kind})

    async def _respond_with_stream(
        self, row: service.Row, call: _Call, request: web.Request
    ) -> web.StreamResponse:
        with self.guests.at_work(request.protocol):
            try:
                await self._served.behaviour(row)(_requests(row, request), call)
            except _RefusedError as refused:
                return await call.end_with_error(refused)
        return call.begun or web.Response(content_type=JSON)


async def _encode(answer: Any) -> bytes:
    """Encode a protobuf response as JSON. A large response is encoded in a thread, because encoding 16 MiB of small
    keys would block the event loop for seconds.
    """
    if answer.ByteSize() < INLINE_BYTES:
        return json_messages.written(answer)
    return await anyio.to_thread.run_sync(json_messages.written, answer)


async def _requests(row: service.Row, request: web.Request) -> AsyncIterator[Any]:
    """Yield each request of a stream as soon as it has arrived."""
    splitter = json_messages.Requests(row.takes)
    async for chunk in request.content.iter_any():
        for item in splitter.feed(chunk):
            yield item
    for item in splitter.feed(b"", end=True):
        yield item


def _refusal(status: int, code: int, message: str) -> web.Response:
    body = msgspec.json.encode({"error": message, "message": message, "code": code})
    return web.Response(body=body, status=status, content_type=JSON)


async def _set_server_header(_request: web.Request, response: web.StreamResponse) -> None:
    response.headers[hdrs.SERVER] = "tiercast"


async def _defer_continue(_request: web.Request) -> None:
    """Suppress aiohttp's automatic response to `Expect: 100-continue`. `bodies.read` sends that response later,
    when it is about to read the body.
    """
