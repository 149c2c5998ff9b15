"""Measures how quickly a change to one key reaches many watchers. The module provides the measurement for all
systems, and runs it against etcd and NATS.
"""

import asyncio
import os
import pathlib
import socket
import ssl
import statistics
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence

from bench import measures
from bench.kv import load
from bench.peers import client_group, etcd_clients, nats_clients
from bench.store import etcd
from tiercast_core.hop import tls_transport

PAUSE_S = 0.05  # between two changes, so that each is measured alone
WARM_UP = 8  # changes, during which the servers that started before their relay move to it
IDLE_S = 5.0  # one interval of the periodic confirmations
_KEY = b"flag"

Put = Callable[[bytes], Awaitable[object]]


class Arrivals:
    """Counts the watchers that have received the expected value."""

    def __init__(self, watchers: int) -> None:
        self._watchers = watchers
        self._value = b""
        self._count = 0
        self._last: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    def note(self, value: bytes) -> None:
        if value == self._value:
            self._count += 1
            if self._count == self._watchers:
                self._last.set_result(time.monotonic())

    async def time(self, put: Put) -> float:
        """Make a change, and return the seconds until the last watcher has it."""
        began = time.monotonic()
        self._value, self._count = repr(began).encode(), 0
        self._last = asyncio.get_running_loop().create_future()
        await put(self._value)
        return await asyncio.wait_for(self._last, load.SEEN_S) - began


def cpu_s(pids: Sequence[int]) -> float:
    """Return the CPU time of processes from their CPU clocks, which are finer than the ticks in /proc."""
    return sum(time.clock_gettime((~pid << 3) | 2) for pid in pids)  # the id that clock_getcpuclockid(3) returns


def figures(case: str, values: Mapping[str, float], used: load.Used) -> list[measures.Measure]:
    foreign = used.foreign()
    return [
        measures.Measure(bench="kv", case=case, figure=name, value=round(value, 4), foreign=foreign)
        for name, value in values.items()
    ]


async def measure(
    case: str, put: Put, arrivals: Arrivals, pids: Mapping[str, Sequence[int]], changes: int
) -> list[measures.Measure]:
    """Change a key repeatedly. Return the median time until the last watcher has the new value, and the CPU time
    per change for each group of processes in `pids`.

    Idle CPU use is subtracted, because a slow run would otherwise look more expensive. The CPU time of this process
    is reported as the group `watchers`. This process runs the simulated servers and the writer.
    """
    for _ in range(WARM_UP):
        await arrivals.time(put)
        await asyncio.sleep(PAUSE_S)
    used, times = load.Used(list({pid for group in pids.values() for pid in group})), []
    pids = {**pids, "watchers": [os.getpid()]}

    async def change() -> None:
        for _ in range(changes):
            times.append(await arrivals.time(put))
            await asyncio.sleep(PAUSE_S)

    busy, busy_s = await _usage(pids, change())
    idle, idle_s = await _usage(pids, asyncio.sleep(IDLE_S))
    costs = {
        f"{name}_cpu_ms_per_change": max(0.0, busy[name] - idle[name] * busy_s / idle_s) * 1000 / changes
        for name in pids
    }
    return figures(case, {"last_watcher_ms": statistics.median(times) * 1000, **costs}, used)


async def _usage(pids: Mapping[str, Sequence[int]], work: Awaitable[None]) -> tuple[dict[str, float], float]:
    """Await `work`, and return the CPU seconds that each group of processes used and the elapsed seconds."""
    before, began = {name: cpu_s(group) for name, group in pids.items()}, time.monotonic()
    await work
    return {name: cpu_s(group) - before[name] for name, group in pids.items()}, time.monotonic() - began


class _EtcdWatcher(etcd_clients.Watching):
    def __init__(self, arrivals: Arrivals) -> None:
        super().__init__(_KEY)
        self._arrivals = arrivals

    def changed(self, value: memoryview) -> None:
        self._arrivals.note(bytes(value))


class _NatsWatcher(nats_clients.Connection):
    def __init__(self, arrivals: Arrivals) -> None:
        super().__init__()
        self._arrivals = arrivals

    def changed(self, value: bytes) -> None:
        self._arrivals.note(value)


class _EtcdWithTls(etcd.Etcd):
    """A single-member etcd cluster that also serves clients over TLS, on a second port."""

    def __init__(self, directory: pathlib.Path) -> None:
        super().__init__(directory, 1)
        self.tls_port = client_group.free_port()
        urls = f"http://{client_group.HOST}:{self.port},https://{client_group.HOST}:{self.tls_port}"
        self._argv = [(*argv, "--listen-client-urls", urls, "--auto-tls") for argv in self._argv]


async def _connect_with_tls(watchers: Sequence[_EtcdWatcher], port: int) -> None:
    """Connect through the TLS layer that the simulated servers of Tiercast use."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = (
        False,
        ssl.CERT_NONE,
    )  # etcd has just made up its certificate
    context.set_alpn_protocols(["h2"])
    for watcher in watchers:
        plain = socket.create_connection((client_group.HOST, port))
        plain.setblocking(False)
        await tls_transport.start(plain, context, watcher, server_side=False)


async def of_etcd(
    directory: pathlib.Path, servers: int, changes: int, *, with_tls: bool = False
) -> list[measures.Measure]:
    member, arrivals = _EtcdWithTls(directory), Arrivals(servers)
    try:
        await member.start()
        watchers = [_EtcdWatcher(arrivals) for _ in range(servers)]
        if with_tls:
            await _connect_with_tls(watchers, member.tls_port)
        else:
            await client_group.connect_all(list(watchers), [member.port] * servers)
        for watcher in watchers:
            await watcher.watching.wait()
        case = f"etcd{' with TLS' if with_tls else ''}, one key to {servers} servers"
        return await measure(case, lambda value: member.put(_KEY, value), arrivals, {"server": member.pids}, changes)
    finally:
        await member.close()


async def of_nats(directory: pathlib.Path, servers: int, changes: int) -> list[measures.Measure]:
    port, arrivals = client_group.free_port(), Arrivals(servers)
    argv = (
        "nats-server",
        "-a",
        client_group.HOST,
        "-p",
        str(port),
        "-js",
        "-sd",
        str(directory / "jetstream"),
    )
    server = await asyncio.create_subprocess_exec(*argv, stderr=asyncio.subprocess.DEVNULL)
    try:
        writer = await client_group.reached(nats_clients.Connection, port)
        await writer.create_bucket()
        watchers = [_NatsWatcher(arrivals) for _ in range(servers)]
        await client_group.connect_all(list(watchers), [port] * servers)
        for watcher in watchers:
            await watcher.watch(nats_clients.CONFIG)

        async def put(value: bytes) -> None:
            writer.put(nats_clients.CONFIG, value)

        return await measure(f"nats, one key to {servers} servers", put, arrivals, {"server": [server.pid]}, changes)
    finally:
        server.kill()
        await server.wait()
