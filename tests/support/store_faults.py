"""Injects faults into a group of member processes, one after the other, and checks the history.

One run: members start, clients write and read, faults are injected, everything is healed, and the history is checked.
Law: a run ends with every member running and in agreement, or fails; no effect of a fault stays.
"""

import asyncio  # noqa: TID251 the bench's links are asyncio's
import collections
import itertools
import os
import pathlib
import random
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from typing import NamedTuple

import msgspec

from tests.support import conditions, loop_disk, store_clients, store_moves, store_network
from tests.support import store_history as history
from tiercast import errors

CLIENTS = 8
PROGRESS_S = 60.0  # limit for the next acknowledged write after a fault; the machine may be busy


class Result(msgspec.Struct):
    """The result of one run."""

    seed: int
    members: int
    seconds: float = 0.0
    faults: dict[str, int] = {}
    operations: int = 0
    """Checked operations."""
    acknowledged: int = 0
    """Acknowledged writes."""
    unknown_outcomes: int = 0
    resolved: int = 0
    elections: int = 0
    gap_s: float = 0.0
    """The longest time between two acknowledgements."""
    lost: int = 0
    """Acknowledged writes that are missing."""
    risen: int = 0
    """Writes that exist although they were reported as not done."""
    violations: list[str] = []

    @property
    def sound(self) -> bool:
        return not (self.lost or self.risen or self.violations)


class Nemesis:
    """Injects one fault at a time, and undoes it."""

    def __init__(self, group: store_moves.Group, env: RunEnv, source: random.Random) -> None:
        self._group = group
        self._network, self._disk = env.network, env.disk
        self._source = source
        self.done: collections.Counter[str] = collections.Counter()

    def kinds(self) -> tuple[str, ...]:
        left_out = (NETWORK if self._network is None else frozenset()) | (POWER if self._disk is None else frozenset())
        return tuple(kind for kind in FAULTS if kind not in left_out)

    async def strike(self, kind: str) -> None:
        """Inject the fault and heal it."""
        self.done[kind] += 1
        await (FAULTS | PLANTED)[kind](self)

    async def _wait(self, low_s: float, high_s: float) -> None:
        await asyncio.sleep(self._source.uniform(low_s, high_s))

    async def _leader_first(self, count: int) -> list[str]:
        """Choose the given number of members, including the leader if there is one."""
        leader = await self._group.leader()
        others = [name for name in self._group.names if name != leader]
        self._source.shuffle(others)
        return ([] if leader is None else [leader]) + others[: count - (leader is not None)]

    def _some(self) -> list[str]:
        return self._source.sample(self._group.names, self._source.randrange(1, len(self._group.names) + 1))

    async def kill_leader(self) -> None:
        await self._killed(await self._leader_first(1))

    async def kill_some(self) -> None:
        await self._killed(self._some())

    async def _killed(self, names: Sequence[str]) -> None:
        for name in names:
            self._group.members[name].kill()
        await self._wait(0, 1)
        for name in names:
            self._group.members[name].start()

    async def freeze_leader(self) -> None:
        await self._frozen(await self._leader_first(1))

    async def freeze_some(self) -> None:
        await self._frozen(self._some())

    async def _frozen(self, names: Sequence[str]) -> None:
        await asyncio.to_thread(conditions.stopped, [self._group.members[name].pid for name in names])
        await self._wait(0.3, 3)
        for name in names:
            self._group.members[name].signal(signal.SIGCONT)

    async def part_minority(self) -> None:
        """Partition the group, usually with the leader in the minority."""
        size = len(self._group.names) // 2
        some = (
            await self._leader_first(size)
            if self._source.random() < 0.7
            else self._source.sample(self._group.names, size)
        )
        await self._parted(lambda network: network.apart(some))

    async def part_all(self) -> None:
        pairs = [(a, b) for a in self._group.names for b in self._group.names if a != b]
        await self._parted(lambda network: network.cut(pairs))

    async def part_some_pairs(self) -> None:
        """Cut each direction separately, so that a member may receive messages while its own are lost."""
        pairs = [(a, b) for a in self._group.names for b in self._group.names if a != b]
        chosen = [pair for pair in pairs if self._source.random() < 0.4]
        await self._parted(lambda network: network.cut(chosen))

    async def _parted(self, act: Callable[[store_network.Network], object]) -> None:
        assert self._network is not None
        act(self._network)
        await self._wait(0.5, 4)
        self._network.heal()

    async def slow_disk(self) -> None:
        """Slow down one member's disk, usually the leader's, from about 1 ms to between 50 ms and 2 s per operation."""
        names = await self._leader_first(1) if self._source.random() < 0.6 else self._some()[:1]
        slow_s = self._source.choice((0.05, 0.2, 0.4, 0.7, 2.0))
        await self._broken(names, "slow", slow_s)
        await self._wait(1, 6)
        await self._broken(names, "slow", 0.0)

    async def failing_disk(self) -> None:
        """Fail a sync with EIO. The process must exit, and restart with everything that it had acknowledged."""
        names = await self._leader_first(1) if self._source.random() < 0.5 else self._some()[:1]
        await self._broken(names, "fail", 1.0)
        for name in names:
            member = self._group.members[name]
            ends = time.monotonic() + PROGRESS_S
            while member.ended is None:
                if time.monotonic() > ends:
                    raise errors.TimedOutError(f"{name} goes on though its disk fails")
                await asyncio.sleep(0.02)
        await self._killed(names)

    async def read_carelessly(self) -> None:
        """Every member answers reads from its own copy. A defect, to test the checkers."""
        await self._broken(self._group.names, "careless", 1.0)
        await self._wait(1.5, 2.5)

    async def jump_clocks(self) -> None:
        """Move the wall clock in either direction and the monotonic clock forwards, as after a machine suspend."""
        for name in self._some():
            await self._broken([name], "wall", self._source.uniform(-1e9, 1e9))
            await self._broken([name], "monotonic", self._source.choice((0.0, 2.0, 3600.0)))

    async def cut_power(self) -> None:
        """Cut the power of the disk that all members use: unsynced data is lost."""
        assert self._disk is not None
        members = [self._group.members[name] for name in self._group.names]
        await asyncio.to_thread(conditions.stopped, [one.pid for one in members])
        await asyncio.to_thread(self._disk.cut)
        for member in members:
            member.kill()
        await asyncio.to_thread(self._disk.power_on)
        await self._killed(self._group.names)

    async def change_members(self) -> None:
        """Replace one member while processes are killed, connections break and the power fails."""
        await self._group.change(self._source, self._strike_meanwhile)

    async def change_members_early(self) -> None:
        """Start the next members before the old group is sealed. This deliberate defect tests the checkers."""
        await self._group.change(self._source, lambda: self._wait(0.3, 0.5), early=True)

    async def _strike_meanwhile(self) -> None:
        kinds = ["kill leader", "kill some"]
        kinds += [] if self._network is None else ["part minority", "part some pairs"]
        kinds += [] if self._disk is None else ["power cut"]
        if self._source.random() < 0.7:
            await self.strike(self._source.choice(kinds))

    async def _broken(self, names: Sequence[str], what: str, value: float) -> None:
        for name in names:
            link = await self._group.reach(name)
            try:
                await link.break_(what, value)
            finally:
                await link.close()

    def heal(self) -> None:
        if self._network is not None:
            self._network.heal()
        for name in self._group.names:
            member = self._group.members[name]
            member.signal(signal.SIGCONT)
            if not member.running:
                member.start()


FAULTS: dict[str, Callable[[Nemesis], Awaitable[None]]] = {
    "kill leader": Nemesis.kill_leader,
    "kill some": Nemesis.kill_some,
    "freeze leader": Nemesis.freeze_leader,
    "freeze some": Nemesis.freeze_some,
    "part minority": Nemesis.part_minority,
    "part all": Nemesis.part_all,
    "part some pairs": Nemesis.part_some_pairs,
    "slow disk": Nemesis.slow_disk,
    "failing disk": Nemesis.failing_disk,
    "clocks jump": Nemesis.jump_clocks,
    "power cut": Nemesis.cut_power,
    "members change": Nemesis.change_members,
}
PLANTED: dict[str, Callable[[Nemesis], Awaitable[None]]] = {
    "read carelessly": Nemesis.read_carelessly,
    "members change early": Nemesis.change_members_early,
}
NETWORK = frozenset({"part minority", "part all", "part some pairs"})
POWER = frozenset({"power cut"})
DISK_MIB = 256


class RunEnv(NamedTuple):
    """The environment of one run."""

    base: pathlib.Path
    network: store_network.Network | None
    disk: loop_disk.LoopDisk | None


class Life(msgspec.Struct, frozen=True):
    """The parameters of a run."""

    seed: int
    members: int
    seconds: float
    """Duration of the faults; start and end take extra time."""
    network: bool = False
    """Use network namespaces, which allow partitions; needs root."""
    power: bool = False
    """Whether to use a separate ext4 file system whose power can be cut. This needs root."""
    faults: tuple[str, ...] = ()
    """The faults to inject, in order. If empty, random faults are injected until the time is over."""
    pause_s: float = 0.0
    """The pause between two operations of a client."""


async def lived(base: pathlib.Path, life: Life) -> Result:
    """One run with its result."""
    result = Result(life.seed, life.members, faults={}, violations=[])
    begun = time.monotonic()
    with ExitStack() as stack:
        env = _create_env(stack, base, life)
        group = _group(stack, env, life)
        await group.make()
        os.sync()  # files from before the first power cut must be durable too
        await group.start()
        clients = [store_clients.Client(env.base, number, group.pool, life.seed) for number in range(1, CLIENTS + 1)]
        counts = store_clients.Counts(set(), set(), acks=[])
        nemesis = Nemesis(group, env, random.Random(life.seed))
        await _suffered(life, nemesis, clients, counts)
        result.faults = dict(nemesis.done)
        await group.agreed(group.names)
        last = store_clients.Client(env.base, 0, group.names, life.seed)
        operations = [one for client in clients for one in client.operations]
        operations += await last.read_all()
        marks = await _marks(group)
        reported = await group.query_status(group.names[0])
        result.elections = 0 if reported is None else reported[0].term
    _check_history(result, operations, counts, marks)
    result.seconds = round(time.monotonic() - begun, 1)
    return result


def _create_env(stack: ExitStack, base: pathlib.Path, life: Life) -> RunEnv:
    names = [f"m{number}" for number in range(1, life.members + 2)]  # a spare member that may join
    network = stack.enter_context(store_network.Network(names)) if life.network else None
    if not life.power:
        return RunEnv(base, network, None)
    disk = loop_disk.LoopDisk(base, DISK_MIB)
    stack.callback(disk.throw_away)
    (disk.path / "group").mkdir()
    return RunEnv(disk.path / "group", network, disk)


def _group(stack: ExitStack, env: RunEnv, life: Life) -> store_moves.Group:
    network = env.network
    hosts, inside = (None, None) if network is None else (network.hosts, network.inside())
    group = store_moves.Group(env.base, life.members, hosts, inside)
    stack.callback(group.end)
    return group


async def _suffered(
    life: Life, nemesis: Nemesis, clients: Sequence[store_clients.Client], counts: store_clients.Counts
) -> None:
    running = [asyncio.ensure_future(client.run(counts, life.pause_s)) for client in clients]
    source = random.Random(life.seed + 1)
    ends = time.monotonic() + life.seconds
    wanted = list(life.faults)
    try:
        await _progress(running, counts, 20)
        while wanted or (not life.faults and time.monotonic() < ends):
            await nemesis.strike(wanted.pop(0) if wanted else source.choice(nemesis.kinds()))
            await _progress(running, counts, 20)
        nemesis.heal()
        for client in clients:
            client.stopping = True
        async with asyncio.timeout(PROGRESS_S):
            await asyncio.gather(*running)
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


async def _progress(running: Sequence[asyncio.Future[None]], counts: store_clients.Counts, more: int) -> None:
    """Wait for the given number of further acknowledgements."""
    wanted, ends = len(counts.acks) + more, time.monotonic() + PROGRESS_S
    while len(counts.acks) < wanted:
        for task in running:
            if task.done():
                task.result()
        if time.monotonic() > ends:
            raise errors.TimedOutError("nothing is acknowledged though the fault is over")
        await asyncio.sleep(0.02)


async def _marks(group: store_moves.Group) -> set[bytes]:
    """Return the marker keys of all writes that the group has, read from each member."""
    found = []
    for name in group.names:
        link = await group.reach(name)
        found.append({item.key.removeprefix(store_clients.MARKS) for item in await link.scan(store_clients.MARKS)})
        await link.close()
    assert all(one == found[0] for one in found), "members hold different keys"
    return found[0]


def _check_history(
    result: Result,
    operations: list[history.Operation],
    counts: store_clients.Counts,
    marks: set[bytes],
) -> None:
    result.operations = len(operations)
    result.acknowledged = len(counts.acknowledged)
    result.unknown_outcomes, result.resolved = counts.unknown_outcomes, counts.resolved
    result.lost = len(counts.acknowledged - marks)
    result.risen = len(counts.refused & marks)
    ends = sorted(end for _start, end in counts.acks)
    result.gap_s = round(max((b - a for a, b in itertools.pairwise(ends)), default=0.0), 2)
    result.violations = [*history.unexplained(operations), *history.contradictions(operations)][:20]
