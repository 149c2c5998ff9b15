"""Holds the processes of one system under test, and measures one revision on it in the same way for every system.

A revision counts only if the publisher has received every ack and every client has received the bytes with the
right digest. Otherwise the run fails without a figure.
"""

import asyncio
import itertools
import pathlib
from collections.abc import Coroutine, Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import msgspec

from bench.lines import model
from bench.propagation import programs, workload

T = TypeVar("T")
PUBLISHER = "publisher"
AGENTS = "agents"


class Order(msgspec.Struct, frozen=True):
    """The parameters of the system to start."""

    sites: int
    agents: int
    tls: bool
    mode: str
    processes: int
    """Number of processes that share the agents."""
    directory: pathlib.Path
    """Directory of this system, empty."""
    loop: str = ""
    """Event loop of all Python programs; empty: the fastest installed."""
    has_lines: bool = False
    """Whether the sites reach the publisher's machine over emulated lines."""
    heartbeats: tuple[str, ...] = ()
    """The `heartbeat` setting of the first sites."""

    def behind_lines(self, numbers: Iterable[int]) -> Mapping[str, str]:
        """Return the environment of a process that connects the relays or agents with these numbers to the
        publisher's machine.
        """
        return model.environment([number % self.sites for number in numbers]) if self.has_lines else {}

    def shares(self) -> Sequence[tuple[int, int]]:
        """First and last agent (exclusive) of each process."""
        cuts = [self.agents * n // self.processes for n in range(self.processes + 1)]
        return [(first, last) for first, last in itertools.pairwise(cuts) if last > first]


class System(Protocol):
    """A system that can be measured."""

    @property
    def name(self) -> str: ...

    @property
    def flat(self) -> bool:
        """Whether one process has the links of all agents."""
        ...

    @property
    def lacks(self) -> str:
        """The features of Tiercast that it lacks."""
        ...

    def missing(self) -> str:
        """Why it cannot run here; empty if it can."""
        ...

    async def start(self, order: Order, stand: "Stand") -> None:
        """Start its programs and add each to `stand` at once. Raises `FailedError`."""
        ...


class Process(msgspec.Struct, frozen=True):
    """CPU and memory of one process for one revision."""

    role: str
    name: str
    cpu_s: float
    rss_bytes: int


class Flow(msgspec.Struct, frozen=True):
    """Traffic of a hop for one revision, including heartbeats."""

    messages_down: int
    bytes_down: int
    messages_up: int
    bytes_up: int


class Measured(msgspec.Struct, frozen=True):
    """The measurement of one revision."""

    acks: int
    publish_ms: float
    payload_ms: float
    convergence_ms: float
    processes: tuple[Process, ...]
    hops: Mapping[str, Flow]
    commits: int | None = None
    """Commits of the publisher's store, until it has stored the result of this revision."""
    after_cpu_s: float | None = None
    """CPU of the publisher from the last ack until then; `processes` covers the time before."""


class Stand:
    """The running system."""

    def __init__(self) -> None:
        self.programs: dict[str, list[programs.Program]] = {}
        self.servers: list[programs.Program] = []
        """Programs that do not read their stdin."""
        self.hops: dict[str, tuple[str, str]] = {}
        """By name: the role whose counters describe the hop, and which of `in` and `out` is its downward direction."""
        self.loop = ""
        self.prepares = False
        """The publisher decodes a document beforehand, and counts acks afterwards, outside of the measured time and CPU."""

    def add(self, role: str, made: programs.Program) -> programs.Program:
        self.programs.setdefault(role, []).append(made)
        return made

    @property
    def publisher(self) -> programs.Program:
        return self.programs[PUBLISHER][0]

    async def settle(self) -> None:
        """Let the system become idle before the first measurement."""
        for agents in self.programs[AGENTS]:
            await agents.ask({"settle": True})

    async def measure(self, published: workload.Published, agents: int) -> Measured:
        """Publish it and wait for all acks. Raises `FailedError` where anything is missing."""
        if self.prepares:
            await self.publisher.ask({"prepare": str(published.path)})
        commits = await self._rested()
        flows, weights = await self._traffic(), self._weights()
        answer = await self.served(self.publisher.ask({"publish": str(published.path)}))
        used = self._used(weights)
        if self.prepares:  # looking at each server is work of the benchmark, not of the system
            answer |= await self.publisher.ask({"acks": True})
        at_end = self.publisher.weight().cpu_s
        reports = [await each.ask({"report": published.digest}) for each in self.programs[AGENTS]]
        received = sum(report["received"] for report in reports)
        if answer["acks"] != agents or received != agents:
            raise programs.FailedError(
                f"a revision did not reach all {agents} agents: {answer['acks']} sent an ack, and {received} received the document"
            )
        last = max(report["last"] for report in reports)
        moved = self._flows(flows, await self._traffic())
        after = await self._rested()
        return Measured(
            acks=answer["acks"],
            publish_ms=round(answer["publish_ms"], 3),
            payload_ms=round((last - answer["began"]) * 1000, 3),
            convergence_ms=round(answer["convergence_ms"], 3),
            processes=used,
            hops=moved,
            commits=None if commits is None or after is None else after - commits,
            after_cpu_s=None if after is None else round(self.publisher.weight().cpu_s - at_end, 6),
        )

    async def _rested(self) -> int | None:
        """Commits of the publisher so far, where it has a store."""
        if not self.prepares:
            return None
        return int((await self.publisher.ask({"rested": True}))["commits"])

    async def served(self, act: Coroutine[Any, Any, T]) -> T:
        """The result of `act`. Raises `FailedError` at once where a server has ended, for instance because its port
        was taken.
        """
        work = asyncio.ensure_future(act)
        ends = [asyncio.ensure_future(program.ended()) for program in self.servers]
        try:
            await asyncio.wait([work, *ends], return_when=asyncio.FIRST_COMPLETED)
            for server, end in zip(self.servers, ends, strict=True):
                if end.done():
                    raise programs.FailedError(f"{server.name} has ended", hint=server.tail())
            return await work
        finally:
            for task in (work, *ends):
                task.cancel()
            await asyncio.gather(work, *ends, return_exceptions=True)

    async def watched(self, seconds: float) -> tuple[Sequence[Process], Mapping[str, Flow]]:
        """CPU and traffic while nothing is published."""
        flows, weights = await self._traffic(), self._weights()
        await asyncio.sleep(seconds)
        return self._used(weights), self._flows(flows, await self._traffic())

    async def linked(self) -> int:
        """The number of agents that are linked to their parent."""
        answers = [await program.ask({"linked": True}) for program in self.programs[AGENTS]]
        return sum(answer["linked"] for answer in answers)

    async def returned(self) -> Sequence[float]:
        """The times at which agents were linked since the last question."""
        answers = [await program.ask({"returned": True}) for program in self.programs[AGENTS]]
        return [up for answer in answers for up in answer["ups"]]

    async def end(self) -> None:
        """End all programs, clients first."""
        order = (AGENTS, *(role for role in self.programs if role != AGENTS))
        for server in self.servers:
            server.stop()
        for role in order:
            await asyncio.gather(*(program.end() for program in self.programs.get(role, [])))

    def _weights(self) -> list[tuple[str, programs.Program, programs.Weight]]:
        return [(role, program, program.weight()) for role, some in self.programs.items() for program in some]

    def _used(self, before: list[tuple[str, programs.Program, programs.Weight]]) -> tuple[Process, ...]:
        now = [program.weight() for _, program, _ in before]
        return tuple(
            Process(role, program.name, round(after.cpu_s - was.cpu_s, 6), after.rss_bytes)
            for (role, program, was), after in zip(before, now, strict=True)
        )

    async def _traffic(self) -> Mapping[str, Sequence[Mapping[str, int]]]:
        result: dict[str, list[Mapping[str, int]]] = {}
        for role in dict.fromkeys(role for role, _ in self.hops.values()):
            answers: list[dict[str, Any]] = [
                await program.ask({"report": ""}) for program in self.programs[role]
            ]
            result[role] = [answer["traffic"] for answer in answers]
        return result

    def _flows(
        self,
        before: Mapping[str, Sequence[Mapping[str, int]]],
        after: Mapping[str, Sequence[Mapping[str, int]]],
    ) -> Mapping[str, Flow]:
        flows = {}
        for hop, (role, down) in self.hops.items():
            up = "out" if down == "in" else "in"
            keys = (f"messages_{down}", f"bytes_{down}", f"messages_{up}", f"bytes_{up}")
            values = [_sum(after[role], key) - _sum(before[role], key) for key in keys]
            flows[hop] = Flow(*values)
        return flows


def _sum(parts: Sequence[Mapping[str, int]], key: str) -> int:
    return sum(part[key] for part in parts)
