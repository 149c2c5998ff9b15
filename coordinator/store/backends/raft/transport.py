"""Links between the members of a group: mutual TLS over TCP, msgpack frames, bounded queues on both sides.

Each member dials every other and sends over its own connections; accepted ones are only read. It makes no decision of
Raft and may lose frames, but reports every new link. Laws: the certificate identifies the sender of a frame; an
unauthenticated peer costs a few KiB and a few seconds, a member one message and one fragment; a small message waits
at most for one fragment of a large one. A member that is revoked, or whose CA or key is retired, loses its links
within `LOOK_S`.
"""

import asyncio
import ssl
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Mapping
from typing import Final, Protocol

import msgspec

from coordinator import effects, errors, limits, names
from coordinator.store import commands
from coordinator.store.backends import silence
from coordinator.store.backends.raft import listener, messages, peer_connection
from coordinator.support import tcp

PROTOCOL: Final = 1
QUEUE_BYTES: Final = (
    2 * peer_connection.MESSAGE_BYTES
)  # the link is closed: it is further behind than it can catch up
BACKOFF_MIN_S: Final = 0.05
BACKOFF_MAX_S: Final = 0.5  # there are few members, and a group waits for them
CONNECTIONS: Final = 32  # of members; each has one, and a second while it reconnects
LOOK_S: Final = 2.0  # checking a few certificates takes a millisecond


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The first frame of every connection."""

    protocol: int
    cluster: names.ClusterId
    member: str
    level: int = 1
    """The newest feature level that its program understands."""
    claim: messages.Claim | None = None
    """What it says of its disk; None from a program that says nothing."""


class Group(msgspec.Struct, frozen=True):
    """The members' addresses, and the functions that authenticate them."""

    addresses: Mapping[str, tuple[str, int]]
    """Of every member; this one listens on its own."""
    server_context: Callable[[], ssl.SSLContext]
    """For the next handshake; must require a certificate of the peer."""
    client_context: Callable[[], ssl.SSLContext]
    """Likewise; must verify the peer, and leave names to `identify` (`check_hostname` off)."""
    identify: Callable[[bytes], str]
    """The member to which a certificate (DER) belongs at present; raises IdentityError. Called again while a link is
    open.
    """


class Events(Protocol):
    """The events of the links for a member; must not block."""

    def received(self, sender: str, frame: messages.Frame) -> None: ...

    def linked(self, member: str) -> None:
        """A new link to the member is open: earlier messages may be lost."""

    def unlinked(self, member: str) -> None: ...

    def understands(self, member: str, level: int | None) -> None:
        """The feature level of a member's program; None: it has disconnected, and may return with another program."""

    def claim(self) -> messages.Claim:
        """What the own member says of its disk, for a greeting."""
        ...

    def claimed(self, member: str, claim: messages.Claim) -> None:
        """What another member has said of its own."""


_ENCODER = msgspec.msgpack.Encoder()
_HELLO = msgspec.msgpack.Decoder(Hello)
_SMALL: Final = (
    messages.Vote
    | messages.Voted
    | messages.Appended
    | messages.Installed
    | messages.Succeed
    | messages.Forwarded
    | messages.Answer
)


class Transport:
    """All links of one member."""

    def __init__(
        self, member: str, cluster: names.ClusterId, group: Group, events: Events, random: effects.Random
    ) -> None:
        self._hello = Hello(PROTOCOL, cluster, member, commands.LEVEL)
        self._group = group
        self._events = events
        self._random = random
        self._outgoing = {other: Outgoing() for other in group.addresses if other != member}
        self._accepting: listener.Accepting | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._accepted: set[peer_connection.Incoming] = set()
        self._greetings: Counter[str] = Counter()
        """The number of connections from each member: a new one may open before the end of the last one is noticed."""
        self._last: tuple[messages.Frame, bytes] | None = None
        """The large frame that was sent last, and its encoding."""

    async def start(self) -> None:
        """Start to listen and dial; raises OSError where the address is not available."""
        place = self._group.addresses[self._hello.member]
        self._accepting = listener.Accepting(
            place, self._group.server_context, lambda: peer_connection.Incoming(self)
        )
        self._spawn(self._keep_looking())
        for other, outgoing in self._outgoing.items():
            self._spawn(self._dial(other, outgoing))

    def send(self, to: str, frame: messages.Frame) -> None:
        """Queue a frame; it is lost where there is no link."""
        outgoing = self._outgoing.get(to)
        if outgoing is not None and outgoing.linked:
            bulk = not isinstance(frame, _SMALL) and not (
                isinstance(frame, messages.Append) and not frame.entries
            )
            data = self._encode(frame) if bulk else _ENCODER.encode(frame)
            outgoing.put(data, bulk=bulk, again=isinstance(frame, messages.Append | messages.Install))

    def _encode(self, frame: messages.Frame) -> bytes:
        """Encode once, because a leader sends the same frame to all members in succession."""
        if self._last is None or self._last[0] != frame:
            self._last = (frame, _ENCODER.encode(frame))
        return self._last[1]

    def reaches(self, other: str) -> bool:
        """Whether there is an open link to the member."""
        outgoing = self._outgoing.get(other)
        return outgoing is not None and outgoing.linked

    async def close(self) -> None:
        if self._accepting is not None:
            await self._accepting.close()
        for connection in tuple(self._accepted):
            connection.abort()
        tasks = [task for task in self._tasks if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _keep_looking(self) -> None:
        """Check regularly that the peers of open links are still members."""
        while True:
            await asyncio.sleep(LOOK_S)
            for connection in tuple(self._accepted):
                connection.judge()
            for other, outgoing in self._outgoing.items():
                if outgoing.linked and not self._is_still(other, outgoing.certificate):
                    outgoing.cut()

    def _is_still(self, other: str, certificate: bytes | None) -> bool:
        try:
            return self.identify(certificate) == other
        except errors.TiercastError:
            return False

    def _spawn(self, act: Coroutine[object, object, None]) -> None:
        task = asyncio.get_running_loop().create_task(act)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # Sending.

    async def _dial(self, other: str, outgoing: "Outgoing") -> None:
        while True:
            try:
                await self._linked(other, outgoing)
            except (OSError, errors.TiercastError, TimeoutError):
                pass  # offline, or another identity: both may change, so try again
            finally:
                outgoing.cut()
                if (
                    outgoing.certificate is not None
                ):  # also where the peer has ended it, and nothing is linked by now
                    outgoing.certificate = None
                    self._events.unlinked(other)
            await asyncio.sleep(self._random.uniform(BACKOFF_MIN_S, BACKOFF_MAX_S))

    async def _linked(self, other: str, outgoing: "Outgoing") -> None:
        (host, port), context = self._group.addresses[other], self._group.client_context()
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(
                sock=await tcp.connect(host, port), ssl=context, server_hostname=""
            )
        try:
            silence.bound(writer.get_extra_info("socket"))
            tls: ssl.SSLObject = writer.get_extra_info("ssl_object")
            outgoing.certificate = tls.getpeercert(binary_form=True)
            if self.identify(outgoing.certificate) != other:
                raise errors.IdentityError(f"another member answers for {other}")
            writer.transport.set_write_buffer_limits(peer_connection.FRAGMENT_BYTES)
            hello = msgspec.structs.replace(self._hello, claim=self._events.claim())
            _write(writer, peer_connection.LAST, _ENCODER.encode(hello))
            outgoing.open()
            self._events.linked(other)
            # The peer never sends on this connection; reading ends when it closes.
            closed = asyncio.ensure_future(reader.read(1))
            closed.add_done_callback(lambda _done: outgoing.cut())
            try:
                await outgoing.write_to(writer)
            finally:
                closed.cancel()
                await asyncio.gather(closed, return_exceptions=True)
        finally:
            writer.transport.abort()

    # Receiving: `peer_connection.Host`.

    def admit(self, connection: peer_connection.Incoming) -> bool:
        self._accepted.add(connection)
        return len(self._accepted) <= CONNECTIONS

    def identify(self, certificate: bytes | None) -> str:
        if certificate is None:
            raise errors.IdentityError("the peer showed no certificate")
        member = self._group.identify(certificate)
        if member not in self._outgoing:
            raise errors.IdentityError(f"not a member of this group (got {member})")
        return member

    def greeted(self, sender: str, greeting: bytes) -> None:
        hello = _HELLO.decode(greeting)
        if (hello.protocol, hello.cluster, hello.member) != (PROTOCOL, self._hello.cluster, sender):
            raise errors.IdentityError(f"not a member of this group (got {hello})")
        self._greetings[sender] += 1
        self._events.understands(sender, hello.level)
        if hello.claim is not None:
            self._events.claimed(sender, hello.claim)

    def received(self, sender: str, frame: messages.Frame) -> None:
        self._events.received(sender, frame)

    def ended(self, connection: peer_connection.Incoming, sender: str | None) -> None:
        self._accepted.discard(connection)
        if sender is not None:
            self._greetings[sender] -= 1
            if not self._greetings[sender]:
                self._events.understands(sender, None)


class Outgoing:
    """The send queue of one link: small messages first, large ones in fragments."""

    def __init__(self) -> None:
        self._small: deque[bytes] = deque()
        self._bulk: deque[bytes] = deque()
        self._sent = 0
        """Bytes sent of the first large message."""
        self._bytes = 0
        self._wake = asyncio.Event()
        self.linked = False
        self.certificate: bytes | None = None
        """The peer's certificate."""

    def open(self) -> None:
        self._small.clear()
        self._bulk.clear()
        self._sent = self._bytes = 0
        self.linked = True

    def cut(self) -> None:
        """The link has ended; queued messages are lost."""
        self.linked = False
        self._wake.set()

    def put(self, data: bytes, *, bulk: bool, again: bool = False) -> None:
        """`again`: the sender repeats it until it is answered, so it may be dropped."""
        if again and self._bulk and self._bytes + len(data) > peer_connection.MESSAGE_BYTES:
            return  # otherwise a slow link that keeps breaking would restart a large entry each time
        (self._bulk if bulk else self._small).append(data)
        self._bytes += len(data)
        if self._bytes > QUEUE_BYTES:
            self.cut()
        self._wake.set()

    async def write_to(self, writer: asyncio.StreamWriter) -> None:
        """Write until the link has ended."""
        while self.linked:
            if not self._small and not self._bulk:
                self._wake.clear()
                await self._wake.wait()
                continue
            self._write_next(writer)
            await writer.drain()

    def _write_next(self, writer: asyncio.StreamWriter) -> None:
        while self._small:
            data = self._small.popleft()
            self._bytes -= len(data)
            # A small message is always smaller than a fragment.
            _write(writer, peer_connection.LAST, data)
        if self._bulk:
            data = self._bulk[0]
            fragment = memoryview(data)[self._sent : self._sent + peer_connection.FRAGMENT_BYTES]
            self._sent += len(fragment)
            last = self._sent == len(data)
            _write(writer, peer_connection.BULK | (peer_connection.LAST if last else 0), fragment)
            if last:
                self._bulk.popleft()
                self._bytes -= len(data)
                self._sent = 0


def _write(writer: asyncio.StreamWriter, flags: int, data: bytes | memoryview) -> None:
    writer.writelines((peer_connection.HEAD.pack(len(data), flags), data))
