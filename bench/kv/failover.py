"""Measures for how long writes stop when the leader of three coordinators, or of three etcd members, fails.

The client has a connection to every member and starts a put on each of them every `EVERY_S`. During the same faults,
one default Python client writes to the coordinators, one put after another. Both systems run with their default
timeouts. Before the faults, many writers overload the healthy cluster, which must not cause a failover.
Finally, the leader's disk becomes slow, and one client counts its puts.
"""

import asyncio
import contextlib
import itertools
import os
import pathlib
import shutil
import signal
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import Protocol

import tiercast
from bench import measures, showing, slow_disk
from bench.demo import addresses, cleanup, cluster, observe
from bench.kv import etcd_client, load, systems
from bench.store import etcd, ours
from tiercast.common import limits
from tiercast.connection import contexts
from tiercast_core.host import procfs

EVERY_S = 0.05
PUT_S = 0.5  # the timeout of each put
PAUSE_S = 3.0
STEADY_S = 2.0  # all members must accept writes for this long before and after a fault
LIMIT_S = 90.0
OVERLOAD_S = 10.0  # for each round
OVERLOAD_WRITERS = 64  # at each member
SLOW_SYNC_S = 0.5
SLOW_DISK_S = 60.0
PYTHON_CLIENT = "tiercast Python client"
TABLE = "ip tiercast-bench"
KEY = b"bench/failover"
PLACES = {f"c{number}": addresses.ServerAddress(f"c{number}", "central", f"127.0.71.{number}") for number in (1, 2, 3)}
DOCUMENT = f"""
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master_communication, domains: [acme]}}}}
servers:
  c1: {{interfaces: {{lan: "{PLACES["c1"].address}"}}}}
  c2: {{interfaces: {{lan: "{PLACES["c2"].address}"}}}}
  c3: {{interfaces: {{lan: "{PLACES["c3"].address}"}}}}
roles:
  mic1: {{type: mic, order: 1, params: {{etcd_port: {systems.ETCD_PORT}}}}}
  mic2: {{type: mic, order: 2, params: {{etcd_port: {systems.ETCD_PORT}}}}}
  mic3: {{type: mic, order: 3, params: {{etcd_port: {systems.ETCD_PORT}}}}}
  ic1: {{type: ic, order: 1}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  ws2: {{type: ws, order: 2}}
  ws3: {{type: ws, order: 3}}
structure: {{central: {{c1: [mic1, ic1, dc1, ws1], c2: [mic2, ws2], c3: [mic3, ws3]}}}}
"""


class Cluster(Protocol):
    """A three-member cluster whose leader the benchmark can kill. The keys of `endpoints` are the members' names."""

    name: str
    endpoints: Mapping[str, etcd_client.Endpoint]

    def pids(self, member: str) -> list[int]:
        """Return the ids of all processes that would stop if the member's machine failed."""
        ...

    async def restart(self, member: str) -> None:
        """Kill any remaining processes of a member, and start the member again."""
        ...

    def match_packets(self, member: str) -> str:
        """Return the nftables expression for the packets to a member."""
        ...

    def create_python_client(self) -> tiercast.Client | None: ...


class Coordinators:
    """Three servers that each run a coordinator."""

    name = systems.LISTENER

    def __init__(self, world: cluster.World) -> None:
        self._world = world
        self.endpoints: Mapping[str, etcd_client.Endpoint] = {
            name: systems.etcd_port(world, place) for name, place in PLACES.items()
        }

    def pids(self, member: str) -> list[int]:
        return cleanup.lasting_pids(self._world.directory(member))

    async def restart(self, member: str) -> None:
        await asyncio.to_thread(self._world.cut_power, [member])
        self._world.start(member)

    def match_packets(self, member: str) -> str:
        return f"ip daddr {PLACES[member].address}"

    def create_python_client(self) -> tiercast.Client:
        known = contexts.read(self._world.context_file)
        context, ca = known.contexts[known.current], self._world.directory("c1") / "identity" / "ca.pem"
        return tiercast.Client(servers=context.servers, ca=str(ca), token=context.token)


@contextlib.asynccontextmanager
async def coordinators() -> AsyncIterator[Cluster]:
    """Start a system with three coordinators. Raises `UnseenError` if the system does not start."""
    with cluster.World(PLACES) as world:
        await asyncio.to_thread(start_three_coordinators, world)
        yield Coordinators(world)


def start_three_coordinators(world: cluster.World) -> None:
    systems.begin(world)
    for name in ("c2", "c3"):
        token = world.run("token", "create", "--server", name, "-o", "name").last
        at = f"{systems.C1.address}:{limits.PORT_MIC}"
        systems.succeed(world, "server", "join", token, "--at", at, "--dir", str(world.directory(name)))
        world.start(name)
    document = world.root / "three.yaml"
    document.write_text(DOCUMENT, encoding="utf-8")
    deadline = time.monotonic() + LIMIT_S
    while (applied := world.run("apply", str(document), "--yes", "--timeout", f"{LIMIT_S:.0f}s")).code:
        if time.monotonic() > deadline:  # until then, the new servers may still be connecting
            raise observe.UnseenError(f"the three coordinators did not start: {applied.stderr.strip()[-500:]}")


class EtcdMembers:
    """Three members of Debian's etcd."""

    name = "etcd"

    def __init__(self, base: pathlib.Path) -> None:
        ports = {f"e{number}": (ours.free_port(), ours.free_port()) for number in range(len(PLACES))}
        self._arguments = dict(zip(ports, etcd.arguments(base, ports), strict=True))
        self._ports = ports
        self._processes: dict[str, asyncio.subprocess.Process] = {}
        self.endpoints: Mapping[str, etcd_client.Endpoint] = {
            name: etcd_client.Endpoint(f"{ours.HOST}:{port}") for name, (port, _peer) in ports.items()
        }

    def pids(self, member: str) -> list[int]:
        return [self._processes[member].pid]

    async def restart(self, member: str) -> None:
        await self.kill(member)
        self._processes[member] = await asyncio.create_subprocess_exec(
            *self._arguments[member], stderr=asyncio.subprocess.DEVNULL
        )

    def match_packets(self, member: str) -> str:
        return f"ip daddr {ours.HOST} tcp dport {{ {', '.join(map(str, self._ports[member]))} }}"

    def create_python_client(self) -> None:
        return None

    async def kill(self, member: str) -> None:
        """Kill a member if it is running."""
        if (process := self._processes.pop(member, None)) is not None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()


@contextlib.asynccontextmanager
async def etcd_members() -> AsyncIterator[Cluster]:
    """Start an etcd cluster with three members."""
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-") as base:
        members = EtcdMembers(pathlib.Path(base))
        async with contextlib.AsyncExitStack() as running:
            for name in members.endpoints:
                running.push_async_callback(members.kill, name)
                await members.restart(name)
            yield members


async def measure(members: Cluster, rounds: int) -> list[measures.Measure]:
    """Measure how long writes stop when the leader fails. The leader is killed, frozen and unplugged `rounds` times
    each, and paused briefly once. Raises `UnseenError` if the cluster does not recover.
    """
    figures = await _overload(members, rounds * OVERLOAD_S)
    for fault, count in (
        ("killed", rounds),
        ("frozen", rounds),
        ("unplugged", rounds),
        (f"paused for {PAUSE_S:g} s", 1),
    ):
        if fault == "unplugged" and not (shutil.which("nft") and _run_nft(f"add table {TABLE}; delete table {TABLE}")):
            showing.message("an unplugged leader is not measured, because that needs root and nftables\n")
            continue
        try:
            outages = [await _outage(members, fault) for _ in range(count)]
        except TimeoutError:
            raise observe.UnseenError(f"{members.name} did not recover within {LIMIT_S:g} s") from None
        for client in outages[0][0]:
            case, foreign = f"{client}, 3 members, leader {fault}", max(load for _, load in outages)
            durations_s = [by_client[client] for by_client, _ in outages]
            values = {"writes_stopped_s": statistics.median(durations_s)}
            values |= {"writes_stopped_max_s": max(durations_s)} if count > 1 else {}
            figures += [
                measures.Measure(bench="kv", case=case, figure=name, value=round(value, 3), foreign=foreign)
                for name, value in values.items()
            ]
    return figures + await _slow_leader(members)


async def _slow_leader(members: Cluster) -> list[measures.Measure]:
    """Delay each sync of the leader, and count the puts that one client of another member completes meanwhile."""
    if os.geteuid() or not slow_disk.is_available():
        showing.message("a leader with a slow disk is not measured, because that needs root and strace\n")
        return []
    async with contextlib.AsyncExitStack() as stack:
        clients = {
            name: await stack.enter_async_context(etcd_client.connected(endpoint))
            for name, endpoint in members.endpoints.items()
        }
        try:
            async with asyncio.timeout(LIMIT_S):
                await _until_steady(list(clients.values()))
        except TimeoutError:
            raise observe.UnseenError(f"{members.name} did not recover within {LIMIT_S:g} s") from None
        address = await next(iter(clients.values())).leader()
        leader = next(name for name, endpoint in members.endpoints.items() if endpoint.address == address)
        client, puts = next(client for name, client in clients.items() if name != leader), 0
        used = load.Used([pid for name in members.endpoints for pid in members.pids(name)])
        with slow_disk.delayed_syncs(members.pids(leader), SLOW_SYNC_S), contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SLOW_DISK_S):
                while True:
                    await client.put(KEY, load.VALUE)
                    puts += 1
        case = f"{members.name}, 3 members, leader with syncs of {SLOW_SYNC_S:g} s"
        return [measures.Measure(bench="kv", case=case, figure="puts_in_a_minute", value=puts, foreign=used.foreign())]


async def _overload(members: Cluster, seconds: float) -> list[measures.Measure]:
    """Write as fast as possible. Count the failovers, and measure the Python client's longest wait for a put."""
    async with contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(etcd_client.connected(endpoint)) for endpoint in members.endpoints.values()
        ]
        await _until_steady(clients)
        terms, times = {await clients[0].term()}, [time.monotonic()]
        is_over = threading.Event()
        stack.callback(is_over.set)

        async def write(client: etcd_client.Client) -> None:
            while not is_over.is_set():
                await client.put(KEY, load.VALUE)

        async with asyncio.TaskGroup() as tasks:
            for client in clients * OVERLOAD_WRITERS:
                tasks.create_task(write(client))
            if (program := members.create_python_client()) is not None:
                stack.callback(program.close)
                tasks.create_task(asyncio.to_thread(_keep_putting, program, times, is_over))
            try:
                while time.monotonic() - times[0] < seconds:
                    await asyncio.sleep(PUT_S)
                    terms.add(await clients[0].term())
            finally:
                is_over.set()
    values: dict[tuple[str, str], float] = {(members.name, "failovers"): len(terms) - 1}
    if program is not None:
        values[PYTHON_CLIENT, "longest_put_s"] = round(longest_gap_s(times), 3)
    return [
        measures.Measure(bench="kv", case=f"{client}, 3 members, overloaded", figure=name, value=value)
        for (client, name), value in values.items()
    ]


async def _outage(members: Cluster, fault: str) -> tuple[dict[str, float], float]:
    """Inject one fault into the leader. Return each client's longest time without an acknowledged write, and the share
    of the CPU that unrelated programs used.
    """
    async with asyncio.timeout(LIMIT_S), contextlib.AsyncExitStack() as stack:
        clients = [
            await stack.enter_async_context(etcd_client.connected(endpoint)) for endpoint in members.endpoints.values()
        ]
        await _until_steady(clients)
        acknowledged = {members.name: [time.monotonic()]}
        writers = [asyncio.create_task(_keep_writing(clients, acknowledged[members.name]))]
        if (program := members.create_python_client()) is not None:
            stack.callback(program.close)
            stack.callback((is_over := threading.Event()).set)
            times = acknowledged[PYTHON_CLIENT] = [time.monotonic()]
            writers.append(asyncio.create_task(asyncio.to_thread(_keep_putting, program, times, is_over)))
        stack.push_async_callback(asyncio.wait, writers[:1])
        stack.callback(writers[0].cancel)
        await _until_all_write(acknowledged, writers)
        address = await clients[0].leader()
        leader = next(name for name, endpoint in members.endpoints.items() if endpoint.address == address)
        pids = members.pids(leader)
        used = load.Used([pid for name in members.endpoints if name != leader for pid in members.pids(name)])
        for times in acknowledged.values():
            del times[:-1]
        if fault == "unplugged":
            stack.enter_context(_drop_packets(members.match_packets(leader)))
        if fault == "killed":
            _signal(pids, signal.SIGKILL)
        else:
            await _freeze(pids)
        if is_pause := fault.startswith("paused"):
            await asyncio.sleep(PAUSE_S)
            _signal(pids, signal.SIGCONT)
        await _until_all_write(acknowledged, writers)
        result = {client: longest_gap_s(times) for client, times in acknowledged.items()}, used.foreign()
    if not is_pause:
        await members.restart(leader)
    return result


async def _until_all_write(acknowledged: Mapping[str, Sequence[float]], writers: list[asyncio.Task[None]]) -> None:
    """Wait until every client writes steadily. Raises the error of a call that has failed."""
    since = time.monotonic()
    while not all(is_steady(times, since) for times in acknowledged.values()):
        for failed in (await asyncio.wait(writers, timeout=EVERY_S))[0]:
            failed.result()


def _keep_putting(client: tiercast.Client, acknowledged: list[float], is_over: threading.Event) -> None:
    while not is_over.wait(EVERY_S):
        client.put(KEY.decode(), "")
        acknowledged.append(time.monotonic())


@contextlib.contextmanager
def _drop_packets(match: str) -> Iterator[None]:
    """Make a frozen member's kernel fall silent too."""
    if not _run_nft(f"table {TABLE} {{ chain drops {{ type filter hook input priority 0; {match} drop; }}; }}"):
        raise observe.UnseenError("nftables has rejected the rule that unplugs the leader")
    try:
        yield
    finally:
        _run_nft(f"delete table {TABLE}")


def _run_nft(commands: str) -> bool:
    return not subprocess.run(["nft", commands], capture_output=True, check=False).returncode


def longest_gap_s(times: Sequence[float]) -> float:
    """Return the longest gap between consecutive timestamps, in seconds."""
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def is_steady(acknowledged: Sequence[float], since: float) -> bool:
    """Return whether writes have succeeded without interruption for the last `STEADY_S` seconds. That whole period
    must lie after the time `since`. `acknowledged` holds the times of the successful writes.
    """
    start = acknowledged[-1] - STEADY_S
    recent = [moment for moment in acknowledged if moment >= start]
    return start >= since and longest_gap_s([start, *recent]) < PUT_S


async def _until_steady(clients: Sequence[etcd_client.Client]) -> None:
    since = time.monotonic()
    while time.monotonic() - since < STEADY_S:
        if not all([await client.try_put(KEY, STEADY_S) for client in clients]):
            since = time.monotonic()
        await asyncio.sleep(EVERY_S)


async def _keep_writing(clients: Sequence[etcd_client.Client], acknowledged: list[float]) -> None:
    async def write(client: etcd_client.Client) -> None:
        if await client.try_put(KEY, PUT_S):
            acknowledged.append(time.monotonic())

    async with asyncio.TaskGroup() as tasks:
        while True:
            for client in clients:
                tasks.create_task(write(client))
            await asyncio.sleep(EVERY_S)


async def _freeze(pids: Sequence[int]) -> None:
    """Suspend these processes with SIGSTOP, and wait until the signal has taken effect."""
    _signal(pids, signal.SIGSTOP)
    while any(stat is not None and stat.state in {"R", "S"} for stat in map(procfs.stat, pids)):  # noqa: ASYNC110 the kernel sends no event
        await asyncio.sleep(EVERY_S)


def _signal(pids: Sequence[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)
