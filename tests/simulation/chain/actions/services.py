"""A program at a branch lists or watches the services of its site."""

import json

from coordinator import limits
from tests.simulation.chain import naming, registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import sockets
from tests.simulation.linux.kernel import KERNEL

SILENCE_S = 6.0
WATCHERS = "watchers of services"


@registry.action(weight=2, server=registry.server)
def list_services(world, server):
    """P4: a service is `ready` only if its program has just been serving, and is not a standby."""
    began_at = KERNEL.now
    result = world.servers[server].tiercast("services", "-o", "json")
    if result.status == 0:
        _check_ready(world, json.loads(result.output)["services"], began_at)


@registry.action(weight=0, server=registry.server)
def watch_services(world, server):
    words = ("services", "--watch", "-o", "json", "--dir", world.servers[server].directory)
    world.notes.setdefault(WATCHERS, {})[server] = world.start(words, world.servers[server].machine)


@registry.action(weight=0, server=registry.server, like=("shop",), states=("ready",), lists=(0,))
def expect_services(world, server, like, states, lists):
    """Compare the watcher's last list, in the order of the servers. If `lists` is set, it has printed that many."""
    printed = world.notes[WATCHERS][server].streams.output.splitlines()
    services = json.loads(naming.translate(printed[-1], world.first_names))["services"]
    _check_ready(world, services, KERNEL.now)
    actual = [one["state"] for one in sorted(services, key=lambda one: one["server"]) if one["like"] == like]
    if actual != states.split() or lists not in {0, len(printed)}:
        raise BrokenPromiseError("story", f"list {len(printed)} on {server} shows {like} as {actual}: {services}")


@registry.action(weight=0, server=registry.server)
def end_watch_of_services(world, server):
    """Once nobody watches, the servers of a site without standbys or a second relay send each other nothing more."""
    site, transmit, senders = world.servers[server].site, sockets.End.transmit, []

    def record_segment(end, segment):
        sites = {getattr(machine, "site", None) for machine in (end.machine, end.peer.machine)}
        ports = {one.name[1] for one in (end, end.peer) if isinstance(one.name, tuple)}
        if sites == {site} and limits.PORT_SHELL in ports:
            senders.append(end.machine.name)
        transmit(end, segment)

    sockets.End.transmit = record_segment
    try:
        world.wait(3)
        assert senders, "a watch causes traffic"
        KERNEL.end(world.notes[WATCHERS].pop(server), 0)
        world.wait(3)
        senders.clear()
        world.wait(20)
    finally:
        sockets.End.transmit = transmit
    if senders:
        raise BrokenPromiseError("idle", f"{set(senders)} still contact their peers, although nobody watches")


def _check_ready(world, services, since):
    for service in services:
        if service["state"] != "ready" or service["like"] not in {"shop", "db"}:
            continue
        if not service["address"]:
            raise BrokenPromiseError("P4", f"`tiercast services` shows {service} without an address")
        if world.records.disturbed(since - SILENCE_S, server=service["server"], only={"pause"}):
            world.records.excuse("P4: a process of Tiercast is paused")
        elif not any(
            (run.server, run.program) == (service["server"], service["like"])
            and run.ready_at <= KERNEL.now
            and run.ended_at >= since - SILENCE_S
            and (run.program != "db" or run.activated_at <= KERNEL.now)
            for run in world.records.runs
        ):
            raise BrokenPromiseError("P4", f"`tiercast services` shows {service}, but that program does not serve")
