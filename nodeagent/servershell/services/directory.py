"""Serves the site's services to local programs, and this server's services to its peers and the coordinator.

The agents of a site contact each other directly, so the list needs no coordinator, relay or majority. Only a server
with the address `auto`, which accepts no connections, is polled through the relay. `service_tracker` and `own_services`
make the decisions.

Invariants:

- Connections to other servers exist only while a local program is reading or watching. All programs share them. Only an
  agent that was missing at the last read is tried until it has returned, so that further reads need not wait for it.
- Updates are never queued. A slow reader skips to the newest list.
"""

import contextlib
import enum
import ipaddress
import ssl
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator

import anyio
import anyio.abc
import anyio.lowlevel
import msgspec

from nodeagent.servershell import core
from nodeagent.servershell.restarts import peer_replicas
from nodeagent.servershell.services import own_services, service_stream, site_peers
from tiercast import errors
from tiercast.api import service_messages
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, planned_services
from tiercast_core.hop import driver, parent_requests, streams
from tiercast_core.propagation import mirror, operations
from tiercast_core.propagation.parent import requests
from tiercast_core.support import service_tracker

HEARTBEAT_S = 1.0  # well below `service_tracker.RECENT_S`
RETRY_S = 0.5
SLOW_RETRY_S = 5.0  # after a rejection, and while nobody is reading
RECONNECT_S = limits.HEARTBEAT_S  # how long the first report of a restarted agent waits for its worker processes


class _Failure(enum.Enum):
    """Why the reports of a server have ceased."""

    INTERRUPTED = enum.auto()
    """The machine has closed or refused the connection, or the relay cannot reach the agent, as during a restart."""
    SILENT = enum.auto()
    """The machine does not respond."""
    REJECTED = enum.auto()
    """The agent responds, but sends no report."""


def _classify(error: Exception) -> _Failure:
    if isinstance(error, errors.UnreachableError):
        is_closed = isinstance(error.__cause__, ConnectionError | EOFError | ssl.SSLEOFError)
        return _Failure.INTERRUPTED if is_closed else _Failure.SILENT
    return _Failure.REJECTED


class ServiceDirectory:
    """The services of this server and its site."""

    def __init__(
        self,
        machine: core.Shell,
        env: driver.DriverEnv,
        tasks: anyio.abc.TaskGroup,
        links: driver.Driver,
        upward: parent_requests.PendingRequests,
    ) -> None:
        self._machine, self._env, self._tasks = machine, env, tasks
        self._links, self._upward = links, upward
        self._polls = anyio.Semaphore(limits.REQUESTS_IN_FLIGHT // 2)  # the agent has other requests too
        self._changed = anyio.Event()
        self._tracker = service_tracker.ServiceTracker()
        self._readers = 0
        self._revisions: tuple[expansion.Expanded, ...] = ()
        self._peers: dict[names.ServerName, site_peers.Peer] = {}
        self._connections: dict[names.ServerName, anyio.CancelScope] = {}
        self._awaited: set[names.ServerName] = set()
        """The servers whose first attempt to connect is still in progress."""
        self._interrupted: set[names.ServerName] = set()
        """The servers whose last attempt has ended with `_Failure.INTERRUPTED`."""
        self._listed: service_messages.ServiceList | None = None
        """The list that all readers share, or None if it must be built again."""
        self._valid_until = 0.0

    def notify(self) -> None:
        """Wake the watchers, because the document or the state of a service may have changed."""
        self._listed = None
        self._changed.set()
        self._changed = anyio.Event()

    @contextlib.contextmanager
    def _observing(self) -> Iterator[None]:
        self._machine.observers += 1
        try:
            yield
        finally:
            self._machine.observers -= 1

    async def _wait_until(self, is_met: Callable[[], bool], timeout_s: float) -> None:
        with anyio.move_on_after(timeout_s):
            while not is_met():
                await self._changed.wait()

    # --- this server -------------------------------------------------------------------------------------------------

    def own_services(self) -> service_messages.ServiceList:
        own, expanded = self._machine.admission, self._machine.expanded
        planned = () if own is None or expanded is None else planned_services.list_for_server(expanded, own.name)
        return service_messages.build_list(own_services.with_current_states(planned, self._machine.nodes.values()))

    def _have_all_workers_reported(self) -> bool:
        return not any(map(own_services.is_reconnecting, self._machine.nodes.values()))

    def _has_document(self) -> bool:
        return self._machine.expanded is not None or not self._machine.workers.waits

    async def _wait_for_own_state(self, timeout_s: float) -> None:
        """Wait until a restarted agent knows its programs. Raises `UnreachableError` if it still lacks its document."""
        await self._wait_until(lambda: self._has_document() and self._have_all_workers_reported(), timeout_s)
        if not self._has_document():
            raise errors.UnreachableError("the server agent is still fetching its configuration", hint="try again")

    async def report_to_parent(self) -> service_messages.ServiceList:
        """Return this server's services. Those without a fixed address get the address from which the server has
        reached its parent.
        """
        with self._observing():
            await self._wait_for_own_state(RECONNECT_S)
        address = self._source_address()
        return service_messages.build_list(
            msgspec.structs.replace(service, address=service.address or address)
            for service in self.own_services().services
        )

    def _source_address(self) -> str:
        link = self._machine.subscriber.link
        for transport in self._links.transports(() if link is None else (link,)):
            local_end = transport.get_extra_info("sockname")
            if isinstance(local_end, tuple) and not ipaddress.ip_address(local_end[0]).is_loopback:
                return str(local_end[0])
        return ""

    async def serve_peer(self, stream: streams.Stream, admission: bytes) -> None:
        """Send this server's services to a peer after each change. Ends with one of `peer_replicas.PROBLEMS`."""
        sent: service_stream.Report | None = None
        authorized_by: mirror.Content | None = None
        with self._observing():
            await self._wait_for_own_state(RECONNECT_S)
            while True:
                if authorized_by is not self._machine.content:  # the peer may have been revoked since
                    authorized_by = self._machine.content
                    streams.authorize(authorized_by, stream.peer, admission)
                report = self._own_report()
                await service_stream.send(stream, None if report == sent else report)
                sent = report
                await self._wait_until(lambda: self._own_report() != sent, HEARTBEAT_S)  # noqa: B023 it is called at once

    def _own_report(self) -> service_stream.Report:
        own = self._machine.admission
        return service_stream.Report("" if own is None else own.name, self.own_services().services)

    # --- the site ----------------------------------------------------------------------------------------------------

    async def watch(self, template: str) -> AsyncGenerator[service_messages.ServiceList]:
        """Yield the site's services as soon as they are known, and after each change. The caller must close the
        generator.
        """
        with self._observing(), self._reading():
            await self._wait_for_own_state(RECONNECT_S)
            await self._wait_until(lambda: not self._awaited, peer_replicas.RESPONSE_S)
            sent = None
            while True:
                changed, current = self._changed, self._list_site().like(template)
                if current != sent and (sent is not None or not self._is_pending(template)):
                    sent = current
                    yield current
                    continue
                with anyio.move_on_after(self._valid_until - self._env.clock.monotonic()):
                    await changed.wait()

    @contextlib.contextmanager
    def _reading(self) -> Iterator[None]:
        if not self._readers:
            self._disconnect(self._connections.keys())
            self._revisions, self._listed = (), None
            self._follow_revisions()
            if (own := self._machine.admission) is not None:  # its state has not been followed in the meantime
                self._tracker.on_request(own.name, self._env.clock.monotonic())
        self._readers += 1
        try:
            yield
        finally:
            self._readers -= 1
            if not self._readers:
                self._disconnect(self._connections.keys() - self._interrupted)

    def _servers(self) -> tuple[names.ServerName, ...]:
        own = self._machine.admission
        return () if own is None else (own.name, *self._peers)

    def _is_pending(self, template: str) -> bool:
        now = self._env.clock.monotonic()
        return any(self._tracker.is_pending(server, template, now) for server in self._servers())

    def _list_site(self) -> service_messages.ServiceList:
        now = self._env.clock.monotonic()
        if self._listed is None or now >= self._valid_until:
            self._follow_revisions()
            self._record_own_services(now)
            self._listed = service_messages.build_list(
                service for server in self._servers() for service in self._tracker.services(server, now)
            )
            # A poll that is sent from now on sets a deadline without a notification.
            self._valid_until = min(self._tracker.deadline(now), now + service_tracker.KEEP_S)
        return self._listed

    def _record_own_services(self, now: float) -> None:
        if (own := self._machine.admission) is None:
            return
        services = tuple(
            msgspec.structs.replace(service, address=service.address or expansion.LOOPBACK)
            for service in self.own_services().services
        )
        self._tracker.on_report(own.name, services, now)

    def _follow_revisions(self) -> None:
        """Connect to the site's servers. A peer may already run the revision for which this server is still waiting."""
        machine, own, now = self._machine, self._machine.admission, self._env.clock.monotonic()
        newest = machine.revisions.documents.site_excerpt(machine.content.digest, own)
        revisions = tuple(one for one in (machine.expanded, newest) if one is not None)
        if list(map(id, revisions)) == list(map(id, self._revisions)):
            return
        self._revisions = revisions
        plan = None if own is None else site_peers.find_own_plan(revisions, own.name)
        self._peers = {} if own is None else site_peers.find_peers(revisions, own.name)
        self._tracker.retain(self._peers if plan is None else self._servers())
        if own is not None and plan is not None:
            self._tracker.set_plan(own.name, plan, now)
        self._disconnect(self._connections.keys() - self._peers.keys())
        for name, peer in self._peers.items():
            self._tracker.set_plan(name, peer.plan, now)
            if name not in self._connections:
                self._tracker.on_request(name, now)
                self._awaited.add(name)
                self._connections[name] = anyio.CancelScope()
                self._tasks.start_soon(self._keep_connected, name, self._connections[name])

    def _disconnect(self, servers: Iterable[names.ServerName]) -> None:
        for server in tuple(servers):
            self._connections.pop(server).cancel()
            self._awaited.discard(server)
            self._interrupted.discard(server)

    async def _keep_connected(self, server: names.ServerName, scope: anyio.CancelScope) -> None:
        with scope:
            while not scope.cancel_called:
                addresses = self._addresses(server)
                failures = {await self._receive_reports(server, address) for address in addresses}
                failures = failures or {await self._poll_reports(server)}
                await anyio.lowlevel.checkpoint_if_cancelled()
                self._on_failure(server, failures)
                await anyio.sleep(RETRY_S if self._readers and _Failure.REJECTED not in failures else SLOW_RETRY_S)

    def _addresses(self, server: names.ServerName) -> tuple[str, ...]:
        return self._peers[server].addresses if server in self._peers else ()

    def _on_failure(self, server: names.ServerName, failures: set[_Failure]) -> None:
        self._tracker.on_request(server, self._env.clock.monotonic())
        self._awaited.discard(server)
        if _Failure.INTERRUPTED in failures:
            self._interrupted.add(server)
        else:
            self._interrupted.discard(server)
            self._tracker.give_up(server)
        if not self._readers and not (server in self._interrupted and self._is_in_site(server)):
            self._disconnect((server,))
        self.notify()

    def _is_in_site(self, server: names.ServerName) -> bool:
        expanded = self._machine.expanded
        return expanded is not None and server in expanded.document.servers

    def _on_report(
        self, server: names.ServerName, services: tuple[service_messages.Service, ...], reported_at: float
    ) -> None:
        self._tracker.on_report(server, services, reported_at)
        self._awaited.discard(server)
        self._interrupted.discard(server)
        if not self._readers:
            self._disconnect(self._connections.keys() & {server})

    async def _poll_reports(self, server: names.ServerName) -> _Failure:
        """Request the reports of a server without an address through the relay, until a request fails."""
        while not self._addresses(server):
            self._tracker.on_request(server, self._env.clock.monotonic())
            async with self._polls:
                sent_at = self._env.clock.monotonic()  # a late response must not count as a recent one
                code, data = await self._upward.ask(operations.PEER_SERVICES.name, server.encode())
            if code:
                is_passing = code in {requests.UNREACHABLE, requests.LOST, requests.TIMED_OUT, requests.BUSY}
                return _Failure.INTERRUPTED if is_passing else _Failure.REJECTED
            try:
                self._on_report(server, operations.PEER_SERVICES.decode_response(data).services, sent_at)
            except errors.ProtocolError:
                return _Failure.REJECTED
            self.notify()
            await anyio.sleep(HEARTBEAT_S)
        return _Failure.INTERRUPTED

    async def _receive_reports(self, server: names.ServerName, address: str) -> _Failure:
        """Follow a server's reports until the connection fails."""
        admission = self._machine.content.admissions.get(self._machine.me.server_id)
        request: peer_replicas.WatchRequest = {"services": b"" if admission is None else admission.raw}
        is_awaiting_report = False
        try:
            with contextlib.closing(await peer_replicas.dial(self._env, address)) as stream:
                await stream.receive()
                await stream.send(msgspec.msgpack.encode(request))
                is_awaiting_report = True
                report = update = await service_stream.receive(stream)
                if report is None or report.server != server:
                    return _Failure.REJECTED
                is_awaiting_report = False
                while stream.peer.server_id not in self._machine.verifier.keyring.revoked:
                    self._on_report(server, report.services, self._env.clock.monotonic())
                    if update is not None:
                        self.notify()
                    update = await service_stream.receive(stream)
                    report = update or report
        except peer_replicas.PROBLEMS as error:
            # An agent that is too old or denies the request closes the connection, but so does one that crashes.
            if not is_awaiting_report or self._tracker.has_valid_report(server, self._env.clock.monotonic()):
                return _classify(error)
        return _Failure.REJECTED
