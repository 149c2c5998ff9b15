"""Connects the members of a Raft group with mutual TLS, msgpack frames, and bounded queues on both sides.

Each member dials every other member. It sends only on the connections that it dialled, and only reads from the
connections that it accepted. The transport makes no Raft decisions. It may lose frames, but it reports every new
connection.

Invariants:

- The certificate identifies the sender of every frame.
- An unauthenticated peer can occupy only a few KiB of memory, for a few seconds. A member can occupy the memory for
  one message and one fragment.
- A small message waits for at most one fragment of a large message.
- A member that is revoked, or whose CA or key is retired, is disconnected within `CERT_CHECK_INTERVAL_S`.
- An emptied member takes a peer's term only from a peer that no longer listens to a replaced machine.
- After the greeting of an emptied member, no earlier frame of that member is delivered.
"""

import asyncio
import contextlib
import errno
import itertools
import socket
import ssl
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from typing import Final, Protocol

import msgspec

from coordinator.store import commands
from coordinator.store.backends import silence
from coordinator.store.backends.raft import comparison, listener, messages, peer_connection
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.support import connection_errors, dns_names, tcp

PROTOCOL: Final = 1
# Above this backlog, the connection is closed, because the peer is too far behind to catch up.
QUEUE_BYTES: Final = 2 * peer_connection.MESSAGE_BYTES
DIRECT_BYTES: Final = 64 * 1024  # a longer message is not copied to add its header
BACKOFF_MIN_S: Final = 0.05
BACKOFF_MAX_S: Final = 0.5  # there are few members, and a group waits for them
CONNECTIONS: Final = 32  # limit on connections from members; each has one, and a second while it reconnects
CERT_CHECK_INTERVAL_S: Final = 2.0  # checking a few certificates takes a millisecond


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The first frame of every connection."""

    protocol: int
    cluster: names.ClusterId
    member: str
    level: int = 1
    """The highest feature level that the sender supports."""
    summary: messages.LogSummary | None = None
    """A summary of the sender's log."""
    revoked_keys: int = 0
    """The number of revoked keys that the sender knows. It has closed every connection that used one of them."""
    digest_format: int = 0
    """The sender's `comparison.FORMAT`, or 0 if its version does not compare contents."""


class GroupSettings(msgspec.Struct, frozen=True):
    """The network settings of a Raft group: the members' addresses, and the functions that set up TLS and identify
    peers.
    """

    addresses: Mapping[str, tuple[str, int]]
    """The address of every member. This member listens on its own address."""
    server_context: Callable[[], ssl.SSLContext]
    """Returns the TLS context for the next incoming handshake. The context must require a client certificate."""
    client_context: Callable[[], ssl.SSLContext]
    """Returns the TLS context for the next outgoing handshake. The context must verify the peer's certificate, but
    with `check_hostname` off, because `identify` checks the peer's name.
    """
    identify: Callable[[bytes], str]
    """Returns the member that a certificate (DER) currently belongs to, or raises `IdentityError`. It is called
    repeatedly while a connection is open.
    """
    count_revoked_keys: Callable[[], int] = int
    """Returns the number of revoked keys that `identify` rejects, also after a restart. All members learn of the
    revocations in the same order.
    """
    current_hosts: Callable[[], Iterable[str]] = tuple
    """Returns the hosts at which the members are meant to be now. A member that has lost its own address listens on
    one of them, and is dialled there, until the store moves to a group with the new address.
    """
    connect: Callable[[str, int], Awaitable[socket.socket]] | None = None
    """Connects to a member whose address is a DNS name."""
    track_handshake: Callable[[socket.socket], contextlib.AbstractContextManager[object]] = contextlib.nullcontext
    """Encloses the verification of the member on a socket from `connect`, to learn whether the name led to it."""
    defers_elections: bool = False


class Events(Protocol):
    """The callbacks through which the network transport reports frames and connection changes to the local Raft
    member. A callback must not block.
    """

    def on_frame(self, sender: str, frame: messages.Frame) -> None: ...

    def on_connected(self, member: str) -> None:
        """Handle a new connection to the member. Messages sent earlier may have been lost."""

    def on_disconnected(self, member: str) -> None: ...

    def record_level(self, member: str, level: int | None) -> None:
        """Record the highest feature level that a member supports. A `level` of None means that the member has
        disconnected, and may return with another version of Tiercast.
        """

    def record_digest_format(self, member: str, digest_format: int) -> None:
        """Record the format of a member's digests. The format is 0 if the member has none, or has disconnected."""

    def log_summary(self) -> messages.LogSummary:
        """Return the summary of this member's log that is sent in the first frame of each connection."""
        ...

    def is_emptied(self) -> bool:
        """Return whether this member has lost its term, and waits for the terms of the other members."""
        ...

    def on_log_summary(self, member: str, summary: messages.LogSummary) -> None:
        """Handle the log summary that another member sent when it connected."""


_ENCODER = msgspec.msgpack.Encoder()
_HELLO = msgspec.msgpack.Decoder(Hello)
_SMALL: Final = {
    messages.VoteRequest,
    messages.VoteResponse,
    messages.AppendResponse,
    messages.InstallResponse,
    messages.TimeoutNow,
    messages.ForwardResponse,
    messages.ReadIndexResponse,
    messages.DigestRequest,  # must not be overtaken by the commit of a later entry
    messages.DigestResponse,
}
_RETRIED: Final = {messages.AppendEntries, messages.InstallSnapshot}


class Transport:
    """Manages all connections between one Raft member and the other members."""

    def __init__(
        self,
        member: str,
        cluster: names.ClusterId,
        group: GroupSettings,
        events: Events,
        random: effects.Random,
    ) -> None:
        self._hello = Hello(PROTOCOL, cluster, member, commands.LEVEL, digest_format=comparison.FORMAT)
        self._group = group
        self._events = events
        self._random = random
        self._outgoing = {other: SendQueue() for other in group.addresses if other != member}
        self._accepting: listener.Listener | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._accepted: set[peer_connection.IncomingConnection] = set()
        self._connection_counts: Counter[str] = Counter()
        """The number of open connections from each member. There can be several, because a member may reconnect
        before the end of its previous connection is noticed.
        """
        self._last: tuple[messages.Frame, bytes] | None = None
        """The large frame that was sent last, and its encoding."""

    async def start(self) -> None:
        """Start listening and dialling. Raises `OSError` if the address is not available."""
        addresses = self._possible_addresses(self._hello.member)
        while self._accepting is None:
            try:
                self._accepting = listener.Listener(
                    addresses.pop(0), self._group.server_context, lambda: peer_connection.IncomingConnection(self)
                )
            except OSError as error:
                if error.errno != errno.EADDRNOTAVAIL or not addresses:
                    raise
        self._spawn(self._keep_verifying_peers())
        for other, outgoing in self._outgoing.items():
            self._spawn(self._dial(other, outgoing))

    def _possible_addresses(self, member: str) -> list[tuple[str, int]]:
        own, taken = self._group.addresses[member], {host for host, _port in self._group.addresses.values()}
        return [own, *((host, own[1]) for host in self._group.current_hosts() if host not in taken)]

    def send(self, to: str, frame: messages.Frame) -> None:
        """Queue a frame for the member `to`. The frame is dropped if that member is not connected."""
        outgoing = self._outgoing.get(to)
        if outgoing is not None and outgoing.is_connected:
            bulk = bool(frame.entries) if type(frame) is messages.AppendEntries else type(frame) not in _SMALL
            data = self._encode(frame) if bulk else _ENCODER.encode(frame)
            outgoing.enqueue(data, bulk=bulk, is_retried=type(frame) in _RETRIED)

    def _encode(self, frame: messages.Frame) -> bytes:
        """Encode a frame, reusing the last encoding if possible, because a leader sends the same frame to all
        members in succession.
        """
        if self._last is None or self._last[0] != frame:
            self._last = (frame, _ENCODER.encode(frame))
        return self._last[1]

    def is_connected(self, other: str) -> bool:
        """Return whether there is an open connection to the member."""
        outgoing = self._outgoing.get(other)
        return outgoing is not None and outgoing.is_connected

    @property
    def reaches_all_members(self) -> bool:
        return all(map(self.is_connected, self._outgoing))

    async def close(self) -> None:
        if self._accepting is not None:
            await self._accepting.close()
        for connection in tuple(self._accepted):
            connection.abort()
        tasks = [task for task in self._tasks if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _keep_verifying_peers(self) -> None:
        """Keep checking that the peers of open connections are still members."""
        while True:
            await asyncio.sleep(CERT_CHECK_INTERVAL_S)
            self._verify_senders()
            for other, outgoing in self._outgoing.items():
                if outgoing.is_connected and not self._is_still_member(other, outgoing.certificate):
                    outgoing.close()

    def _verify_senders(self) -> None:
        for connection in tuple(self._accepted):
            connection.verify_peer()

    def _greeting(self) -> Hello:
        if revoked_keys := self._group.count_revoked_keys():
            self._verify_senders()
        return msgspec.structs.replace(self._hello, summary=self._events.log_summary(), revoked_keys=revoked_keys)

    def _is_still_member(self, other: str, certificate: bytes | None) -> bool:
        try:
            return self.identify(certificate) == other
        except errors.TiercastError:
            return False

    def _spawn(self, act: Coroutine[object, object, None]) -> None:
        task = asyncio.get_running_loop().create_task(act)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # Sending.

    async def _dial(self, other: str, outgoing: SendQueue) -> None:
        for attempt in itertools.count():
            try:
                addresses = self._possible_addresses(other)
                await self._run_connection(other, outgoing, addresses[attempt % len(addresses)])
            except OSError, errors.TiercastError, TimeoutError:
                pass  # offline, or another identity: both may change, so try again
            except Exception as error:  # noqa: BLE001 otherwise this member would never connect again
                connection_errors.report(connection_errors.Listener.RAFT, error)
            finally:
                outgoing.close()
                # This also applies if the peer has closed the connection and no connection is left.
                if outgoing.certificate is not None:
                    outgoing.certificate = None
                    self._events.on_disconnected(other)
            await asyncio.sleep(self._random.uniform(BACKOFF_MIN_S, BACKOFF_MAX_S))

    async def _run_connection(self, other: str, outgoing: SendQueue, address: tuple[str, int]) -> None:
        async with asyncio.timeout(limits.DIAL_TIMEOUT_S):
            if self._group.connect is not None and dns_names.is_name(address[0]):
                connected = await self._group.connect(*address)
                with self._group.track_handshake(connected):
                    reader, writer = await self._verify_member(other, outgoing, connected)
            else:
                reader, writer = await self._verify_member(other, outgoing, await tcp.connect(*address))
        try:
            writer.transport.set_write_buffer_limits(peer_connection.FRAGMENT_BYTES)
            _write(writer, peer_connection.LAST, _ENCODER.encode(self._greeting()))
            outgoing.open()
            self._events.on_connected(other)
            # The peer never sends on this connection; reading ends when it closes.
            closed = asyncio.ensure_future(reader.read(1))
            closed.add_done_callback(lambda _done: outgoing.close())
            try:
                await outgoing.write_to(writer)
            finally:
                closed.cancel()
                await asyncio.gather(closed, return_exceptions=True)
        finally:
            writer.transport.abort()

    async def _verify_member(
        self, other: str, outgoing: SendQueue, connected: socket.socket
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        context = self._group.client_context()
        reader, writer = await asyncio.open_connection(sock=connected, ssl=context, server_hostname="")
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(writer.transport.abort)
            silence.set_dead_peer_timeout(writer.get_extra_info("socket"))
            tls: ssl.SSLObject = writer.get_extra_info("ssl_object")
            outgoing.certificate = tls.getpeercert(binary_form=True)
            if self.identify(outgoing.certificate) != other:
                raise errors.IdentityError(f"a different member responds at the address of store member {other}")
            on_failure.pop_all()
        return reader, writer

    # Receiving: `peer_connection.Host`.

    def admit(self, connection: peer_connection.IncomingConnection) -> bool:
        self._accepted.add(connection)
        return len(self._accepted) <= CONNECTIONS

    def identify(self, certificate: bytes | None) -> str:
        if certificate is None:
            raise errors.IdentityError("the peer did not present a certificate")
        member = self._group.identify(certificate)
        if member not in self._outgoing:
            raise errors.IdentityError(f"{member} is not a member of the store's Raft group")
        return member

    def on_greeting(self, sender: str, greeting: bytes) -> None:
        hello = _HELLO.decode(greeting)
        if (hello.protocol, hello.cluster, hello.member) != (PROTOCOL, self._hello.cluster, sender):
            raise errors.IdentityError(
                f"the peer's greeting has the wrong protocol version, cluster or member id: {hello}"
            )
        if hello.revoked_keys < self._group.count_revoked_keys() and self._events.is_emptied():
            raise errors.IdentityError(f"store member {sender} may still accept a replaced machine")  # it dials again
        if hello.summary is not None and not hello.summary.term:  # the sender may have been emptied
            for connection in [one for one in self._accepted if one.sender == sender]:
                connection.abort()
        self._connection_counts[sender] += 1
        self._events.record_level(sender, hello.level)
        self._events.record_digest_format(sender, hello.digest_format)
        if hello.summary is not None:
            self._events.on_log_summary(sender, hello.summary)

    def on_frame(self, sender: str, frame: messages.Frame) -> None:
        self._events.on_frame(sender, frame)

    def on_closed(self, connection: peer_connection.IncomingConnection, sender: str | None) -> None:
        self._accepted.discard(connection)
        if sender is not None:
            self._connection_counts[sender] -= 1
            if not self._connection_counts[sender]:
                self._events.record_level(sender, None)
                self._events.record_digest_format(sender, 0)


class SendQueue:
    """The send queue of one connection. Small messages go first, and large ones are sent in fragments."""

    def __init__(self) -> None:
        self._small: deque[bytes] = deque()
        self._bulk: deque[bytes] = deque()
        self._sent = 0
        """The number of bytes of the first queued large message that have been sent."""
        self._bytes = 0
        self._wake = asyncio.Event()
        self._idle_transport: asyncio.WriteTransport | None = None
        self.is_connected = False
        self.certificate: bytes | None = None
        """The peer's certificate."""

    def open(self) -> None:
        self._small.clear()
        self._bulk.clear()
        self._sent = self._bytes = 0
        self.is_connected = True

    def close(self) -> None:
        """Mark the connection as closed. The queued messages are lost."""
        self.is_connected = False
        self._wake.set()

    def enqueue(self, data: bytes, *, bulk: bool, is_retried: bool = False) -> None:
        """Queue a message for sending. `bulk` marks a large message, which is sent in fragments. `is_retried` means
        that the sender retries until it gets a response, so the message may be dropped if the queue is long.
        """
        if self._try_write(data, bulk=bulk):
            return
        if is_retried and self._bulk and self._bytes + len(data) > peer_connection.MESSAGE_BYTES:
            return  # otherwise a slow connection that keeps breaking would restart a large entry each time
        (self._bulk if bulk else self._small).append(data)
        self._bytes += len(data)
        if self._bytes > QUEUE_BYTES:
            self.close()
        self._wake.set()

    def _try_write(self, data: bytes, *, bulk: bool) -> bool:
        """Write a short message at once if nothing is waiting before it, which spares a switch of tasks."""
        idle = self._idle_transport
        if idle is None or self._bytes or len(data) > DIRECT_BYTES or idle.get_write_buffer_size() or idle.is_closing():
            return False
        flags = peer_connection.BULK | peer_connection.LAST if bulk else peer_connection.LAST
        idle.write(peer_connection.HEAD.pack(len(data), flags) + data)
        return True

    async def write_to(self, writer: asyncio.StreamWriter) -> None:
        """Write the queued messages until the connection closes."""
        while self.is_connected:
            if not self._small and not self._bulk:
                self._wake.clear()
                self._idle_transport = writer.transport
                try:
                    await self._wake.wait()
                finally:
                    self._idle_transport = None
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
