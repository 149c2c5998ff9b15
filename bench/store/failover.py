"""Measures how long writes stop when the leader is killed. The time ends when a write that started after the kill
is acknowledged.

Both Tiercast and etcd run as three members in separate processes. Four writers each send 100-byte puts
sequentially, and switch to another member if a put gets no response within a second. The killed member is restarted
before the next kill.
"""

import asyncio
import contextlib
import itertools
import pathlib
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from bench.peers import client_group
from bench.store import etcd, group, ours, service
from coordinator.store import commands
from tiercast import errors

WRITERS = 4
MEMBERS = 3
ATTEMPT_S = 1.0
STEADY_ACKS = 20  # per writer, between two kills
LIMIT_S = 60.0


class Row(msgspec.Struct, frozen=True):
    """The recovery times of one system over all leader kills."""

    system: str
    kills: int
    p50_s: float
    p99_s: float
    worst_s: float
    lost: int
    """The number of acknowledged writes that were missing at the end."""


class System(Protocol):
    """A store cluster whose leader the benchmark can kill."""

    name: str

    async def start(self) -> None: ...

    async def put(self, writer: int, member: int, key: bytes) -> None:
        """Write a key through one member. Any exception means that this member has failed."""
        ...

    async def kill_leader(self) -> float:
        """Kill the leader, and return the monotonic time of the kill."""
        ...

    async def repair(self) -> None:
        """Restart any killed members, and wait until every member knows a leader."""
        ...

    async def missing(self, keys: Sequence[bytes]) -> int:
        """Return how many of these keys are missing."""
        ...

    def close(self) -> None: ...


class Ours:
    """Tiercast's store, with each member in a process that has its own control socket."""

    name = "tiercast"

    def __init__(self, base: pathlib.Path) -> None:
        self._group = group.Group(base, MEMBERS)
        self._links: dict[tuple[int, int], service.Remote] = {}

    async def start(self) -> None:
        await self._group.make()
        await self._group.start()

    async def put(self, writer: int, member: int, key: bytes) -> None:
        link = self._links.get((writer, member))
        if link is None or link.closed:
            link = self._links[writer, member] = await service.dial(self._group.base, self._group.names[member])
        await link.commit(commands.Txn(success=(commands.put(key, bytes(100)),)))

    async def kill_leader(self) -> float:
        while (leader := await self._group.leader()) is None:  # noqa: ASYNC110 an election sends no event
            await asyncio.sleep(0.05)
        now = time.monotonic()
        self._group.members[leader].kill()
        return now

    async def repair(self) -> None:
        for member in self._group.members.values():
            if not member.running:
                member.start()
        await self._group.present()

    async def missing(self, keys: Sequence[bytes]) -> int:
        link = await self._group.reach(self._group.names[0])
        stored_keys = {item.key for item in await link.scan(b"/f/")}
        await link.close()
        for remote in self._links.values():
            await remote.close()
        return sum(key not in stored_keys for key in keys)

    def close(self) -> None:
        self._group.end()


class Etcd:
    """Debian's etcd with its defaults."""

    name = "etcd"

    def __init__(self, base: pathlib.Path) -> None:
        self._base = base
        ports = [(ours.free_port(), ours.free_port()) for _ in range(MEMBERS)]
        self._clients = [client for client, _peer in ports]
        self._argv = etcd.arguments(base, {f"e{number}": pair for number, pair in enumerate(ports)})
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._links: dict[tuple[int, int], etcd.Client] = {}

    async def start(self) -> None:
        await self.repair()

    async def put(self, writer: int, member: int, key: bytes) -> None:
        link = self._links.get((writer, member))
        if link is None:
            link = self._links[writer, member] = await client_group.reached(etcd.Client, self._clients[member])
        try:
            async with asyncio.timeout(ATTEMPT_S):
                await link.put(key, bytes(100))
        except BaseException:
            self._links.pop((writer, member), None)
            raise

    async def kill_leader(self) -> float:
        while (leader := await asyncio.to_thread(self._leader)) is None:  # noqa: ASYNC110 as above
            await asyncio.sleep(0.05)
        now = time.monotonic()
        process = self._processes.pop(leader)
        process.send_signal(signal.SIGKILL)
        process.wait()
        return now

    async def repair(self) -> None:
        for number, argv in enumerate(self._argv):
            if number not in self._processes:
                self._processes[number] = subprocess.Popen(argv, stderr=subprocess.DEVNULL)  # noqa: ASYNC220 a millisecond
        for number in range(MEMBERS):
            await _until(lambda n=number: etcd.metric(self._clients[n], "etcd_server_has_leader") == 1)  # type: ignore[misc]

    async def missing(self, keys: Sequence[bytes]) -> int:
        link = await client_group.reached(etcd.Client, self._clients[0])
        missing_count = 0
        for key in keys:
            missing_count += not await link.has(key)
        return missing_count

    def close(self) -> None:
        for process in self._processes.values():
            process.kill()
            process.wait()

    def _leader(self) -> int | None:
        for number in self._processes:
            if etcd.metric(self._clients[number], "etcd_server_is_leader") == 1:
                return number
        return None


async def _until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(LIMIT_S):
        while not await asyncio.to_thread(holds):  # noqa: ASYNC110 another process sends no event
            await asyncio.sleep(0.05)


class _Writers:
    """Writes continuously, and records the start and end of each acknowledged write."""

    def __init__(self, system: System) -> None:
        self._system = system
        self._numbers = itertools.count(1)
        self.acks: list[tuple[float, float]] = []
        self.acknowledged: list[bytes] = []

    async def write(self, first: int) -> None:
        member = first % MEMBERS
        while True:
            key = b"/f/%d" % next(self._numbers)
            begun = time.monotonic()
            try:
                async with asyncio.timeout(ATTEMPT_S):
                    await self._system.put(first, member, key)
            except OSError, TimeoutError, errors.TiercastError, etcd.RefusedError:
                member = (member + 1) % MEMBERS
                await asyncio.sleep(0.005)
                continue
            self.acks.append((begun, time.monotonic()))
            self.acknowledged.append(key)

    async def more(self, count: int) -> None:
        wanted = len(self.acks) + count
        async with asyncio.timeout(LIMIT_S):
            while len(self.acks) < wanted:  # noqa: ASYNC110 they have better to do than to tell
                await asyncio.sleep(0.005)

    async def recovered(self, killed: float) -> float:
        """Wait until writes succeed again, and return the recovery time in seconds. `killed` is the time at which
        the leader was killed. Only writes that started after that time count.
        """
        async with asyncio.timeout(LIMIT_S):
            while True:
                after = [end for begun, end in self.acks if begun >= killed]
                if after:
                    return min(after) - killed
                await asyncio.sleep(0.005)


async def measure(system: System, kills: int) -> Row:
    """Kill the given number of leaders one after the other, and measure each recovery."""
    await system.start()
    writers = _Writers(system)
    tasks = [asyncio.ensure_future(writers.write(number)) for number in range(WRITERS)]
    took = []
    try:
        for _ in range(kills):
            writers.acks.clear()
            await writers.more(STEADY_ACKS * WRITERS)
            took.append(await writers.recovered(await system.kill_leader()))
            await system.repair()
    finally:
        for task in tasks:
            task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.gather(*tasks, return_exceptions=True)
    lost = await system.missing(writers.acknowledged)
    took.sort()
    return Row(
        system.name,
        kills,
        round(took[len(took) // 2], 3),
        round(took[min(len(took) - 1, len(took) * 99 // 100)], 3),
        round(took[-1], 3),
        lost,
    )
