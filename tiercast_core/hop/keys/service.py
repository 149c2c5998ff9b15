"""Serves published keys to children. The active coordinator and the site relays run this service on their usual
ports.

Invariants:

- A server receives only the keys of the site in its membership record, and only while that record is valid.
- Each connection has little data in flight, so published keys never fill the network queues and delay configuration
  traffic.
"""

import asyncio
import collections
import contextlib
import functools
import socket
from collections.abc import Callable, Collection, Iterator

import msgspec

from tiercast import errors
from tiercast.common import limits, redaction
from tiercast_core import effects, names
from tiercast_core.hop import link, streams, tls_transport
from tiercast_core.hop.keys import connection
from tiercast_core.host import logs, ticks
from tiercast_core.propagation import mirror
from tiercast_core.propagation.keys import flow, messages, sender, snapshot
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import peers

TICK_S = 2.0
KEEPALIVE_S = 2 * limits.PUBLISHED_CONFIRM_S
HELLO_S = 120.0  # a summary of all buckets has up to 1.6 MB
SLOWEST_BYTES_PER_S = 4000
REPORT_S, REPORT_CHECK_S = 0.05, 0.002  # how long a relay waits for its servers' acks before it reports them

_ENCODE = msgspec.msgpack.Encoder().encode
_LOG = logs.Log("keys")
_FAILURES = (OSError, errors.TiercastError, msgspec.DecodeError)


class Source(msgspec.Struct, frozen=True):
    """The callbacks through which the service gets published keys and authorizes children. A coordinator and a site
    relay supply different callbacks.
    """

    content: Callable[[], mirror.Content]
    """Returns the newest trust bundle and membership records."""
    accepts: Callable[[objects.Admission, bool], bool]
    """Returns whether to serve a child with this membership record. The second argument is True if the child is
    the relay on that server.
    """
    current: Callable[[names.SiteName], snapshot.Snapshot | None]
    pause_s: Callable[[names.SiteName], int] = lambda _site: 0
    """Returns how much longer than usual a site's connections may stay idle."""


class _Child:
    def __init__(
        self,
        line: connection.Connection,
        peer: peers.PeerIdentity,
        hello: messages.Hello,
        member: objects.Admission,
    ) -> None:
        self.line, self.peer, self.member = line, peer, member
        self.admission, self.is_relay = hello.admission, hello.is_relay
        self.sender = sender.Sender(hello)
        self.parts: Iterator[messages.Update] = iter(())
        """The updates that still have to be sent to bring the child to the snapshot `target`."""
        self.target: snapshot.Snapshot | None = None
        self.window = flow.Window()
        self.reported: tuple[Collection[names.ServerName], Collection[names.ServerName]] = (), ()
        """For a site relay, the servers and the other relays on which it has last reported."""
        self.is_ack_requested = False
        """Whether the next update must ask the child which revision of the published keys it has stored."""
        self.due = 0.0
        """The child's next deadline, on the monotonic clock. If the child owes an ack, the ack must arrive by then.
        Otherwise the parent asks for an ack at that time, so that both ends know that the connection is alive.
        """


class Service:
    """Serves the published keys to all connected children."""

    def __init__(self, source: Source, own: link.LocalCredentials, clock: effects.Clock) -> None:
        self._source, self._own, self._clock = source, own, clock
        self._children: dict[names.SiteName, dict[tuple[names.ServerId, bool], _Child]] = {}
        self._is_closed = False
        self._shared: dict[names.SiteName, sender.UpdateCache] = collections.defaultdict(sender.UpdateCache)
        self._paces: dict[names.SiteName, flow.RateLimiter] = collections.defaultdict(flow.RateLimiter)
        self._postponed: dict[names.SiteName, asyncio.TimerHandle] = {}
        self._checked: mirror.Content | None = None
        self._timer: asyncio.TimerHandle | None = None
        self.stored: dict[names.ServerName, messages.Stored] = {}
        """The generation and revision that each server last confirmed as stored, directly or through its relay."""
        self.stored_by_relay: dict[names.ServerName, messages.Stored] = {}
        """The same for the copy that each site relay serves on its etcd port, by the relay's server."""

    def notify(self, site: names.SiteName) -> None:
        """Send the current snapshot of a site's published keys to the connected children of that site."""
        self._reauthorize_children()
        children = self._children.get(site)
        current = self._source.current(site) if children else None
        if not children or current is None:
            return
        now, cached_updates = self._clock.monotonic(), self._shared[site].updates_to(current)
        frames: dict[messages.Position, tuple[bytes, bytes]] = {}
        for child in tuple(children.values()):
            start = child.sender.position
            if child.window.awaits_ack or start not in cached_updates or not child.sender.record_cached_update(current):
                self._send(child, current, now, must_ack=False)
                continue
            if start not in frames:  # most children need the same update, so it is encoded only once
                update = self._with_timing(cached_updates[start], site, current.age_s(now))
                frames[start] = _frame(update), _frame(update, wants_ack=True)
            frame, frame_for_ack = frames[start]
            if child.window.add(len(frame), must_ack=False):
                frame, child.due = frame_for_ack, _ack_deadline(now, frame)
            child.line.transport.write(frame)

    def notify_paced(self, site: names.SiteName) -> None:
        """Send the changes to a site's published keys, subject to a rate limit. If the site has just had many
        updates, the changes are delayed and sent together with later changes.
        """
        if site in self._postponed or not self._children.get(site):
            return
        if delay_s := self._paces[site].reserve(self._clock.monotonic()):
            self._postponed[site] = asyncio.get_running_loop().call_later(delay_s, self._push_postponed, site)
        else:
            self.notify(site)

    def _push_postponed(self, site: names.SiteName) -> None:
        del self._postponed[site]
        self.notify(site)

    def request_acks(self, site: names.SiteName) -> None:
        """Ask the connected children of a site which revision of the published keys they have stored. A site relay
        answers for its servers. The attribute `stored` is updated when the responses arrive.
        """
        current = self._source.current(site)
        for child in tuple(self._children.get(site, {}).values()):
            if child.is_relay or current is None or self.stored.get(child.member.name, (0, 0)) != current.stored:
                child.is_ack_requested = True
                self._send_next(child)

    def close(self) -> None:
        """Close all connections, and accept no more."""
        self._is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        for timer in self._postponed.values():
            timer.cancel()
        for child in self._all_children():
            child.line.transport.abort()

    def transports(self, site: names.SiteName) -> list[asyncio.BaseTransport]:
        """Return the connections to the children of a site."""
        return [child.line.transport for child in self._children.get(site, {}).values()]

    def _all_children(self) -> list[_Child]:
        return [child for children in self._children.values() for child in children.values()]

    async def attend(self, connected: socket.socket, until: float) -> None:
        """Authorize a new connection for published keys, and then install the callbacks that handle its messages.

        The listener counts the connection as unauthenticated until this method returns. The listener then closes
        its own file descriptor for the connection, and this service keeps a duplicate.
        """
        first: asyncio.Queue[bytes] = asyncio.Queue()
        line = connection.Connection(lambda data: first.put_nowait(data) if first.empty() else None)
        line.on_lost = lambda: first.put_nowait(b"")
        try:
            with contextlib.ExitStack() as on_failure:
                async with asyncio.timeout_at(until):
                    await streams.read_preface(connected, streams.KEYS)
                    await tls_transport.start(connected.dup(), self._own.server_context, line, server_side=True)
                on_failure.callback(line.transport.abort)
                peer = self._own.peer(line.transport)
                async with asyncio.timeout(HELLO_S):
                    hello = messages.HELLO.decode(await first.get())
                try:
                    member = self._authorize(peer, hello.admission, is_relay=hello.is_relay)
                except errors.NotAllowedError as error:
                    line.send(_ENCODE(messages.Update(refusal=error.message)))
                    raise
                if not line.transport.is_closing():
                    self._start(_Child(line, peer, hello, member))
                    on_failure.pop_all()
        except _FAILURES as error:
            _LOG.debug("a connection for keys was not accepted", reason=redaction.reason(error))

    def _authorize(self, peer: peers.PeerIdentity, admission: bytes, *, is_relay: bool) -> objects.Admission:
        member = streams.authorize(self._source.content(), peer, admission)
        if self._is_closed or not self._own.counts(peer) or not self._source.accepts(member, is_relay):
            raise errors.NotAllowedError(f"this parent does not serve published keys to server {member.name}")
        return member

    def _start(self, child: _Child) -> None:
        children = self._children.setdefault(child.member.site, {})
        identity = child.member.server_id, child.is_relay
        if identity in children:
            children[identity].line.transport.abort()
        children[identity] = child

        def forget() -> None:
            if children.get(identity) is child:
                del children[identity]

        child.line.on_lost, child.line.on_message = forget, functools.partial(self._take_ack, child)
        self._send_next(child, must_ack=True)
        if self._timer is None:
            self._tick()

    def _tick(self) -> None:
        """Close the connections that are silent or no longer authorized, and keep the idle ones alive."""
        self._reauthorize_children()
        now, children = self._clock.monotonic(), self._all_children()
        for child in children:
            if (child.window.awaits_ack and now > child.due) or not self._source.accepts(child.member, child.is_relay):
                child.line.transport.abort()
            elif now > child.due:
                self._send_next(child, must_ack=True)
        self._timer = asyncio.get_running_loop().call_later(ticks.delay_s(TICK_S), self._tick) if children else None

    def _reauthorize_children(self) -> None:
        """Authorize all children again if the trust bundle or a membership record has changed."""
        old, new = self._checked, self._source.content()
        self._checked = new
        if old is not None and old.trust is new.trust and old.admissions is new.admissions:
            return
        for child in self._all_children():
            try:
                member = self._authorize(child.peer, child.admission, is_relay=child.is_relay)
            except errors.NotAllowedError:
                member = None
            if member is None or (member.site, member.name) != (child.member.site, child.member.name):
                child.line.transport.abort()

    def _send_next(self, child: _Child, *, must_ack: bool = False) -> None:
        self._send(child, self._source.current(child.member.site), self._clock.monotonic(), must_ack=must_ack)

    def _send(self, child: _Child, current: snapshot.Snapshot | None, now: float, *, must_ack: bool) -> None:
        """Send a child its next update of the published keys. Nothing is sent while the parent is waiting for the
        child's ack.

        If the parent needs an ack although no key has changed, it sends an update without changes that only asks
        for the ack.
        """
        if child.window.awaits_ack:
            return
        must_ack = must_ack or child.is_ack_requested
        update = next(child.parts, None)
        if update is None:
            child.target = current
            if current is not None and child.sender.is_behind(current):
                child.parts = child.sender.updates(current, shared=self._shared[child.member.site])
                update = next(child.parts)
            elif must_ack:
                update = messages.Update()
            else:
                return
        age_s = 0.0 if child.target is None else child.target.age_s(now)
        update = self._with_timing(update, child.member.site, age_s)
        frame = _frame(update)
        # The ack of a part without a head triggers the next part.
        if child.window.add(len(frame), must_ack=must_ack or not update.head):
            frame = _frame(update, wants_ack=True, wants_servers=child.is_ack_requested and child.is_relay)
            child.is_ack_requested, child.due = False, _ack_deadline(now, frame)
        child.line.transport.write(frame)

    def _with_timing(self, update: messages.Update, site: names.SiteName, age_s: float) -> messages.Update:
        return messages.Update(update.patches, update.head, age_s, pause_s=self._source.pause_s(site))

    def _take_ack(self, child: _Child, data: bytes) -> None:
        try:
            ack = messages.ACK.decode(data)
        except msgspec.DecodeError:
            ack = None
        if ack is None or not child.window.awaits_ack:
            child.line.transport.abort()
            return
        (self.stored_by_relay if child.is_relay else self.stored)[child.member.name] = ack.stored
        if child.is_relay and (ack.servers or ack.relays):
            members = self._source.content().admissions.values()
            of_site = {member.content.name for member in members if member.content.site == child.member.site}
            child.reported = of_site & ack.servers.keys(), of_site & ack.relays.keys()
            self.stored |= {name: ack.servers[name] for name in child.reported[0]}
            self.stored_by_relay |= {name: ack.relays[name] for name in child.reported[1]}
        child.window.acknowledge()
        child.due = self._clock.monotonic() + KEEPALIVE_S + self._source.pause_s(child.member.site)
        self._send_next(child)

    async def report(self, site: names.SiteName) -> messages.Ack:
        """Ask the connected children of a site which revision of the published keys they have stored, and return
        each child's latest response.

        If a child does not respond within `REPORT_S`, its previous response is returned.
        """
        children = self._children.get(site, {})
        idle = [child for child in children.values() if not child.window.awaits_ack]
        self.request_acks(site)
        deadline = self._clock.monotonic() + REPORT_S
        while any(child.window.awaits_ack for child in idle) and self._clock.monotonic() < deadline:  # noqa: ASYNC110 acks arrive through callbacks
            await asyncio.sleep(REPORT_CHECK_S)
        servers, relays = set[names.ServerName](), set[names.ServerName]()
        for child in children.values():
            (relays if child.is_relay else servers).add(child.member.name)
            servers.update(child.reported[0])
            relays.update(child.reported[1])
        return messages.Ack(
            (0, 0),
            {name: self.stored[name] for name in servers & self.stored.keys()},
            {name: self.stored_by_relay[name] for name in relays & self.stored_by_relay.keys()},
        )


def _frame(update: messages.Update, *, wants_ack: bool = False, wants_servers: bool = False) -> bytes:
    return connection.add_length_prefix(
        _ENCODE(msgspec.structs.replace(update, wants_ack=wants_ack, wants_servers=wants_servers))
    )


def _ack_deadline(now: float, frame: bytes) -> float:
    return now + streams.KEYS.silent_s + len(frame) / SLOWEST_BYTES_PER_S
