"""Measures the acknowledgements of settings: the time from a write to the last one.

Both systems have real Python clients, with one connection for each program and the same number of processes. They run
one after the other, so that the idle work of one system's programs does not delay the other system.
"""

import asyncio
import contextlib
import shutil
import statistics
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

import tiercast
from bench import measures
from bench.demo import cleanup, cluster, observe
from bench.kv import fan_out, load, settings_program, systems
from bench.peers import client_group, etcd_clients
from bench.propagation import programs
from bench.store import etcd
from tiercast import errors
from tiercast.api import readers
from tiercast.connection import api_client, contexts, key_requests
from tiercast.connection.portable import runtimes

PER_PROCESS = 50  # programs that share one interpreter
STARTING = 2  # processes at a time; a start alternates between the program and the coordinator
WARM_UP = 3  # changes
PAUSE_S = 0.3  # between two changes
_KEYS = {"price": "0", "currency": "EUR", "banner": "Sale", "checkout": "true", "pool_size": "20", "timeout_s": "1.5"}
_PRICE = f"{settings_program.FOLDER}price"
_LIST = api_client.Ask(path=f"{key_requests.KV}/readers?prefix={settings_program.FOLDER}&wait=10s")


class _EtcdAcks(etcd_clients.Watching):
    def __init__(self, count: int) -> None:
        super().__init__(etcd_clients.ACKS, etcd_clients.ACKS_END)
        self._acks = client_group.Acks(count)

    def changed(self, value: memoryview) -> None:
        self._acks.add(int(bytes(value)))

    async def change(self, price: int) -> None:
        self._acks.expect(price)
        self.put(_PRICE.encode(), b"%d" % price)
        await self._acks.all()


class Operator:
    """Changes a setting and waits for the programs, with the requests of `kv apply --wait`."""

    def __init__(self, running: cluster.World, count: int) -> None:
        saved = contexts.read(running.context_file)
        context, authority = saved.contexts[saved.current], running.root / "ca.pem"
        authority.write_text(context.ca, encoding="utf-8")
        self.client = tiercast.Client(servers=context.servers, ca=authority, token=context.token)
        self._count = count

    def wait(self) -> readers.Readers:
        deadline = time.monotonic() + load.SEEN_S
        while True:
            listed = runtimes.run(self.client._api.send(_LIST)).as_(readers.Readers)  # noqa: SLF001 as a command does
            if listed.current == self._count:
                return listed
            if time.monotonic() > deadline:
                raise observe.UnseenError(f"only {listed.current} of {self._count} programs have acknowledged a change")

    async def change(self, price: int) -> None:
        self.client.put(_PRICE, str(price))
        self.wait()


@contextlib.asynccontextmanager
async def _programs(
    running: cluster.World, kind: str, count: int, port: int = 0
) -> AsyncIterator[list[programs.Program]]:
    """Run programs of one kind, and yield their processes."""
    processes = []
    try:
        for first in range(0, count, PER_PROCESS):
            size = min(PER_PROCESS, count - first)
            argv = (sys.executable, "-P", "-m", settings_program.__name__, kind, str(size), str(port))
            environment = {contexts.VARIABLE: str(running.context_file)}
            processes.append(await programs.start(kind, argv, running.root, environment))
            if len(processes) >= STARTING:
                await processes[-STARTING].hear()
        for process in processes[1 - STARTING :]:
            await process.hear()
        yield processes
    finally:
        for process in processes:  # all at once, because the remaining ones would compete with those that exit
            process.stop()
        await asyncio.gather(*(process.end() for process in processes))


async def _time_changes(
    case: str,
    change: Callable[[int], Awaitable[None]],
    servers: Sequence[int],
    processes: Sequence[programs.Program],
    changes: int,
) -> list[measures.Measure]:
    pids = [process.pid for process in processes]
    used, samples = load.Used([*servers, *pids]), []
    for price in range(1, WARM_UP + changes + 1):
        await asyncio.sleep(PAUSE_S)
        before = time.monotonic(), fan_out.cpu_s(servers), fan_out.cpu_s(pids)
        await change(price)
        after = time.monotonic(), fan_out.cpu_s(servers), fan_out.cpu_s(pids)
        samples.append([1000 * (end - start) for start, end in zip(before, after, strict=True)])
    names = ("last_ack_ms", "server_cpu_ms_per_change", "programs_cpu_ms_per_change")
    medians = map(statistics.median, zip(*samples[WARM_UP:], strict=True))
    return fan_out.figures(case, dict(zip(names, medians, strict=True)), used)


async def measure_change(count: int, changes: int) -> list[measures.Measure]:
    """Return the median time from a write to the last acknowledgement for each client, and the ratios."""
    systems.check_extra()
    if shutil.which("etcd") is None:
        raise errors.UsageError("etcd is not installed", hint="install the package etcd-server")
    subject = f"one change to {count} programs"
    async with systems.ours() as running:
        operator = Operator(running, count)
        with contextlib.closing(operator.client):
            for name, value in _KEYS.items():
                operator.client.put(settings_program.FOLDER + name, value)
            async with _programs(running, "settings", count) as processes:
                operator.wait()
                servers = cleanup.lasting_pids(running.directory("c1"))
                ours = await _time_changes(f"tiercast, {subject}", operator.change, servers, processes, changes)
        await asyncio.to_thread(running.cut_power, ["c1"])
        member, acks = etcd.Etcd(running.root, 1), _EtcdAcks(count)
        try:
            await member.start()
            for name, value in _KEYS.items():
                await member.put((settings_program.FOLDER + name).encode(), value.encode())
            await client_group.connect(acks, member.port)
            await acks.watching.wait()
            result = list(ours)
            for kind in ("etcd", "aetcd"):
                async with _programs(running, kind, count, member.port) as processes:
                    theirs = await _time_changes(f"{kind}, {subject}", acks.change, member.pids, processes, changes)
                ratio = measures.Measure(
                    bench="kv",
                    case=f"tiercast against {kind}, {subject}",
                    figure="last_ack_ratio",
                    value=round(ours[0].value / theirs[0].value, 4),
                    foreign=max(ours[0].foreign, theirs[0].foreign),
                )
                result += [*theirs, ratio]
        finally:
            await member.close()
    return result
