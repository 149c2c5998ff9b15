"""Compares Tiercast's Python client with Python clients of a real etcd.

Both systems run at the same time, and the clients take short turns, so that all meet the same conditions. Each figure
is a median, and each ratio divides Tiercast's median by that of another client in the same run. With the
store in etcd, one coordinator keeps its data in the very etcd that the other clients use directly.
"""

import asyncio
import contextlib
import importlib.util
import itertools
import pathlib
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from typing import Any, NamedTuple

from bench import measures, showing
from bench.demo import cleanup, cluster
from bench.kv import load, python_program, systems
from bench.propagation import programs
from bench.store import etcd
from tiercast import errors
from tiercast.common import wording
from tiercast.connection import contexts

OURS, FASTEST = "tiercast", "etcd-sdk-python"
MODULES = {OURS: "tiercast", "etcd3": "etcd3", FASTEST: "pyetcd", "aetcd": "aetcd"}
WRITERS = 8
TURNS = 5
WARM_UP_S = 3.0  # of puts, during which Raft's leadership moves to the member beside the active coordinator

Programs = Sequence[programs.Program]
_event_numbers = itertools.count()


async def _call(program: programs.Program, name: str, *arguments: object) -> Any:  # noqa: ANN401 JSON
    return (await program.ask({"name": name, "arguments": arguments}))["result"]


def _repeat(request: str) -> Callable[[Programs, float], Awaitable[list[float]]]:
    return lambda group, until: _call(group[0], request, until)


async def _time_event(group: Programs, _until: float) -> list[float]:
    value = str(next(_event_numbers)).rjust(len(python_program.VALUE))
    arrival = asyncio.ensure_future(_call(group[1], "await_event", value))
    began = await _call(group[0], "put_watched_key", value)
    return [await arrival - began]


async def _open_watch(group: Programs) -> None:
    """Put until the watcher reports an event, because not every client says when its watch is open."""
    arrival = asyncio.ensure_future(_call(group[1], "await_event", "open"))
    while not arrival.done():
        await _call(group[0], "put_watched_key", "open")
    await arrival


async def _time_hand_over(group: Programs, _until: float) -> list[float]:
    await _call(group[0], "acquire_lock")
    acquired, released = await asyncio.gather(_call(group[1], "acquire_lock"), _call(group[0], "release_lock", 2))
    await _call(group[1], "release_lock", 1)
    return [acquired - released]


async def _time_writers(group: Programs, until: float) -> list[float]:
    """Return the elapsed time per put, which a writer that starves the others cannot improve."""
    began = time.monotonic()
    durations_s = await asyncio.gather(*(_call(writer, "time_puts", until) for writer in group))
    return [(time.monotonic() - began) / sum(map(len, durations_s))]


class Row(NamedTuple):
    """One measurement. `sample` gets a client's programs and the end of their turn, and returns times in seconds."""

    title: str
    sample: Callable[[Programs, float], Awaitable[list[float]]]
    peers: tuple[str, ...] = ("etcd3", FASTEST)
    """The clients of etcd, beginning with the usual one."""
    processes: int = 1


ROWS = {
    "put": Row("Put", _repeat("time_puts")),
    "get": Row("Get", _repeat("time_gets")),
    "watch": Row("From a put to a watcher", _time_event, processes=2),
    "free_lock": Row("Taking and releasing a free lock", _repeat("time_free_locks")),
    "lock": Row("Hand-over of a lock", _time_hand_over, processes=2),
    "writers": Row("Eight writers, per put", _time_writers, processes=WRITERS),
    "concurrent": Row("64 concurrent puts of one asyncio client", _repeat("time_concurrent_puts"), ("aetcd",)),
}

STORES = {"built-in": tuple(ROWS), "etcd": ("put", "get", "free_lock", "writers")}
"""The rows that are measured with each of Tiercast's stores."""


def describe_case(client: str, members: int, store: str = "built-in") -> str:
    return f"Python client {client}, {wording.count(members, 'member')}" + (
        ", store in etcd" if store == "etcd" else ""
    )


async def measure(
    member_counts: Sequence[int], rows: Sequence[str], seconds: float, stores: Sequence[str] = tuple(STORES)
) -> AsyncGenerator[showing.Item]:
    """Yield the figures of each row, which takes `seconds` for each client. Raises `UsageError` without etcd."""
    if shutil.which("etcd") is None:
        raise errors.UsageError("etcd is not installed", hint="install the package etcd-server")
    if not any(row in STORES[store] for row in rows for store in stores):
        raise errors.UsageError(f"with the store in etcd, only these rows are measured: {', '.join(STORES['etcd'])}")
    clients = [name for name, module in MODULES.items() if importlib.util.find_spec(module)]
    for name in MODULES.keys() - clients:
        showing.message(f"{name} is not installed, so it is not measured; install tiercast[bench]\n")
    for store, members in itertools.product(stores, member_counts):
        if not (selected := [row for row in rows if row in STORES[store]]):
            continue
        async with contextlib.AsyncExitStack() as stack:
            showing.progress(f"starting {wording.count(members, 'member')} of each system")
            testbed = await _start_testbed(stack, members, store)
            if members > 1 and store != "etcd" and OURS in clients:
                await ROWS["put"].sample(await testbed.start_programs(OURS, 1), time.monotonic() + WARM_UP_S)
            for row in selected:
                showing.progress(f"{row}, {wording.count(members, 'member')}, {store} store")
                names = [name for name in clients if name in {OURS, *ROWS[row].peers}]
                groups = {name: await testbed.start_programs(name, ROWS[row].processes) for name in names}
                for group in groups.values() if row == "watch" else ():
                    await _open_watch(group)
                used = load.Used(testbed.list_pids())
                medians_s = await _take_turns(ROWS[row], groups, seconds)
                for figure in to_figures(row, members, medians_s, used.foreign(), store):
                    yield figure


async def _take_turns(row: Row, groups: Mapping[str, Programs], seconds: float) -> dict[str, float]:
    samples: dict[str, list[float]] = {name: [] for name in groups}
    for group in groups.values():
        await row.sample(group, 0.0)  # opens the connections that this row needs
    for _, (name, group) in itertools.product(range(TURNS), groups.items()):
        until = time.monotonic() + seconds / TURNS
        samples[name] += await row.sample(group, until)
        while time.monotonic() < until:
            samples[name] += await row.sample(group, until)
    return {name: statistics.median(times_s) for name, times_s in samples.items()}


def to_figures(
    row: str, members: int, medians_s: Mapping[str, float], foreign: float, store: str = "built-in"
) -> list[measures.Measure]:
    """Return each client's median, and Tiercast's median as a multiple of each other one."""
    values = [(name, f"{row}_p50_ms", 1000 * median_s) for name, median_s in medians_s.items()]
    values += [
        (f"{OURS} against {name}", f"{row}_ratio", medians_s[OURS] / median_s)
        for name, median_s in medians_s.items()
        if name != OURS
    ]
    return [
        measures.Measure(
            bench="kv",
            case=describe_case(name, members, store),
            figure=figure,
            value=round(value, 4),
            foreign=foreign,
        )
        for name, figure, value in values
    ]


class _Testbed:
    """Both running systems, and the programs of each client."""

    def __init__(
        self, stack: contextlib.AsyncExitStack, world: cluster.World, etcd_pids: list[int], etcd_port: int
    ) -> None:
        self._stack, self._world, self._etcd_pids, self._etcd_port = stack, world, etcd_pids, etcd_port
        self._programs: dict[str, list[programs.Program]] = {}

    async def start_programs(self, client: str, count: int) -> Programs:
        """Return this many connected programs of a client. Those of earlier rows are used again."""
        group = self._programs.setdefault(client, [])
        argv = (sys.executable, "-P", "-m", python_program.__name__, client, str(self._etcd_port))
        environment, first_new = {contexts.VARIABLE: str(self._world.context_file)}, len(group)
        while len(group) < count:
            group.append(await programs.start(client, argv, self._world.root, environment))
            self._stack.push_async_callback(group[-1].end)
        for program in group[first_new:]:
            await program.hear()
        return group[:count]

    def list_pids(self) -> list[int]:
        folders = map(self._world.directory, self._world.shells)
        servers = [pid for folder in folders for pid in cleanup.lasting_pids(folder)]
        return [*servers, *self._etcd_pids, *(one.pid for group in self._programs.values() for one in group)]


async def _start_testbed(stack: contextlib.AsyncExitStack, members: int, store: str) -> _Testbed:
    folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tiercast-bench-")))
    peer = etcd.Etcd(folder, members)
    stack.push_async_callback(peer.close)
    await peer.start()
    if store == "etcd":
        address = f"etcd://{python_program.HOST}:{await asyncio.to_thread(peer.find_leader_port)}/tiercast"
        world = await stack.enter_async_context(systems.ours("--store", address))
    elif members == 1:
        world = await stack.enter_async_context(systems.ours())
    else:
        systems.check_extra()
        from bench.kv import failover  # noqa: PLC0415 it needs an extra

        world = stack.enter_context(cluster.World(failover.PLACES))
        await asyncio.to_thread(failover.start_three_coordinators, world)
    return _Testbed(stack, world, peer.pids, await asyncio.to_thread(peer.find_leader_port))
