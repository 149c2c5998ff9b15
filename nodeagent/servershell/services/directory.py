"""Serves the site's services to local programs, and this server's services to its peers and the coordinator.

The agents of a site contact each other directly, so the list needs no coordinator, relay or majority. Only a server
with the address `auto`, which accepts no connections, is polled through the relay. `site_services` and `own_services`
make the decisions.

Invariants:

- Connections to other servers exist only while a local program is reading or watching. All programs share them.
- Updates are never queued. A slow reader skips to the newest list.
"""

import contextlib
import ipaddress
from collections.abc import AsyncGenerator, Callable, Iterator

import anyio
import anyio.abc
import msgspec

from coordinator import errors, limits, names
from coordinator.config import expansion, planned_services
from coordinator.hop import driver, parent_requests, streams
from coordinator.propagation import mirror, operations
from coordinator.propagation.parent import requests
from coordinator.support import service_messages
from nodeagent.servershell import core
from nodeagent.servershell.restarts import peer_replicas
from nodeagent.servershell.services import own_services, service_stream, site_services

HEARTBEAT_S = 1.0  # what remains of `site_services.VALID_S` is enough for an agent to restart
RETRY_S = 0.5
REJECTED_RETRY_S = 5.0  # for an agent that has completed the TLS handshake but sent no report
RECONNECT_S = limits.HEARTBEAT_S  # how long the first report of a restarted agent waits for its worker processes


class _Watch:
    """The state that exists only while a local program is reading or watching."""

    def __init__(self) -> None:
        self.site = site_services.SiteServices()
        self.readers = 0
        self.connections: dict[names.ServerName, anyio.CancelScope] = {}
        self.revisions: tuple[expansion.Expanded, ...] = ()
        self.listed: service_messages.ServiceList | None = None
        """The list that all readers share, or None if it must be built again."""
        self.valid_until = 0.0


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
        self._watch: _Watch | None = None

    def notify(self) -> None:
        """Wake the watchers, because the document or the state of a service may have changed."""
        if self._watch is not None:
            self._watch.listed = None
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

    async def report_to_parent(self) -> service_messages.ServiceList:
        """Return this server's services. Those without a fixed address get the address from which the server has
        reached its parent.
        """
        with self._observing():
            await self._wait_until(self._have_all_workers_reported, RECONNECT_S)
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
            await self._wait_until(self._have_all_workers_reported, RECONNECT_S)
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

    async def watch(self, template: str) -> AsyncGenerator[service_messages.ServiceList, None]:
        """Yield the site's services at once and after each change. The first list waits briefly for the other servers,
        so that it does not show a healthy server as unknown. The caller must close the generator.
        """
        with self._observing(), self._reading() as watch:
            self._follow_revisions(watch)
            await self._wait_until(
                lambda: watch.site.is_settled and self._have_all_workers_reported(), peer_replicas.RESPONSE_S
            )
            sent = None
            while True:
                changed, current = self._changed, self._list_site(watch).like(template)
                if current != sent:
                    sent = current
                    yield current
                    continue
                with anyio.move_on_after(watch.valid_until - self._env.clock.monotonic()):
                    await changed.wait()

    @contextlib.contextmanager
    def _reading(self) -> Iterator[_Watch]:
        watch = self._watch = self._watch or _Watch()
        watch.readers += 1
        try:
            yield watch
        finally:
            watch.readers -= 1
            if not watch.readers:
                self._watch = None
                for scope in watch.connections.values():
                    scope.cancel()

    def _list_site(self, watch: _Watch) -> service_messages.ServiceList:
        now = self._env.clock.monotonic()
        if watch.listed is None or now >= watch.valid_until:
            self._follow_revisions(watch)
            own = (
                msgspec.structs.replace(service, address=service.address or expansion.LOOPBACK)
                for service in self.own_services().services
            )
            watch.listed = service_messages.build_list((*own, *watch.site.services(now)))
            watch.valid_until = watch.site.deadline(now)
        return watch.listed

    def _follow_revisions(self, watch: _Watch) -> None:
        """Connect to the site's servers. A peer may already run the revision for which this server is still waiting."""
        machine, own = self._machine, self._machine.admission
        newest = machine.revisions.documents.site_excerpt(machine.content.digest, own)
        revisions = tuple(one for one in (machine.expanded, newest) if one is not None)
        if list(map(id, revisions)) == list(map(id, watch.revisions)):
            return
        watch.revisions = revisions
        peers = {} if own is None else site_services.find_peers(revisions, own.name)
        watch.site.set_peers(peers, self._env.clock.monotonic())
        for name in [name for name in watch.connections if name not in peers]:
            watch.connections.pop(name).cancel()
        for name in peers:
            if name not in watch.connections:
                watch.connections[name] = anyio.CancelScope()
                self._tasks.start_soon(self._keep_connected, watch.site, name, watch.connections[name])

    async def _keep_connected(
        self, site: site_services.SiteServices, server: names.ServerName, scope: anyio.CancelScope
    ) -> None:
        with scope:
            while True:
                pause_s = RETRY_S if site.addresses(server) else await self._poll_reports(site, server)
                for address in site.addresses(server):
                    pause_s = await self._receive_reports(site, server, address)
                if site.on_failure(server):
                    self.notify()
                await anyio.sleep(pause_s)

    async def _poll_reports(self, site: site_services.SiteServices, server: names.ServerName) -> float:
        """Request the reports of a server without an address through the relay, until a request fails. Return how long
        to wait before the next attempt.
        """
        while not site.addresses(server):
            async with self._polls:
                sent_at = self._env.clock.monotonic()  # a late response must not count as a recent one
                code, data = await self._upward.ask(operations.PEER_SERVICES.name, server.encode())
            if code:
                is_passing = code in {requests.UNREACHABLE, requests.LOST, requests.TIMED_OUT, requests.BUSY}
                return RETRY_S if is_passing else REJECTED_RETRY_S
            try:
                site.on_report(server, operations.PEER_SERVICES.decode_response(data).services, sent_at)
            except errors.ProtocolError:
                return REJECTED_RETRY_S
            self.notify()
            await anyio.sleep(HEARTBEAT_S)
        return 0.0

    async def _receive_reports(self, site: site_services.SiteServices, server: names.ServerName, address: str) -> float:
        """Follow a server's reports until the connection fails. Return how long to wait before the next attempt."""
        pause_s, admission = RETRY_S, self._machine.content.admissions.get(self._machine.me.server_id)
        request: peer_replicas.WatchRequest = {"services": b"" if admission is None else admission.raw}
        with (
            contextlib.suppress(*peer_replicas.PROBLEMS, UnicodeDecodeError),
            contextlib.closing(await peer_replicas.dial(self._env, address)) as stream,
        ):
            await stream.receive()
            await stream.send(msgspec.msgpack.encode(request))
            pause_s, report = REJECTED_RETRY_S, await service_stream.receive(stream)
            if report is None or report.server != server:
                return pause_s
            pause_s = RETRY_S
            while stream.peer.server_id not in self._machine.verifier.keyring.revoked:
                now = self._env.clock.monotonic()
                if report is not None:
                    site.on_report(server, report.services, now)
                if report is not None or site.on_heartbeat(server, now):
                    self.notify()
                report = await service_stream.receive(stream)
            return REJECTED_RETRY_S
        return pause_s
