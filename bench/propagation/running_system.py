"""Holds the processes of one system under test, and measures one revision on it in the same way for every system.

A revision counts only if the publisher has received every ack and every client has received the bytes with the
right digest. Otherwise the run fails without a figure.
"""

import asyncio
import itertools
import pathlib
from collections.abc import Coroutine, Iterable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from bench.lines import model
from bench.propagation import programs, workload

PUBLISHER = "publisher"
AGENTS = "agents"
WITH_GUARANTEES = ("tiercast", "etcd", "nats", "nats-leaf")
"""The systems that can run with mutual TLS, and with agents that verify and store each revision."""


class Order(msgspec.Struct, frozen=True):
    """The parameters of the system to start."""

    sites: int
    agents: int
    tls: bool
    mode: str
    processes: int
    """The number of processes among which the agents are divided."""
    directory: pathlib.Path
    """An empty directory for this system."""
    loop: str = ""
    """The event loop of all Python programs. If it is empty, the fastest installed loop is used."""
    has_lines: bool = False
    """Whether the sites reach the publisher's machine over emulated network links."""
    heartbeats: tuple[str, ...] = ()
    """The heartbeat interval of each site, in site order. A missing or empty entry selects the default."""

    def behind_lines(self, numbers: Iterable[int]) -> Mapping[str, str]:
        """Return the environment variables that make a process connect over the emulated network links. `numbers`
        identifies the relays or agents in that process, and each of them uses the link of its own site. The result
        is empty if the run emulates no links.
        """
        return model.environment([number % self.sites for number in numbers]) if self.has_lines else {}

    def shares(self) -> Sequence[tuple[int, int]]:
        """Divide the agents evenly among the processes. Return the agent numbers of each process as a half-open
        interval `(first, end)`.
        """
        cuts = [self.agents * n // self.processes for n in range(self.processes + 1)]
        return [(first, last) for first, last in itertools.pairwise(cuts) if last > first]


class System(Protocol):
    """A system that can be measured."""

    @property
    def name(self) -> str: ...

    @property
    def flat(self) -> bool:
        """Return whether the system has no relays, so that all agents connect to a single process."""
        ...

    @property
    def lacks(self) -> str:
        """Return the features of Tiercast that this system lacks."""
        ...

    def missing(self) -> str:
        """Return why this system cannot run here, or an empty string if it can."""
        ...

    async def start(self, order: Order, stand: Stand) -> None:
        """Start the system's programs, and add each to `stand` immediately. Raises `FailedError` if one of them
        fails.
        """
        ...


class Process(msgspec.Struct, frozen=True):
    """The CPU time and memory that one process used while one revision was delivered."""

    role: str
    name: str
    cpu_s: float
    rss_bytes: int


class Flow(msgspec.Struct, frozen=True):
    """The traffic that one revision causes between two adjacent tiers, such as the coordinator and the site relays.
    Heartbeats are included.
    """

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
    """The number of store commits that this revision caused, including the commit of the rollout's result."""
    after_cpu_s: float | None = None
    """The publisher's CPU time from the last ack until it has stored the result. `processes` covers the time
    before the last ack.
    """


class Stand:
    """The running processes of one system under test, grouped by their role."""

    def __init__(self) -> None:
        self.programs: dict[str, list[programs.Program]] = {}
        self.servers: list[programs.Program] = []
        """The server programs, such as etcd, that must be stopped with a signal because they ignore standard input."""
        self.hops: dict[str, tuple[str, str]] = {}
        """Where to read the traffic between each pair of adjacent tiers: the role whose counters are used, and which
        of its directions (`in` or `out`) leads towards the agents.
        """
        self.loop = ""
        self.prepares = False
        """Whether the publisher decodes a document before the measurement and counts the acks after it."""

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
        """Publish a revision and wait for all acks. Raises `FailedError` if an ack or a receipt is missing."""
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
                f"a revision did not reach all {agents} agents: {answer['acks']} sent an ack, and "
                f"{received} received the document"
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
        """Wait until the publisher has stored the result of the last rollout. Return how many commits the publisher
        has made in total, or None if the system does not report commits.
        """
        if not self.prepares:
            return None
        return int((await self.publisher.ask({"rested": True}))["commits"])

    async def served[T](self, act: Coroutine[Any, Any, T]) -> T:
        """Await `act` and return its result. Raises `FailedError` immediately if one of the system's server
        processes exits in the meantime, for example because its port is in use.
        """
        work = asyncio.ensure_future(act)
        ends = [asyncio.ensure_future(program.ended()) for program in self.servers]
        try:
            await asyncio.wait([work, *ends], return_when=asyncio.FIRST_COMPLETED)
            for server, end in zip(self.servers, ends, strict=True):
                if end.done():
                    raise programs.FailedError(f"{server.name} exited unexpectedly", hint=server.tail())
            return await work
        finally:
            for task in (work, *ends):
                task.cancel()
            await asyncio.gather(work, *ends, return_exceptions=True)

    async def watched(self, seconds: float) -> tuple[Sequence[Process], Mapping[str, Flow]]:
        """Measure the CPU time and the traffic while nothing is published."""
        flows, weights = await self._traffic(), self._weights()
        await asyncio.sleep(seconds)
        return self._used(weights), self._flows(flows, await self._traffic())

    async def linked(self) -> int:
        """Return the number of agents that are connected to their parent."""
        answers = [await program.ask({"linked": True}) for program in self.programs[AGENTS]]
        return sum(answer["linked"] for answer in answers)

    async def returned(self) -> Sequence[float]:
        """Return the times at which agents have connected since the previous call."""
        answers = [await program.ask({"returned": True}) for program in self.programs[AGENTS]]
        return [up for answer in answers for up in answer["ups"]]

    async def end(self) -> None:
        """Stop all programs, starting with the clients."""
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
            Process(role, program.name, round(after.cpu_s - previous.cpu_s, 6), after.rss_bytes)
            for (role, program, previous), after in zip(before, now, strict=True)
        )

    async def _traffic(self) -> Mapping[str, Sequence[Mapping[str, int]]]:
        result: dict[str, list[Mapping[str, int]]] = {}
        for role in dict.fromkeys(role for role, _ in self.hops.values()):
            answers: list[dict[str, Any]] = [await program.ask({"report": ""}) for program in self.programs[role]]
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
