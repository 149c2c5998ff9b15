"""Serves published keys to children. The active coordinator and the site relays run this service on their usual ports.

Invariants: a server receives only the keys of the site in its membership record, and only while that record is valid.
Each connection has one small update in flight, so keys never fill a line's queues in front of the configuration.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable

import msgspec

from coordinator import effects, errors, limits, names
from coordinator.hop import link, serve, side_streams, store_stream
from coordinator.hop.keys import follower
from coordinator.host import logs
from coordinator.propagation import mirror
from coordinator.propagation.keys import messages, sender, snapshot
from coordinator.propagation.protocol import objects
from coordinator.support import redaction

_LOG = logs.Log("keys")
_FAILURES = (OSError, errors.TiercastError, msgspec.DecodeError, UnicodeDecodeError)


class Source(msgspec.Struct, frozen=True):
    """What differs between a coordinator and a site relay."""

    content: Callable[[], mirror.Content]
    """Returns the newest trust bundle and membership records."""
    accepts: Callable[[objects.Admission, bool], bool]
    """Returns whether to serve a server, or with True, the relay on that server."""
    current: Callable[[names.SiteName], snapshot.Snapshot | None]


class _Child:
    def __init__(self, stream: store_stream.Stream, hello: messages.Hello, member: objects.Admission) -> None:
        self.stream, self.member = stream, member
        self.admission, self.is_relay = hello.admission, hello.is_relay
        self.sender = sender.Sender(hello)
        self.wake = asyncio.Event()
        self.wants_servers = False
        self.task: asyncio.Task[None]


class Service:
    """The connections of all children."""

    def __init__(self, source: Source, own: link.Own, clock: effects.Clock) -> None:
        self._source, self._own, self._clock = source, own, clock
        self._children: dict[names.SiteName, dict[tuple[names.ServerId, bool], _Child]] = {}
        self._is_closed = False
        self.stored: dict[names.ServerName, messages.Stored] = {}
        """What each server last confirmed, directly or through its relay."""

    def beside(self, others: serve.Strangers) -> serve.Strangers:
        """Return a handler that serves connections for keys and passes all other connections to `others`."""
        return side_streams.Router(messages.PREFACE, self, others)

    def notify(self, site: names.SiteName) -> None:
        """Send a site's current snapshot to its children."""
        for child in self._children.get(site, {}).values():
            child.wake.set()

    def ask_relays(self, site: names.SiteName) -> None:
        """Update `stored` soon with what the servers behind a site's relays have."""
        for child in self._children.get(site, {}).values():
            if child.is_relay:
                child.wants_servers = True
                child.wake.set()

    def close(self) -> None:
        """Close all connections, and accept no more."""
        self._is_closed = True
        for children in self._children.values():
            for child in children.values():
                child.task.cancel()

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Authorize a connection, and then serve it in the background.

        The listener treats a connection as unauthenticated until this method returns, and then closes its descriptor.
        """
        try:
            with contextlib.ExitStack() as on_failure:
                duplicate = connected.dup()
                on_failure.callback(asyncio.get_running_loop().call_soon, duplicate.close)
                stream = await store_stream.accept(duplicate, until, self._own, follower.SERVICE)
                on_failure.pop_all()
                on_failure.callback(stream.close)
                self._start(await self._greet(stream))
                on_failure.pop_all()
        except _FAILURES as error:
            _LOG.debug("a connection for keys was not accepted", reason=redaction.reason(error))

    async def _greet(self, stream: store_stream.Stream) -> _Child:
        hello = messages.HELLO.decode(await stream.receive())
        try:
            return _Child(stream, hello, self._admitted(stream, hello.admission, is_relay=hello.is_relay))
        except errors.NotAllowedError as error:
            await stream.send(msgspec.msgpack.encode(messages.Update(refusal=error.message)))
            raise

    def _admitted(
        self, stream: store_stream.Stream, admission: bytes, *, is_relay: bool
    ) -> objects.Admission:
        member = side_streams.admitted(self._source.content(), stream.peer, admission)
        if self._is_closed or not self._own.counts(stream.peer) or not self._source.accepts(member, is_relay):
            raise errors.NotAllowedError(f"this parent does not serve keys to server {member.name}")
        return member

    def _start(self, child: _Child) -> None:
        children = self._children.setdefault(child.member.site, {})
        identity = child.member.server_id, child.is_relay
        if identity in children:
            children[identity].task.cancel()
        children[identity] = child

        def forget(_task: object) -> None:
            child.stream.close()
            if children.get(identity) is child:
                del children[identity]

        child.task = asyncio.get_running_loop().create_task(self._serve(child))
        child.task.add_done_callback(forget)

    async def _serve(self, child: _Child) -> None:
        checked, loop = self._source.content(), asyncio.get_running_loop()
        try:
            while True:
                child.wake.clear()
                content = self._source.content()
                if content.trust is not checked.trust or content.admissions is not checked.admissions:
                    member, checked = (
                        self._admitted(child.stream, child.admission, is_relay=child.is_relay),
                        content,
                    )
                    if (member.site, member.name) != (child.member.site, child.member.name):
                        return
                if not self._source.accepts(child.member, child.is_relay):
                    return
                await self._update(child)
                heartbeat = loop.call_later(limits.PUBLISHED_CONFIRM_S, child.wake.set)
                await child.wake.wait()
                heartbeat.cancel()
        except _FAILURES as error:
            _LOG.debug("a connection for keys ended", reason=redaction.reason(error))

    async def _update(self, child: _Child) -> None:
        target = self._source.current(child.member.site)
        if target is None or not child.sender.is_behind(target):
            await self._exchange(child, messages.Update())
            return
        for update in child.sender.updates(target):
            await self._exchange(child, update, target.age_s(self._clock.monotonic()))

    async def _exchange(self, child: _Child, update: messages.Update, age_s: float = 0.0) -> None:
        update = msgspec.structs.replace(update, age_s=age_s, wants_servers=child.wants_servers)
        child.wants_servers = False
        await child.stream.send(msgspec.msgpack.encode(update))
        ack = messages.ACK.decode(await child.stream.receive())
        if not child.is_relay:
            self.stored[child.member.name] = ack.stored
        elif update.wants_servers:
            members = self._source.content().admissions.values()
            of_site = {member.content.name for member in members if member.content.site == child.member.site}
            for name in of_site & ack.servers.keys():
                self.stored[name] = ack.servers[name]

    def connected(self, site: names.SiteName) -> dict[names.ServerName, messages.Stored]:
        """Return what the connected servers of a site have stored."""
        servers = (child.member.name for child in self._children.get(site, {}).values())
        return {name: self.stored[name] for name in servers if name in self.stored}
