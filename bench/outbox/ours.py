"""Fills and drains the outboxes of real servers. Each branch has one server with a relay."""

import asyncio
import contextlib
import itertools
import json
import os
import time
from collections.abc import AsyncIterator

import msgspec

import tiercast
from bench.demo import addresses, cleanup, cluster, observe, story
from bench.outbox import workload
from nodeagent.servershell.outbox import log
from tiercast import aio
from tiercast.common import clock, limits, settings
from tiercast_core.host import procfs

HEAD_OFFICE = addresses.ServerAddress("hq", "central", "127.0.70.1")
TEMPLATE = "/kv/sales/{server}/"
SINGLE_SHARE = 50  # one in this many entries is taken without batches


def _document(branches: list[addresses.ServerAddress], *, is_slow: bool, has_outbox: bool) -> str:
    network = {"network": "private"} if is_slow else {}
    server = {"address": HEAD_OFFICE.address, "public": workload.BEHIND_LINE}
    central_site: dict[str, object] = {HEAD_OFFICE.site: {"servers": {HEAD_OFFICE.name: server}}} if is_slow else {}
    return json.dumps(
        {
            "schema": "tiercast/2",
            "keys": {"outbox": [TEMPLATE if has_outbox else "unused/{server}/"]},
            "sites": central_site | {one.site: {"servers": {one.name: one.address}, **network} for one in branches},
        }
    )


def _apply(world: cluster.World, document: str, wait: str) -> None:
    (world.root / "system.json").write_text(document, encoding="utf-8")
    story.good(world.run("apply", "system.json", "--yes", "--wait", wait, "--timeout", story.WAIT))


def _prepare(world: cluster.World, branches: list[addresses.ServerAddress], load: workload.Load) -> list[list[str]]:
    """Start a system whose document lacks the outbox, so that the backlogs wait. Return each branch's keys."""
    place = ("--name", HEAD_OFFICE.name, "--address", HEAD_OFFICE.address, "--site", HEAD_OFFICE.site)
    story.good(world.run("server", "init", *place, "--dir", str(world.directory(HEAD_OFFICE.name))))
    world.start(HEAD_OFFICE.name)
    os.environ["TIERCAST_CONTEXT_FILE"] = str(world.context_file)
    tiercast.Client(retry=story.READY_S).status()
    document = _document(branches, is_slow=load.is_slow, has_outbox=False)
    _apply(world, document, "none")
    keys = []
    for branch in branches:
        identity = world.root / f"{branch.name}.identity"
        words, deadline = (
            ("server", "enroll", branch.name, "-o", str(identity)),
            time.monotonic() + story.READY_S,
        )
        while (ran := world.run(*words)).code and time.monotonic() < deadline:  # the apply restarts the web role
            time.sleep(workload.POLL_S)
        story.good(ran)
        folder = settings.ServerDirectoryLayout(world.directory(branch.name)).outbox
        outbox = log.Log(folder, TEMPLATE, clock.SystemClock(), clock.SystemRandom())
        keys.append([f"sales/{branch.name}/{one.id}" for part in load.parts() for one in outbox.append(part)])
        world.start(branch.name, identity)
    _apply(world, document, "all")
    return keys


def _await_keys(client: tiercast.Client, keys: list[str]) -> float:
    deadline = time.monotonic() + workload.LONGEST_S
    for key in keys:
        while client.get(key) is None:
            if time.monotonic() > deadline:
                raise observe.UnseenError(f"the entry {key} did not arrive")
            time.sleep(workload.POLL_S)
    return time.monotonic()


def _drain(world: cluster.World, branches: list[addresses.ServerAddress], load: workload.Load) -> workload.Drained:
    keys, client = _prepare(world, branches, load), tiercast.Client(retry=story.READY_S)
    (world.root / "system.json").write_text(
        _document(branches, is_slow=load.is_slow, has_outbox=True), encoding="utf-8"
    )
    began, skipped = time.monotonic(), 0
    client.apply(world.root / "system.json")
    if load.is_slow:
        began, skipped = _await_keys(client, keys[0][:1]), len(client.get_prefix("sales/"))
    ended = _await_keys(client, [of_branch[load.awaited - 1] for of_branch in keys])
    status = (procfs.PROC / str(world.shells[branches[0].name].pid) / "status").read_text()
    peak_bytes = int(status.partition("VmHWM:")[2].split()[0]) * 1024
    drained = workload.Drained(load.branches * load.awaited - skipped, ended - began, peak_bytes)
    if load.is_slow or load.awaited < load.entries:
        return drained
    singles = drained.entries // SINGLE_SHARE
    rates = {
        1: _take(client, singles, 1),
        workload.BATCH: _take(client, drained.entries - singles, workload.BATCH),
    }
    return msgspec.structs.replace(drained, takes_per_s=rates)


def _take(client: tiercast.Client, entries: int, batch: int) -> float:
    """Return the rate at which a consumer processes and removes this many entries."""
    numbers, began = itertools.count(1), time.monotonic()

    def handle(_entry: object) -> None:
        if next(numbers) == entries:
            raise _EnoughError

    with contextlib.suppress(_EnoughError):
        client.take("sales/", handle, batch=batch)
    return entries / (time.monotonic() - began)


class _EnoughError(Exception):
    """Ends a consumer, which would otherwise wait a moment for further entries."""


@contextlib.asynccontextmanager
async def _line_end(address: str) -> AsyncIterator[None]:
    """The emulator returns a packet to the address from which it came, so the coordinator must seem to listen there."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(limits.CHUNK_BYTES):
                writer.write(data)
                await writer.drain()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            from_central, to_central = await asyncio.open_connection(HEAD_OFFICE.address, limits.PORT_MIC)
            await asyncio.gather(copy(reader, to_central), copy(from_central, writer))

    with contextlib.closing(await asyncio.start_server(forward, [address, "127.0.0.1"], limits.PORT_MIC)):
        yield


async def drain(load: workload.Load) -> workload.Drained:
    """Measure from the apply that lets the entries in or, on a slow line, from the arrival of the first entries."""
    branches = _branches(load)
    async with _line_end(branches[0].address):
        with cluster.World({one.name: one for one in (HEAD_OFFICE, *branches)}) as world:
            return await asyncio.to_thread(_drain, world, branches, load)


def _branches(load: workload.Load) -> list[addresses.ServerAddress]:
    return [addresses.ServerAddress(f"a{n}", f"b{n}", f"127.0.70.{11 + n}") for n in range(load.branches)]


async def flow(load: workload.Load) -> workload.Drained:
    """Measure from `send` to a finished handler."""
    branches, handler = _branches(load), workload.Handler(load)

    async def handle(entry: tiercast.Entry) -> None:
        handler.handle(entry.data)

    with cluster.World({one.name: one for one in (HEAD_OFFICE, *branches)}) as world:
        await asyncio.to_thread(_prepare, world, branches, msgspec.structs.replace(load, entries=0))
        await asyncio.to_thread(_apply, world, _document(branches, is_slow=False, has_outbox=True), "all")
        tills = [aio.Local(world.directory(one.name)) for one in branches]

        async def send(branch: int, entries: dict[str, bytes]) -> None:
            if load.at_once > 1:
                await tills[branch].send_many("sales/", entries)
            else:
                ((sender_id, value),) = entries.items()
                await tills[branch].send("sales/", value, id=sender_id if load.is_synced else None)

        with contextlib.closing(aio.Client(tiercast.Client(retry=story.READY_S))) as client:
            consume = client.take("sales/", handle, follow=True, batch=workload.BATCH)
            pids = [
                [pid for one in servers for pid in cleanup.lasting_pids(world.directory(one.name))]
                for servers in ([HEAD_OFFICE], branches)
            ]
            return await handler.time(load, send, consume, pids)
