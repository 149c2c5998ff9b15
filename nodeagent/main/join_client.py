"""Connect to a server's port as a machine without an identity, for a join.

Blocking, for commands. It connects, exchanges the preface, verifies the server's identity, may send one request, and
closes. Law: only the preface is sent before `vouched` has returned.
"""

import contextlib
import functools
import socket
import ssl
import types
from collections.abc import Callable
from typing import Self, TypeVar

import msgspec

from coordinator import errors, limits, names
from coordinator.propagation.protocol import join_messages
from coordinator.support import endpoints, redaction
from coordinator.trust import join_lines, tls

_Outcome = TypeVar("_Outcome")

ANSWER_S = 40.0  # longer than a server waits for MIC


class Place(msgspec.Struct, frozen=True):
    """The address at which a server listens."""

    address: str
    port: int

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


def place(text: str) -> Place:
    """Parse `host:port`; the default is MIC's port. Raises `UsageError`."""
    bare = endpoints.is_address(text)  # an IPv6 address without brackets has colons and no port
    endpoint = endpoints.Endpoint(text, limits.PORT_MIC) if bare else endpoints.parse(text, limits.PORT_MIC)
    if endpoint is None:
        raise errors.UsageError(
            f"this is not a valid address to join at (got {text[:80]!r})",
            hint="write host:port, or [IPv6]:port",
        )
    return Place(endpoint.host, endpoint.port)


class _Encrypted:
    """TLS over a socket that the caller keeps: `wrap_socket` loses it if the peer resets the connection at once."""

    def __init__(self, plain: socket.socket, context: ssl.SSLContext) -> None:
        self._plain = plain
        self._in, self._out = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._in, self._out)

    def handshake(self) -> None:
        """Raises `OSError`, `EOFError`, like all methods of this class."""
        self._done(self._tls.do_handshake)

    def certificate(self) -> bytes:
        return self._tls.getpeercert(True) or b""

    def send(self, data: bytes) -> None:
        self._done(lambda: self._tls.write(data))

    def receive(self, size: int) -> bytes:
        """Returns exactly `size` bytes."""
        data = b""
        while len(data) < size:
            piece = self._done(functools.partial(self._tls.read, size - len(data)))
            if not piece:
                raise EOFError("it closed the connection")
            data += piece
        return data

    def _done(self, act: Callable[[], _Outcome]) -> _Outcome:
        while True:
            try:
                outcome = act()
            except ssl.SSLWantReadError:
                self._plain.sendall(self._out.read())
                piece = self._plain.recv(65536)
                if not piece:
                    raise EOFError("it closed the connection") from None
                self._in.write(piece)
            else:
                self._plain.sendall(self._out.read())
                return outcome


class Knock:
    """One connection to a server, as a context manager."""

    def __init__(self, place: Place, local_address: str | None = None) -> None:
        """Raises `UnreachableError`, `ProtocolError`."""
        self.place = place
        source = (local_address, 0) if local_address else None
        with contextlib.ExitStack() as opened:
            try:
                self._plain = opened.enter_context(
                    socket.create_connection((place.address, place.port), limits.DIAL_TIMEOUT_S, source)
                )
                self._plain.settimeout(limits.HELLO_S)
                self._plain.sendall(join_messages.PREFACE)
                self._talk = _Encrypted(self._plain, tls.stranger_context())
                self._talk.handshake()
                self.greeting = join_messages.greeting(self._received())
            except (OSError, EOFError, ValueError) as wrong:
                raise errors.UnreachableError(f"{place} does not answer: {_why(wrong)}") from wrong
            opened.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, wrong: BaseException | None, trace: types.TracebackType | None
    ) -> None:
        self._plain.close()

    def vouched(self, pin: str) -> tuple[names.ClusterId, bytes]:
        """The server's cluster and CA (PEM). Raises `IdentityError` if they do not match the pin."""
        try:
            return join_lines.vouched(pin, self.greeting.roots, self._talk.certificate())
        except errors.IdentityError as wrong:
            hint = "is the line of another system, or older than this one's CA? or does another program listen there?"
            raise errors.IdentityError(f"{self.place}: {wrong.message}", hint=hint) from wrong

    def ask(self, request: join_messages.Request) -> join_messages.Answer:
        """Send the request. Raises `UnreachableError` if no answer comes; the request may have been executed."""
        try:
            self._plain.settimeout(ANSWER_S)
            self._talk.send(join_messages.framed(request))
            return join_messages.answer(self._received())
        except (OSError, EOFError) as wrong:
            raise errors.UnreachableError(f"{self.place} did not answer: {_why(wrong)}") from wrong

    def _received(self) -> bytes:
        size = int.from_bytes(self._talk.receive(join_messages.HEADER_BYTES), "big")
        if size > join_messages.ANSWER_BYTES:
            raise errors.ProtocolError(
                f"{self.place} sent too much data (got {size}, have {join_messages.ANSWER_BYTES})"
            )
        return self._talk.receive(size)


def _why(wrong: Exception) -> str:
    if isinstance(wrong, ssl.SSLError):
        return "it does not speak with machines that want to join"
    if isinstance(wrong, TimeoutError):
        return "no answer in time"
    return redaction.reason(wrong).lower()
