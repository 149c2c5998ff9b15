"""An HTTPS client for the API. The client uses only the standard library, so that a command starts in milliseconds.

- The client trusts only the context's CA.
- The client tries the context's addresses in order, and moves on to the next address if a server cannot reach a
  coordinator.
- If a request for a change gets no response, the client never sends it to another server automatically, because the
  change may already have been made. The caller may repeat the request with the same idempotency key.
- Refused connections are retried briefly (see `retry`).
"""

import errno
import http.client
import os
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from coordinator import effects, errors, limits
from coordinator.client import api_client, proxy, retry
from coordinator.host import clock as clocks
from coordinator.host import compatibility, contexts
from coordinator.support import endpoints, redaction

CONNECT_S = 5.0
ANSWER_BYTES = 2 * limits.DOCUMENT_BYTES  # a document as a JSON string
LINE_BYTES = 4 * 1024 * 1024  # of an event stream: the state of the largest system in one event


_failed_proxies: dict[tuple[str, str], str] = {}
"""Maps a pair of a proxy and a server to the reason why the proxy could not reach the server. An entry is added
only if a direct connection then worked, and later requests to that server skip the proxy.
"""


class _Connection(http.client.HTTPSConnection):
    """An HTTPS connection that uses the proxy from the environment variables. If no proxy is set or the proxy
    fails, it connects directly.
    """

    def __init__(
        self, server: tuple[str, int], timeout_s: float, tls: ssl.SSLContext, environment: Mapping[str, str]
    ) -> None:
        super().__init__(*server, timeout=timeout_s, context=tls)
        self.proxy = proxy.choose(environment, self.host)
        self._tls = tls
        self._proxy_failure = ""

    def connect(self) -> None:
        if self.proxy is None:
            super().connect()
            return
        target = f"{_bracketed(self.host)}:{self.port}"
        self._proxy_failure = _failed_proxies.pop((self.proxy.url, target), "")
        if not self._proxy_failure:
            try:
                with self.proxy.tunnel(target, self.timeout) as tunnel:
                    self.sock = self._tls.wrap_socket(tunnel, server_hostname=self.host)
            except (OSError, http.client.HTTPException) as error:
                self._proxy_failure = _reason(error)
            else:
                return
        super().connect()
        _failed_proxies[self.proxy.url, target] = self._proxy_failure

    def explain(self, error: Exception) -> str:
        """Return why the connection failed, including any failure of the proxy."""
        if self.proxy is None:
            return _reason(error)
        if not self._proxy_failure:
            return f"{_reason(error)} (through {self.proxy.label})"
        return f"{self.proxy.label} failed: {self._proxy_failure}; a direct connection also failed: {_reason(error)}"


class HttpsClient:
    """An API client that sends its requests over HTTPS."""

    def __init__(
        self,
        context: contexts.Context,
        clock: effects.Clock = clocks.SystemClock(),  # noqa: B008 it holds nothing
        sleep: Callable[[float], None] = time.sleep,
        environment: Mapping[str, str] = os.environ,
        *,
        silent_s: int = 0,
    ) -> None:
        """Create the client. If `silent_s` is given, a request fails once the server's machine has been silent for
        that many seconds, as it is after a power failure.
        """
        self._silent_s = silent_s
        self._clock, self._sleep = clock, sleep
        self._environment = environment
        self._servers = [address(server) for server in context.servers]
        self._token = _validate_token(context.token)
        self._tls = _pinned(context.ca)
        self.place = context.servers[0]

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        """Send a request to each server in turn, and return the response of the first server that can reach a
        coordinator.

        If no server can reach a coordinator, return a server's cached response. If there is no cached response
        either, raise the first error.
        """
        fallbacks: list[api_client.Answer | api_client.ProblemError] = []
        failures = self._new_failures(ask)
        for connection in self._connections(ask, failures):
            try:
                answer = self._answer(connection, ask)
            except api_client.ProblemError as problem:
                if problem.problem.code not in _ELSEWHERE:
                    raise
                fallbacks.append(problem)
            except (OSError, http.client.HTTPException) as error:
                self._try_last(connection)
                if ask.method != "GET":
                    raise _unknown_outcome(_place(connection), error) from error
                failures.because(connection, error)
            else:
                if not answer.as_of:
                    return answer
                fallbacks.insert(0, answer)
        if not fallbacks:
            raise failures.error()
        if isinstance(fallbacks[0], api_client.ProblemError):
            raise fallbacks[0]
        return fallbacks[0]

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        """Yield the lines of a streaming response from the first reachable server. If no data arrives for
        `ask.timeout_s` seconds, raises `UnreachableError`.
        """
        failures = self._new_failures(ask)
        for connection in self._connections(ask, failures):
            try:
                response = self._request(connection, ask)
                if response.status >= 400:
                    api_client.answered(response.status, response.read(ANSWER_BYTES))
                while line := response.readline(LINE_BYTES):
                    yield line.rstrip(b"\n")
            except (OSError, http.client.HTTPException) as error:
                raise errors.UnreachableError(f"{_place(connection)}: {connection.explain(error)}") from error
            return
        raise failures.error()

    def _try_last(self, connection: _Connection) -> None:
        """Move a server that failed to the end of the list, so that later requests do not wait for it."""
        failed = connection.host, connection.port
        self._servers = sorted(self._servers, key=lambda server: server == failed)

    def _new_failures(self, ask: api_client.Ask) -> "_Failures":
        for_s = min(limits.CONNECT_PATIENCE_S, ask.timeout_s) if ask.patient else 0.0
        return _Failures(retry.Patience(self._clock, self._sleep, for_s))

    def _connections(self, ask: api_client.Ask, failures: "_Failures") -> Iterator[_Connection]:
        """Yield an open connection to each reachable server in turn. For each server that cannot be reached, record
        the reason in `failures`.
        """
        servers, reached = self._servers, False
        first = ask.skip % len(servers)
        servers = servers[first:] + servers[:first]
        while servers:
            retryable = []
            for host, port in servers:
                timeout_s = min(CONNECT_S, ask.timeout_s)
                connection = _Connection((host, port), timeout_s, self._tls, self._environment)
                try:
                    _connect(connection)
                except (OSError, http.client.HTTPException) as error:
                    self._try_last(connection)
                    failures.because(connection, error)
                    retryable += [(host, port)] if isinstance(error, retry.PASSING) else []
                    continue
                reached = True
                try:
                    yield connection
                finally:
                    connection.close()
            servers = retryable if not reached and retryable and failures.patience.again() else []

    def _request(self, connection: _Connection, ask: api_client.Ask) -> http.client.HTTPResponse:
        connection.sock.settimeout(ask.timeout_s)
        if self._silent_s:
            _detect_silence(connection.sock, self._silent_s)
        headers = {"Accept": api_client.JSON, "User-Agent": "tiercast", "Connection": "close", **ask.headers}
        if self._token:
            headers["Authorization"] = f"Bearer {self._token}"
        connection.request(ask.method, ask.path, body=ask.body or None, headers=headers)
        return connection.getresponse()

    def _answer(self, connection: _Connection, ask: api_client.Ask) -> api_client.Answer:
        response = self._request(connection, ask)
        body = response.read(ANSWER_BYTES + 1)
        if len(body) > ANSWER_BYTES:
            raise errors.ProtocolError(f"the system's response is too large (limit {ANSWER_BYTES} bytes)")
        if response.length:  # the part of the announced length that has not arrived
            raise ConnectionResetError(errno.ECONNRESET, "the response is incomplete")
        answer = api_client.answered(response.status, body, response.headers.get(api_client.AS_OF, ""))
        moved = self._add_address(response.headers.get(api_client.MOVED, ""))
        mode = compatibility.oldest(response.headers.get(compatibility.HEADER, ""))
        return msgspec.structs.replace(answer, place=_place(connection), moved=moved, mode=mode)

    def _add_address(self, moved: str) -> str:
        """Add the new address that a server has announced to the addresses for later requests. Return the new
        address, or an empty string if it is missing or invalid.
        """
        try:
            new_address = address(moved) if moved else None
        except errors.UsageError:
            return ""
        if new_address is None:
            return ""
        if new_address not in self._servers:
            self._servers = [new_address, *self._servers]
        return moved


def _detect_silence(connected: socket.socket, silent_s: int) -> None:
    """Make the kernel probe an idle connection, and end the connection if the peer acknowledges nothing for `silent_s`
    seconds. A busy server is not affected, because its kernel answers the probes.
    """
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle_s = max(1, silent_s // 2)
    options = {
        "TCP_KEEPIDLE": idle_s,
        "TCP_KEEPALIVE": idle_s,  # the same option on macOS
        "TCP_KEEPINTVL": 1,
        "TCP_KEEPCNT": max(1, silent_s - idle_s),
        "TCP_USER_TIMEOUT": 1000 * silent_s,  # also covers a request that was never acknowledged
    }
    for name, value in options.items():
        if hasattr(socket, name):
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def _validate_token(token: str) -> str:
    """Return the token as a header value. Raises `UsageError`, without revealing the token, if it is malformed."""
    token = token.strip()
    invalid = next((place for place, item in enumerate(token, 1) if not "!" <= item <= "~"), 0)
    if invalid:
        raise errors.UsageError(
            f"the token cannot be used: it has an invalid character at position {invalid} of {len(token)}",
            hint="copy the token again without spaces or line breaks, or run `tiercast login`",
        )
    return token


_ELSEWHERE = frozenset({"no_coordinator", "unreachable"})
"""Errors of a server that did nothing because it cannot reach a coordinator. Another server may succeed."""


def _place(connection: _Connection) -> str:
    return f"https://{_bracketed(connection.host)}:{connection.port}"


class _Failures:
    """Collects the reason why each server failed to respond, for the error message."""

    def __init__(self, waiting: retry.Patience) -> None:
        self.patience = waiting
        self._reasons: dict[str, str] = {}
        self._unknown_host = self._proxied = False

    def because(self, connection: _Connection, error: Exception) -> None:
        """Record why the connection to a server failed. If the same server fails again, the newer reason replaces
        the older one.
        """
        self._reasons[_place(connection)] = connection.explain(error)
        self._proxied |= connection.proxy is not None
        self._unknown_host |= isinstance(error, socket.gaierror)

    def error(self) -> errors.UnreachableError:
        text = "; ".join(f"{place}: {reason}" for place, reason in self._reasons.items())
        if self._proxied:
            hint = "check the proxy and the server; to connect without the proxy, add the server's address to NO_PROXY"
        elif self._unknown_host:
            hint = "check the host name, or use an address such as https://10.1.0.11:8443; `tiercast context list` shows the known addresses"
        else:
            hint = (
                "check that the server is running; it needs a few seconds to start. "
                "If its address has changed, run `tiercast context servers URL...`"
            )
        return errors.UnreachableError(f"no answer from {text}{self.patience.duration()}", hint=hint)


def _connect(connection: _Connection) -> None:
    try:
        connection.connect()
    except ssl.SSLCertVerificationError as error:
        where = f"https://{_bracketed(connection.host)}:{connection.port}"
        raise errors.IdentityError(
            f"the certificate of {where} could not be verified for this context: {connection.explain(error)}",
            hint=_hint(error),
        ) from error


_NOT_YET_VALID, _EXPIRED = 9, 10  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED
_OTHER_ADDRESS = frozenset({62, 64})  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH


def _hint(error: ssl.SSLCertVerificationError) -> str:
    if error.verify_code in {_NOT_YET_VALID, _EXPIRED}:
        return "a clock is wrong: compare the output of `date -u` on this machine and on the server"
    if error.verify_code in _OTHER_ADDRESS:
        return "the certificate is for another address; check that this is the address and port of a ws role (8443 by default)"
    return "the certificate is not signed by the context's CA; check whether the address belongs to another system, or whether the system was initialised again"


def _pinned(ca: str) -> ssl.SSLContext:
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


def shows(servers: Sequence[str], ca: str) -> str:
    """Return the URL of the first reachable server, after verifying that `ca` has signed the server's certificate.
    No HTTP request is sent.

    Raises `IdentityError` if the certificate cannot be verified, and `UnreachableError` if no server responds.
    """
    tls, failures = _pinned(ca), []
    for host, port in map(address, servers):
        connection = _Connection((host, port), CONNECT_S, tls, os.environ)
        try:
            _connect(connection)
        except (OSError, http.client.HTTPException) as error:
            failures.append(f"{_place(connection)}: {connection.explain(error)}")
        else:
            return _place(connection)
        finally:
            connection.close()
    raise errors.UnreachableError(
        f"no answer from {'; '.join(failures)}",
        hint="try again when a server is reachable; the context was not changed",
    )


def address(server: str) -> tuple[str, int]:
    """Return the host and port of a system's URL. Raises `UsageError` if the URL is invalid."""
    scheme, hosts, rest = endpoints.split_url(server if "://" in server else f"https://{server}")
    endpoint = endpoints.parse(hosts, limits.PORT_WS)
    if scheme != "https" or endpoint is None or rest.strip("/"):
        raise errors.UsageError(
            f"{endpoints.shown(server)} is not a valid address of a system",
            hint="write the address in the form https://host:8443",
        )
    return endpoint.host.lower(), endpoint.port


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return error.verify_message
    if isinstance(error, (ssl.SSLEOFError, ssl.SSLZeroReturnError)):
        return "the server closed the connection"
    if isinstance(error, ssl.SSLError):
        cause = (getattr(error, "reason", None) or "").replace("_", " ").lower()
        return f"the TLS connection failed ({cause})" if cause else "the TLS connection failed"
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, http.client.HTTPException) and not isinstance(error, OSError):
        return "the response is not HTTP"
    return redaction.reason(error).lower()


def _unknown_outcome(where: str, error: Exception) -> errors.UnknownOutcomeError:
    return errors.UnknownOutcomeError(
        f"{where} received the request but did not respond ({_reason(error)}); the change may or may not have been made",
        hint="check `tiercast history` before you repeat the command",
    )
