"""A blocking client that a machine without an identity uses to join the system through one of its servers.

The client connects, sends a fixed preface that selects the join protocol, verifies the server's identity, sends at
most one request, and disconnects. No request is sent until `JoinConnection.verify_server` has verified the server.
"""

import contextlib
import functools
import socket
import ssl
import types
from collections.abc import Callable
from typing import Self

import msgspec

from tiercast import errors
from tiercast.common import endpoints, limits, redaction
from tiercast.connection import http_proxy
from tiercast_core import names
from tiercast_core.hop import streams
from tiercast_core.propagation.protocol import join_messages
from tiercast_core.trust import join_lines, tls

ANSWER_S = 40.0  # longer than a server waits for MIC


class ServerAddress(msgspec.Struct, frozen=True):
    """The address at which a server listens."""

    address: str
    port: int

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


def parse_address(text: str) -> ServerAddress:
    """Parse `host:port`. The port defaults to the coordinator's port. Raises `UsageError` if the text is not an
    address.
    """
    bare = endpoints.is_address(text)  # an IPv6 address without brackets has colons and no port
    endpoint = endpoints.Endpoint(text, limits.PORT_MIC) if bare else endpoints.parse(text, limits.PORT_MIC)
    if endpoint is None:
        raise errors.UsageError(
            f"invalid address: {text[:80]!r}",
            hint="use the form host:port or [IPv6]:port",
        )
    return ServerAddress(endpoint.host, endpoint.port)


class _TlsSession:
    """A TLS session over a socket that the caller still owns. `ssl.SSLContext.wrap_socket` is not used, because it
    loses the socket if the peer resets the connection immediately.
    """

    def __init__(self, plain: socket.socket, context: ssl.SSLContext) -> None:
        self._plain = plain
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out)

    def handshake(self) -> None:
        """Perform the TLS handshake. Like all methods of this class, it raises `OSError` or `EOFError`."""
        self._drive_tls_operation(self._tls.do_handshake)

    def certificate(self) -> bytes:
        return self._tls.getpeercert(True) or b""

    def send(self, data: bytes) -> None:
        self._drive_tls_operation(lambda: self._tls.write(data))

    def receive(self, size: int) -> bytes:
        """Read and return exactly `size` bytes."""
        data = b""
        while len(data) < size:
            piece = self._drive_tls_operation(functools.partial(self._tls.read, size - len(data)))
            if not piece:
                raise EOFError("the server closed the connection")
            data += piece
        return data

    def _drive_tls_operation[Outcome](self, operation: Callable[[], Outcome]) -> Outcome:
        while True:
            try:
                outcome = operation()
            except ssl.SSLWantReadError:
                self._plain.sendall(self._out.read())
                piece = self._plain.recv(65536)
                if not piece:
                    raise EOFError("the server closed the connection") from None
                self._in.write(piece)
            else:
                self._plain.sendall(self._out.read())
                return outcome


def _connect(place: ServerAddress, local_address: str | None, proxy: http_proxy.Proxy | None) -> socket.socket:
    """Connect through the proxy, or directly if there is none or the proxy fails. Raises `OSError` on failure."""
    source, failure = (local_address, 0) if local_address else None, ""
    if proxy is not None:
        try:
            return proxy.open_tunnel(http_proxy.format_target(place.address, place.port), limits.HELLO_S)
        except OSError as error:
            failure = f"{proxy.label} failed: {redaction.reason(error)}"
    try:
        return socket.create_connection((place.address, place.port), limits.DIAL_TIMEOUT_S, source)
    except OSError as error:
        if failure:
            raise http_proxy.ProxyError(f"{failure}; a direct connection also failed") from error
        raise


class JoinConnection:
    """A connection from a joining machine to one server. Use it as a context manager."""

    def __init__(
        self, place: ServerAddress, local_address: str | None = None, proxy: http_proxy.Proxy | None = None
    ) -> None:
        """Connect to the server. Raises `UnreachableError` if the connection fails, and `ProtocolError` if the
        peer does not speak the join protocol.
        """
        self.endpoint = place
        with contextlib.ExitStack() as opened:
            try:
                self._plain = opened.enter_context(_connect(place, local_address, proxy))
                self._plain.settimeout(limits.HELLO_S)
                self._plain.sendall(streams.JOIN.preface)
                self._session = _TlsSession(self._plain, tls.join_client_context())
                self._session.handshake()
                self.greeting = join_messages.decode_greeting(self._receive_frame())
            except (OSError, EOFError, ValueError) as error:
                raise errors.UnreachableError(f"cannot connect to {place}: {_describe_error(error)}") from error
            opened.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: types.TracebackType | None
    ) -> None:
        self._plain.close()

    def verify_server(self, pin: str) -> tuple[names.ClusterId, bytes]:
        """Verify the server, and return its cluster id and CA certificate (PEM). Raises `IdentityError` if the
        server does not match `pin`, the CA fingerprint in the join token.
        """
        try:
            return join_lines.verify_server(pin, self.greeting.roots, self._session.certificate())
        except errors.IdentityError as error:
            hint = (
                "check that the join token was created by this system after its last CA rotation, and that no other "
                "program listens at this address"
            )
            raise errors.IdentityError(f"{self.endpoint}: {error.message}", hint=hint) from error

    def send_request(self, request: join_messages.Request) -> join_messages.Answer:
        """Send the request and return the response. Raises `UnreachableError` if no response arrives; the request
        may still have been executed.
        """
        try:
            self._plain.settimeout(ANSWER_S)
            self._session.send(join_messages.encode_frame(request))
            return join_messages.decode_answer(self._receive_frame())
        except (OSError, EOFError) as error:
            raise errors.UnreachableError(f"{self.endpoint} did not respond: {_describe_error(error)}") from error

    def _receive_frame(self) -> bytes:
        size = int.from_bytes(self._session.receive(join_messages.HEADER_BYTES), "big")
        if size > join_messages.ANSWER_BYTES:
            raise errors.ProtocolError(
                f"the response from {self.endpoint} is too large: {size} bytes (limit {join_messages.ANSWER_BYTES})"
            )
        return self._session.receive(size)


def _describe_error(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return "the peer does not accept join requests"
    if isinstance(error, TimeoutError):
        return "the connection timed out"
    return redaction.reason(error).lower()
