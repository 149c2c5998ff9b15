"""Implements the streams that share their ports with the configuration traffic: joining, copies of the store,
artifacts, published keys, outboxes, failover votes and the state of replicas. `api.direct` adds a service for clients.

A stream starts with the fixed bytes (the preface) of its `Service` instead of a TLS handshake. The preface is
followed by TLS, and then by length-prefixed messages in both directions.

Invariants:

- The prefaces and the TLS handshake all differ in their first byte, which is all that `Router` examines.
- The peer of a `Stream` is authenticated before the first message.
- Every message has a size limit.
- The connection is closed if the peer is silent for too long.
"""

import asyncio
import contextlib
import socket
import ssl
from collections.abc import AsyncIterator, Mapping
from typing import Final, NamedTuple

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core.artifacts import messages as artifact_messages
from tiercast_core.hop import dial as dial_link
from tiercast_core.hop import link, resolver, serve
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import authorization, publisher
from tiercast_core.propagation.protocol import events, join_messages, messages, objects
from tiercast_core.trust import peers, signing

HEADER_BYTES: Final = 4
BUFFER_BYTES: Final = 1024 * 1024

Address = tuple[str, int]


class Service(NamedTuple):
    """The parameters of one kind of connection: the bytes that start it, its message size limit and its idle
    timeout.
    """

    preface: bytes
    message_bytes: int
    silent_s: float


JOIN: Final = Service(b"tiercast-join/1\n", join_messages.REQUEST_BYTES, limits.HELLO_S)
"""Its clients have no certificate; see `enrollment`."""
INSTALL: Final = Service(b"install/1 ", 128, 120.0)  # one block takes that long at 16 kbit/s
"""The only service without TLS, because its clients have only Python; see `artifacts.installs`."""
STORE: Final = Service(b"store/1\n", 2 * limits.STORE_TXN_BYTES, limits.SILENT_S)  # one encoded transaction
ARTIFACTS: Final = Service(b"artifacts/1\n", 2 * artifact_messages.CHUNK_BYTES, 15.0)
KEYS: Final = Service(b"keys/1\n", 4 * limits.STORE_VALUE_BYTES, 20.0)
OUTBOX: Final = Service(b"outbox/1\n", 128 * 1024, 60.0)  # a chunk; see `outbox.pipe`
VOTES: Final = Service(b"V", 1024 * 1024, 15.0)  # about 1,500 standby groups that two servers share
REPLICAS: Final = Service(b"replicas/1\n", 64 * 1024, limits.HELLO_S)  # the names of the roles in one ack


class Router:
    """Passes each connection to the handler of its service. The handler of `JOIN`, which limits the rate of
    unauthenticated clients, also receives the connections that ask for no known service.
    """

    def __init__(self, handlers: Mapping[Service, serve.UnauthenticatedHandler]) -> None:
        self._handlers = {service.preface[:1]: handler for service, handler in handlers.items()}
        self._default = handlers[JOIN]

    async def attend(self, connected: socket.socket, until: float) -> None:
        await self._handlers.get(connected.recv(1, socket.MSG_PEEK), self._default).attend(connected, until)


class Stream:
    """One end of an authenticated connection that carries length-prefixed messages."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        own: link.LocalCredentials,
        service: Service,
    ) -> None:
        """Wrap a TLS connection and identify its peer. If the peer is not trusted, close the connection and raise
        `IdentityError`.
        """
        self._reader, self._writer, self._own, self._service = reader, writer, own, service
        self._received = bytearray()
        try:
            self.peer = own.peer(writer.transport)
        except errors.IdentityError:
            self.abort()
            raise

    async def send(self, data: bytes) -> None:
        """Send a message, and wait until the write buffer has space again. Raises `UnreachableError` if the
        connection has failed.
        """
        try:
            self._writer.write(len(data).to_bytes(HEADER_BYTES, "big") + data)  # one TLS record, if it fits
            async with asyncio.timeout(self._service.silent_s):
                await self._writer.drain()
        except (OSError, TimeoutError) as error:
            raise _connection_lost_error(error) from error

    async def receive(self) -> bytes:
        """Return the next message. Raises `UnreachableError` if the connection has failed, `ProtocolError` if
        the message is too large, and `IdentityError` if the peer is no longer trusted.
        """
        try:
            size = int.from_bytes(await self._read(HEADER_BYTES), "big")
            if size > self._service.message_bytes:
                raise errors.ProtocolError(
                    f"the peer sent a message that is too large: {size} bytes (limit {self._service.message_bytes})"
                )
            if not self._own.counts(self.peer):
                raise errors.IdentityError("the peer's certificate was issued by a retired CA")
            if signing.revoked_key(self.peer.key) in self._own.revoked:
                raise errors.IdentityError("another machine has replaced the peer")
            return await self._read(size)
        except (OSError, TimeoutError, EOFError) as error:
            raise _connection_lost_error(error) from error

    async def _read(self, size: int) -> bytes:
        """Read `size` bytes. The timeout applies to periods of silence, not to the total time, because the
        network may be slow.
        """
        received = self._received
        while len(received) < size:
            async with asyncio.timeout(self._service.silent_s):
                part = await self._reader.read(BUFFER_BYTES)
            if not part:
                raise EOFError("closed")
            received += part
        data = bytes(memoryview(received)[:size])
        del received[:size]
        return data

    def close(self) -> None:
        """Close the connection. Data that was already sent is still delivered if the peer keeps reading."""
        with contextlib.suppress(OSError, RuntimeError):
            self._writer.close()

    def abort(self) -> None:
        """Close the connection without waiting for the peer."""
        self._writer.transport.abort()


async def read_preface(connected: socket.socket, service: Service) -> None:
    """Read the fixed bytes (the preface) with which a client selects this service. Raises `OSError` if the
    connection fails, and `ProtocolError` if the client sent other bytes.
    """
    data = b""
    while len(data) < len(service.preface):
        piece = await asyncio.get_running_loop().sock_recv(connected, len(service.preface) - len(data))
        data += piece
        if not piece or not service.preface.startswith(data):
            raise errors.ProtocolError("the client sent neither a TLS handshake nor a request for a known service")


async def accept_tls(
    connected: socket.socket, service: Service, context: ssl.SSLContext
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Perform the server's side of the TLS handshake, which follows the preface. The caller sets the timeout.

    The transport gets its own descriptor, because the listener closes `connected` as soon as the handler returns, when
    the transport may still be closing TLS. Otherwise, the next socket with that number would be unusable in asyncio.
    """
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader(min(2 * service.message_bytes, BUFFER_BYTES))
    protocol = asyncio.StreamReaderProtocol(reader)
    transport, _ = await loop.connect_accepted_socket(
        lambda: protocol, connected.dup(), ssl=context, ssl_handshake_timeout=limits.HELLO_S
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def accept(
    connected: socket.socket, until: float, own: link.LocalCredentials, service: Service = STORE
) -> Stream:
    """Accept a connection that starts with the service's preface. Raises `OSError` if the connection fails,
    `ProtocolError` for a wrong preface, and `IdentityError` for an untrusted peer.
    """
    async with asyncio.timeout_at(until):
        await read_preface(connected, service)
        return Stream(*await accept_tls(connected, service, own.server_context), own, service)


@contextlib.asynccontextmanager
async def open_socket(address: Address, service: Service, local_address: str | None) -> AsyncIterator[socket.socket]:
    """Connect to a service and send its preface. The caller performs the TLS handshake inside the block, within the
    same timeout. Raises `UnreachableError` if the connection or the handshake fails.
    """
    try:
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S) as timeout:
            connected = await resolver.connect(*address, local_address)
            try:
                timeout.reschedule(asyncio.get_running_loop().time() + dial_link.handshake_timeout_s(connected))
                await asyncio.get_running_loop().sock_sendall(connected, service.preface)
            except BaseException:
                connected.close()
                raise
            with resolver.track_handshake(connected):
                yield connected  # the TLS transport owns the socket from here on
    except OSError as error:
        raise errors.UnreachableError(
            f"{address[0]}:{address[1]} cannot be reached: {redaction.reason(error)}"
        ) from error


async def dial(
    address: str,
    port: int,
    own: link.LocalCredentials,
    local_address: str | None = None,
    service: Service = STORE,
) -> Stream:
    """Connect to a service, from the source address `local_address` if given. Raises `UnreachableError` if the
    connection fails, and `IdentityError` for an untrusted peer.
    """
    async with open_socket((address, port), service, local_address) as connected:
        reader, writer = await asyncio.open_connection(
            sock=connected, ssl=own.client, server_hostname="", limit=BUFFER_BYTES
        )
    return Stream(reader, writer, own, service)


def authorize(
    content: mirror.Content, peer: peers.PeerIdentity, admission: bytes, *, may_be_unassigned: bool = False
) -> objects.Admission:
    """Authorize a server that connects to the artifact service, the published-keys service or a site relay's etcd
    port, and return its membership record. The client must meet the same conditions as a connecting server agent.
    In addition, its certificate must not have expired, and it must be assigned to a site unless `may_be_unassigned`
    is set. Raises `NotAllowedError` if the client is not authorized.
    """
    situation = authorization.AuthorizationContext(content, signing.Keyring(peer.cluster, content.trust.content), None)
    as_agent = messages.Hello(
        messages.GREETING,
        peer.cluster,
        messages.ChildKind.SHELL,
        "",
        0,
        objects.SerialNumbers(),
        "",
        admission,
        None,
    )
    proof = events.PeerAuthInfo(key=peer.key, expired=peer.expired)
    verdict = authorization.authorize(authorization.MIC, situation, peer.server_id, as_agent, proof)
    if isinstance(verdict, publisher.Refuse):
        raise errors.NotAllowedError(verdict.reason)
    if peer.expired:
        raise errors.NotAllowedError("this server's certificate has expired")
    if verdict.scope is not publisher.Scope.SERVER and not may_be_unassigned:
        raise errors.NotAllowedError("this server is not assigned to a site")
    member = authorization.admission_of(situation, peer.server_id, as_agent)
    assert member is not None
    return member


def _connection_lost_error(error: BaseException) -> errors.UnreachableError:
    return errors.UnreachableError(f"the connection was lost: {redaction.reason(error)}")
