"""An HTTPS client for the API. The client uses only the standard library, so that a command starts in milliseconds.

- The client trusts only the context's CA, also at the addresses that it has learned.
- The client tries the addresses in the order of `known_addresses`, and moves on to the next address if a server cannot
  reach a coordinator. `failover` decides when to pass over a silent server.
- If a change gets no response, the client sends it again only if it is repeatable, because the change may already
  have been made.
- If a server announces that the API is moving, the client turns to the new address once it has verified that address.
- A connection is used again if the server has not closed it.
- A proxy's error page counts as a missing response.
- Refused connections are retried briefly (see `retry`).
"""

import contextlib
import copy
import math
import os
import re
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from tiercast import errors
from tiercast.common import clock as clocks
from tiercast.common import limits, wording
from tiercast.connection import (
    api_client,
    client_token,
    connections,
    contexts,
    failover,
    http_messages,
    known_addresses,
    lanes,
    retry,
)
from tiercast.connection.portable import ownership, runtimes

CONNECT_S = 5.0
ANSWER_BYTES = 2 * limits.DOCUMENT_BYTES  # a document as a JSON string
IDLE_S = 2.0
"""How long a connection may have been idle before a change that is not repeatable. If a kept connection has died
unnoticed, the outcome of that change is unknown, so only a caller that repeats its requests should allow more.
"""
REPEATABLE_IDLE_S = 20.0  # the web role closes a connection that has been idle for 30 s
MOVE_S = 2.0  # for the check of the address to which the API is moving, which delays a response
RECHECK_MOVE_S = 4.0  # after such a check has failed
_REPEATABLE = re.compile(r"/kv/(put|delete|txn|leases(/\d+/(keepalive|revoke))?)|/cfg/(apply|rollback)")
"""The changes that are safe to repeat with their idempotency key. A second lease is never used, and expires."""
_POD_LOGIN = f"{api_client.ADMIN}/login/pod"
_READS = frozenset({_POD_LOGIN, *(f"{api_client.CFG}/{name}" for name in ("validate", "plan", "diff"))})
"""The requests with a body that are as safe to repeat as a GET."""
EXTEND_S = 2.0  # how long the extension of a session may delay a request
_LONG_POLL = re.compile(r"[?&]wait=(?!0s)")
_PROBE = api_client.Ask(path="/livez")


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
        self._idle_s, self._pool = idle_s, connections.Pool()
        self.liveness = failover.Liveness()
        self._clock, self._sleep = clock, sleep
        self._environment = environment
        self.addresses = known_addresses.KnownAddresses(context, clock)
        self.token = client_token.ClientToken(context)
        self.ca, self._tls = context.ca, ownership.PerProcess[dict[type, ssl.SSLContext]](dict)
        self._tls.get()[ssl.SSLContext] = _pinned_context(context.ca)
        self.place = context.servers[0]
        self._check_move_at = -math.inf

    @property
    def tls(self) -> ssl.SSLContext:
        """The TLS context of this process. Once gevent has replaced `ssl.SSLContext`, an earlier context is useless."""
        by_class = self._tls.get()
        return by_class.get(ssl.SSLContext) or by_class.setdefault(ssl.SSLContext, _pinned_context(self.ca))

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a request from a blocking program; see `send`."""
        return runtimes.run(self.send(runtimes.BLOCKING, ask))

    async def send(self, runtime: runtimes.Runtime, ask: api_client.Ask) -> api_client.Answer:
        """Send a request to each server in turn, and return the response of the first server that can reach a
        coordinator.

        If no server can reach a coordinator, return a server's cached response. If there is no cached response
        either, raise the first error.
        """
        if self.token.file:
            await self._follow_token_file(runtime, ask)
        sent = self.token.text
        try:
            answer = await self._send_within_limit(runtime, ask)
        except api_client.ProblemError as problem:
            if not await self._replace_token(runtime, ask, sent, problem):
                raise
            answer = await self._send_within_limit(runtime, ask)
        if answer.moved and not await self._follow_move(runtime, answer):
            return msgspec.structs.replace(answer, moved="")
        return answer

    async def _follow_token_file(self, runtime: runtimes.Runtime, ask: api_client.Ask) -> None:
        """Get the first token, or follow a change of the file. A token that still works outlasts a failure."""
        if not self.token.text:
            await self._log_in(runtime, ask, is_needed=True)
            return
        with contextlib.suppress(errors.TiercastError):
            brief = msgspec.structs.replace(ask, patient=False, limit_s=min(ask.limit_s, EXTEND_S))
            await self._log_in(runtime, brief, is_needed=False)

    async def _replace_token(
        self, runtime: runtimes.Runtime, ask: api_client.Ask, sent: str, problem: api_client.ProblemError
    ) -> bool:
        """Return whether the token `sent` was rejected, and there is another one with which to repeat the request."""
        if not self.token.file or problem.problem.code != errors.UnauthenticatedError.code:
            return self.token.replace_if_rejected(sent, problem)
        await self._log_in(runtime, ask, is_needed=True)
        return self.token.text != sent

    async def _log_in(self, runtime: runtimes.Runtime, ask: api_client.Ask, *, is_needed: bool) -> None:
        """Exchange the service account token in the file for a session, within the time limits of `ask`."""
        if proof := self.token.check_file(is_needed=is_needed):
            login = api_client.Ask(
                method="POST",
                path=_POD_LOGIN,
                body=msgspec.json.encode({"service_account_token": proof}),
                headers={"Content-Type": api_client.JSON},
                timeout_s=ask.timeout_s,
                patient=ask.patient,
                skip=ask.skip,
                limit_s=ask.limit_s,
            )
            self.token.record_login(proof, (await self._send_within_limit(runtime, login)).as_(_Session).token)

    async def _follow_move(self, runtime: runtimes.Runtime, answer: api_client.Answer) -> bool:
        """Leave the server of a response if its successor responds with a certificate from the CA, and return whether
        it does. The check carries no token.
        """
        old, new = parse_address(answer.place), parse_address(answer.moved)
        if new == old or time.monotonic() < self._check_move_at:
            return False
        connection = self.take_connection(new, is_repeatable=True)
        limited = runtimes.Limited(runtime, MOVE_S)
        try:
            await self.open(limited, connection, CONNECT_S)
            await self.exchange(limited, connection, _PROBE, is_stream=False)
        except (OSError, errors.ProtocolError, runtimes.Interrupted):
            self.addresses.record_failure(new)
            self._check_move_at = time.monotonic() + RECHECK_MOVE_S
            return False
        self.addresses.turn_to(new)
        connections.close_idle_connections(old)
        return True

    async def _send_within_limit(self, runtime: runtimes.Runtime, ask: api_client.Ask) -> api_client.Answer:
        if ask.limit_s == math.inf:
            return await self._send_to_any(runtime, ask)
        try:
            return await self._send_to_any(runtimes.Limited(runtime, ask.limit_s), ask)
        except runtimes.Interrupted:
            if ask.method != "GET" and ask.path != _POD_LOGIN:
                raise _unknown_outcome(ask, self.place, TimeoutError()) from None
            raise errors.UnreachableError(f"no answer from {self.place}: timed out{self.addresses.port_note}") from None

    async def _send_to_any(self, runtime: runtimes.Runtime, ask: api_client.Ask) -> api_client.Answer:
        return (await self._new_request(runtime, ask).run()).answer

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        """Yield the lines of a streaming response from the first server that can reach a coordinator. If no data
        arrives for `ask.timeout_s` seconds, raises `UnreachableError`.
        """
        if self.token.file:
            runtimes.run(self._follow_token_file(runtimes.BLOCKING, ask))
        sent = self.token.text
        try:
            yield from self._follow_any(ask)
        except api_client.ProblemError as problem:
            if not runtimes.run(self._replace_token(runtimes.BLOCKING, ask, sent, problem)):
                raise
            yield from self._follow_any(ask)

    def _follow_any(self, ask: api_client.Ask) -> Iterator[bytes]:
        self._pool.close()  # a stream is not repeated, so it gets a new connection
        answer, connection, response = runtimes.run(self._new_request(runtimes.BLOCKING, ask, is_stream=True).run())
        if answer.moved and runtimes.run(self._follow_move(runtimes.BLOCKING, answer)):
            connection.close()
            _, connection, response = runtimes.run(self._new_request(runtimes.BLOCKING, ask, is_stream=True).run())
        try:
            yield from _lines(connection, response, ask.timeout_s)
        except OSError as error:
            self.addresses.record_failure(connection.server)
            raise errors.UnreachableError(f"{connection.url}: {connection.explain(error)}") from error
        finally:
            connection.close()

    def close(self) -> None:
        """Close the idle connections. A later request opens a new one."""
        self._pool.close()

    def copy(self) -> "HttpsClient":
        """Return a client that shares the addresses and has its own connections."""
        other = copy.copy(self)
        other._pool = connections.Pool()  # noqa: SLF001 of the same class
        return other

    def _new_request(self, runtime: runtimes.Runtime, ask: api_client.Ask, *, is_stream: bool = False) -> "_Request":
        for_s = min(limits.CONNECT_PATIENCE_S, ask.timeout_s, ask.limit_s) if ask.patient else 0.0
        return _Request(self, runtime, ask, retry.RetryBudget(self._clock, self._sleep, for_s), is_stream=is_stream)

    def take_connection(self, server: connections.Server, *, is_repeatable: bool) -> connections.Connection:
        """Return an idle connection, or one that the caller must open."""
        idle = self._pool.acquire(server, REPEATABLE_IDLE_S if is_repeatable else self._idle_s)
        return idle or connections.Connection(server, self.tls, self._environment)

    async def open(self, runtime: runtimes.Runtime, connection: connections.Connection, timeout_s: float) -> None:
        """Open a connection from `take_connection`, unless it is open."""
        if connection.idle_since is None:
            await connection.open(runtime, min(CONNECT_S, timeout_s), self._silent_s)
            self.liveness.contact_at[connection.server] = time.monotonic()

    async def exchange(
        self, runtime: runtimes.Runtime, connection: connections.Connection, ask: api_client.Ask, *, is_stream: bool
    ) -> http_messages.Response:
        """Send a request and return its response. Of a stream, only the head is read, and the caller must close the
        connection.
        """
        host = connection.target if connection.target.isascii() else connection.target.encode("idna").decode()
        headers = {"Host": host, "Accept": api_client.JSON, "User-Agent": "tiercast", **ask.headers}
        if self.token.text and ask is not _PROBE:
            headers["Authorization"] = f"Bearer {self.token.text}"
        response, is_streaming = http_messages.Response(), False
        try:
            await connection.send(
                runtime, http_messages.request(ask.method, ask.path, headers, ask.body), ask.timeout_s
            )
            while not (response.is_complete or is_streaming):
                response.feed(await connection.receive(runtime, ask.timeout_s))
                self.liveness.contact_at[connection.server] = time.monotonic()
                _check_size(response, ANSWER_BYTES)
                is_streaming = is_stream and 0 < response.status < 400
        finally:
            # Closing the connection of an interrupted request also ends a long poll at the server.
            if response.keeps_connection and not is_stream:
                self._pool.release(connection)
            elif not is_streaming:
                connection.close()
        return response

    def to_answer(self, connection: connections.Connection, response: http_messages.Response) -> api_client.Answer:
        """Convert a response, and learn the addresses in its headers. Raises the response's error."""
        _reject_error_page(response)
        headers = response.headers
        as_of = headers.get(api_client.AS_OF.lower(), "")
        answer = api_client.answered(response.status, bytes(response.body), as_of)
        self.addresses.learn(headers.get(api_client.SERVERS.lower(), ""))
        moved = self.addresses.learn_move(headers.get(api_client.MOVED.lower(), ""))
        return msgspec.structs.replace(
            answer,
            place=connection.url,
            moved=moved,
            announced=self.addresses.announced,
            unsaved_reason=self.addresses.unsaved_reason,
        )


def _check_size(response: http_messages.Response, limit_bytes: int) -> None:
    if len(response.body) > limit_bytes:
        raise errors.ProtocolError(f"the system's response is too large (limit {limit_bytes} bytes)")


class _Session(msgspec.Struct):
    """The field of a login's response that the client needs."""

    token: str


class _ApiErrorFields(msgspec.Struct):
    """The fields that every error response of the API has."""

    code: str
    detail: str


def _reject_error_page(response: http_messages.Response) -> None:
    """Raise `ProxyErrorPageError` for a server error that does not come from Tiercast."""
    if response.status >= 500:
        try:
            msgspec.json.decode(response.body, type=_ApiErrorFields)
        except msgspec.DecodeError:
            raise connections.ProxyErrorPageError(
                f"a proxy or another server sent an error page with HTTP status {response.status}"
            ) from None


def _lines(connection: connections.Connection, response: http_messages.Response, timeout_s: float) -> Iterator[bytes]:
    searched = 0
    while True:
        if end := response.body.rfind(b"\n", searched) + 1:
            yield from bytes(response.body[: end - 1]).split(b"\n")
            del response.body[:end]
        _check_size(response, ANSWER_BYTES)
        if response.is_complete:
            break
        searched = len(response.body)
        response.feed(runtimes.run(connection.receive(runtimes.BLOCKING, timeout_s)))
    if response.body:
        yield bytes(response.body)


_ELSEWHERE = frozenset({"no_coordinator", "unreachable"})
"""Errors of a server that did nothing because it cannot reach a coordinator. Another server may succeed."""
_LOST = frozenset({"lost", "unknown_outcome"})
"""Errors of a server that has lost its coordinator, which may have received the request."""
_LASTING = (TimeoutError, connections.ProxyErrorPageError)
"""The failures that a new connection to the same server would not avoid."""


class _Result(NamedTuple):
    answer: api_client.Answer
    connection: connections.Connection
    response: http_messages.Response


class _Request:
    """Carries out the attempts of one request, and collects the reason why each server has failed."""

    def __init__(
        self,
        client: HttpsClient,
        runtime: runtimes.Runtime,
        ask: api_client.Ask,
        patience: retry.RetryBudget,
        *,
        is_stream: bool,
    ) -> None:
        self._client, self._ask, self._patience, self._is_stream = client, ask, patience, is_stream
        self._is_read = ask.method == "GET" or ask.path in _READS
        self._is_repeatable = self._is_read or (
            "Idempotency-Key" in ask.headers and bool(_REPEATABLE.fullmatch(ask.path, len(api_client.ADMIN)))
        )
        servers = client.addresses.in_order()
        first = ask.skip % len(servers)
        self._attempts = failover.Attempts(
            servers[first:] + servers[:first],
            client.liveness,
            is_repeatable=self._is_repeatable,
            is_long_poll=bool(_LONG_POLL.search(ask.path)),
        )
        self._lanes = lanes.Lanes[_Result](runtime)
        self._copies = 0
        self._has_connected = self._was_lost = self._unknown_host = self._proxied = False
        self._restarting: list[connections.Server] = []
        self._reasons: dict[str, str] = {}
        self._cached: _Result | None = None
        self._rejection: errors.TiercastError | None = None
        self._unknown: errors.TiercastError | None = None
        """The error of an attempt that may have made the change. It outranks the errors of all other attempts."""

    async def run(self) -> _Result:
        attempts, result = self._attempts, None
        try:
            while result is None:
                if step := attempts.next_step(time.monotonic()):
                    result = await self._lanes.run((self._probe if step.is_probe else self._attempt)(step.server))
                elif attempts.is_pending:
                    result = await self._lanes.advance(attempts.deadline)
                elif self._restarting and not self._has_connected and self._patience.wait_for_retry():
                    attempts.repeat(list(dict.fromkeys(self._restarting)))
                    self._restarting.clear()
                elif (result := self._cached) is None:
                    raise self._unknown or self._rejection or self._unreachable_error()
            return result
        finally:
            self._lanes.close()
            for server in attempts.list_silent(time.monotonic()):
                self._client.addresses.record_failure(server)

    async def _probe(self, server: connections.Server) -> None:
        """Give a server the chance to show that it is alive. Any response will do."""
        with contextlib.suppress(OSError, errors.ProtocolError):
            connection = self._client.take_connection(server, is_repeatable=True)
            await self._client.open(self._lanes, connection, CONNECT_S)
            await self._client.exchange(self._lanes, connection, _PROBE, is_stream=False)

    async def _attempt(self, server: connections.Server) -> _Result | None:
        client, connection = self._client, self._client.take_connection(server, is_repeatable=self._is_repeatable)
        try:
            await client.open(self._lanes, connection, self._ask.timeout_s)
        except OSError as error:
            # A learned address can belong to somebody else in the client's network.
            if isinstance(error, ssl.SSLCertVerificationError) and client.addresses.is_own(server) and not self._copies:
                note = client.addresses.port_note
                raise await _identity_error(self._lanes, connection, error, client.ca, note) from error
            self._record_failure(connection, error)
            return None
        if not self._attempts.on_opened(server, connection.round_trip_s, time.monotonic()):
            connection.close()
            return None
        self._copies, self._has_connected, was_kept = self._copies + 1, True, connection.idle_since is not None
        try:
            response = await client.exchange(self._lanes, connection, self._ask, is_stream=self._is_stream)
            answer = client.to_answer(connection, response)
        except api_client.ProblemError as problem:
            self._handle_rejection(server, problem)
            return None
        except OSError as error:
            self._handle_missing_response(connection, error, was_kept=was_kept)
            return None
        if self._copies > 1:
            answer = msgspec.structs.replace(answer, is_repeated=True)
        self._attempts.on_ended(server, time.monotonic(), may_recover=True)
        if answer.as_of and not self._is_stream:
            client.addresses.record_failure(server)
            self._cached = _Result(answer, connection, response)
            return None
        client.addresses.record_success(server)
        return _Result(answer, connection, response)

    def _handle_rejection(self, server: connections.Server, error: api_client.ProblemError) -> None:
        code, addresses = error.problem.code, self._client.addresses
        self._attempts.on_ended(server, time.monotonic(), may_recover=True)
        (addresses.record_failure if code in _ELSEWHERE or code in _LOST else addresses.record_success)(server)
        if code in _ELSEWHERE:
            self._rejection = self._rejection or error
            return
        self._rejection = error
        if code not in errors.TEMPORARY and self._is_read:
            raise error
        if (code in _LOST or code == errors.TimedOutError.code) and not self._is_read:
            self._unknown = error
        if code in _LOST and self._is_repeatable and not self._was_lost:
            self._was_lost = True
            self._attempts.repeat([server])  # a web role gives up its requests when it finds a new coordinator
        elif not self._attempts.is_sent or code not in errors.TEMPORARY:
            self._attempts.stop()

    def _handle_missing_response(self, connection: connections.Connection, error: OSError, *, was_kept: bool) -> None:
        self._client.close()  # the idle connections may have failed for the same reason
        self._record_failure(connection, error)
        if not self._is_read:
            self._unknown = _unknown_outcome(self._ask, connection.url, error)
        if not self._is_repeatable or (isinstance(error, TimeoutError) and not (self._is_read or self._copies > 1)):
            self._attempts.stop()
        elif was_kept and not isinstance(error, _LASTING) and (self._is_read or self._ask.patient):
            # The server closed a kept connection just now, so a new connection may well work.
            self._attempts.repeat([connection.server])
            self._has_connected = False

    def _record_failure(self, connection: connections.Connection, error: OSError) -> None:
        """Record why a connection failed. If the same server fails again, the newer reason replaces the older one."""
        self._client.addresses.record_failure(connection.server)
        self._reasons[connection.url] = connection.explain(error)
        self._proxied |= connection.proxy is not None
        self._unknown_host |= isinstance(error, socket.gaierror)
        may_recover = isinstance(error, (*retry.PASSING, connections.ProxyErrorPageError))
        self._attempts.on_ended(connection.server, time.monotonic(), may_recover=may_recover)
        if isinstance(error, retry.PASSING):
            self._restarting.append(connection.server)

    def _unreachable_error(self) -> errors.UnreachableError:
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
        note = "" if self._unknown_host and not self._proxied else self._client.addresses.port_note
        return errors.UnreachableError(f"no answer from {text}{self._patience.duration_suffix()}{note}", hint=hint)


async def _identity_error(
    runtime: runtimes.Runtime,
    connection: connections.Connection,
    error: ssl.SSLCertVerificationError,
    ca: str,
    note: str,
) -> errors.IdentityError:
    reason = connection.explain(error).removesuffix(".") + note
    return errors.IdentityError(
        f"the certificate of {connection.url} could not be verified for this context: {reason}",
        hint=await _certificate_error_hint(runtime, connection, error, ca),
    )


_NOT_YET_VALID, _EXPIRED = 9, 10  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED
_OTHER_ADDRESS = frozenset({62, 64})  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH
_NAMES = 30  # in a hint; a Kubernetes Service alone has four


async def _certificate_error_hint(
    runtime: runtimes.Runtime, connection: connections.Connection, error: ssl.SSLCertVerificationError, ca: str
) -> str:
    if error.verify_code in {_NOT_YET_VALID, _EXPIRED}:
        return "a clock is wrong: compare the output of `date -u` on this machine and on the server"
    if error.verify_code in _OTHER_ADDRESS:
        with contextlib.suppress(OSError):
            if names := await connection.read_certificate_names(runtime, _pinned_context(ca), CONNECT_S):
                return f"use an address for which the certificate is valid: {wording.listing(names, _NAMES)}"
        return (
            "the certificate is for another address; check that this is the address and port of a ws "
            "role (8443 by default)"
        )
    return (
        "the certificate is not signed by the context's CA; check whether the address belongs to another system, or "
        "whether the system was initialised again"
    )


def _pinned_context(ca: str) -> ssl.SSLContext:
    """Return a TLS context that trusts only the CA certificate `ca`."""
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
    tls, failures, note = _pinned_context(ca), [], known_addresses.explain_port(servers)
    for server in map(parse_address, servers):
        connection = connections.Connection(server, tls, os.environ)
        try:
            runtimes.run(connection.open(runtimes.BLOCKING, CONNECT_S))
        except ssl.SSLCertVerificationError as error:
            raise runtimes.run(_identity_error(runtimes.BLOCKING, connection, error, ca, note)) from error
        except OSError as error:
            failures.append(f"{connection.url}: {connection.explain(error)}")
        else:
            connection.close()
            return connection.url
    raise errors.UnreachableError(
        f"no answer from {'; '.join(failures)}{note}",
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
