"""Compares the puts of this installation with those of another one. Each has its own server, command and client."""

import asyncio
import contextlib
import functools
import itertools
import pathlib
from typing import Final

from bench import measures
from bench.demo import cleanup, cluster, observe
from bench.kv import site_values, staged, systems
from bench.propagation import programs
from tiercast import errors
from tiercast.connection import contexts

PAUSE_S: Final = 0.02  # the turns are short, because the speed of a machine varies by more than the difference
_KEYS: Final = {"an ordinary key": "greeting", "a published key": "published/greeting"}
_VALUES: Final = map(str, itertools.count())
_CLIENT: Final = """
import json, statistics, sys, time, tiercast
client = tiercast.Client()
for line in sys.stdin:
    key, times = json.loads(line)["key"], [time.monotonic()]
    for number in range(50):
        client.put(key, str(number))
        times.append(time.monotonic())
    print(json.dumps({"seconds": statistics.median(b - a for a, b in zip(times, times[1:]))}), flush=True)
"""
"""The other installation may lack this package, so its interpreter gets the program as an argument."""


async def _time_command(world: cluster.World, key: str) -> float:
    ran = await asyncio.to_thread(world.run, "kv", "put", key, next(_VALUES))
    if ran.code:
        raise observe.UnseenError(f"`tiercast kv put` failed: {ran.stderr.strip()}")
    return ran.took_s


async def _time_client(client: programs.Program, key: str) -> float:
    return float((await client.ask({"key": key}))["seconds"])


async def measure(other: str, rounds: int) -> list[measures.Measure]:
    """Return the median times. `other` is the path of a `tiercast` command, which must have its `python` beside it."""
    if not pathlib.Path(other).with_name("python").exists():
        raise errors.UsageError(f"there is no python beside {other}", hint="name the command of a virtual environment")
    async with contextlib.AsyncExitStack() as stack:
        worlds, clients, pids, found = [], [], [], []
        for command, address in ((cluster.command(), systems.C1.address), (other, site_values.SMALL_ADDRESS)):
            worlds.append(world := await stack.enter_async_context(systems.ours(address=address, program=command)))
            text = systems.DOCUMENT.replace("tiercast/1", "tiercast/2").replace(systems.C1.address, address)
            (world.root / "published.yaml").write_text(text + "keys: {publish: [published/]}\n", encoding="utf-8")
            await asyncio.to_thread(systems.succeed, world, "apply", "published.yaml", "--yes")
            argv = (str(pathlib.Path(command).with_name("python")), "-P", "-c", _CLIENT)
            clients.append(
                await programs.start("client", argv, world.root, {contexts.VARIABLE: str(world.context_file)})
            )
            stack.push_async_callback(clients[-1].end)
            pids += [*cleanup.lasting_pids(world.directory("c1")), clients[-1].pid]
        version = (await asyncio.to_thread(worlds[1].run, "--version")).last.partition(" (")[0]
        for title, key in _KEYS.items():
            own, theirs = (functools.partial(_time_command, one, key) for one in worlds)
            found += await staged.compare(f"`kv put` of {title}; {version}", own, theirs, pids, rounds, PAUSE_S)
            own, theirs = (functools.partial(_time_client, one, key) for one in clients)
            found += await staged.compare(f"`client.put` of {title}; {version}", own, theirs, pids, rounds, PAUSE_S)
        return found
