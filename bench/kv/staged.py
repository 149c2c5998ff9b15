"""Measures the path of a staged change. Each kind of work takes turns with a baseline."""

import asyncio
import collections
import contextlib
import functools
import itertools
import os
import shutil
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from bench import measures
from bench.demo import cleanup, cluster, observe
from bench.kv import fan_out, load, published, render, settings, site_values, staged_servers, systems
from bench.propagation import lean_agents
from bench.store import etcd
from bench.store.ours import HOST
from tiercast import errors, transactions
from tiercast.api import readers, staged_changes
from tiercast.common import settings as process_settings
from tiercast.connection import key_requests
from tiercast.connection.portable import runtimes
from tiercast_core.propagation.keys import reader_table, turn_grants
from tiercast_core.settings import settings_fallback

PAUSE_S: Final = 0.25  # before each sample, so that no rate limit and no earlier work delays it
CALM_S = settings_fallback.LONGEST_SETTLE_S  # `kv exec` holds back a change that follows another one sooner
SITES_PER_WATCH: Final = 20  # so that 1,000 sites come with 50 watched changes
WATCH_ROUND_S: Final = 5.0  # a watch asks its pilots about once in this time
_REJECTED_CODE: Final = 5
_PROGRAM: Final = "trap 'echo stopped; kill $!; exit' TERM; sleep 3600 & echo started; wait"
_NUMBERS: Final = itertools.count(1)

Sample = Callable[[], Awaitable[float]]
"""Does some work once, and returns the measured seconds."""


async def compare(
    case: str, own: Sample, baseline: Sample, pids: Sequence[int], rounds: int, pause_s: float = PAUSE_S
) -> list[measures.Measure]:
    """Return the median times of some work and of its baseline, and the CPU times of `pids` for a whole sample of each.
    The first round is not counted.
    """
    used, children_s = load.Used(pids), sum(os.times()[2:4])
    samples_s = collections.defaultdict[str, list[float]](list)
    for name, sample in (("work", own), ("baseline", baseline)) * (rounds + 1):
        await asyncio.sleep(pause_s)
        before_s = fan_out.cpu_s(pids)
        samples_s[f"{name}_ms"].append(await sample())
        if pids:
            samples_s[f"{name}_servers_cpu_ms"].append(fan_out.cpu_s(pids) - before_s)
    foreign = used.foreign(sum(os.times()[2:4]) - children_s)
    medians_ms = {name: round(1000 * statistics.median(each[1:]), 4) for name, each in samples_s.items()}
    return [
        measures.Measure(bench="kv", case=case, figure=name, value=value, foreign=foreign)
        for name, value in medians_ms.items()
    ]


async def _apply(world: cluster.World, *options: str, code: int = 0, folder: str = site_values.FOLDER) -> float:
    """Apply a new value, and return how long the command has taken."""
    (world.root / "till.json").write_bytes(msgspec.json.encode({"price": next(_NUMBERS)}))
    words = ("kv", "apply", "till.json", folder, "--yes", *options)
    ran = await asyncio.to_thread(world.run, *words, is_timed=True)
    if ran.code != code:
        raise observe.UnseenError(f"`tiercast {' '.join(words)}` exited with {ran.code}: {ran.out[-300:]}{ran.stderr}")
    return ran.took_s


class _Chain:
    """A coordinator with its simulated servers."""

    def __init__(self, world: cluster.World, stack: contextlib.ExitStack, sites: int) -> None:
        document, bodies = world.root / "chain.json", lean_agents.Bodies()
        document.write_bytes(site_values.build_document(sites, systems.C1.address))
        systems.succeed(world, "apply", str(document), "--yes", "--wait", "none")
        self._world, self._client = world, stack.enter_context(contextlib.closing(settings.Operator(world, 0).client))
        self.servers = [staged_servers.Server(self._client, f"s{number}-a", bodies) for number in range(1, sites)]

    def _follow(self, on_value: Callable[[staged_servers.Server], None]) -> None:
        for server in self.servers:
            server.on_value = on_value

    def is_watched(self, folder: str) -> bool:
        ask = key_requests.get("staged", {"prefix": folder})
        change = runtimes.run(self._client._api.send(ask)).as_(staged_changes.Found).change  # noqa: SLF001 as a command does
        return change is not None and change.watched_until > time.time()

    async def time_put(self) -> float:
        """Return the time from the start of a put until the last server has the value."""
        arrivals = fan_out.Arrivals(len(self.servers))
        self._follow(lambda server: arrivals.note(server.value))

        def put(value: str | bytes) -> None:
            self._client.txn(success=[transactions.Put(staged_servers.KEY, value)])  # a plain put would be staged

        return await arrivals.time(lambda value: asyncio.to_thread(put, value))

    async def time_withdrawal(self, reached: int) -> float:
        """Reject a change as soon as it has reached this many servers. Return the time until none of them has it."""
        old, holders, times = self.servers[0].value, set[staged_servers.Server](), list[float]()
        withdrawn = asyncio.Event()

        def note(server: staged_servers.Server) -> None:
            (holders.discard if server.value == old else holders.add)(server)
            if not times and len(holders) == reached:
                times.append(time.monotonic())
                server.reject()
            elif not holders:
                times.append(time.monotonic())
                withdrawn.set()

        self._follow(note)
        await _apply(self._world, "--stage-time", "0s", code=_REJECTED_CODE)
        await asyncio.wait_for(withdrawn.wait(), load.SEEN_S)
        return times[1] - times[0]


async def _measure_chain(world: cluster.World, sites: int, rounds: int) -> list[measures.Measure]:
    with contextlib.ExitStack() as stack:
        chain = await asyncio.to_thread(_Chain, world, stack, sites)
        good, urgent = (functools.partial(_apply, world, one) for one in ("--stage-time=0s", "--urgent"))
        pilot, last = (functools.partial(chain.time_withdrawal, count) for count in (1, len(chain.servers)))
        async with published.watching([server.run for server in chain.servers]):
            await urgent()
            pids = cleanup.lasting_pids(world.directory("c1"))
            return [
                *await compare(f"A good change to {sites:,} sites; `--urgent`", good, urgent, pids, rounds),
                *await compare("Going back at the pilot; A put", pilot, chain.time_put, pids, rounds),
                *await compare("Going back in the last stage; A put", last, chain.time_put, pids, rounds),
            ]


async def _measure_share(pids: Sequence[int], case: str, seconds: float) -> list[measures.Measure]:
    used, before_s, began = load.Used(pids), fan_out.cpu_s(pids), time.monotonic()
    await asyncio.sleep(seconds)
    percent = 100 * (fan_out.cpu_s(pids) - before_s) / (time.monotonic() - began)
    return fan_out.figures(case, {"core_percent": percent}, used)


async def _measure_watches(world: cluster.World, sites: int, rounds: int) -> list[measures.Measure]:
    """Return the share of a core that the coordinator's server uses before some changes, and while it watches them."""
    folders = [f"{site_values.FOLDER}part{number}/" for number in range(max(1, sites // SITES_PER_WATCH))]
    with contextlib.ExitStack() as stack:
        chain = await asyncio.to_thread(_Chain, world, stack, sites)
        async with published.watching([server.run for server in chain.servers]):
            pids, seconds = cleanup.lasting_pids(world.directory("c1")), rounds * WATCH_ROUND_S
            found = await _measure_share(pids, f"No watched change at {sites:,} sites", seconds)
            for folder in folders:
                await _apply(world, "--stage-time=0s", folder=folder)
            found += await _measure_share(pids, f"Watched changes at {sites:,} sites: {len(folders)}", seconds)
            if not await asyncio.to_thread(all, map(chain.is_watched, folders)):
                raise observe.UnseenError("a change was not watched until the end of the measurement")
            return found


async def _wait_for_line(process: asyncio.subprocess.Process, line: bytes) -> float:
    """Return the time at which a process prints a line."""
    assert process.stdout is not None
    await asyncio.wait_for(process.stdout.readuntil(line + b"\n"), load.SEEN_S)
    return time.monotonic()


async def _measure_restart(world: cluster.World, rounds: int) -> list[measures.Measure]:
    async with contextlib.AsyncExitStack() as stack:
        member = etcd.Etcd(world.root, 1)
        stack.push_async_callback(member.close)
        await member.start()
        await _apply(world)
        etcdctl = ("etcdctl", f"--endpoints={HOST}:{member.port}")
        watch = await render.start(world, (*etcdctl, "watch", "price", "--rev", "1", "--", "echo", "changed"), stack)
        words = (cluster.command(), "kv", "exec", "--restart", site_values.FOLDER, "--", "sh", "-c", _PROGRAM)
        program = await render.start(world, ("env", f"{process_settings.QUICK_READINESS}=1", *words), stack)
        await _wait_for_line(program, b"started")

        async def own() -> float:
            await asyncio.sleep(CALM_S)
            began = time.monotonic()
            stopped_at, _ = await asyncio.gather(_wait_for_line(program, b"stopped"), _apply(world))
            return stopped_at - began

        async def baseline() -> float:
            began, put = time.monotonic(), await render.start(world, (*etcdctl, "put", "price", "1"), stack)
            changed_at, _ = await asyncio.gather(_wait_for_line(watch, b"changed"), put.wait())
            return changed_at - began

        pids = [*cleanup.lasting_pids(world.directory("c1")), *member.pids, watch.pid, program.pid]
        found = await compare("From `kv apply` until `kv exec` stops its program; etcdctl", own, baseline, pids, rounds)
        program.terminate()
        await program.wait()
        return found


async def _time_turns(replicas: int) -> float:
    """Return the CPU time in which the coordinator's code answers one request for a turn from each replica."""
    table, began_s = reader_table.Table(), 0.0
    idle = readers.Turn(name="till", running="old", wanted="old", ready_s=60.0)
    for number, turn in enumerate((idle, msgspec.structs.replace(idle, phase="asking", wanted="new", asking_s=1.0))):
        acks = [
            readers.Ack(prefix=site_values.FOLDER, id=str(one), host=str(one), number=number, revision=1, turn=turn)
            for one in range(replicas)
        ]
        began_s = time.process_time()
        for ack in acks:
            table.report("till", ack, number)
            turn_grants.answer(table, "till", ack, number, is_collecting=False)
    return time.process_time() - began_s


async def measure(sites: int, rounds: int) -> list[measures.Measure]:
    """Return the median times with this many sites, and with as many replicas."""
    if not (shutil.which("etcd") and shutil.which("etcdctl")):
        raise errors.UsageError("etcd and etcdctl are not installed", hint="install etcd-server and etcd-client")
    async with systems.ours() as world:
        restart = await _measure_restart(world, rounds)
    async with systems.ours() as world:
        chain = await _measure_chain(world, sites, rounds)
    async with systems.ours(has_short_times=False) as world:
        watches = await _measure_watches(world, sites, rounds)
    many, few = (functools.partial(_time_turns, count) for count in (sites, sites // 10))
    turns = await compare(f"CPU time of {sites:,} requests for turns; {sites // 10} requests", many, few, (), rounds)
    return [*chain, *watches, *restart, *turns]
