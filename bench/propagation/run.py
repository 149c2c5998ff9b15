"""Runs the propagation benchmark and yields results as they arrive.

In each round, the systems run one at a time, and their order rotates between rounds. Every system publishes the
same documents in the same order. The first revisions after each start are discarded, because caches are cold and
there is no earlier document to compute a delta from.
"""

import asyncio
import contextlib
import pathlib
import tempfile
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence

import msgspec

from bench.propagation import cpu_load, programs, roster, running_system, tiercast_system, workload
from bench.propagation.report import results
from tiercast import errors

WARM_UP = 2
FULL_WARM_UP = 6
"""The discarded revisions if the agents store them. Until a new cache holds its usual documents, its file grows, which
costs a rename and two syncs.
"""
PAUSE_S = 0.1  # between revisions, so that late work of one does not count for the next
ROUNDS = 2
_HINT = 200  # length of the quoted error of another system


class RunParameters(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of one run of the propagation benchmark."""

    sites: int
    agents: int
    document_bytes: int
    changes: tuple[str, ...]
    revisions: int
    mode: str
    tls: bool
    processes: int
    directory: pathlib.Path | None
    rounds_most: int = ROUNDS
    also_tls: bool = False
    """Whether each system that supports mutual TLS runs a second time in each round, with it."""

    @property
    def rounds(self) -> int:
        return min(self.rounds_most, self.revisions)

    @property
    def warm_up(self) -> int:
        return FULL_WARM_UP if self.mode == roster.FULL else WARM_UP

    def counted(self, turn: int) -> int:
        """Return how many revisions are measured in the round with index `turn`, not counting the warm-up."""
        return self.revisions // self.rounds + (turn < self.revisions % self.rounds)


Tell = Callable[[str], None]
Series = Mapping[str, Sequence[Sequence[workload.Published]]]
"""The documents of each round, by the kind of change."""


def entrants(
    wish: RunParameters, systems: Sequence[running_system.System]
) -> Sequence[tuple[RunParameters, running_system.System]]:
    """Return the systems that run in each round, with their parameters."""
    result = []
    for system in systems:
        if system.missing():
            continue
        result.append((wish, system))
        if wish.also_tls and system.name in running_system.WITH_GUARANTEES:
            result.append((msgspec.structs.replace(wish, tls=True), system))
    return result


async def run(
    wish: RunParameters, systems: Sequence[running_system.System], report: Tell
) -> AsyncGenerator[results.Result | results.Missing]:
    """Run the benchmark, and yield the results as they arrive.

    If a compared system fails, it is reported and omitted from then on. A failure of Tiercast raises
    `FailedError`. Every process has exited by the time the generator ends.
    """
    failed: set[str] = set()
    present = entrants(wish, systems)
    for system in systems:
        if system.missing():
            yield results.Missing(system=system.name, missing=system.missing())
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-", dir=wish.directory) as path:
        root = pathlib.Path(path)
        report("generating documents")
        series = await asyncio.to_thread(_series, wish, root)
        for turn in range(wish.rounds):
            for position in range(len(present)):
                parameters, system = present[(position + turn) % len(present)]
                if system.name in failed:
                    continue
                try:
                    async with contextlib.aclosing(
                        _run_system(parameters, system, turn, series, report)
                    ) as system_results:
                        async for result in system_results:
                            yield result
                except programs.FailedError as problem:
                    if system.name == tiercast_system.Tiercast.name:
                        raise
                    failed.add(system.name)
                    text = f"failed in round {turn + 1}: {problem.message} {problem.hint[-_HINT:]}"
                    yield results.Missing(system=system.name, missing=" ".join(text.split()))


def _series(parameters: RunParameters, root: pathlib.Path) -> Series:
    shape = workload.Shape(parameters.document_bytes, parameters.sites, parameters.agents)
    documents: dict[str, list[Sequence[workload.Published]]] = {}
    for change in parameters.changes:
        endless = workload.bodies(shape, change)
        documents[change] = [
            workload.write(endless, parameters.warm_up + parameters.counted(turn), root)
            for turn in range(parameters.rounds)
        ]
    return documents


async def _run_system(
    parameters: RunParameters, system: running_system.System, turn: int, series: Series, report: Tell
) -> AsyncGenerator[results.Result]:
    """Start, measure and stop one system."""
    testbed = running_system.Stand()
    with tempfile.TemporaryDirectory(
        prefix=f"{system.name}-", dir=next(iter(series.values()))[0][0].path.parent
    ) as path:
        order = running_system.Order(
            parameters.sites,
            parameters.agents,
            parameters.tls,
            parameters.mode,
            parameters.processes,
            pathlib.Path(path),
        )
        try:
            report(f"round {turn + 1} of {parameters.rounds}: starting {system.name}")
            await system.start(order, testbed)
            await testbed.settle()
            for change in parameters.changes:
                async for result in _measure_revisions(
                    parameters, system.name, testbed, (change, turn, series[change][turn]), report
                ):
                    yield result
        finally:
            await asyncio.shield(testbed.end())


async def _measure_revisions(
    parameters: RunParameters,
    name: str,
    testbed: running_system.Stand,
    part: tuple[str, int, Sequence[workload.Published]],
    report: Tell,
) -> AsyncGenerator[results.Result]:
    change, turn, documents = part
    watch = cpu_load.Watch().begin(testbed)
    result: list[tuple[int, running_system.Measured]] = []
    for number, published in enumerate(documents):
        report(f"round {turn + 1} of {parameters.rounds}: {name}, {change}, revision {number + 1} of {len(documents)}")
        measured = await testbed.measure(published, parameters.agents)
        if number >= parameters.warm_up:
            result.append((number - parameters.warm_up + 1, measured))
        await asyncio.sleep(PAUSE_S)
    foreign = watch.foreign(testbed)
    for revision, measured in result:
        yield _result(parameters, name, testbed, (change, turn + 1, revision, foreign), measured)


def _result(
    parameters: RunParameters,
    name: str,
    testbed: running_system.Stand,
    labels: tuple[str, int, int, float],
    measured: running_system.Measured,
) -> results.Result:
    change, turn, revision, foreign = labels
    clients = (
        {running_system.AGENTS}
        if name == tiercast_system.Tiercast.name or "relay" in testbed.programs
        else {running_system.AGENTS, running_system.PUBLISHER}
    )
    return results.Result(
        system=name,
        mode=parameters.mode,
        change=change,
        revision=revision,
        round=turn,
        sites=parameters.sites,
        agents=parameters.agents,
        acks=measured.acks,
        document_bytes=parameters.document_bytes,
        transport="tls" if parameters.tls and name in running_system.WITH_GUARANTEES else "plain",
        loop=testbed.loop,
        publish_ms=measured.publish_ms,
        payload_ms=measured.payload_ms,
        convergence_ms=measured.convergence_ms,
        server_cpu_s=round(sum(process.cpu_s for process in measured.processes if process.role not in clients), 6),
        processes=measured.processes,
        hops=measured.hops,
        foreign=round(foreign, 3),
        loaded=foreign > results.LOADED,
        commits=measured.commits,
        after_cpu_s=measured.after_cpu_s,
    )


def systems_of(peers: str, known: Mapping[str, running_system.System]) -> Sequence[running_system.System]:
    """Return Tiercast and the requested systems, which are given as `none`, `all` or a list of names. Raises
    `UsageError` for an unknown name.
    """
    if peers == "none":
        return (tiercast_system.Tiercast(),)
    wanted = list(known) if peers == "all" else [name.strip() for name in peers.split(",")]
    unknown = [name for name in wanted if name not in known]
    if unknown:
        raise errors.UsageError(
            f"unknown peer {unknown[0]!r} in --peers; use `none`, `all` or any of {', '.join(known)}"
        )
    return (tiercast_system.Tiercast(), *(known[name] for name in wanted))
