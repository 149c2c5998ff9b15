"""The web role's HTTP server, which matches requests against the route table and forwards them to the coordinator.

The server does not authenticate or authorize anyone. Instead, it passes the caller's token and address to the
coordinator with every request. Every response has a request ID, and every error is an RFC 9457 problem document.
Tokens, queries and bodies are never logged.
"""

import functools
import re
import ssl
from collections.abc import Awaitable, Callable

import msgspec
from aiohttp import hdrs, web

from coordinator.api import openapi
from coordinator.api.http import (
    answer_cache,
    connections,
    event_stream,
    forwarding,
    index_page,
    manual,
    pages,
    prometheus,
    request_log,
    session,
)
from coordinator.api.requests import bodies, build, parameters, selectors
from coordinator.api.responses import headers as responses_headers
from coordinator.api.responses import problems, statuses
from tiercast import errors
from tiercast.api import base, routes, sso, views
from tiercast.common import limits
from tiercast_core import effects
from tiercast_core.host import descriptors, metrics
from tiercast_core.support import connection_errors, metric_catalogue, trace_context

SHUTDOWN_S = 1.0  # waiting clients are disconnected and send their request again
LINGER_S = 2.0  # the rest of a refused request is read for so long, so that the client can read the answer
REQUEST_ID = "X-Request-Id"
IDEMPOTENCY_KEY = "Idempotency-Key"
SERVERS = "Tiercast-Servers"
"""The response header that lists the addresses of the web roles that a client may use, separated by commas."""
LAST_EVENT = "Last-Event-ID"
LAST_EVENT_CHARACTERS = 64
FORWARDER = web.AppKey("forwarder", forwarding.Forwarder)

_KEY = re.compile(r"[\x21-\x7e]{1,128}", re.ASCII)
_ID = web.RequestKey("id", str)
_HEADERS = {
    hdrs.SERVER: "tiercast",
    hdrs.CACHE_CONTROL: "no-store",
    "Content-Security-Policy": "default-src 'none'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
}

_Respond = Callable[[web.Request], Awaitable[web.StreamResponse]]


Upstream = forwarding.Upstream


def _always_ready() -> bool:
    return True


def _no_servers() -> str:
    return ""


def application(  # noqa: PLR0913 what the process gives the HTTP side, each by name
    upstream: Upstream,
    clock: effects.Clock,
    random: effects.Random,
    meters: metrics.Metrics,
    *,
    ready: Callable[[], bool] = _always_ready,
    own: Callable[[], answer_cache.LocalConfig | None] = answer_cache.no_local_config,
    admin: bool = True,
    servers: Callable[[], str] = _no_servers,
) -> web.Application:
    """Create the aiohttp application of a web role.

    The callback `ready` returns whether a coordinator is connected. The callback `own` returns the configuration
    that this server has accepted. If `admin` is false, the application serves only the key-value API, the
    monitoring API and the paths that need no authentication. The callback `servers` returns the value of the
    header `SERVERS`.
    """
    allowed = descriptors.raise_limit(connections.CONNECTIONS + limits.LONG_POLLS)
    long_polls = max(allowed - connections.CONNECTIONS, allowed // 2)
    clients = connections.ClientConnections(long_polls=long_polls)
    forwarder = forwarding.Forwarder(upstream, clock, answer_cache.ResponseCache(own), long_polls)
    meters.gauge(*metric_catalogue.definition("http_long_polls")).set_function(lambda: forwarder.waiting)
    meters.gauge(*metric_catalogue.definition("http_long_polls_limit")).set_function(lambda: forwarder.capacity)
    front = _Handlers(forwarder, random, request_log.RequestRecorder(meters), clients, servers)
    app = web.Application(middlewares=[front.request_middleware], client_max_size=limits.HTTP_BODY_BYTES)
    app[connections.CLIENT_CONNECTIONS], app[FORWARDER] = clients, forwarder
    app.on_cleanup.append(clients.finish_closing)
    app.on_response_prepare.append(_add_security_headers)
    for route in routes.ROUTES:
        if not admin and route.path.startswith(routes.ADMIN) and not route.path.startswith(routes.KV):
            continue
        respond = functools.partial(front.respond, route)
        app.router.add_route(route.method, route.path, respond, expect_handler=_defer_continue)
    web_ui = pages.WebUiFiles()
    app.router.add_get("/", functools.partial(_serve_index, web_ui, index_page.text()))
    app.router.add_get("/pages/{name:.+}", functools.partial(_serve_ui_file, web_ui))
    app.router.add_get("/docs", manual.add_trailing_slash)
    app.router.add_get("/docs/{page:.*}", manual.Manual(manual.FOLDER).respond)
    if admin:
        sessions = session.Sessions(forwarder, random)
        app.router.add_get(sso.CALLBACK, functools.partial(_serve_sso_callback, web_ui))
        app.router.add_get("/session", functools.partial(_with_request_id, sessions.get_session))
        app.router.add_post("/session", functools.partial(_with_request_id, sessions.login))
        app.router.add_delete("/session", functools.partial(_with_request_id, sessions.logout))
        app.router.add_post("/session/link", functools.partial(_with_request_id, sessions.create_login_link))
    app.router.add_get("/livez", _serve_liveness)
    app.router.add_get("/readyz", functools.partial(_serve_readiness, ready))
    metrics_page = prometheus.MetricsEndpoint(forwarder, meters)
    app.router.add_get("/metrics", functools.partial(_with_request_id, metrics_page.respond))
    app.router.add_get("/metrics/servers", functools.partial(_with_request_id, metrics_page.targets))
    app.router.add_get("/api/openapi.json", functools.partial(_serve_openapi, msgspec.json.encode(openapi.document())))
    return app


async def serve(
    app: web.Application,
    address: str,
    port: int,
    context: ssl.SSLContext | None,
    switch: connections.ProtocolSwitch | None = None,
) -> web.AppRunner:
    """Start serving the application at this address, and return its runner. To stop the server, call `await
    runner.cleanup()`, which takes at most `SHUTDOWN_S`. Raises `OSError` if the address is in use.
    """
    runner = web.AppRunner(
        app,
        access_log=None,
        handle_signals=False,
        handler_cancellation=True,  # a client that disconnects ends its waiting request
        auto_decompress=False,
        lingering_time=LINGER_S,
        shutdown_timeout=SHUTDOWN_S,
        keepalive_timeout=connections.REST_S,
        logger=request_log.AiohttpLogger(
            connection_errors.Listener.HTTP if switch is None else connection_errors.Listener.ETCD
        ),
    )
    await runner.setup()
    site = connections.Site(runner, address, port, context, switch)
    try:
        await site.start()
    except OSError:
        await runner.cleanup()
        raise
    return runner


class ExtraListener:
    """An additional address on which the server listens."""

    def __init__(self, site: web.BaseSite) -> None:
        self._site = site

    async def close(self, _reason: str) -> None:
        """Stop listening on this address. Requests in progress continue."""
        await self._site.stop()


async def add_listener(runner: web.AppRunner, address: str, port: int, context: ssl.SSLContext | None) -> ExtraListener:
    """Make a running HTTP server listen on an additional address, until the runner stops or the returned object is
    closed. Raises `OSError` on failure.
    """
    site = connections.Site(runner, address, port, context, None)
    await site.start()
    return ExtraListener(site)


class _Handlers:
    """The request handlers for the API's routes, and the middleware that wraps every handler."""

    def __init__(
        self,
        upward: forwarding.Forwarder,
        random: effects.Random,
        observed: request_log.RequestRecorder,
        clients: connections.ClientConnections,
        servers: Callable[[], str],
    ) -> None:
        self._servers = servers
        self._upward = upward
        self._random = random
        self._observed = observed
        self._clients = clients
        self._budget = bodies.BodyMemoryBudget()
        self._hub = event_stream.EventStreamHub(upward.clock, observed.meters)
        upward.on_ending = self._hub.recheck_tokens

    @web.middleware
    async def request_middleware(self, request: web.Request, handler: _Respond) -> web.StreamResponse:
        """Call an HTTP handler, add a request ID to the response, convert exceptions to problem documents, and log
        the request.
        """
        started = self._upward.clock.monotonic()
        request[_ID] = self._random.token(8)
        self._clients.mark_request_seen(request.protocol)
        response = await self._call_handler(request, handler)
        if not response.prepared:
            response.headers[REQUEST_ID] = request[_ID]
        self._observed.record_response(request, request[_ID], response, self._upward.clock.monotonic() - started)
        return response

    async def _call_handler(self, request: web.Request, respond: _Respond) -> web.StreamResponse:
        try:
            request[_ID] = _idempotency_key(request) or request[_ID]
            return await respond(request)
        except web.HTTPException as refused:
            return _aiohttp_error_response(refused, request)
        except errors.TiercastError as error:
            return _problem(problems.of_error(error), request[_ID])
        except Exception as error:  # noqa: BLE001 the last line before the outside: never a stack trace to a client
            connection_errors.count(connection_errors.Listener.HTTP, error)
            self._observed.record_exception(request, request[_ID])
            return _problem(
                base.Problem("internal", "an unexpected error occurred", "look up the request id in the log"),
                request[_ID],
            )

    async def respond(self, route: routes.Route, request: web.Request) -> web.StreamResponse:
        """Forward an API request to the coordinator, and convert the coordinator's response to an HTTP response."""
        trace = request.headers.get(trace_context.HEADER, "") if route.mutates else ""
        trace = trace[: trace_context.CHARACTERS]
        metadata = forwarding.RequestMetadata(session.token(request), request.remote or "", request[_ID], trace)
        if route.streams:
            arguments = build.request(route, await _read_request(route, request))
            assert isinstance(arguments, views.Events)
            ask = functools.partial(self._upward.events, metadata)
            with self._clients.mark_busy(request.protocol):
                return await self._hub.serve(request, ask, arguments.after, {REQUEST_ID: request[_ID]})
        size_bytes = bodies.declared_size(request, route.body)
        if size_bytes > bodies.SMALL_BYTES:
            await self._upward.verify_token(metadata)
        with self._budget.reserve(size_bytes):
            arguments = build.request(route, await _read_request(route, request))
            answer = await self._forward(route, metadata, arguments, request.protocol)
        if answer.code:
            problem = problems.from_response(answer.code, answer.data)
            return _problem(_refine_problem(problem, request, route), request[_ID])
        meaning = responses_headers.response_head(route, answer.data)
        headers = {**meaning.headers, **({answer_cache.AS_OF: answer.as_of} if answer.as_of else {})}
        if route.permission is not routes.Permission.ANYONE and not answer.as_of and (servers := self._servers()):
            headers[SERVERS] = servers
        return web.Response(body=answer.data, status=meaning.status, headers=headers, content_type=parameters.JSON)

    async def _forward(
        self,
        route: routes.Route,
        metadata: forwarding.RequestMetadata,
        arguments: msgspec.Struct | None,
        protocol: web.RequestHandler,
    ) -> forwarding.Answer:
        is_polling = getattr(arguments, "wait_s", 0.0) > 0
        self._clients.set_polling(protocol, is_polling=is_polling)
        answer = None
        try:
            with self._clients.mark_busy(protocol):
                answer = await self._upward.ask(route, metadata, arguments)
        finally:
            if answer is None or answer.code:
                self._clients.set_polling(protocol, is_polling=False)
        return answer


async def _read_request(route: routes.Route, request: web.Request) -> parameters.RequestParts:
    parameters.check_query_encoding(request.rel_url.raw_query_string)
    user_agent = request.headers.get(hdrs.USER_AGENT, "")
    query = {key: request.query.getall(key) for key in request.query}
    if (request.charset or "utf-8").lower() not in {"utf-8", "utf8"}:
        raise parameters.MediaTypeError(
            f"the request body has the unsupported charset {str(request.charset)[:40]!r}",
            hint="encode the request body as UTF-8",
        )
    parts = parameters.RequestParts(
        path=dict(request.match_info),
        query=parameters.validated_query(selectors.merge_repeated(query, user_agent), route.query),
        body=await bodies.read(request, route.body) if request.body_exists else b"",
        media_type=request.content_type if hdrs.CONTENT_TYPE in request.headers else "",
        if_match=request.headers.get(hdrs.IF_MATCH, ""),
        idempotency_key=request.headers.get(IDEMPOTENCY_KEY, ""),
        last_event=request.headers.get(LAST_EVENT, "")[:LAST_EVENT_CHARACTERS],
    )
    selectors.check_body(route, parts)
    return parts


def _idempotency_key(request: web.Request) -> str:
    """Return the client's idempotency key, which lets the coordinator detect a retry."""
    key = request.headers.get(IDEMPOTENCY_KEY, "")
    if key and not _KEY.fullmatch(key):
        raise errors.UsageError("the Idempotency-Key header is invalid", hint="use 1 to 128 visible ASCII characters")
    return key


def _refine_problem(problem: base.Problem, request: web.Request, route: routes.Route) -> base.Problem:
    """Replace an error code of the coordinator with a more specific code for HTTP clients.

    A conflict becomes `precondition` if the request had an If-Match header. For a request that makes a change, a
    timeout or a lost connection becomes `unknown_outcome`.
    """
    if problem.code == "conflict" and hdrs.IF_MATCH in request.headers:
        return msgspec.structs.replace(problem, code="precondition")
    if problem.code in {"timed_out", "lost"} and route.mutates:
        return base.Problem(
            "unknown_outcome",
            f"{problem.detail}; the change may or may not have been made",
            f"send the request again with the same {IDEMPOTENCY_KEY}, or check the history",
        )
    return problem


def _problem(problem: base.Problem, request_id: str) -> web.Response:
    row = statuses.for_code(problem.code)
    headers = {hdrs.RETRY_AFTER: str(statuses.RETRY_AFTER_S)} if problem.code in errors.TEMPORARY else {}
    if row.status == 401:
        headers[hdrs.WWW_AUTHENTICATE] = 'Bearer realm="tiercast"'
    body = msgspec.json.encode(problems.document(problem, request_id))
    return web.Response(body=body, status=row.status, headers=headers, content_type=problems.MEDIA_TYPE)


def _aiohttp_error_response(refused: web.HTTPException, request: web.Request) -> web.Response:
    code = statuses.code_of(refused.status)
    hint = "see /api/openapi.json for all paths and their methods" if code in {"not_found", "method"} else ""
    messages = {
        # Released command lines recognise an unknown path by this wording.
        "not_found": f"there is nothing at {request.path[:100]}",
        "method": f"{request.method[:20]} is not supported at {request.path[:100]}",
    }
    response = _problem(base.Problem(code, messages.get(code, refused.reason.lower()), hint), request[_ID])
    if hdrs.ALLOW in refused.headers:
        response.headers[hdrs.ALLOW] = refused.headers[hdrs.ALLOW]
    return response


async def _defer_continue(_request: web.Request) -> None:
    """Suppress aiohttp's automatic response to `Expect: 100-continue`. `bodies.read` sends that response later,
    after the request's headers have been checked.
    """


async def _add_security_headers(_request: web.Request, response: web.StreamResponse) -> None:
    """Add the security headers to a response. Headers that the response already has, such as the web UI's own
    content security policy, are kept.
    """
    headers = response.headers
    for name, value in _HEADERS.items():
        headers.setdefault(name, value)
    headers[hdrs.SERVER] = _HEADERS[hdrs.SERVER]


async def _serve_index(web_ui: pages.WebUiFiles, text: str, request: web.Request) -> web.Response:
    """Serve the web UI to a browser, and plain text to other clients."""
    return web_ui.respond(request, pages.INDEX) if pages.accepts_html(request) else web.Response(text=text)


async def _serve_ui_file(web_ui: pages.WebUiFiles, request: web.Request) -> web.Response:
    return web_ui.respond(request, request.match_info["name"])


async def _serve_sso_callback(web_ui: pages.WebUiFiles, request: web.Request) -> web.Response:
    """Serve the web UI at the URL to which the identity provider redirects, so that the UI can finish the single
    sign-on login. The URL contains an authorization code, so the browser must not cache the response.
    """
    response = web_ui.respond(request, pages.INDEX)
    response.headers[hdrs.CACHE_CONTROL] = "no-store"
    return response


async def _with_request_id(
    act: Callable[[web.Request, str], Awaitable[web.Response]], request: web.Request
) -> web.Response:
    return await act(request, request[_ID])


async def _serve_liveness(_request: web.Request) -> web.Response:
    return web.Response(text="ok\n")


async def _serve_readiness(ready: Callable[[], bool], request: web.Request) -> web.Response:
    if ready():
        return web.Response(text="ok\n")
    return _problem(problems.from_response("no_coordinator", b""), request[_ID])


async def _serve_openapi(body: bytes, _request: web.Request) -> web.Response:
    return web.Response(body=body, content_type=parameters.JSON)
