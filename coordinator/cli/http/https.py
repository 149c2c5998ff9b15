"""HTTPS client with the standard library alone, so that a command starts in milliseconds.

Trusts only the context's own CA. Tries several addresses in order, also where a server has no coordinator. A change
that was sent without an answer is never sent to another server silently: its outcome is unknown, and the caller may
repeat it under the same key. Refused connections are retried for a moment (`retry`).
"""

import http.client
import os
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from coordinator import effects, errors, limits
from coordinator.cli.http import api_client, proxy, retry
from coordinator.host import clock as clocks
from coordinator.host import compatibility, contexts
from coordinator.support import endpoints, redaction

CONNECT_S = 5.0
ANSWER_BYTES = 2 * limits.DOCUMENT_BYTES  # a document as a JSON string
LINE_BYTES = 4 * 1024 * 1024  # of an event stream: the state of the largest system in one event


_failed_proxies: dict[tuple[str, str], str] = {}
"""Why a proxy failed, by proxy and target, for targets that answered directly. Saves waiting for that proxy again."""


class _Connection(http.client.HTTPSConnection):
    """Connects through the proxy of the environment, and directly if there is no proxy or the proxy fails."""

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
        target = f"{_shown(self.host)}:{self.port}"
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
        """Return why the connection failed, including the part that a proxy played."""
        if self.proxy is None:
            return _reason(error)
        if not self._proxy_failure:
            return f"{_reason(error)} (through {self.proxy.label})"
        return f"{self.proxy.label} failed: {self._proxy_failure}; a direct connection also failed: {_reason(error)}"


class HttpsClient:
    """The API over HTTPS."""

    def __init__(
        self,
        context: contexts.Context,
        clock: effects.Clock = clocks.SystemClock(),  # noqa: B008 it holds nothing
        sleep: Callable[[float], None] = time.sleep,
        environment: Mapping[str, str] = os.environ,
    ) -> None:
        self._clock, self._sleep = clock, sleep
        self._environment = environment
        self._servers = [address(server) for server in context.servers]
        self._token = _sendable(context.token)
        self._tls = _pinned(context.ca)
        self.place = context.servers[0]

    def call(self, ask: api_client.Ask) -> api_client.Answer:
        """The answer of the first reachable server that has a coordinator; else the error of the first server."""
        lines: list[api_client.Answer | api_client.ProblemError] = []
        silence = self._silence(ask)
        for connection in self._connections(ask, silence):
            try:
                answer = self._answer(connection, ask)
            except api_client.ProblemError as problem:
                if problem.problem.code not in _ELSEWHERE:
                    raise
                lines.append(problem)
            except (OSError, http.client.HTTPException) as wrong:
                if ask.method != "GET":
                    raise _unknown(_place(connection), wrong) from wrong
                silence.because(connection, wrong)
            else:
                if not answer.as_of:
                    return answer
                lines.insert(0, answer)
        if not lines:
            raise silence.error()
        if isinstance(lines[0], api_client.ProblemError):
            raise lines[0]
        return lines[0]

    def follow(self, ask: api_client.Ask) -> Iterator[bytes]:
        """Lines from the first reachable server; the stream ends after `ask.timeout_s` without data."""
        silence = self._silence(ask)
        for connection in self._connections(ask, silence):
            try:
                response = self._request(connection, ask)
                if response.status >= 400:
                    api_client.answered(response.status, response.read(ANSWER_BYTES))
                while line := response.readline(LINE_BYTES):
                    yield line.rstrip(b"\n")
            except (OSError, http.client.HTTPException) as wrong:
                raise errors.UnreachableError(f"{_place(connection)}: {connection.explain(wrong)}") from wrong
            return
        raise silence.error()

    def _silence(self, ask: api_client.Ask) -> "_Silence":
        for_s = min(limits.CONNECT_PATIENCE_S, ask.timeout_s) if ask.patient else 0.0
        return _Silence(retry.Patience(self._clock, self._sleep, for_s))

    def _connections(self, ask: api_client.Ask, silence: "_Silence") -> Iterator[_Connection]:
        """A connection to each server in turn; the reasons for failed ones are added to `silence`."""
        servers, reached = self._servers, False
        while servers:
            shut = []
            for host, port in servers:
                timeout_s = min(CONNECT_S, ask.timeout_s)
                connection = _Connection((host, port), timeout_s, self._tls, self._environment)
                try:
                    _connect(connection)
                except (OSError, http.client.HTTPException) as wrong:
                    silence.because(connection, wrong)
                    shut += [(host, port)] if isinstance(wrong, retry.PASSING) else []
                    continue
                reached = True
                try:
                    yield connection
                finally:
                    connection.close()
            servers = shut if not reached and shut and silence.patience.again() else []

    def _request(self, connection: _Connection, ask: api_client.Ask) -> http.client.HTTPResponse:
        connection.sock.settimeout(ask.timeout_s)
        headers = {"Accept": api_client.JSON, "User-Agent": "tiercast", "Connection": "close", **ask.headers}
        if self._token:
            headers["Authorization"] = f"Bearer {self._token}"
        connection.request(ask.method, ask.path, body=ask.body or None, headers=headers)
        return connection.getresponse()

    def _answer(self, connection: _Connection, ask: api_client.Ask) -> api_client.Answer:
        response = self._request(connection, ask)
        body = response.read(ANSWER_BYTES + 1)
        if len(body) > ANSWER_BYTES:
            raise errors.ProtocolError(f"the answer is too large (have {ANSWER_BYTES} bytes)")
        answer = api_client.answered(response.status, body, response.headers.get(api_client.AS_OF, ""))
        moved = self._learned(response.headers.get(api_client.MOVED, ""))
        compatible = response.headers.get(compatibility.HEADER) == compatibility.MODE
        return msgspec.structs.replace(answer, place=_place(connection), moved=moved, compatible=compatible)

    def _learned(self, moved: str) -> str:
        """Ask at the present address from here on, too; empty where `moved` is none."""
        try:
            present = address(moved) if moved else None
        except errors.UsageError:
            return ""
        if present is None:
            return ""
        if present not in self._servers:
            self._servers = [present, *self._servers]
        return moved


def _sendable(token: str) -> str:
    """The token as a header value. Raises `UsageError`, which does not show it."""
    token = token.strip()
    wrong = next((place for place, item in enumerate(token, 1) if not "!" <= item <= "~"), 0)
    if wrong:
        raise errors.UsageError(
            f"the token cannot be used: character {wrong} of {len(token)} stands in no token",
            hint="copy it again as one word, or `tiercast login`",
        )
    return token


_ELSEWHERE = frozenset({"no_coordinator", "unreachable"})
"""The server did nothing because it has no link to a coordinator; another server may have one."""


def _place(connection: _Connection) -> str:
    return f"https://{_shown(connection.host)}:{connection.port}"


class _Silence:
    """The reasons why no server answered."""

    def __init__(self, waiting: retry.Patience) -> None:
        self.patience = waiting
        self._reasons: dict[str, str] = {}
        self._unknown_host = self._proxied = False

    def because(self, connection: _Connection, wrong: Exception) -> None:
        """Record a reason; the last one of each server counts."""
        self._reasons[_place(connection)] = connection.explain(wrong)
        self._proxied |= connection.proxy is not None
        self._unknown_host |= isinstance(wrong, socket.gaierror)

    def error(self) -> errors.UnreachableError:
        text = "; ".join(f"{place}: {reason}" for place, reason in self._reasons.items())
        if self._proxied:
            hint = "check the proxy and the server; to connect without the proxy, add the server's address to NO_PROXY"
        elif self._unknown_host:
            hint = "write an address such as https://10.1.0.11:8443; `tiercast context list` shows the known addresses"
        else:
            hint = (
                "check that the server is running; a start takes a few seconds. "
                "If its address has changed, run `tiercast context servers URL...`"
            )
        return errors.UnreachableError(f"no answer from {text}{self.patience.duration()}", hint=hint)


def _connect(connection: _Connection) -> None:
    try:
        connection.connect()
    except ssl.SSLCertVerificationError as wrong:
        where = f"https://{_shown(connection.host)}:{connection.port}"
        raise errors.IdentityError(
            f"{where} is not the system of this context: {connection.explain(wrong)}", hint=_hint(wrong)
        ) from wrong


_NOT_YET_VALID, _EXPIRED = 9, 10  # X509_V_ERR_CERT_NOT_YET_VALID, X509_V_ERR_CERT_HAS_EXPIRED
_OTHER_ADDRESS = frozenset({62, 64})  # X509_V_ERR_HOSTNAME_MISMATCH, X509_V_ERR_IP_ADDRESS_MISMATCH


def _hint(wrong: ssl.SSLCertVerificationError) -> str:
    if wrong.verify_code in {_NOT_YET_VALID, _EXPIRED}:
        return "a clock is wrong: compare `date -u` on this machine and on the server"
    if wrong.verify_code in _OTHER_ADDRESS:
        return "its certificate is for something else: is this the address and the port of a role ws (8443)?"
    return "its certificate is not of the context's CA; is it another system, or initialised anew?"


def _pinned(ca: str) -> ssl.SSLContext:
    """As `trust.tls.pinned_client_context`, without the time that importing cryptography takes."""
    if not ca:
        raise errors.UsageError(
            "there is no CA to know the system by", hint="use a context, or set TIERCAST_CA to a file"
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    try:
        context.load_verify_locations(cadata=ca)
    except (
        ssl.SSLError,
        ValueError,
        TypeError,
    ) as wrong:  # UnicodeEncodeError, a ValueError, where the text is not ASCII
        raise errors.UsageError(
            "the CA cannot be read", hint="it is PEM, as `server init` writes it"
        ) from wrong
    return context


def shows(servers: Sequence[str], ca: str) -> str:
    """The first of these servers that shows a certificate of this CA; no request is sent.

    Raises `IdentityError` where a server shows another certificate, `UnreachableError` where none answers.
    """
    tls, silent = _pinned(ca), []
    for host, port in map(address, servers):
        connection = _Connection((host, port), CONNECT_S, tls, os.environ)
        try:
            _connect(connection)
        except (OSError, http.client.HTTPException) as wrong:
            silent.append(f"{_place(connection)}: {connection.explain(wrong)}")
        else:
            return _place(connection)
        finally:
            connection.close()
    raise errors.UnreachableError(
        f"no answer from {'; '.join(silent)}", hint="nothing was changed; try again"
    )


def address(server: str) -> tuple[str, int]:
    """Host and port of a system's URL. Raises `UsageError`."""
    scheme, hosts, rest = endpoints.split_url(server if "://" in server else f"https://{server}")
    endpoint = endpoints.parse(hosts, limits.PORT_WS)
    if scheme != "https" or endpoint is None or rest.strip("/"):
        raise errors.UsageError(
            f"not an address of a system (got {endpoints.shown(server)})", hint="write https://host:8443"
        )
    return endpoint.host.lower(), endpoint.port


def _shown(host: str) -> str:
    return f"[{host}]" if ":" in host else host


def _reason(wrong: Exception) -> str:
    if isinstance(wrong, ssl.SSLCertVerificationError):
        return wrong.verify_message
    if isinstance(wrong, TimeoutError):
        return "no answer in time"
    if isinstance(wrong, http.client.HTTPException) and not isinstance(wrong, OSError):
        return "it does not speak HTTP"
    return redaction.reason(wrong).lower()


def _unknown(where: str, wrong: Exception) -> errors.UnknownOutcomeError:
    return errors.UnknownOutcomeError(
        f"{where} took the request and did not answer: {_reason(wrong)}; it may or may not have been done",
        hint="`tiercast history` tells",
    )
