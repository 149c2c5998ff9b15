"""Presents a request of the JSON API in the same form, whether it arrives over HTTP/1.1 or over HTTP/2."""

import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Final, Protocol

import anyio
from aiohttp import hdrs, web

from coordinator.api.etcd import (
    budgets,
    client_certificates,
    http2,
    http2_headers,
    http2_server,
    logins,
    responders,
)
from coordinator.api.http import connections
from coordinator.api.requests import bodies
from tiercast import errors
from tiercast.api import routes
from tiercast.common import limits

JSON: Final = "application/json"
_SERVER: Final = "tiercast"
_BODY: Final = routes.Body.VALUES


class Call(Protocol):
    """An HTTP request and its response."""

    is_stream: bool
    has_responded: bool

    @property
    def target(self) -> tuple[str, str]:
        """The request's method and path."""

    @property
    def token(self) -> str: ...

    def header(self, name: str) -> str: ...

    def peer(self) -> str: ...

    def auth_context(self) -> dict[str, list[bytes]]: ...

    async def read_body(self, authorize: http2_server.Authorize | None) -> bytes:
        """Return the whole request body. A large body is read only after `authorize` has accepted the caller."""

    def chunks(self) -> AsyncIterator[bytes]:
        """Yield the request body of a stream as it arrives. The caller must already be authorized."""

    async def build(
        self,
        handle: Callable[[Any, Any], Awaitable[Any]],
        encode: Callable[[Any], bytes],
        request: Any,
        only_reads: Callable[[Any], bool],
    ) -> bytes:
        """Return the encoded response of `handle`. See `responders.Responder.build`."""

    async def reserve_response(self, size_bytes: int) -> None:
        """Wait until the next message of a stream may be built."""

    async def respond(self, status: int, content_type: str, data: bytes) -> None:
        """Send the response body, or the next part of a stream. Only the first part sets the status and type."""


Serve = Callable[[Call], Awaitable[None]]


class _Http1Call(responders.Responder):
    def __init__(
        self,
        request: web.Request,
        server: http2_server.Server,
        budget: bodies.BodyMemoryBudget,
        held: contextlib.ExitStack,
    ) -> None:
        super().__init__(budgets.ConnectionShare(server.responses))
        held.callback(self.response_claim.release)
        self._server = server
        self._request, self._budget, self._held = request, budget, held
        self.is_stream = self.has_responded = False
        self.target = request.method, request.path
        self.token = logins.token(request.headers.get)
        self.response: web.StreamResponse = web.Response(content_type=JSON, headers={hdrs.SERVER: _SERVER})

    def header(self, name: str) -> str:
        return self._request.headers.get(name, "")

    def peer(self) -> str:
        return self._request.remote or ""

    def auth_context(self) -> dict[str, list[bytes]]:
        return client_certificates.auth_context(self._request.get_extra_info("ssl_object"))

    async def read_body(self, authorize: http2_server.Authorize | None) -> bytes:
        size_bytes = bodies.declared_size(self._request, _BODY)
        if size_bytes > bodies.SMALL_BYTES and authorize is not None:
            await authorize(self)
        self._held.enter_context(self._budget.reserve(size_bytes))
        body = await bodies.read(self._request, _BODY)
        self._mark_connection_busy()
        return body

    def chunks(self) -> AsyncIterator[bytes]:
        self._mark_connection_busy()
        return self._request.content.iter_any()

    def _mark_connection_busy(self) -> None:
        self._held.enter_context(self._server.client_connections.mark_busy(self._request.protocol))

    def scan_slot(self) -> contextlib.AbstractAsyncContextManager[object]:
        return self._server.scans

    async def reserve_response(self, size_bytes: int) -> None:
        if size_bytes <= budgets.SMALL_BYTES:
            return None
        granted = anyio.Event()
        self.response_claim.wait(size_bytes, granted.set)
        with anyio.move_on_after(2 * limits.KV_ETCD_STALL_S):
            return await granted.wait()
        raise errors.TimedOutError("too many responses are unread")

    async def respond(self, status: int, content_type: str, data: bytes) -> None:
        headers = {hdrs.CONTENT_TYPE: content_type, hdrs.SERVER: _SERVER}
        is_chunked = self.is_stream and status == web.HTTPOk.status_code
        if not self.has_responded and not is_chunked and not self.response_claim.size_bytes:
            self.response = web.Response(body=data, status=status, headers=headers)
            return
        if not self.has_responded:
            self.response, self.has_responded = web.StreamResponse(status=status, headers=headers), True
            self.response.content_length = None if is_chunked else len(data)
            await self.response.prepare(self._request)
        for start in range(0, len(data), bodies.CHUNK_BYTES):  # TLS would take one large write without waiting
            await self.response.write(data[start : start + bodies.CHUNK_BYTES])
        self.response_claim.release()


class _PlainHttp1Call(_Http1Call):
    def auth_context(self) -> dict[str, list[bytes]]:
        return client_certificates.PLAIN_CONTEXT


def application(serve: Serve, server: http2_server.Server, *, is_plain: bool = False) -> web.Application:
    """Create the application that passes every HTTP/1.1 request to `serve`. The requests share the limits on
    connections and responses with the HTTP/2 `server` of the same port.
    """
    budget = bodies.BodyMemoryBudget()

    async def handle(request: web.Request) -> web.StreamResponse:
        server.client_connections.mark_request_seen(request.protocol)
        with contextlib.ExitStack() as held:
            call = (_PlainHttp1Call if is_plain else _Http1Call)(request, server, budget, held)
            await serve(call)
        return call.response

    app = web.Application(client_max_size=_BODY.size_bytes)
    app[connections.CLIENT_CONNECTIONS] = server.client_connections
    app.router.add_route("*", "/{path:.*}", handle, expect_handler=_defer_continue)
    return app


async def _defer_continue(_request: web.Request) -> None:
    """Suppress aiohttp's automatic response to `Expect: 100-continue`. `bodies.read` sends that response later,
    when it is about to read the body.
    """


class Http2Call(http2_server.Exchange):
    """An HTTP/2 request that is not a gRPC call."""

    def __init__(self, connection: http2_server.Connection, stream: http2.Stream, serve: Serve) -> None:
        super().__init__(connection, stream)
        self._serve = serve
        self.target = self.header(":method"), self.header(":path").partition("?")[0]

    async def serve(self) -> None:
        with contextlib.suppress(ConnectionError):  # the client has stopped reading
            await self._serve(self)
            if not self.has_responded:
                await self.respond(web.HTTPOk.status_code, JSON, b"")
            await self.drain()
            self.finish()

    def reject(self, error: errors.TiercastError) -> None:
        is_busy = isinstance(error, errors.BusyError)
        self.finish(_headers((web.HTTPTooManyRequests if is_busy else web.HTTPServiceUnavailable).status_code, JSON))

    async def read_body(self, authorize: http2_server.Authorize | None) -> bytes:
        announced = int(self.header("content-length") or 0)
        size_bytes = announced or budgets.SMALL_BYTES
        while size_bytes <= _BODY.size_bytes:
            if not await self.receive(size_bytes, authorize) or announced:
                return bytes(self.stream.received)
            size_bytes = max(size_bytes + 1, min(4 * size_bytes, _BODY.size_bytes))
        raise errors.TooLargeError(f"the request body is too large (limit {_BODY.size_bytes} bytes)")

    async def chunks(self) -> AsyncIterator[bytes]:
        self.connection.trust()
        while await self.receive(1, None, may_idle=True):
            chunk = bytes(self.stream.received)
            self.stream.received.clear()
            yield chunk

    async def respond(self, status: int, content_type: str, data: bytes) -> None:
        await self.send(_headers(status, content_type), b"" if self.target[0] == hdrs.METH_HEAD else data)


@functools.lru_cache(maxsize=64)
def _headers(status: int, content_type: str) -> bytes:
    return http2_headers.encode_headers((":status", str(status)), ("content-type", content_type), ("server", _SERVER))
