"""An HTTPS client for the API. The client uses only the standard library, so that a command starts in milliseconds.

- The client trusts only the context's CA, also at the addresses that it has learned.
- The client tries the addresses in the order of `known_addresses`, and moves on to the next address if a server cannot
  reach a coordinator.
- If a request for a change gets no response, the client never sends it to another server automatically, because the
  change may already have been made. The caller may repeat the request with the same idempotency key.
- A connection is used again if the server has not closed it.
- A proxy's error page counts as a missing response.
- Refused connections are retried briefly (see `retry`).
"""

import copy
import math
import os
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from tiercast import errors
from tiercast.common import clock as clocks
from tiercast.common import compatibility_modes, limits
from tiercast.connection import api_client, client_token, connections, contexts, http_messages, known_addresses, retry
from tiercast.connection.portable import ownership, runtimes

CONNECT_S = 5.0
FIRST_CONNECT_S = 1.5
"""How long a server has to accept a TCP connection before the other servers are tried. It covers one lost packet."""
ANSWER_BYTES = 2 * limits.DOCUMENT_BYTES  # a document as a JSON string
IDLE_S = 2.0
"""How long a connection is kept by default. If a kept connection has died unnoticed, the outcome of the next change is
unknown, so only a caller that repeats its requests should keep connections longer.
"""


class HttpsClient:
    """An API client that sends its requests over HTTPS."""

    def __init__(
        self,
        context: contexts.Context,
        clock: clocks.Clock = clocks.SystemClock(),  # noqa: B008 it holds nothing
        sleep: Callable[[float], None] = time.sleep,
        environment: Mapping[str, str] = os.environ,
        *,
        silent_s: int = 0,
        idle_s: float = IDLE_S,
    ) -> None:
        """Create the client. If `silent_s` is given, a request fails once the server's machine has been silent for
        that many seconds, as it is after a power failure.
        """
        self._silent_s = silent_s
        self._pool = connections.Pool(idle_s)
        self._clock, self._sleep = clock, sleep
        self._environment = environment
        self.addresses = known_addresses.KnownAddresses(context, clock)
        self.token = client_token.ClientToken(context)
        self._ca, self._tls = context.ca, ownership.PerProcess[dict[type, ssl.SSLContext]](dict)
        self._tls.get()[ssl.SSLContext] = _pinned_context(context.ca)
        self.place = context.servers[0]

    @property
    def tls(self) -> ssl.SSLContext:
        """The TLS context of this process. Once gevent has replaced `ssl.SSLContext`, an earlier context is useless."""
        by_class = self._tls.get()
        return by_class.get(ssl.SSLContext) or by_class.setdefault(ssl.SSLContext, _pinned_context(self._ca))

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a request from a blocking program; see `send`."""
        return runtimes.run(self.send(runtimes.BLOCKING, ask))

    async def send(self, runtime: runtimes.Runtime, ask: api_client.Ask) -> api_client.Answer:
        """Send a request to each server in turn, and return the response of the first server that can reach a
        coordinator.

        If no server can reach a coordinator, return a server's cached response. If there is no cached response
        either, raise the first error.
        """
        sent = self.token.text
        try:
            return await self._send_within_limit(runtime, ask)
        except api_client.ProblemError as problem:
            if not self.token.replace_if_rejected(sent, problem):
                raise
        return await self._send_within_limit(runtime, ask)

    async def _send_within_limit(self, runtime: runtimes.Runtime, ask: api_client.Ask) -> api_client.Answer:
        if ask.limit_s == math.inf:
            return await self._send_to_any(runtime, ask)
        try:
            return await self._send_to_any(runtimes.Limited(runtime, ask.limit_s), ask)
        except runtimes.Interrupted:
            if ask.method != "GET":
                raise _unknown_outcome(ask, self.place, TimeoutError()) from None
            raise errors.UnreachableError(f"no answer from {self.place}: timed out") from None

    async def _send_to_any(self, runtime: runtimes.Runtime, ask: api_client.Ask) -> api_client.Answer:
        fallbacks: list[api_client.Answer | api_client.ProblemError] = []
        attempts = self._new_attempts(ask)
        while connection := await self._next_connection(runtime, ask, attempts):
            try:
                answer = await self._read_response(runtime, connection, ask)
            except api_client.ProblemError as problem:
                self._record_response(connection, has_coordinator=problem.problem.code not in _WITHOUT_COORDINATOR)
                if problem.problem.code not in _ELSEWHERE:
                    raise
                fallbacks.append(problem)
            except OSError as error:
                self._deprioritise(connection)
                if ask.method != "GET":
                    raise _unknown_outcome(ask, connection.url, error) from error
                attempts.record_failure(connection, error)
            else:
                self._record_response(connection, has_coordinator=not answer.as_of)
                if not answer.as_of:
                    return answer
                fallbacks.insert(0, answer)
        if not fallbacks:
            raise attempts.error()
        if isinstance(fallbacks[0], api_client.ProblemError):
            raise fallbacks[0]
        return fallbacks[0]

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        """Yield the lines of a streaming response from the first server that can reach a coordinator. If no data
        arrives for `ask.timeout_s` seconds, raises `UnreachableError`.
        """
        sent = self.token.text
        try:
            yield from self._follow_any(ask)
        except api_client.ProblemError as problem:
            if not self.token.replace_if_rejected(sent, problem):
                raise
            yield from self._follow_any(ask)

    def _follow_any(self, ask: api_client.Ask) -> Iterator[bytes]:
        self._pool.close()  # a stream is not repeated, so it gets a new connection
        attempts, rejection = self._new_attempts(ask), None
        while connection := runtimes.run(self._next_connection(runtimes.BLOCKING, ask, attempts)):
            try:
                runtimes.run(connection.send(runtimes.BLOCKING, self._request(connection, ask), ask.timeout_s))
                yield from _lines(connection, ask.timeout_s)
            except api_client.ProblemError as problem:
                if problem.problem.code not in _ELSEWHERE:
                    raise
                self.addresses.record_failure(connection.server)
                rejection = rejection or problem
            except OSError as error:
                self.addresses.record_failure(connection.server)
                raise errors.UnreachableError(f"{connection.url}: {connection.explain(error)}") from error
            else:
                return
            finally:
                connection.close()
        raise rejection or attempts.error()

    def close(self) -> None:
        """Close the idle connections. A later request opens a new one."""
        self._pool.close()

    def copy(self) -> "HttpsClient":
        """Return a client that shares the addresses and has its own connections."""
        other = copy.copy(self)
        other._pool = connections.Pool(IDLE_S)  # noqa: SLF001 of the same class
        return other

    def _record_response(self, connection: connections.Connection, *, has_coordinator: bool) -> None:
        if has_coordinator:
            self.addresses.record_success(connection.server)
        else:
            self.addresses.record_failure(connection.server)

    def _deprioritise(self, connection: connections.Connection) -> None:
        """Move a server that failed to the end of the list, so that later requests do not wait for it. The idle
        connections may have failed for the same reason, and are closed.
        """
        self.addresses.record_failure(connection.server)
        self._pool.close()

    def _new_attempts(self, ask: api_client.Ask) -> "_Attempts":
        for_s = min(limits.CONNECT_PATIENCE_S, ask.timeout_s, ask.limit_s) if ask.patient else 0.0
        servers = self.addresses.in_order()
        first = ask.skip % len(servers)
        return _Attempts(servers[first:] + servers[:first], retry.RetryBudget(self._clock, self._sleep, for_s))

    async def _next_connection(
        self, runtime: runtimes.Runtime, ask: api_client.Ask, attempts: "_Attempts"
    ) -> connections.Connection | None:
        """Return an open connection to the next reachable server, or None if no server is left."""
        while server := attempts.next_server():
            connection = self._pool.acquire(server)
            if connection is None:
                connection = connections.Connection(server, self.tls, self._environment)
                timeout_s = min(CONNECT_S, ask.timeout_s)
                is_hurried = attempts.is_hurried(server) and connection.proxy is None and timeout_s > FIRST_CONNECT_S
                connection.accept_s = FIRST_CONNECT_S if is_hurried else None
                try:
                    await connection.open(runtime, timeout_s, self._silent_s)
                except OSError as error:
                    # A learned address can belong to somebody else in the client's network.
                    if isinstance(error, ssl.SSLCertVerificationError) and self.addresses.is_own(server):
                        raise _identity_error(connection, error) from error
                    self.addresses.record_failure(server)
                    attempts.record_failure(connection, error)
                    if is_hurried and isinstance(error, TimeoutError) and not connection.was_accepted:
                        attempts.postpone(server)
                    continue
            attempts.has_connected = True
            return connection
        return None

    def _request(self, connection: connections.Connection, ask: api_client.Ask) -> bytes:
        host = connection.target if connection.target.isascii() else connection.target.encode("idna").decode()
        headers = {"Host": host, "Accept": api_client.JSON, "User-Agent": "tiercast", **ask.headers}
        if self.token.text:
            headers["Authorization"] = f"Bearer {self.token.text}"
        return http_messages.request(ask.method, ask.path, headers, ask.body)

    async def _read_response(
        self, runtime: runtimes.Runtime, connection: connections.Connection, ask: api_client.Ask
    ) -> api_client.Answer:
        response = http_messages.Response()
        try:
            await connection.send(runtime, self._request(connection, ask), ask.timeout_s)
            while not response.is_complete:
                response.feed(await connection.receive(runtime, ask.timeout_s))
                _check_size(response, ANSWER_BYTES)
        finally:
            # Closing the connection of an interrupted request also ends a long poll at the server.
            if response.keeps_connection:
                self._pool.release(connection)
            else:
                connection.close()
        _reject_error_page(response)
        headers = response.headers
        as_of = headers.get(api_client.AS_OF.lower(), "")
        answer = api_client.answered(response.status, bytes(response.body), as_of)
        self.addresses.learn(headers.get(api_client.SERVERS.lower(), ""))
        moved = self._add_address(headers.get(api_client.MOVED.lower(), ""))
        mode = compatibility_modes.oldest(headers.get(compatibility_modes.HEADER.lower(), ""))
        return msgspec.structs.replace(
            answer,
            place=connection.url,
            moved=moved,
            mode=mode,
            announced=self.addresses.announced,
            unsaved_reason=self.addresses.unsaved_reason,
        )

    def _add_address(self, moved: str) -> str:
        """Add the new address that a server has announced to the addresses for later requests. Return the new
        address, or an empty string if it is missing or invalid.
        """
        try:
            if moved:
                self.addresses.follow_move(moved)
        except errors.UsageError:
            return ""
        return moved


def _check_size(response: http_messages.Response, limit_bytes: int) -> None:
    if len(response.body) > limit_bytes:
        raise errors.ProtocolError(f"the system's response is too large (limit {limit_bytes} bytes)")


class _ApiErrorFields(msgspec.Struct):
    """The fields that every error response of the API has."""

    code: str
    detail: str


def _reject_error_page(response: http_messages.Response) -> None:
    """Raise `ProxyErrorPageError` for a server error that does not come from Tiercast."""
    if response.status >= 500:
        try:
            msgspec.json.decode(response.body, type=_ApiErrorFields)
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise connections.ProxyErrorPageError(
                f"a proxy or another server sent an error page with HTTP status {response.status}"
            ) from None


def _lines(connection: connections.Connection, timeout_s: float) -> Iterator[bytes]:
    response = http_messages.Response()
    while not response.is_complete:
        searched = len(response.body)
        response.feed(runtimes.run(connection.receive(runtimes.BLOCKING, timeout_s)))
        if response.status < 400 and (end := response.body.rfind(b"\n", searched) + 1):
            yield from bytes(response.body[: end - 1]).split(b"\n")
            del response.body[:end]
        _check_size(response, ANSWER_BYTES)
    _reject_error_page(response)
    api_client.answered(response.status, bytes(response.body))
    if response.body:
        yield bytes(response.body)


_ELSEWHERE = frozenset({"no_coordinator", "unreachable"})
"""Errors of a server that did nothing because it cannot reach a coordinator. Another server may succeed."""
_WITHOUT_COORDINATOR = _ELSEWHERE | {"lost", "unknown_outcome"}
"""The further errors come from a server that has lost its coordinator, which may have received the request."""


class _Attempts:
    """Chooses the next server for one request, and collects the reason why each server failed to respond."""

    def __init__(self, servers: list[connections.Server], patience: retry.RetryBudget) -> None:
        self.patience = patience
        self.has_connected = False
        self._untried = servers
        self._restarting: list[connections.Server] = []
        self._slow: set[connections.Server] = set()
        self._reasons: dict[str, str] = {}
        self._unknown_host = self._proxied = False

    def next_server(self) -> connections.Server | None:
        if not self._untried and self._restarting and not self.has_connected and self.patience.wait_for_retry():
            self._untried, self._restarting = self._restarting, []
        return self._untried.pop(0) if self._untried else None

    def is_hurried(self, server: connections.Server) -> bool:
        """Return whether to give up early on a connection to this server, because other servers are waiting."""
        return bool(self._untried or self._slow) and server not in self._slow

    def postpone(self, server: connections.Server) -> None:
        """Try a server again after the others, with the whole timeout."""
        self._slow.add(server)
        self._untried.append(server)

    def record_failure(self, connection: connections.Connection, error: OSError) -> None:
        """Record why a connection failed. If the same server fails again, the newer reason replaces the older one."""
        self._reasons[connection.url] = connection.explain(error)
        self._proxied |= connection.proxy is not None
        self._unknown_host |= isinstance(error, socket.gaierror)
        if connection.idle_since is not None and not isinstance(error, (TimeoutError, connections.ProxyErrorPageError)):
            # The server closed a kept connection just now, so a new connection may well work.
            self._untried.insert(0, connection.server)
            self.has_connected = False
        elif isinstance(error, retry.PASSING):
            self._restarting.append(connection.server)

    def error(self) -> errors.UnreachableError:
        text = "; ".join(f"{place}: {reason}" for place, reason in self._reasons.items())
        if self._proxied:
            hint = "check the proxy and the server; to connect without the proxy, add the server's address to NO_PROXY"
        elif self._unknown_host:
            hint = (
                "check the host name, or use an address such as https://10.1.0.11:8443; `tiercast context list` shows "
                "the known addresses"
            )
        else:
            hint = (
                "check that the server is running; it needs a few seconds to start. "
                "If its address has changed, run `tiercast context servers URL...`"
            )
        return errors.UnreachableError(f"no answer from {text}{self.patience.duration_suffix()}", hint=hint)


def _identity_error(connection: connections.Connection, error: ssl.SSLCertVerificationError) -> errors.IdentityError:
    return errors.IdentityError(
        f"the certificate of {connection.url} could not be verified for this context: {connection.explain(error)}",
        hint=_certificate_error_hint(error),
    )


_NOT_YET_VALID, _EXPIRED = 9, 10  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED
_OTHER_ADDRESS = frozenset({62, 64})  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH


def _certificate_error_hint(error: ssl.SSLCertVerificationError) -> str:
    if error.verify_code in {_NOT_YET_VALID, _EXPIRED}:
        return "a clock is wrong: compare the output of `date -u` on this machine and on the server"
    if error.verify_code in _OTHER_ADDRESS:
        return (
            "the certificate is for another address; check that this is the address and port of a ws "
            "role (8443 by default)"
        )
    return (
        "the certificate is not signed by the context's CA; check whether the address belongs to another system, or "
        "whether the system was initialised again"
    )


def _pinned_context(ca: str) -> ssl.SSLContext:
    """Return a TLS context that trusts only the CA certificate `ca`. This function duplicates
    `trust.tls.pinned_client_context`, so that the command line does not have to import the `cryptography` package.
    """
    if not ca:
        raise errors.UsageError(
            "no CA certificate is configured for the system",
            hint="use a context, or set TIERCAST_CA to the path of the system's CA certificate",
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    try:
        context.load_verify_locations(cadata=ca)
    except (
        ssl.SSLError,
        ValueError,
        TypeError,
    ) as error:  # UnicodeEncodeError, a ValueError, where the text is not ASCII
        raise errors.UsageError(
            "the system's CA certificate cannot be read",
            hint="the CA must be a certificate in PEM format, as `server init` writes it",
        ) from error
    return context


def find_verified_server(servers: Sequence[str], ca: str) -> str:
    """Return the URL of the first reachable server, after verifying that `ca` has signed the server's certificate.
    No HTTP request is sent.

    Raises `IdentityError` if the certificate cannot be verified, and `UnreachableError` if no server responds.
    """
    tls, failures = _pinned_context(ca), []
    for server in map(parse_address, servers):
        connection = connections.Connection(server, tls, os.environ)
        try:
            runtimes.run(connection.open(runtimes.BLOCKING, CONNECT_S))
        except ssl.SSLCertVerificationError as error:
            raise _identity_error(connection, error) from error
        except OSError as error:
            failures.append(f"{connection.url}: {connection.explain(error)}")
        else:
            connection.close()
            return connection.url
    raise errors.UnreachableError(
        f"no answer from {'; '.join(failures)}",
        hint="try again when a server is reachable; the context was not changed",
    )


parse_address = known_addresses.parse


def _unknown_outcome(ask: api_client.Ask, where: str, error: Exception) -> errors.UnknownOutcomeError:
    route, check = ask.path.removeprefix(api_client.ADMIN), "check whether the change was made"
    if route.startswith(("/cfg/apply", "/cfg/rollback")):
        check = "check `tiercast history`"
    elif route.startswith("/kv/leases"):
        check = "check `tiercast kv lease list`"
    elif route.startswith("/kv/"):
        check = "read the keys"
    return errors.UnknownOutcomeError(
        f"{where} received the request but did not respond ({connections.failure_reason(error)}); the change may or "
        "may not have been made",
        hint=f"{check} before you repeat the command",
    )
