"""Compares `tiercast kv import`, including its start, with the Python client's transactions of 100 keys."""

import asyncio
import contextlib
import functools
import os
import statistics
import time
from collections.abc import Callable

import tiercast
from bench import measures
from bench.demo import cleanup, cluster, observe
from bench.kv import load, systems
from tiercast.connection import contexts
from tiercast_cli.console.output import key_lines

ROUNDS = 3
BATCH_KEYS = 100
SCALE = 10  # of the last import, which shows whether the time grows faster than the file


async def measure(keys: int) -> list[measures.Measure]:
    """Return the median times for this many new keys, and the time for one much larger import."""
    async with systems.ours() as world:
        return await asyncio.to_thread(_measure, world, keys)


def _measure(world: cluster.World, keys: int) -> list[measures.Measure]:
    known = contexts.read(world.context_file)
    context, ca = known.contexts[known.current], world.directory("c1") / "identity" / "ca.pem"
    times: dict[str, list[tuple[float, float]]] = {}

    def run(case: str, write: Callable[[], object]) -> None:
        pids = [process.pid for process in cleanup.belonging(world.directory("c1"))]
        used, began, children_s = load.Used(pids), time.monotonic(), sum(os.times()[2:4])
        write()
        times.setdefault(case, []).append((time.monotonic() - began, used.foreign(sum(os.times()[2:4]) - children_s)))

    def import_file(folder: str, count: int) -> None:
        lines = (key_lines.format_line(f"{folder}/{number}".encode(), load.VALUE) for number in range(count))
        (file := world.root / "keys.jsonl").write_text("".join(lines), encoding="utf-8")
        run(f"kv import, {count:,} keys", functools.partial(_import, world, str(file)))

    with contextlib.closing(tiercast.Client(servers=context.servers, ca=ca, token=context.token)) as client:
        for number in range(ROUNDS):
            run(f"Python client, {keys:,} keys", functools.partial(_put_all, client, f"client{number}", keys))
            import_file(f"import{number}", keys)
    import_file("large", SCALE * keys)
    medians = {case: tuple(map(statistics.median, zip(*rounds, strict=True))) for case, rounds in times.items()}
    return [
        measures.Measure(bench="kv", case=case, figure="import_s", value=round(seconds, 3), foreign=foreign)
        for case, (seconds, foreign) in medians.items()
    ]


def _put_all(client: tiercast.Client, folder: str, keys: int) -> None:
    for first in range(0, keys, BATCH_KEYS):
        numbers = range(first, min(first + BATCH_KEYS, keys))
        client.txn(success=[tiercast.Put(f"{folder}/{number}", load.VALUE) for number in numbers])


def _import(world: cluster.World, file: str) -> None:
    if (ran := world.run("kv", "import", file)).code:
        raise observe.UnseenError(f"the import has failed: {ran.stderr}")
