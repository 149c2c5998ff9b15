"""Manages the endpoints of one etcd cluster. The module chooses the endpoint for the next request, and checks each
member before the member is used.

This module sends single requests and never retries them.

Invariants:

- If a member belongs to another cluster or runs an unsupported version, it receives only the requests that are
  needed to find that out.
- A member that has failed is checked again before it is used.
"""

import asyncio
import io
import os
import socket
import ssl
from typing import Final, cast

import aiohttp
import msgspec

from coordinator.store.backends import silence
from coordinator.store.backends.etcd import access, broken_connections, messages, refusals
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects
from tiercast_core.trust import tls

LOOKED_S: Final = 1.0  # callers that check a member within this time share one result
STEADY_REQUESTS: Final = 16  # further concurrent requests use the connections for bursts
IDLE_S: Final = 15.0  # until an unused connection is closed

_NO_SUCH_PATH: Final = 404
_UNKNOWN, _UNIMPLEMENTED = 2, 12  # gRPC codes

_REFUSAL: Final = msgspec.json.Decoder(messages.ErrorResponse, strict=False)


class RequestError(Exception):
    """One request to one member has failed. `error` is the equivalent Tiercast error."""

    def __init__(self, error: errors.TiercastError) -> None:
        super().__init__(error.message)
        self.error = error


class NotSentError(RequestError):
    """The connection to etcd could not be opened, so the request was not executed."""


class UnansweredError(RequestError):
    """The request was sent, but no response arrived."""


class ConnectionClosedError(UnansweredError):
    """The etcd endpoint closed the connection before it had responded."""


class RefusedError(RequestError):
    """etcd responded to a request with an error. `fate` says whether the request may have been executed."""

    def __init__(self, refusal: messages.ErrorResponse, endpoint: str, path: str) -> None:
        super().__init__(refusals.to_error(refusal, endpoint, path))
        self.fate = refusals.classify(refusal).fate


class Member:
    """One etcd endpoint."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.known = False
        """Whether the member's version and cluster id have been checked since its last failure."""
        self.store_cluster = 0
        """The cluster id with which the member has last shown the store's guard key, or 0."""
        self.checking = asyncio.Lock()
        self.looked: float | None = None
        self.probe_lock = asyncio.Lock()


class Members:
    """All endpoints of one etcd cluster, and the connections to them."""

    def __init__(self, used: access.Access, clock: effects.Clock) -> None:
        self._access = used
        self._clock = clock
        self._all = [Member(endpoint) for endpoint in used.address.endpoints]
        self._index = 0
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        self._requests_in_progress = 0
        self._tls = _tls_context(used) if used.ca_pem else None
        self.cluster = 0
        """The cluster id of the first member that responded. All other members must have the same one."""

    def __len__(self) -> int:
        return len(self._all)

    @property
    def current(self) -> Member:
        """Return the member to use for the next request."""
        return self._all[self._index]

    def mark_failed(self, member: Member) -> None:
        """Record that an etcd member has failed. Later requests go to the next member, and the failed member is
        checked again before it is reused.
        """
        member.known, member.looked = False, None
        if member is self.current:
            self._index = (self._index + 1) % len(self._all)

    async def request[A](
        self,
        member: Member,
        path: str,
        body: bytes,
        answer: type[A],
        *,
        headers: dict[str, str],
        limit_s: float,
    ) -> A:
        """Send one request to an etcd member, without retries. The request times out if no data arrives for
        `limit_s` seconds.

        Raises `NotSentError` if the connection cannot be opened, `UnansweredError` if no response arrives, and this
        module's `RefusedError` if etcd rejects the request.
        """
        now = asyncio.get_running_loop().time
        self._requests_in_progress += 1
        try:
            async with asyncio.timeout(limit_s) as patience:
                response = await self.send(member, path, body, headers, connect_s=limit_s)
                async with response:
                    data = bytearray()
                    async for part in response.content.iter_any():
                        data += part
                        patience.reschedule(now() + limit_s)  # a large response over a slow network is valid
        except TimeoutError:
            raise UnansweredError(_timeout_error(member, limit_s)) from None
        except aiohttp.ClientError as error:
            raise ConnectionClosedError(
                errors.NoQuorumError(f"etcd at {member.endpoint} closed the connection: {redaction.reason(error)}")
            ) from error
        finally:
            self._requests_in_progress -= 1
        return _decode(member, path, response.status, data, answer)

    async def send(
        self, member: Member, path: str, body: bytes, headers: dict[str, str], *, connect_s: float
    ) -> aiohttp.ClientResponse:
        """Send a request and wait for the response headers. Raises `NotSentError` if no connection could be made,
        and `aiohttp.ClientError` or `TimeoutError` if the request may have been sent.
        """
        url = f"{self._access.scheme}://{member.endpoint}{path}"
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=connect_s * 0.9)
        try:
            return await self._ensure_session().request(
                "POST" if body else "GET",
                url,
                data=io.BytesIO(body) if body else None,
                headers=headers,
                timeout=timeout,
                ssl=self._tls or False,
                allow_redirects=False,
            )
        except aiohttp.ClientConnectorCertificateError as error:
            text = f"the certificate of etcd at {member.endpoint} cannot be verified with the configured CA"
            raise NotSentError(
                errors.IdentityError(f"{text}: {error.certificate_error}", hint="check the file given to --store-ca")
            ) from None
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            text = f"etcd at {member.endpoint} cannot be reached"
            tiercast_error = broken_connections.explain_tls_failure(
                error, member.endpoint, certified=self._has_client_cert
            )
            raise NotSentError(tiercast_error or errors.NoQuorumError(f"{text}: {_reason(error)}")) from None

    async def probe(self, member: Member, limit_s: float) -> None:
        """Check that an etcd member responds and runs a supported version. The check needs no login, and a
        successful result is cached for one second.

        Raises `errors.RefusedError` if the version is unsupported. The errors of `request` are propagated.
        """
        async with member.probe_lock:
            now = self._clock.monotonic()
            if member.looked is not None and now - member.looked < LOOKED_S:
                return
            try:
                version = await self._version(member, limit_s)
            except ConnectionClosedError as error:
                cause = broken_connections.explain_tls_failure(error, member.endpoint, certified=self._has_client_cert)
                cause = cause or await self._diagnose(member, limit_s)
                if cause is None:
                    raise
                try:  # the member may have been restarted in between
                    version = await self._version(member, limit_s)
                except ConnectionClosedError:
                    raise NotSentError(cause) from None
            access.check_version(version.etcdserver, member.endpoint)
            member.looked = now

    async def _version(self, member: Member, limit_s: float) -> messages.Version:
        return await self.request(member, messages.VERSION, b"", messages.Version, headers={}, limit_s=limit_s)

    async def _diagnose(self, member: Member, limit_s: float) -> errors.TiercastError | None:
        context = None if self._tls is None else _tls_context(self._access)
        if context is not None:
            context.set_alpn_protocols(["h2"])
        return await broken_connections.diagnose(member.endpoint, context, limit_s, certified=self._has_client_cert)

    @property
    def _has_client_cert(self) -> bool:
        return bool(self._access.cert_pem)

    def check_cluster(self, member: Member, cluster: int) -> None:
        """Record the member's cluster id. Raises `IdentityError` if the other members belong to a different
        cluster.

        A restore can give etcd a new id, so the id may change once every member has shown the store under it.
        """
        is_restored = all(one.store_cluster == cluster for one in self._all)
        self.cluster = cluster if is_restored else self.cluster or cluster
        if cluster != self.cluster:
            raise errors.IdentityError(
                f"etcd at {member.endpoint} belongs to another cluster: its cluster id is {cluster:x} (expected "
                f"{self.cluster:x})",
                hint="all endpoints must be members of one etcd cluster; check whether this member was recreated",
            )

    def _ensure_session(self) -> aiohttp.ClientSession:
        """Return the pool of connections for a request.

        aiohttp reuses the connection that has been idle for longest, so a few requests per second would keep all
        connections of an earlier burst open. Bursts therefore have a separate pool, which empties after them.
        """
        is_burst = self._requests_in_progress > STEADY_REQUESTS
        if is_burst not in self._sessions:
            connector = aiohttp.TCPConnector(
                limit=0,  # each watch holds a connection; callers limit the requests
                keepalive_timeout=IDLE_S,
                socket_factory=_socket,
            )
            self._sessions[is_burst] = aiohttp.ClientSession(
                connector=connector,
                auto_decompress=False,
                cookie_jar=aiohttp.DummyCookieJar(),
                trust_env=False,
            )
        return self._sessions[is_burst]

    async def close(self) -> None:
        for session in list(self._sessions.values()):
            await session.close()


def _socket(info: aiohttp.AddrInfoType) -> socket.socket:
    family, kind, protocol = info[:3]
    sock = socket.socket(family, kind, protocol)
    sock.setblocking(False)
    silence.set_dead_peer_timeout(sock)
    return sock


def _decode[A](member: Member, path: str, status: int, data: bytearray, answer: type[A]) -> A:
    if status == 200 and answer is bytes:
        return cast("A", bytes(data))
    try:
        if status == 200:
            response = msgspec.json.decode(data, type=answer, strict=False)
            if not isinstance(response, messages.KeepAliveResponse) or response.error is None:
                return response
            refusal = messages.ErrorResponse(error=response.error)
        else:
            refusal = _REFUSAL.decode(data)
    except msgspec.MsgspecError:
        code = _UNIMPLEMENTED if status == _NO_SUCH_PATH else _UNKNOWN
        text = f"the endpoint does not serve etcd's JSON API (HTTP {status})"
        if status == 400 and b"CommonName" in data:
            text = "etcd's JSON API does not accept a client certificate that has a Common Name"
        refusal = messages.ErrorResponse(code, text)
    raise RefusedError(refusal, member.endpoint, path)


def _tls_context(etcd_access: access.Access) -> ssl.SSLContext:
    """Build a TLS context that trusts only the configured CA and verifies the host name or address. Raises
    `UsageError` if the CA or the client certificate is unusable.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        context.load_verify_locations(cadata=etcd_access.ca_pem)
    except (ssl.SSLError, ValueError) as error:
        raise errors.UsageError("the store's CA file contains no PEM certificate") from error
    if etcd_access.cert_pem:
        try:
            tls.use_certificate(context, etcd_access.cert_pem.encode(), etcd_access.key_pem.encode())
        except (ssl.SSLError, ValueError) as error:
            raise errors.UsageError("the store's client certificate does not match its private key") from error
    return context


def _timeout_error(member: Member, limit_s: float) -> errors.NoQuorumError:
    return errors.NoQuorumError(f"etcd at {member.endpoint} did not respond within {limit_s:.1f} s")


def _reason(error: Exception) -> str:
    os_error = getattr(error, "os_error", None)
    if isinstance(os_error, ssl.SSLError):  # the errno is an OpenSSL error code
        return (os_error.reason or "TLS failed").replace("_", " ").lower()
    if isinstance(os_error, OSError) and os_error.errno is not None and os_error.errno > 0:
        return os.strerror(os_error.errno).lower()  # the exception's own text repeats the address
    if isinstance(error, TimeoutError):
        return "connection timed out"
    return str(getattr(os_error, "strerror", None) or error).lower()
