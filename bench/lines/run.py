"""Starts systems behind emulated network links, and measures a change, the reconnection of a site and the idle
traffic.

A system is restarted for each round-trip time, because TCP adapts to the round-trip time. The bandwidth limit and
the packet loss apply only after the system has started, so that the initial download does not lengthen the run.
"""

import asyncio
import contextlib
import itertools
import os
import pathlib
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Mapping, Sequence

import msgspec

from bench import measures, showing
from bench.lines import model
from bench.propagation import cpu_load, programs, roster, running_system, tiercast_system, workload
from bench.propagation import run as propagation_run
from bench.propagation.report import results
from tiercast.common import limits
from tiercast_core.document import site_heartbeat
from tiercast_core.propagation.parent import metered_sites

CHANGE, RECONNECT, IDLE = "change", "reconnect", "idle"
PARTS = (CHANGE, RECONNECT, IDLE)
PAUSE_S = 0.1
OUTAGE_S = limits.SILENT_S + limits.HEARTBEAT_S  # both ends have given up the connection by then
DAY_S = 24 * 3600
GUARANTEED = "TLS, verified and stored"
"""Marks the figures of a system that has these guarantees."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of one run of `tiercast bench lines`."""

    sites: int
    servers: int
    document_bytes: int
    change: str
    revisions: int
    lines: Sequence[model.Line]
    parts: Sequence[str]
    directory: pathlib.Path | None


class _Running:
    """One running system under test, together with the emulator of its network links."""

    def __init__(self, settings: Settings, name: str, emulator: programs.Program, path: pathlib.Path) -> None:
        self.stand, self.emulator = running_system.Stand(), emulator
        self._settings, self._name, self._path = settings, name, path
        shape = workload.Shape(settings.document_bytes, settings.sites, settings.servers)
        self._bodies: Iterator[bytes] = workload.bodies(shape, settings.change)
        self._line = model.Line()

    async def use(self, line: model.Line) -> None:
        """Set the delay, bandwidth and packet loss of all emulated links."""
        self._line = line
        await self.emulator.ask({"line": line})

    def figures(self, values: Mapping[str, float], foreign: float) -> list[measures.Measure]:
        """Convert measured values to benchmark results, labelled with the system and the current link properties."""
        settings = self._settings
        work = GUARANTEED if self._name in running_system.WITH_GUARANTEES else "no TLS, neither verified nor stored"
        case = (
            f"{self._name}, {work}, {settings.servers} agents, {settings.sites} sites, "
            f"{settings.change} change of {settings.document_bytes / 1024:g} KiB; {self._line}"
        )
        return [
            measures.Measure(bench="lines", case=case, figure=name, value=round(value, 3), foreign=foreign)
            for name, value in values.items()
        ]

    async def publish(self) -> running_system.Measured:
        """Publish the next revision, and wait until no packets are in transit any more."""
        measured = await self.stand.measure(self._next_revision(), self._settings.servers)
        await asyncio.sleep(PAUSE_S + self._line.round_trip_s / 2)
        return measured

    def _next_revision(self) -> workload.Published:
        return workload.write(self._bodies, 1, self._path)[0]

    async def change(self, loopback_ms: float) -> dict[str, float]:
        """Publish several revisions, and measure their convergence time and traffic. The traffic includes packet
        headers and heartbeats. `loopback_ms` is the convergence time without any network delay.
        """
        before = await self.emulator.ask({})
        times = [(await self.publish()).convergence_ms for _ in range(self._settings.revisions)]
        after, count = await self.emulator.ask({}), self._settings.sites * len(times)
        values = {"converged_ms": statistics.median(times), "slowest_ms": max(times)}
        if self._line.round_trip_s:
            values["round_trips"] = (values["converged_ms"] - loopback_ms) / 1000 / self._line.round_trip_s
            for direction in ("down", "up"):
                values[f"bytes_{direction}_per_site"] = (sum(after[direction]) - sum(before[direction])) / count
        return values

    async def reconnect(self) -> dict[str, float]:
        """Measure how quickly a site catches up after an outage. Cut the first site's link, publish a revision,
        restore the link, and wait until all of the site's servers have the revision.
        """
        revision, publisher = self._next_revision(), self.stand.publisher
        await publisher.ask({"prepare": str(revision.path)})
        await self.emulator.ask({"cut": [0]})
        converged = asyncio.ensure_future(publisher.ask({"publish": str(revision.path)}))
        try:
            await asyncio.sleep(OUTAGE_S)
            await self.emulator.ask({"cut": []})
            restored = time.monotonic()
            await converged
        finally:
            converged.cancel()
        dialled = (await self.emulator.ask({}))["dialled_at"][0]
        if dialled < restored - PAUSE_S:
            raise programs.FailedError(
                "cannot measure a reconnection, because the site's connection survived the outage"
            )
        agents = self.stand.programs[running_system.AGENTS]
        current = max([(await each.ask({"report": revision.digest}))["last"] for each in agents])
        await asyncio.sleep(PAUSE_S + self._line.round_trip_s)
        return {
            "reconnect_waited_ms": max(0.0, dialled - restored) * 1000,
            "reconnect_current_ms": (current - dialled) * 1000,
            "reconnect_round_trips": (current - dialled) / self._line.round_trip_s,
        }


@contextlib.asynccontextmanager
async def _started(
    settings: Settings, system: running_system.System, round_trip_s: float, heartbeats: tuple[str, ...] = ()
) -> AsyncIterator[_Running]:
    showing.progress(f"starting {system.name} with {model.Line(round_trip_s)}")
    with tempfile.TemporaryDirectory(prefix="tiercast-bench-", dir=settings.directory) as name:
        path = pathlib.Path(name)
        argv = (sys.executable, "-P", "-m", "bench.lines.emulator", str(settings.sites))
        running = _Running(settings, system.name, await programs.start("emulator", argv, path), path)
        order = running_system.Order(
            settings.sites, settings.servers, True, roster.FULL, os.cpu_count() or 1, path,
            has_lines=True, heartbeats=heartbeats,
        )  # fmt: skip
        try:
            await running.use(model.Line(round_trip_s))
            await system.start(order, running.stand)
            await running.stand.settle()
            await running.publish()  # the base of the deltas
            yield running
        finally:
            await asyncio.shield(running.stand.end())
            await asyncio.shield(running.emulator.end())


async def _measure(settings: Settings, system: running_system.System) -> AsyncGenerator[measures.Measure]:
    lines = [model.Line()] if CHANGE in settings.parts else []
    lines += sorted(settings.lines, key=lambda line: line.round_trip_s)
    loopback_ms = 0.0
    for round_trip_s, similar in itertools.groupby(lines, key=lambda line: line.round_trip_s):
        async with _started(settings, system, round_trip_s) as running:
            for _ in range(propagation_run.FULL_WARM_UP - 1):  # the start has published one
                await running.publish()
            for line in similar:
                await running.use(line)
                watch = cpu_load.Watch().begin(running.stand)
                values = await running.change(loopback_ms) if CHANGE in settings.parts else {}
                if not round_trip_s:
                    loopback_ms = values["converged_ms"]
                elif RECONNECT in settings.parts and _is_ours(system) and not line.loss:
                    values |= await running.reconnect()
                for figure in running.figures(values, round(watch.foreign(running.stand), 3)):
                    yield figure


async def _idle(settings: Settings) -> list[measures.Measure]:
    """Measure the idle traffic of two sites at the same time. One site has the default heartbeat interval, and the
    other has the maximum interval.

    The measurement lasts as long as the maximum interval. It starts between two heartbeats, so that it includes
    exactly one heartbeat of the second site.
    """
    longest_s = site_heartbeat.LONGEST_S
    small = msgspec.structs.replace(settings, sites=2, servers=2)
    line = model.Line(settings.lines[0].round_trip_s)
    async with _started(small, tiercast_system.Tiercast(), line.round_trip_s, ("", f"{longest_s:g}s")) as running:
        await asyncio.sleep(metered_sites.ACTIVE_S + 3 * limits.HEARTBEAT_S)
        before = await running.emulator.ask({})
        await asyncio.sleep(longest_s)
        after = await running.emulator.ask({})
    return [
        measures.Measure(
            bench="lines",
            case=f"tiercast, idle, heartbeat every {interval_s:g} s; {line}",
            figure="bytes_per_site_and_day",
            value=sum(after[direction][site] - before[direction][site] for direction in ("down", "up"))
            * DAY_S
            / longest_s,
        )
        for site, interval_s in enumerate((limits.HEARTBEAT_S, longest_s))
    ]


def _is_ours(system: running_system.System) -> bool:
    return system.name == tiercast_system.Tiercast.name


async def run(settings: Settings, systems: Sequence[running_system.System]) -> AsyncGenerator[showing.Item]:
    """Yield the figures as they arrive. If another system fails, that is reported and the run continues. A failure
    of Tiercast raises `FailedError`.
    """
    for system in systems:
        if CHANGE not in settings.parts and not (RECONNECT in settings.parts and _is_ours(system)):
            continue
        if system.missing():
            yield results.Missing(system=system.name, missing=system.missing())
            continue
        try:
            async with contextlib.aclosing(_measure(settings, system)) as figures:
                async for figure in figures:
                    yield figure
        except programs.FailedError as problem:
            if _is_ours(system):
                raise
            yield results.Missing(system=system.name, missing=f"failed behind a slow line: {problem.message}")
    for figure in await _idle(settings) if IDLE in settings.parts else ():
        yield figure
