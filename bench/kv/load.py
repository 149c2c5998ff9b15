"""Measures puts, gets and watches against one system: wall-clock time, and CPU of the system's processes."""

import asyncio
import contextlib
import itertools
import os
import pathlib
import re
import statistics
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence

import msgspec

from bench import measures
from bench.demo import observe
from bench.kv import systems
from bench.propagation import cpu_load
from tiercast.common import limits

VALUE = b"v" * 100
CLIENTS = (1, 64)
READ_KEYS = 100
RECORDED_KEYS = 50
WATCHERS = 16  # half of the long polls that one WS allows
SEEN_S = 60.0
TURN_S = 1.0  # the kernel reports CPU time in steps of 10 ms
_TICKS = os.sysconf("SC_CLK_TCK")
_ANONYMOUS = re.compile(r"Pss_Anon: +(\d+) kB")
_PAGE = os.sysconf("SC_PAGE_SIZE")


class Used:
    """Tracks CPU use from the moment at which it is created. It separates the measured processes, this process, and
    unrelated programs.
    """

    def __init__(self, pids: Sequence[int]) -> None:
        self._pids = pids
        self._began, self._busy = time.monotonic(), cpu_load.busy_s()
        self._stood, self._own = cpu_s(pids), time.process_time()

    def cpu_s(self) -> float:
        return cpu_s(self._pids) - self._stood

    def foreign(self, child_cpu_s: float = 0.0) -> float:
        """Return the share of all cores that other programs have used. A child of the benchmark is no such program."""
        own = child_cpu_s + self.cpu_s() + time.process_time() - self._own
        span = (time.monotonic() - self._began) * (os.cpu_count() or 1)
        return round(max(0.0, cpu_load.busy_s() - self._busy - own) / span, 3)


def cpu_s(pids: Sequence[int]) -> float:
    """Return the CPU time of these processes, some of which may have exited."""
    total = 0
    for words in _read(pids, "stat"):
        fields = words.rpartition(")")[2].split()
        total += int(fields[11]) + int(fields[12])
    return total / _TICKS


def rss_bytes(pids: Sequence[int]) -> int:
    return sum(int(words.split()[1]) * _PAGE for words in _read(pids, "statm"))


def anonymous_bytes(pids: Sequence[int]) -> int:
    """Return the memory of these processes without file pages. A page that they share counts once."""
    return sum(int(size) * 1024 for text in _read(pids, "smaps_rollup") for size in _ANONYMOUS.findall(text))


def _read(pids: Sequence[int], name: str) -> Iterator[str]:
    for pid in pids:
        with contextlib.suppress(OSError):
            yield pathlib.Path(f"/proc/{pid}/{name}").read_text()


async def take_turns(
    measure: Callable[[systems.System, int, float], Awaitable[list[measures.Measure]]],
    compared: Sequence[systems.System],
    clients: int,
    seconds: float,
) -> Sequence[measures.Measure]:
    """Measure each system for `seconds`, and return the medians of its turns. The systems take turns, so that a change
    in the machine's speed affects all of them alike.
    """
    turns, figures = max(1, round(seconds / TURN_S)), []
    for _, system in itertools.product(range(turns), compared):
        figures += await measure(system, clients, seconds / turns)
    return measures.medians(figures)


async def puts(system: systems.System, clients: int, seconds: float) -> list[measures.Measure]:
    """Measure put throughput. Each client sends its requests sequentially, and the requests cycle through 10,000
    keys.
    """
    return await _requests(system, "put", lambda number: system.put(f"p{number % 10_000}", VALUE), clients, seconds)


async def recorded_puts(system: systems.System, clients: int, seconds: float) -> list[measures.Measure]:
    """Measure puts of keys whose histories are full, so that each put also causes the removal of an entry."""

    async def put(number: int) -> None:
        await system.put(f"{systems.RECORDED}{number % RECORDED_KEYS}", VALUE)

    for _ in range(limits.KV_HISTORY_ENTRIES):
        await asyncio.gather(*map(put, range(RECORDED_KEYS)))
    figures = await _requests(system, "put", put, clients, seconds)
    return [msgspec.structs.replace(one, case=f"{one.case}, with a history") for one in figures]


async def gets(system: systems.System, clients: int, seconds: float) -> list[measures.Measure]:
    """Measure get throughput. Each client sends linearizable reads sequentially. Raises `UnseenError` if a read
    returns a wrong value.
    """
    for number in range(READ_KEYS):
        await system.put(f"g{number}", VALUE)

    async def get(number: int) -> None:
        if await system.get(f"g{number % READ_KEYS}") != VALUE:
            raise observe.UnseenError(f"{system.name} did not return the value that was written")

    return await _requests(system, "get", get, clients, seconds)


async def _requests(
    system: systems.System, kind: str, send: Callable[[int], Awaitable[None]], clients: int, seconds: float
) -> list[measures.Measure]:
    number, took = itertools.count(), list[float]()
    used, end = Used(system.pids()), time.monotonic() + seconds

    async def client() -> None:
        while (began := time.monotonic()) < end:
            await send(next(number))
            took.append(time.monotonic() - began)

    began = time.monotonic()
    async with asyncio.TaskGroup() as tasks:
        for _ in range(clients):
            tasks.create_task(client())
    span = time.monotonic() - began
    took.sort()
    figures = {
        f"per_{kind}_ms": span * 1000 / len(took),
        f"{kind}_p50_ms": statistics.median(took) * 1000,
        f"{kind}_p99_ms": took[int(len(took) * 0.99)] * 1000,
        f"server_cpu_us_per_{kind}": used.cpu_s() * 1e6 / len(took),
    }
    return _to_figures(system, f"{kind}s of {len(VALUE)} bytes, {clients} clients", figures, used)


async def events(system: systems.System, count: int) -> list[measures.Measure]:
    """Measure watch throughput. 64 clients write `count` keys, and the measurement ends when all `WATCHERS`
    watchers have received every key.
    """
    seen, begun, done = [0] * WATCHERS, [asyncio.Event() for _ in range(WATCHERS)], asyncio.Event()

    def on_events(watcher: int, some: int) -> None:
        seen[watcher] += some
        begun[watcher].set()
        if min(seen) >= count:
            done.set()

    following = [
        asyncio.create_task(system.follow(lambda some, number=number: on_events(number, some)))  # type: ignore[misc]  # a default binds it
        for number in range(WATCHERS)
    ]
    try:
        async with asyncio.timeout(SEEN_S):
            for event in begun:
                await event.wait()
            used, began, number = Used(system.pids()), time.monotonic(), itertools.count()

            async def client() -> None:
                while (key := next(number)) < count:
                    await system.put(f"e{key}", VALUE)

            async with asyncio.TaskGroup() as tasks:
                for _ in range(CLIENTS[-1]):
                    tasks.create_task(client())
            await done.wait()
            span = time.monotonic() - began
    finally:
        for task in following:
            task.cancel()
        await asyncio.gather(*following, return_exceptions=True)
    figures = {
        "per_event_ms": span * 1000 / (count * WATCHERS),
        "server_cpu_us_per_event": used.cpu_s() * 1e6 / (count * WATCHERS),
        "server_rss_bytes": float(rss_bytes(system.pids())),
    }
    return _to_figures(system, f"{count} puts told to {WATCHERS} watchers", figures, used)


def _to_figures(system: systems.System, case: str, figures: dict[str, float], used: Used) -> list[measures.Measure]:
    foreign = used.foreign()
    return [
        measures.Measure(bench="kv", case=f"{system.name}, {case}", figure=name, value=round(value, 4), foreign=foreign)
        for name, value in figures.items()
    ]
