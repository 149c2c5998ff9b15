"""A coordinator with its port for direct connections, and a web role, all in one background thread."""

import asyncio  # noqa: TID251 anyio does not list the transports
import contextlib
import pathlib
import socket
import ssl
import time
import types
from collections.abc import AsyncIterator, Iterator
from typing import Any

import anyio.from_thread
import msgspec

import tiercast
from bench import https_trust
from coordinator.api.direct import server as direct_server
from coordinator.api.direct import standby as direct_standby
from coordinator.api.http import server as http_server
from coordinator.keys import streams
from coordinator.runtime.roles import direct_listener
from tests.contracts import backends
from tests.support import builders, mic_world, people_world, store_group
from tiercast.api import frames, kv, people
from tiercast.common import clock, limits
from tiercast.connection.portable import runtimes
from tiercast_core.hop import serve
from tiercast_core.host import metrics
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import authority, certificates, tls

HOST = "127.0.0.1"
WITHIN_S = 15.0


class Standby:
    """The port of a standby coordinator, which shares the active coordinator's store as it would share an etcd."""

    def __init__(self, system: System) -> None:
        self.backend = direct_standby.Standby(system.mic.ctx.store, system.world.clock)
        self.backend.is_serving = True
        self.requests = self.backend.requests
        self.direct = direct_server.Server(self.backend, system.direct._tls)
        listener = socket.create_server((HOST, 0))
        listener.settimeout(0)
        self.listener = serve.Server(listener, None, None, limits.LINKS, self.direct)

    async def close(self) -> None:
        await self.direct.close()
        await self.listener.close("stopped")


class System:
    """The methods without `async` are for the test's own thread."""

    may_wait = 1000

    def __init__(self, portal: anyio.from_thread.BlockingPortal, folder: pathlib.Path) -> None:
        self.portal, self.ca = portal, folder / "ca.pem"
        self.world = people_world.World(time.time() - 1_700_000_000.0)  # noqa: TID251 certificates must be valid now
        self.ca.write_bytes(self.world.authority.ca_pem)
        self.https_verbs: list[str] = []
        self.is_older = False
        self.cleanups = contextlib.ExitStack()

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        """Forward a request of the web role."""
        self.https_verbs.append(verb)
        name = "kv.unknown" if self.is_older and verb == "kv.endpoints" else verb
        return await self.mic.handle_request(name, messages.ChildKind.WS, data)

    async def listen(self) -> None:
        """Accept direct connections on a new port, as a new leader does."""
        listener = socket.create_server((HOST, 0))
        listener.settimeout(0)
        self.listener = serve.Server(listener, None, None, limits.LINKS, self)
        context = types.SimpleNamespace(address=HOST, dns_name="", server=mic_world.C1, clock=self.world.clock)
        self.direct: direct_server.Server = direct_listener.create(self.mic, context, self.listener.port)

    async def attend(self, connected: socket.socket, until: float) -> None:
        await self.direct.attend(connected, until)

    async def stop_listening(self) -> None:
        await self.direct.close()
        await self.listener.close("stopped")

    @contextlib.asynccontextmanager
    async def use_built_in_store(self) -> AsyncIterator[None]:
        """Replace the in-memory store with one member of the built-in store."""
        async with backends.raft_store(self.ca.with_name("store")) as self.world.store:
            yield

    @contextlib.asynccontextmanager
    async def use_group(self) -> AsyncIterator[None]:
        """Replace the in-memory store with the Raft leader of three members."""
        self.group = store_group.Group(self.ca.with_name("store"))
        await self.group.make()
        try:
            await self.group.open()
            await self.group.risen()
            self.world.store = self.group.stores[await self.group.leader()]
            yield
        finally:
            await self.group.close()

    @contextlib.asynccontextmanager
    async def run(self) -> AsyncIterator[None]:
        async with self.world.running() as (self.mic, _tree):
            assert (await self.world.apply(self.mic, builders.document()))[0] == ""
            self.service = self.mic.ctx.component(streams.DirectService)
            key = certificates.new_key()
            cert = authority.issue_https(
                self.world.authority,
                certificates.public_pem(key),
                [HOST],
                ["localhost"],
                self.world.clock.wall(),
            )
            app = http_server.application(self, clock.SystemClock(), clock.SystemRandom(), metrics.Metrics())
            web = await http_server.serve(app, HOST, 0, tls.https_context(cert, key))
            self.url = f"https://{HOST}:{web.addresses[0][1]}"
            await self.listen()
            try:
                yield
            finally:
                await self.stop_listening()
                await web.cleanup()

    def start_standby(self) -> Standby:
        """Start a standby, which the active coordinator offers to every client from now on."""
        standby = self.portal.call(Standby, self)
        self.cleanups.callback(self.portal.call, standby.close)
        offered = (
            *self.service.list_endpoints(),
            kv.Endpoint(host=HOST, port=standby.listener.port, active=False),
        )
        self.service.list_endpoints = lambda: offered
        return standby

    def request(self, verb: str, request: msgspec.Struct | None = None) -> Any:
        code, answer = self.portal.call(self.world.ask, self.mic, verb, request)
        assert code == "", answer
        return answer

    def new_token(self, name: str, role: str = "operator", domain: str = "", site: str = "", **more: Any) -> str:
        sites = people.SiteLimit(site) if site else None
        self.portal.call(lambda: self.world.add(self.mic, name, role, domain=domain, sites=sites))
        return self.portal.call(lambda: self.world.new_token(self.mic, name, domain, **more))

    def client(self, token: str = "", *, path: str = "direct", retry: float = 15.0) -> tiercast.Client:
        """Return a client. With the path `direct`, it already has its connection; with `standby`, also one to a
        standby; with `https`, it never gets one.
        """
        client = tiercast.Client(servers=self.url, ca=self.ca, token=token or self.world.token.text, retry=retry)
        self.cleanups.callback(client.close)
        if path == "https":
            client._api.channel = None
        elif path == "direct":
            assert runtimes.run(client._api.channel.connection(runtimes.BLOCKING, WITHIN_S))
        elif path == "standby":
            assert runtimes.run(client._api.channel.connection(runtimes.BLOCKING, WITHIN_S))
            assert runtimes.run(client._api.channel.standby(runtimes.BLOCKING, WITHIN_S))
        return client

    def count(self, verb: str) -> int:
        """Return how many requests for an operation have succeeded on direct connections."""
        return self.service.requests[verb, ""]

    def peer(self, token: str | None = "", standby: Standby | None = None) -> Peer:
        """Open a connection that exchanges plain frames. With the token None, it sends no `Hello`."""
        plain = socket.create_connection((HOST, (standby or self).listener.port), WITHIN_S)
        plain.sendall(frames.PREFACE)
        context = https_trust.pinned_client_context(self.ca.read_bytes())
        peer = Peer(self.cleanups.enter_context(context.wrap_socket(plain, server_hostname=HOST)))
        if token is not None:
            peer.send(frames.Hello(token or self.world.token.text))
            assert peer.receive() == frames.Response(frames.CONNECTION)
        return peer


class Peer:
    def __init__(self, connected: ssl.SSLSocket) -> None:
        self.socket = connected
        self._parser = frames.Parser(frames.SERVER_FRAMES, frames.RESPONSE_BYTES)

    def send(self, *sent: frames.FromClient) -> None:
        self.socket.sendall(b"".join(map(frames.encode, sent)))

    def receive(self) -> frames.Response | None:
        """Return the next response, or None at the end of the connection."""
        while not isinstance(frame := self._parser.take(), frames.Response):
            if frame is None:
                if not (data := self.socket.recv(65536)):
                    return None
                self._parser.feed(data)
        return frame


async def _abort_closing_connections() -> None:
    """A server that has closed a TLS connection waits for the client's end, but the event loop is about to stop."""
    for transport in list(asyncio.get_running_loop()._transports.values()):
        if getattr(transport.get_protocol(), "is_closing", bool)():
            transport.abort()
    await asyncio.sleep(0)


@contextlib.contextmanager
def running(folder: pathlib.Path, *, built_in: bool = False, group: bool = False) -> Iterator[System]:
    with anyio.from_thread.start_blocking_portal() as portal, contextlib.ExitStack() as stack:
        system = System(portal, folder)
        stack.callback(portal.call, _abort_closing_connections)
        if built_in or group:
            store = system.use_group() if group else system.use_built_in_store()
            stack.enter_context(portal.wrap_async_context_manager(store))
        with portal.wrap_async_context_manager(system.run()), system.cleanups:
            yield system
