"""Measures the acknowledgements of settings: the time from a write to the last one, and their cost when idle.

Both systems have real Python clients, with one connection for each program and the same number of processes. They run
one after the other, so that the idle work of one system's programs does not delay the other system.
"""

import asyncio
import contextlib
import pathlib
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

import tiercast
from bench import measures
from bench.demo import cleanup, cluster, observe
from bench.kv import fan_out, load, settings_program, systems
from bench.peers import client_group, etcd_clients
from bench.propagation import programs
from bench.store import etcd
from coordinator.mic.kv import operations
from tiercast import errors
from tiercast.api import readers
from tiercast.connection import api_client, contexts, key_requests
from tiercast.connection.portable import runtimes

PER_PROCESS = 50  # programs that share one interpreter
IDLE_PER_PROCESS = 250
STARTING = 2  # processes at a time; a start alternates between the program and the coordinator
SETTLE_S = 2.0
LATE_S = 2.0  # a longer delay of the reports would understate their cost
_OVERLOADED = "the machine is overloaded; use fewer programs"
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


class _Operator:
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
    per_process, processes = IDLE_PER_PROCESS if kind == "idle" else PER_PROCESS, []
    try:
        for first in range(0, count, per_process):
            size = min(per_process, count - first)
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
        operator = _Operator(running, count)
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


async def measure_idle(count: int, store: str) -> list[measures.Measure]:
    """Return the share of one core that the coordinator's server needs for idle programs, for the same programs
    without their reports, and the difference.
    """
    async with contextlib.AsyncExitStack() as stack:
        options: tuple[str, ...] = ()
        store_pids: list[int] = []
        if store == "etcd":
            member = etcd.Etcd(
                pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-"))), 1
            )
            stack.push_async_callback(member.close)
            await member.start()
            store_pids = member.pids
            options = ("--store", f"etcd://{settings_program.HOST}:{member.port}/tiercast")
        running = await stack.enter_async_context(systems.ours(*options))
        operator = _Operator(running, count)
        stack.enter_context(contextlib.closing(operator.client)).put(_PRICE, "0")
        processes = await stack.enter_async_context(_programs(running, "idle", count))
        operator.wait()
        await asyncio.sleep(SETTLE_S)
        servers, pids = cleanup.lasting_pids(running.directory("c1")), [process.pid for process in processes]
        used, began = load.Used([*servers, *pids, *store_pids]), time.monotonic()
        total, clients = await _idle_percent(servers, pids)
        if max(one.age_s for one in operator.wait().readers) > readers.REPORT_S + LATE_S:
            raise observe.UnseenError("the programs report too late", hint=_OVERLOADED)
        await _stop_reports(processes, count)
        await asyncio.sleep(SETTLE_S)
        await asyncio.sleep((began - time.monotonic()) % operations.WAIT_S)  # so that as many empty batches are due
        watches, _ = await _idle_percent(servers, pids)
        await _stop_reports(processes, count)
        values = {
            "watches_cpu_percent": watches,
            "settings_cpu_percent": total,
            "reports_cpu_percent": total - watches,
            "programs_cpu_percent": clients,
        }
        return fan_out.figures(f"tiercast, {count} idle programs, {store} store", values, used)


async def _stop_reports(processes: Sequence[programs.Program], count: int) -> None:
    """Also check that every program has kept its connection."""
    connected = sum([(await process.ask({}))["programs"] for process in processes])
    if connected != count:
        raise observe.UnseenError(f"only {connected} of {count} programs have kept their connection", hint=_OVERLOADED)


async def _idle_percent(*groups: Sequence[int]) -> list[float]:
    """Return the CPU use of each group of processes during a time in which each program reports once."""
    began, before = time.monotonic(), [fan_out.cpu_s(group) for group in groups]
    await asyncio.sleep(readers.REPORT_S)
    elapsed_s = time.monotonic() - began
    return [100 * (fan_out.cpu_s(group) - start) / elapsed_s for group, start in zip(groups, before, strict=True)]
