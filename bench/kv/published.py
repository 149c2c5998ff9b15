"""Measures how published keys reach servers, with a real coordinator and one real server and site relay per site.

All other servers are simulated by minimal clients in this process, like the clients of the compared systems. The
simulated servers use mutual TLS and store nothing. In one scenario, each simulated server also verifies every
update. Local watchers connect to the real servers.
"""

import asyncio
import contextlib
import functools
import itertools
import os
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from typing import Any

import msgspec

import tiercast
from bench import measures
from bench.demo import addresses, cleanup, cluster, observe
from bench.kv import fan_out, load, systems
from tiercast import aio
from tiercast.common import clock, limits
from tiercast.connection import contexts
from tiercast_core import names
from tiercast_core.hop import credentials
from tiercast_core.hop.keys import connection
from tiercast_core.host import disk
from tiercast_core.propagation.keys import messages, receiver
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, signing

KEY = "flag"
BURST_PER_S = 300
BURST_S = 10.0
WRITERS = 64
CONNECTING = 32  # at a time

Watcher = Callable[[asyncio.Event], Coroutine[Any, Any, None]]
"""A coroutine function that watches a key until it is cancelled. It sets the given event once it is connected."""


def _document(relays: Sequence[addresses.ServerAddress]) -> bytes:
    branch = {"type": "communication", "domains": ["branch"], "roles": {"ic": {"type": "ic", "order": 1}}}
    sites = {relay.site: {"like": "branch", "servers": {"a": relay.address}} for relay in relays}
    return msgspec.json.encode(
        {
            "schema": "tiercast/2",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
            "keys": {"publish": [systems.PREFIX + KEY, systems.PREFIX + "{site}/"]},
            "site_templates": {"branch": {**branch, "structure": {"a": ["ic"]}}},
            "sites": {"central": {"type": "master", "domains": ["acme"]}, **sites},
            "servers": {"c1": {"interfaces": {"lan": systems.C1.address}}},
            "roles": {f"{kind}1": {"type": kind, "order": 1} for kind in ("mic", "dc", "ws", "ic")},
            "structure": {"central": {"c1": ["mic1", "dc1", "ws1", "ic1"]}},
        }
    )


def _begin(world: cluster.World, relays: Sequence[addresses.ServerAddress]) -> None:
    systems.begin(world)
    for relay in relays:
        identity = world.root / f"{relay.name}.identity"
        systems.succeed(world, "server", "enroll", relay.name, "-o", str(identity))
        world.start(relay.name, identity)
    document = world.root / "published.json"
    document.write_bytes(_document(relays))
    systems.succeed(world, "apply", str(document), "--yes", "--wait", "all", "--timeout", "100s")


@contextlib.asynccontextmanager
async def watching(watchers: Sequence[Watcher]) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        tasks = []
        for start in range(0, len(watchers), CONNECTING):
            batch = [(watcher, asyncio.Event()) for watcher in watchers[start : start + CONNECTING]]
            tasks += [group.create_task(watcher(connected)) for watcher, connected in batch]
            for _, connected in batch:
                await asyncio.wait_for(connected.wait(), load.SEEN_S)
        yield
        for task in tasks:
            task.cancel()


class SimulatedServers:
    """Runs minimal clients for published keys, with identities from the authority of the benchmark's own system."""

    def __init__(self, world: cluster.World) -> None:
        self._authority = authority.Authority.load(disk.DirectoryDisk(world.directory("c1")))
        signer = self._authority.signer()
        self.keyring = signing.Keyring(signer.cluster, signing.TrustBody(1, 1, (signer.unendorsed_key(),), ()))

    async def run(
        self,
        name: str,
        site: str,
        parent: tuple[str, int],
        on_update: Callable[[messages.Update], None],
        connected: asyncio.Event,
    ) -> None:
        """Follow the keys of a site until cancelled."""
        identity = authority.create_identity(self._authority, names.ServerId(name), time.time())
        member = objects.Admission(
            1, 1, identity.server_id, key_digest="", name=names.ServerName(name), site=names.SiteName(site),
            state=objects.AdmissionState.PLACED, parents=(),
        )  # fmt: skip
        signed = self._authority.signer().sign(objects.Kind.ADMISSION, objects.encode(member))
        ack = msgspec.msgpack.encode(messages.Ack((0, 0)))

        def take(message: bytes) -> None:
            on_update(update := messages.UPDATE.decode(message))
            if update.wants_ack:
                line.send(ack)
                connected.set()

        line = connection.Connection(take)
        await line.dial(parent, credentials.Credentials(identity, clock.SystemClock()))
        try:
            line.send(msgspec.msgpack.encode(messages.Hello(signed, False, messages.NOWHERE, {})))
            await asyncio.Event().wait()
        finally:
            line.transport.abort()


class _Tree:
    """A running coordinator with its site relays, on which the benchmarks of published keys are run."""

    def __init__(self, world: cluster.World, relays: Sequence[addresses.ServerAddress], http: systems.Http) -> None:
        self._world, self._relays, self._http = world, relays, http
        self._servers = SimulatedServers(world)
        self._on_value: Callable[[bytes], None] = lambda _value: None
        self._pids = {
            "coordinator": [observe.holder((systems.C1.address, limits.PORT_MIC)).pid],
            "head_office": http.pids(),
            "sites": [pid for relay in relays for pid in cleanup.lasting_pids(world.directory(relay.name))],
        }

    async def _server(self, number: int, verifies: bool, connected: asyncio.Event) -> None:
        relay, verifier = self._relays[number % len(self._relays)], receiver.Receiver(None)
        keyring, site = self._servers.keyring, names.SiteName(relay.site)

        def take(update: messages.Update) -> None:
            if verifies:
                verifier.current = verifier.apply_update(update, keyring, site, 0.0) or verifier.current
            for patch in update.patches:
                for entry in patch.puts:
                    self._on_value(entry.value)

        await self._servers.run(f"bench{number}", site, (relay.address, limits.PORT_IC), take, connected)

    async def _program(self, number: int, key: str, connected: asyncio.Event) -> None:
        local = aio.Local(self._world.directory(self._relays[number % len(self._relays)].name))
        async for changes in local.watch(systems.PREFIX + key):
            connected.set()
            for event in changes.events:
                self._on_value(event.item.data)

    async def _measure(self, case: str, key: str, watchers: int, changes: int) -> list[measures.Measure]:
        arrivals = fan_out.Arrivals(watchers)
        self._on_value = arrivals.note
        put = functools.partial(self._http.put, key)
        return await fan_out.measure(f"tiercast, {case}", put, arrivals, self._pids, changes)

    async def servers(self, count: int, changes: int) -> list[measures.Measure]:
        async with watching([functools.partial(self._server, number, False) for number in range(count)]):
            case = f"one key to {count} servers on {len(self._relays)} sites"
            return [*await self._measure(case, KEY, count, changes), *await self._burst(f"{count} servers")]

    async def verifying_servers(self, count: int, changes: int) -> list[measures.Measure]:
        async with watching([functools.partial(self._server, number, True) for number in range(count)]):
            return await self._measure(f"one key to {count} servers that verify it", KEY, count, changes)

    async def _burst(self, watchers: str) -> list[measures.Measure]:
        """Change one key rapidly for `BURST_S` seconds. Measure the delivery lag and the memory separately for each
        half of that time, to show whether they grow.
        """
        lags: list[float] = []
        await asyncio.gather(*(self._http.put("unpublished", b"") for _ in range(WRITERS)))  # opens the connections
        self._on_value = lambda value: lags.append(time.monotonic() - float(value))
        pids, values = [*self._pids["head_office"], *self._pids["sites"]], {}
        groups = {**self._pids, "watchers": [os.getpid()]}
        cpu_before_s = {name: fan_out.cpu_s(group) for name, group in groups.items()}
        used, began, numbers = load.Used(pids), time.monotonic(), itertools.count()

        async def write(until: float) -> None:
            while time.monotonic() < until:
                await asyncio.sleep(began + next(numbers) / BURST_PER_S - time.monotonic())
                await self._http.put(KEY, repr(time.monotonic()).encode())

        for half, name in enumerate(("first", "second"), 1):
            await asyncio.gather(*(write(began + half * BURST_S / 2) for _ in range(WRITERS)))
            values[f"{name}_half_max_lag_ms"] = max(lags, default=BURST_S / 2) * 1000
            values[f"{name}_half_rss_bytes"] = load.rss_bytes(pids)
            lags.clear()
        took_s = time.monotonic() - began
        values["changes_per_s"] = next(numbers) / took_s
        for name, group in groups.items():
            values[f"{name}_cpu_ms_per_s"] = (fan_out.cpu_s(group) - cpu_before_s[name]) * 1000 / took_s
        return fan_out.figures(f"tiercast, {BURST_PER_S} changes a second to {watchers}", values, used)

    async def burst(self) -> list[measures.Measure]:
        """Measure a burst of rapid changes with only one watcher per site. Few watchers leave this process enough
        CPU time to send the writes.
        """
        count = len(self._relays)
        async with watching([functools.partial(self._program, number, KEY) for number in range(count)]):
            return await self._burst(f"{count} local watchers")

    async def programs(self, count: int, changes: int) -> list[measures.Measure]:
        async with watching([functools.partial(self._program, number, KEY) for number in range(count)]):
            return await self._measure(f"one key to {count} local watchers", KEY, count, changes)

    async def among(self, count: int, changes: int) -> list[measures.Measure]:
        """Publish `count` keys to a site, and then measure how quickly a change to one of the keys reaches a
        watcher at that site.
        """
        known = contexts.read(self._world.context_file)
        context, ca = known.contexts[known.current], self._world.directory("c1") / "identity" / "ca.pem"
        client = aio.Client(tiercast.Client(servers=context.servers, ca=ca, token=context.token))
        site = self._relays[0].site
        puts = [tiercast.Put(f"{systems.PREFIX}{site}/{number}", load.VALUE) for number in range(count - 1)]
        size = limits.KV_TXN_OPERATIONS
        batches = (puts[start : start + size] for start in range(0, len(puts), size))

        async def write() -> None:
            for batch in batches:
                await client.txn(success=batch)

        await asyncio.gather(*(write() for _ in range(4)))
        await client.wait_published(puts[-1].key, 0)  # storing these keys must not count as a cost of the changes
        async with watching([functools.partial(self._program, 0, f"{site}/0")]):
            return await self._measure(f"one of {count} keys", f"{site}/0", 1, changes)


async def measure(servers: int, sites: int, changes: int) -> list[measures.Measure]:
    """Run all benchmarks of published keys. The numbers of local watchers and of keys are scaled with `servers`."""
    relays = [
        addresses.ServerAddress(f"s{number}-a", f"s{number}", f"127.0.72.{number + 1}") for number in range(sites)
    ]
    with cluster.World({"c1": systems.C1, **{relay.name: relay for relay in relays}}) as world:
        await asyncio.to_thread(_begin, world, relays)
        async with systems.Http.connect(world) as http:
            tree = _Tree(world, relays, http)
            results = [*await tree.servers(servers, changes), *await tree.burst()]
            results += await tree.verifying_servers(servers, changes)
            for watchers in (servers, min(10 * servers, sites * limits.LOCAL_WATCHERS)):
                results += await tree.programs(watchers, changes)
            for keys in (100, min(100 * servers, limits.PUBLISHED_KEYS)):
                results += await tree.among(keys, changes)
            return results
