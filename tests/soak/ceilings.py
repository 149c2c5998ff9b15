"""Makes a million puts beside 10,000 watches on one real server. Nothing may be refused, every watch must get its
change, and the server's memory must level off.

Odd seeds watch with the Python client, and even seeds with long polls over HTTPS. For another size, run
`python -m tests.soak.ceilings SEED PUTS WATCHES`.
"""

import asyncio  # noqa: TID251 the clients of the benchmarks use it
import os
import pathlib
import sys
import time

import aiohttp

from bench import https_trust
from bench.demo import cleanup, cluster
from bench.kv import load, systems
from tests.soak import rounds
from tiercast import aio
from tiercast.connection import contexts
from tiercast_core.host import descriptors

PUTS, WATCHES = 1_000_000, 10_000
WRITERS, STAGES, OPENED_AT_ONCE = 16, 10, 200
FILLED_AFTER = 100_000  # puts per half of the run; by then the store's history has reached its size
GROWTH = 1.15  # from the highest memory of the first half to that of the second
WITHIN_S = 60.0


class Run:
    def __init__(self, world: cluster.World, client: aio.Client, session: aiohttp.ClientSession) -> None:
        self.world, self.client, self.session = world, client, session
        self.opened = asyncio.Semaphore(0)
        self.changed: dict[int, asyncio.Future[None]] = {}

    def memory(self) -> int:
        return load.rss_bytes(cleanup.lasting_pids(self.world.directory("c1")))

    async def watch(self, number: int) -> None:
        async for changes in self.client.watch(f"watched/{number}"):
            if changes.reset and not changes.events:
                self.opened.release()
            elif changes.events:
                self.note_change(number)

    async def poll(self, number: int) -> None:
        query = {"key": f"watched/{number}"}
        while True:
            async with self.session.get(f"{systems.KV}/watch", params=query) as response:
                response.raise_for_status()
                batch = await response.json()
            if "wait" not in query:
                self.opened.release()
            if batch.get("events") or batch.get("reset"):
                self.note_change(number)
            query |= {"revision": str(batch["revision"] + 1), "wait": "25s"}

    def note_change(self, number: int) -> None:
        if (changed := self.changed.pop(number, None)) is not None:
            changed.set_result(None)

    async def time_change(self, number: int) -> float:
        """Change a watched key, and return the seconds until its watch has the change."""
        changed = self.changed[number] = asyncio.get_running_loop().create_future()
        began = time.monotonic()
        await self.client.put(f"watched/{number}", "changed")
        await asyncio.wait_for(changed, WITHIN_S)
        return time.monotonic() - began

    async def write(self, writer: int, puts: int) -> None:
        for number in range(puts):
            async with asyncio.timeout(WITHIN_S):  # the client repeats a request that is refused as `busy`
                await self.client.put(f"written/{writer}/{number % 10}", "x" * 100)

    async def play(self, seed: int, puts: int, watches: int) -> rounds.Round:
        await self.write(0, 10)
        idle, memory, delays, each = self.memory(), [], [], puts // STAGES // WRITERS
        async with asyncio.TaskGroup() as tasks:
            watchers = []
            for start in range(0, watches, OPENED_AT_ONCE):
                numbers = range(start, min(start + OPENED_AT_ONCE, watches))
                watchers += [tasks.create_task((self.watch if seed % 2 else self.poll)(n)) for n in numbers]
                for _ in numbers:
                    await asyncio.wait_for(self.opened.acquire(), WITHIN_S)
            await self.write(0, 10)
            watching = self.memory()
            for stage in range(STAGES):
                await asyncio.gather(*(self.write(writer, each) for writer in range(WRITERS)))
                delays += [await self.time_change(number) for number in range(stage, watches, STAGES)]
                memory.append(self.memory())
            for watcher in watchers:
                watcher.cancel()
        growth = max(memory[STAGES // 2 :]) / max(memory[: STAGES // 2])
        counts = {
            "puts": each * STAGES * WRITERS,
            "watches": watches,
            f"{rounds.WORST}KiB per watch": round((watching - idle) / watches / 1024, 1),
            f"{rounds.WORST}seconds from a put to its watch": round(max(delays), 3),
            f"{rounds.WORST}growth of memory": round(growth, 3),
        }
        grows = puts // 2 >= FILLED_AFTER and growth > GROWTH
        return rounds.Round(seed, 0.0, counts, (f"the memory keeps growing: {memory}",) if grows else ())


async def _play(seed: int, puts: int, watches: int) -> rounds.Round:
    descriptors.raise_limit(watches)
    async with systems.ours() as world:
        os.environ["TIERCAST_CONTEXT_FILE"] = str(world.context_file)
        known = contexts.read(world.context_file)
        context = known.contexts[known.current]
        connector = aiohttp.TCPConnector(limit=0, ssl=https_trust.pinned_client_context(context.ca.encode()))
        headers = {"Authorization": f"Bearer {context.token}"}
        async with aiohttp.ClientSession(context.servers[0], connector=connector, headers=headers) as session:
            return await Run(world, aio.Client(), session).play(seed, puts, watches)


def play(seed: int, _base: pathlib.Path, puts: int = PUTS, watches: int = WATCHES) -> rounds.Round:
    try:
        return asyncio.run(_play(seed, puts, watches))
    except ExceptionGroup as failures:
        return rounds.Round(seed, 0.0, {}, tuple(map(repr, failures.exceptions[:5])))


SUITE = rounds.Suite("a million puts beside 10,000 watches, without a refusal and with level memory", play)

if __name__ == "__main__":
    first, *sizes = map(int, sys.argv[1:])
    print(played := play(first, pathlib.Path(), *sizes))
    sys.exit(bool(played.violations))
