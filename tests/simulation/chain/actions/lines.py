"""Faults of the network."""

import math

from tests.simulation.chain import registry
from tests.simulation.linux import network
from tests.simulation.linux.network import NETWORK

SECONDS = (1000, 1000, 4, 12, 45)
"""How long a fault lasts. The first value lasts until the end of the scenario."""


def _damage(world, kind, place, seconds, **how):
    fault = network.Fault(_inside(place), **how)
    NETWORK.faults.append(fault)
    world.disturb(kind, place, seconds, lambda: NETWORK.repair(fault))


def _inside(place):
    if isinstance(place, str):
        return lambda machine: machine.site == place
    return lambda machine: machine.name == place.name


def _directions(direction):
    return {"blocks_out": direction != "in", "blocks_in": direction != "out"}


@registry.fault(
    weight=4,
    often=lambda _draw: 0.4,
    site=registry.site,
    seconds=SECONDS,
    way=("both", "both", "both", "in", "out"),
)
def cut_line(world, site, seconds, way):
    _damage(world, "line", site, seconds, **_directions(way))


@registry.fault(site=registry.site, seconds=SECONDS, bytes_per_s=(20_000, 1000))
def slow_line(world, site, seconds, bytes_per_s):
    _damage(world, "line", site, seconds, delay_s=0.3, bytes_per_s=bytes_per_s)


@registry.fault(weight=3, server=registry.server, seconds=SECONDS, way=("both", "both", "in", "out"))
def unplug(world, server, seconds, way):
    _damage(world, "cut", world.servers[server], seconds, **_directions(way))


@registry.fault(weight=1, site=registry.site)
def restart_router(world, site):
    NETWORK.forget_connections(_inside(site))
    world.disturb("line", site, 10)


@registry.fault(
    weight=4,
    part=registry.UNDO,
    when=lambda world, site, **_: world.records.disturbed(math.inf, site=site, only={"line"}),
    site=registry.site,
    bytes_per_s=(0, 0, 1000),
)
def repair_line(world, site, bytes_per_s):
    """The line works again, but it may be slow."""
    world.repair(site)
    if bytes_per_s:
        slow_line(world, site, SECONDS[0], bytes_per_s)


@registry.fault(site=registry.site, days=(1, 2))
def stay_away(world, site, days):
    """A branch is offline until the end, or until its line is repaired, and days pass."""
    cut_line(world, site, SECONDS[0], "both")
    world.wait(8)
    world.skip(days * 86400)


@registry.action(weight=0, site=registry.site)
def meter_line(world, site):
    """The site's heartbeats, and with them the facts about its machines, become as rare as possible."""
    world.apply(lambda document: document["sites"][site].update(heartbeat="30s"), "")
