"""Carries one question of an empty member and one response, authenticated and encrypted with the shared secret.

Each side first sends a random number. The key is derived from the secret and both numbers, so a recorded message is
useless on any other connection. TLS cannot be used, because an empty member has no certificate and knows no CA.

Invariants:

- A client without the secret receives only the random number, and occupies a few KiB for at most `TIMEOUT_S`.
- A member responds only to a listed member that has meant to reach it, so an outdated DNS answer counts as silence.
"""

import contextlib
import secrets
import socket
from collections.abc import Awaitable, Callable

import anyio
import anyio.abc
import msgspec
from anyio.streams import buffered
from cryptography import exceptions
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers import aead
from cryptography.hazmat.primitives.kdf import hkdf

from coordinator.runtime.cluster import decision, member_list
from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core.support import connection_errors, dns_names
from tiercast_core.trust import connection_limit

TIMEOUT_S = 5.0  # the active coordinator commits a join token before it responds
CONNECTIONS = 32
_RANDOM_BYTES, _KEY_BYTES, _LENGTH_BYTES = 32, 32, 2
_MESSAGE_BYTES = 4096  # seven DNS names, or a token and a reason
_QUESTION, _RESPONSE = bytes(12), b"\1" * 12  # the nonces; a key encrypts one message in each direction
_BROKEN = (OSError, anyio.BrokenResourceError, anyio.EndOfStream, anyio.IncompleteRead)
_INVALID = (exceptions.InvalidTag, msgspec.DecodeError, errors.ProtocolError)


class Question(msgspec.Struct, frozen=True):
    """An empty member's request for the state of another member, and for a join token."""

    sender: str
    receiver: str
    members: tuple[str, ...]
    has_lost_majority: bool = False
    """Whether the sender has found that most volumes are lost."""


Respond = Callable[[Question], Awaitable[decision.Response]]


def derive_key(secret: bytes, purpose: bytes, salt: bytes = b"") -> bytes:
    """Derive a key that is valid for only one purpose."""
    return hkdf.HKDF(hashes.SHA256(), _KEY_BYTES, salt, b"tiercast/1 members " + purpose).derive(secret)


class _Channel:
    def __init__(self, stream: anyio.abc.ByteStream) -> None:
        self._stream, self._reader = stream, buffered.BufferedByteReceiveStream(stream)

    async def agree_on_key(self, secret: bytes, *, is_client: bool) -> None:
        own = secrets.token_bytes(_RANDOM_BYTES)
        await self._stream.send(own)
        other = await self._reader.receive_exactly(_RANDOM_BYTES)
        self._cipher = aead.AESGCM(derive_key(secret, b"exchange", own + other if is_client else other + own))

    async def send(self, nonce: bytes, message: msgspec.Struct) -> None:
        data = self._cipher.encrypt(nonce, msgspec.json.encode(message), None)
        await self._stream.send(len(data).to_bytes(_LENGTH_BYTES) + data)

    async def receive(self, nonce: bytes) -> bytes:
        size_bytes = int.from_bytes(await self._reader.receive_exactly(_LENGTH_BYTES))
        if size_bytes > _MESSAGE_BYTES:
            raise errors.ProtocolError(f"the message is too long: {size_bytes} bytes (limit {_MESSAGE_BYTES})")
        return self._cipher.decrypt(nonce, await self._reader.receive_exactly(size_bytes), None)


async def ask(secret: bytes, question: Question, port: int = limits.PORT_MEMBERS) -> decision.Response:
    """Ask one member. A failure becomes the `reason` of the response."""
    reason = "it does not respond"
    with anyio.move_on_after(TIMEOUT_S):
        try:
            stream = await anyio.connect_tcp(question.receiver, port)
        except OSError as error:
            is_unknown = isinstance(error, socket.gaierror)
            return decision.Response(reason="its name does not resolve" if is_unknown else reason)
        try:
            async with stream:
                channel = _Channel(stream)
                await channel.agree_on_key(secret, is_client=True)
                await channel.send(_QUESTION, question)
                return msgspec.json.decode(await channel.receive(_RESPONSE), type=decision.Response)
        except (*_BROKEN, *_INVALID):
            reason = "it has closed the connection; check that all members have the same secret"
    return decision.Response(reason=reason)


async def listen(port: int = limits.PORT_MEMBERS) -> anyio.abc.Listener[anyio.abc.SocketStream]:
    """Open the port. Raises `InUseError` on failure."""
    try:
        return await anyio.create_tcp_listener(local_host=dns_names.WILDCARD, local_port=port)
    except OSError as error:
        raise errors.InUseError(f"cannot listen on port {port}: {redaction.reason(error)}") from error


async def serve(
    listener: anyio.abc.Listener[anyio.abc.SocketStream], own: member_list.MemberList, respond: Respond
) -> None:
    """Respond to questions until cancelled."""
    pending = connection_limit.PendingConnections(CONNECTIONS)

    async def attend(stream: anyio.abc.SocketStream) -> None:
        async with stream:
            with anyio.move_on_after(TIMEOUT_S) as scope, contextlib.ExitStack() as unauthenticated:
                try:
                    source = str(stream.extra(anyio.abc.SocketAttribute.raw_socket).getpeername()[0])  # noqa: S610 anyio's, no query
                    ticket = pending.register(connection_limit.client_key(source), scope.cancel)
                    unauthenticated.callback(pending.unregister, ticket)
                    channel = _Channel(stream)
                    await channel.agree_on_key(own.read_secret(), is_client=False)
                    question = msgspec.json.decode(await channel.receive(_QUESTION), type=Question)
                    unauthenticated.close()
                    await channel.send(_RESPONSE, _reject(own, question) or await respond(question))
                except (*_BROKEN, *_INVALID, errors.UsageError):
                    pass  # the asking member reports it
                except Exception as error:  # noqa: BLE001 one connection must not end the coordinator
                    connection_errors.report(connection_errors.Listener.HOP, error)

    await listener.serve(attend)


def _reject(own: member_list.MemberList, question: Question) -> decision.Response | None:
    if question.receiver != own.own:
        return decision.Response(reason=f"its name leads to {own.own}")
    if question.members != own.members or question.sender not in set(own.members) - {own.own}:
        return decision.Response(reason=f"it has another list of members: {','.join(own.members)}")
    return None
