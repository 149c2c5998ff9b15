"""Measures the first apply of a new folder. The baseline is the same change of a folder that exists."""

import asyncio
import concurrent.futures
import contextlib
import functools
import itertools
import threading
import time
from collections.abc import Iterable

import msgspec

import tiercast
from bench import measures
from bench.demo import cleanup, cluster
from bench.kv import fan_out, load, settings, staged, systems
from tiercast.api import kv, staged_changes
from tiercast.connection import api_client, key_requests
from tiercast.connection.portable import runtimes

ROUNDS = 5
KEYS_PER_FOLDER = 100  # of other programs, so that 2,000 folders come with 200,000 keys
BATCH_KEYS = 800
SAMPLE = 50  # folders whose CPU time is averaged
AT_ONCE = 200
AFTER_S = 0.5  # work that an apply has left behind may delay a later write
WRITE_PAUSE_S = 0.005
_NUMBERS = itertools.count()


def _apply(client: tiercast.Client, folder: str) -> None:
    """Change the only key of a folder, with the request of `kv apply`."""
    found = client.get_prefix(folder)
    guard = kv.FolderGuard(
        prefix=folder, revision=max((one.mod_revision for one in found), default=1), count=len(found)
    )
    write = staged_changes.Write(key=f"{folder}size", value=str(number := next(_NUMBERS)))
    body = msgspec.json.encode(staged_changes.NewChange(folder=guard, writes=(write,), keeps_history=True))
    ask = api_client.post(f"{key_requests.KV}/staged", body, f"bench-{number}")
    runtimes.run(client._api.send(ask))  # noqa: SLF001 as a command does


def _longest_write_s(client: tiercast.Client, writer: tiercast.Client, folders: Iterable[str]) -> float:
    """Return the longest put of another program while the next of these folders is applied."""
    is_over = threading.Event()

    def write() -> float:
        longest_s = 0.0
        while not is_over.wait(WRITE_PAUSE_S):
            began = time.monotonic()
            writer.put("heartbeat", "x")
            longest_s = max(longest_s, time.monotonic() - began)
        return longest_s

    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        longest = pool.submit(write)
        try:
            _apply(client, next(iter(folders)))
            time.sleep(AFTER_S)
        finally:
            is_over.set()
        return longest.result()


def _create(client: tiercast.Client, count: int, pids: list[int]) -> list[measures.Measure]:
    """Create folders one after another, and return the CPU time for the first, the middle and the last ones."""
    found, sample = [], min(SAMPLE, count // 2)
    for end in range(sample, count + 1, sample):
        used, before_s = load.Used(pids), fan_out.cpu_s(pids)
        for number in range(end - sample, end):
            _apply(client, f"folder{number}/")
        if end in {sample, count // sample // 2 * sample, count // sample * sample}:
            each_ms = 1000 * (fan_out.cpu_s(pids) - before_s) / sample
            found += fan_out.figures(f"new folders {end - sample + 1:,} to {end:,}", {"cpu_ms": each_ms}, used)
    return found


def _apply_at_once(client: tiercast.Client, count: int, pids: list[int]) -> list[measures.Measure]:
    found = []
    with concurrent.futures.ThreadPoolExecutor(count) as pool:
        for kind in ("new", "existing"):
            used, before_s, began = load.Used(pids), fan_out.cpu_s(pids), time.monotonic()
            list(pool.map(functools.partial(_apply, client), (f"together{number}/" for number in range(count))))
            values = {"elapsed_s": time.monotonic() - began, "cpu_ms": 1000 * (fan_out.cpu_s(pids) - before_s)}
            found += fan_out.figures(f"{count} {kind} folders at once", values, used)
    return found


def _fill(client: tiercast.Client, keys: int) -> None:
    for first in range(0, keys, BATCH_KEYS):
        numbers = range(first, min(first + BATCH_KEYS, keys))
        client.txn(success=[tiercast.Put(f"data/{number}", load.VALUE) for number in numbers])


def _client(world: cluster.World) -> contextlib.closing[tiercast.Client]:
    return contextlib.closing(settings.Operator(world, 0).client)


async def measure(folders: int) -> list[measures.Measure]:
    """Return the CPU time for creating this many folders, and how long a new folder delays another program's writes."""
    async with systems.ours() as world:
        with _client(world) as client, _client(world) as writer:
            pids, keys = cleanup.lasting_pids(world.directory("c1")), KEYS_PER_FOLDER * folders
            found = await asyncio.to_thread(_create, client, folders, pids)
            found += await asyncio.to_thread(_apply_at_once, client, min(AT_ONCE, folders), pids)
            await asyncio.to_thread(_fill, client, keys)
            new, existing = (
                functools.partial(asyncio.to_thread, _longest_write_s, client, writer, names)
                for names in (map("late{}/".format, itertools.count()), ["folder0/"])
            )
            case = f"longest put during the apply of a new folder, {keys:,} keys; an existing folder"
            return found + await staged.compare(case, new, existing, pids, ROUNDS, AFTER_S)
