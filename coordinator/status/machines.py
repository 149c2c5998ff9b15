"""Collects the facts about the servers' machines in the background, stores them, and adds them to the views.

The facts are stored only occasionally and when a server goes offline, because the store has to remember only what a
server cannot report on request.
"""

import collections
import itertools
from collections.abc import Collection, Iterable, Iterator

import msgspec

from coordinator.request import context, server_requests
from coordinator.state import machine_table
from coordinator.store import commands
from tiercast.api import base, machine_facts, measurements
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import site_heartbeat
from tiercast_core.propagation import operations
from tiercast_core.support import machine_metrics

TICK_S = 5.0
SAVE_S = 600.0
AT_ONCE = 500  # servers in one pass, and in one transaction
WITHIN_S = 10.0


class _Progress:
    """The state that the controller keeps from one pass to the next."""

    def __init__(self) -> None:
        self.saved_at = 0.0


async def reconcile(ctx: context.RequestContext) -> float:
    """Ask the servers that are due, store the facts if necessary, and return the seconds until the next pass."""
    table = ctx.component(machine_table.MachineFactsTable)
    progress = ctx.component(_Progress)
    now = ctx.clock.monotonic()
    if not table.is_loaded:
        table.load({item.key: item.value for item in (await ctx.store.scan(machine_table.PREFIX)).items})
        progress.saved_at = now - SAVE_S + machine_table.SHORTEST_S
        return TICK_S  # the servers are still connecting
    observed = ctx.convergence
    connections = {
        server: (ack.epoch.boot, tuple(facts.links))
        for server in observed.targets
        if (facts := observed.facts[server]).links and (ack := facts.ack)
    }
    table.record_full_disks({one for one in connections if (ack := observed.facts[one].ack) and ack.full_disk})
    due = list(itertools.islice((one for one in connections if table.is_due(one, connections[one], now)), AT_ONCE))
    if due:
        sizes = collections.Counter(item.site for item in observed.targets.values())
        sites = {server: observed.targets[server].site for server in due}
        responses = await refresh(ctx, due, WITHIN_S)
        for server in due:
            pause_s = _poll_interval_s(ctx, responses.get(server), sites[server], sizes[sites[server]])
            table.record_poll(server, connections[server], now, pause_s)
    if now - progress.saved_at >= SAVE_S:
        await _save(ctx, table.unsaved | (table.readings.keys() - observed.targets.keys()))
        progress.saved_at = now
    else:
        await _save(ctx, table.unsaved - connections.keys())
    return TICK_S


def _poll_interval_s(
    ctx: context.RequestContext, facts: machine_facts.Facts | None, site: names.SiteName, servers: int
) -> float:
    heartbeat_s = site_heartbeat.interval_s(ctx.state.document, site) or limits.HEARTBEAT_S
    return machine_table.interval_s(facts or machine_facts.Facts(0.0), servers, heartbeat_s)


async def refresh(
    ctx: context.RequestContext, servers: Iterable[names.ServerId], within_s: float
) -> dict[names.ServerId, machine_facts.Facts]:
    """Ask servers for their facts, and record and return the responses."""
    times: dict[names.ServerId, tuple[float, float]] = {}
    targets = {server: (server, None) for server in servers}
    responses = await ctx.servers.call_each(operations.MACHINE, targets, within_s, times)
    received = {server: one for server, one in responses.items() if not isinstance(one, server_requests.Failure)}
    table = ctx.component(machine_table.MachineFactsTable)
    low_before, to_wall = set(table.low), ctx.clock.wall() - ctx.clock.monotonic()
    for server, facts in received.items():
        table.record_response(server, facts, *(to_wall + time for time in times[server]))
    if table.low != low_before:
        ctx.views_changed()
    return received


async def _save(ctx: context.RequestContext, servers: Collection[names.ServerId]) -> None:
    """Store the facts of these servers, or delete the facts of those that the document no longer lists."""
    table, remaining = ctx.component(machine_table.MachineFactsTable), iter(sorted(servers))
    while batch := tuple(itertools.islice(remaining, AT_ONCE)):
        async with ctx.write_lock:
            removed = {server for server in batch if server not in ctx.convergence.targets}
            writes = tuple(
                commands.delete(key)
                if server in removed
                else commands.put(key, msgspec.msgpack.encode(table.readings[server]))
                for server in batch
                for key in [machine_table.PREFIX + server.encode()]
            )
            await ctx.commit(context.Change(writes, ctx.state))
        table.unsaved.difference_update(batch)
        table.forget(removed)


def last_known(ctx: context.RequestContext, server: names.ServerId) -> machine_facts.Reading | None:
    """Return the last known facts about a server's machine, with their age."""
    return ctx.component(machine_table.MachineFactsTable).reading_of(server, ctx.clock.wall())


def low_disks(ctx: context.RequestContext, sites: Collection[str] | None = None) -> list[base.LowDisk]:
    """Return the disks with little free space at these sites or at all sites, the fullest first."""
    listed = ctx.convergence.targets
    disks = [
        base.LowDisk(item.name, item.site, disk, reading.age_s, bool(ctx.convergence.facts[server].links))
        for server in ctx.component(machine_table.MachineFactsTable).low
        if (item := listed.get(server))
        and (sites is None or item.site in sites)
        and (reading := last_known(ctx, server))
        for disk in reading.disks
        if disk.is_low
    ]
    return sorted(disks, key=lambda low: (low.disk.free_bytes, low.server, low.disk.mount))


def metrics(ctx: context.RequestContext) -> Iterator[measurements.Family]:
    """Yield the last known metrics of all machines, without asking any server."""
    return machine_metrics.machine_families(
        [
            ({"site": item.site, "server": item.name}, reading)
            for server, item in ctx.convergence.targets.items()
            if (reading := last_known(ctx, server))
        ]
    )
