"""The setup for `bench api`: a coordinator with a large system, its HTTP server, and simulated acks from all
servers.

The store is in memory. `bench store` measures the cost of fsync.
"""

import contextlib
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

import aiohttp
import anyio
import msgspec

from bench import memory_store
from coordinator.api.http import server
from coordinator.mic import service, startup
from coordinator.request import context
from coordinator.state import bootstrap, high_water_mark
from tiercast.api import base
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.host import metrics, role_types
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import authority, tokens

CLOCK, RANDOM = clock.SystemClock(), clock.SystemRandom()
C1 = names.ServerName("c1")
FIRST = names.ServerId("id-c1")
CLUSTER = names.ClusterId("bench")
LINK = names.LinkId(1)


def document(sites: int, servers: int, *, note: str = "") -> model.Document:
    """Return a valid document with `servers` servers on `sites` sites. Each server runs one program, and c1 is on
    the first site.
    """
    plain: dict[str, Any] = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}},
        "templates": {"service": {"type": "process",
        "params": {"command": ["/bin/sleep", "1000"], "environment": {"NOTE": note}}}},
        "sites": {}, "servers": {}, "roles": {}, "structure": {},
    }  # fmt: skip
    for number in range(servers):
        site = f"s{number % sites}"
        name = C1 if number == 0 else f"n{number}"
        plain["servers"][name] = {"interfaces": {"lan": f"10.{number // 65536}.{number // 256 % 256}.{number % 256}"}}
        plain["roles"][f"web-{name}"] = {"like": "service"}
        placed = [f"web-{name}"]
        if site not in plain["sites"]:
            kind = "communication" if number else "master_communication"
            plain["sites"][site] = {"type": kind, **({"domains": ["acme"]} if not number else {})}
            plain["roles"][f"ic-{site}"] = {"type": "ic"}
            placed.append(f"ic-{site}")
        if not number:
            plain["roles"] |= {"mic1": {"type": "mic"}, "dc1": {"type": "dc"}, "ws1": {"type": "ws"}}
            placed += ["mic1", "dc1", "ws1"]
        plain["structure"].setdefault(site, {})[name] = placed
    return msgspec.convert(plain, model.Document)


class Disk:
    """A fake disk that keeps its files in memory."""

    def __init__(self) -> None:
        self._files: dict[str, bytes] = {}

    def read(self, name: str) -> bytes | None:
        return self._files.get(name)

    def write(self, name: str, data: bytes) -> None:
        self._files[name] = data

    def remove(self, name: str) -> None:
        self._files.pop(name, None)

    def names(self, prefix: str = "") -> list[str]:
        return sorted(name for name in self._files if name.startswith(prefix))


class Link:
    """Connects the HTTP server to the coordinator without a socket, and counts the requests."""

    may_wait = 512

    def __init__(self, served: service.Mic) -> None:
        self._served = served
        self.requests = 0

    async def ask(self, verb: str, data: bytes) -> tuple[str, bytes]:
        self.requests += 1
        return await self._served.handle_request(verb, messages.ChildKind.WS, data)


class Stand:
    """A coordinator together with its simulated servers."""

    def __init__(self, served: service.Mic, token: str, link: Link) -> None:
        self.served = served
        self.token = token
        self.link = link
        self._epochs = 0
        self._ready = True
        self._next = 0

    def everyone(self, *, linked: bool) -> None:
        """Simulate a site relay reporting all servers as connected and ready or, if `linked` is false, as
        disconnected.
        """
        tracker, content = self.served.ctx.master.convergence, self.served.ctx.state.content
        self._epochs += 1
        epoch = names.Epoch(1, self._epochs)
        ack = messages.AckState(content.version, content.digest, messages.Level.READY, messages.Outcome.OK, epoch)
        self._ready = linked
        rows = [messages.Row(server_id, linked, ack) for server_id in tracker.targets]
        tracker.record_rows(LINK, True, rows, CLOCK.monotonic())
        self.served.ctx.notifier.notify()

    def one_changes(self) -> None:
        """Simulate a report from one server that switches its state between applied and ready."""
        tracker, content = self.served.ctx.master.convergence, self.served.ctx.state.content
        self._epochs += 1
        self._ready = not self._ready
        level = messages.Level.READY if self._ready else messages.Level.APPLIED
        ack = messages.AckState(
            content.version, content.digest, level, messages.Outcome.OK, names.Epoch(1, self._epochs)
        )
        tracker.row(LINK, messages.Row(next(iter(tracker.targets)), True, ack), CLOCK.monotonic())
        self.served.ctx.notifier.notify()

    def some_change(self, count: int) -> None:
        """Simulate reports from `count` servers, each of which switches between the states applied and ready.
        Successive calls cycle through all servers.
        """
        tracker, content = self.served.ctx.master.convergence, self.served.ctx.state.content
        servers = tuple(tracker.targets)
        self._epochs += 1
        epoch = names.Epoch(1, self._epochs)
        rows = []
        for at in range(self._next, self._next + count):
            level = messages.Level.APPLIED if at // len(servers) % 2 == 0 else messages.Level.READY
            ack = messages.AckState(content.version, content.digest, level, messages.Outcome.OK, epoch)
            rows.append(messages.Row(servers[at % len(servers)], True, ack))
        self._next += count
        tracker.record_rows(LINK, False, rows, CLOCK.monotonic())
        self.served.ctx.notifier.notify()

    async def ask(self, verb: base.Verb, request: msgspec.Struct) -> bytes:
        """Send a request to the coordinator as a web role does. Raises `AssertionError` if the coordinator
        rejects it.
        """
        call = base.Call(self.token, "127.0.0.1", "", msgspec.json.encode(request))
        code, data = await self.served.handle_request(verb, messages.ChildKind.WS, msgspec.msgpack.encode(call))
        assert code == "", data
        return data


def _discard(outputs: Iterable[object]) -> None:
    """Discard the coordinator's outgoing messages, because the benchmark has no real servers to send them to."""
    for _ in outputs:
        pass


@contextlib.asynccontextmanager
async def running_mic(active: model.Document) -> AsyncIterator[Stand]:
    """Start a coordinator that has this document as its active revision."""
    issuer = authority.create_authority(CLUSTER, CLOCK.wall())
    token = tokens.new_token(RANDOM)
    first = bootstrap.create_signed_seed(issuer, bootstrap.FirstServer(FIRST, C1), active, token, CLOCK.wall())
    deps = context.Dependencies(CLUSTER, FIRST, C1, issuer, role_types.load, CLOCK, RANDOM, is_quick=True)
    remembered = startup.LocalState(high_water_mark.HighWater(Disk()), first, None)
    opened = await startup.open_mic(deps, memory_store.MemoryStore(CLOCK), remembered)
    opened.attach(_discard)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(opened.run)
        try:
            yield Stand(opened, token.text, Link(opened))
        finally:
            tasks.cancel_scope.cancel()


@contextlib.asynccontextmanager
async def serving(stand: Stand) -> AsyncIterator[Callable[[], aiohttp.ClientSession]]:
    """Run the HTTP server without TLS, and yield a factory for clients that have the administrator's token."""
    app = server.application(stand.link, CLOCK, RANDOM, metrics.Metrics())
    runner = await server.serve(app, "127.0.0.1", 0, None)
    url = f"http://127.0.0.1:{runner.addresses[0][1]}"
    headers = {"Authorization": f"Bearer {stand.token}"}

    def client() -> aiohttp.ClientSession:
        timeout = aiohttp.ClientTimeout(total=None)
        return aiohttp.ClientSession(url, headers=headers, timeout=timeout, connector=aiohttp.TCPConnector(limit=0))

    try:
        yield client
    finally:
        await runner.cleanup()
