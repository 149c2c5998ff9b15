"""A program at a branch lists or watches the services of its site."""

import json
import re

from tests.simulation.chain import naming, registry
from tests.simulation.chain.actions import lines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux import sockets
from tests.simulation.linux.kernel import KERNEL
from tiercast.common import limits

SILENCE_S = 6.0
KEPT_S = 26.0
QUIET_S = 60.0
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


@registry.fault(
    weight=3,
    server=registry.server,
    target=("agent", "all_agents", "relay", "coordinator", "web"),
    seconds=(0, 12),
)
def restart_while_listing(world, server, target, seconds):
    """P4: no list lacks a shop that keeps serving while a part of Tiercast restarts, whether the list is new or
    watched, and whether it comes from the site or from the coordinator. A killed agent stays away for `seconds`.
    """
    host, began_at = world.servers[server], KERNEL.now
    is_quiet = not world.records.disturbed(began_at - QUIET_S) and not registry.has_open_rollout(world)
    if not is_quiet or not (victims := _find_processes(world, host, target)):
        return
    commands = (
        (("services", "-o", "json", "--dir", host.directory), host.machine),
        (("services", "-o", "json", "--site", naming.translate(host.site, naming.current(world.document))), world.desk),
    )
    is_watched = seconds == 0  # a watch also gives the other lists a last state to keep
    readers = [world.start((*words, "--watch"), machine) for words, machine in commands if is_watched]
    world.wait(4)
    expected = _ready_shops(world, world.tiercast(*commands[0][0], on=host.machine).output)
    world.wait(6)
    for owner, process in victims:
        _kill(world, owner, process, seconds)
    if target == "coordinator":  # the site reconnects later than the web role
        lines.cut_line(world, host.site, 6, "both")
    for _ in range(6):
        readers += (world.start(words, machine) for words, machine in commands)
        world.wait(2.5)
    world.wait(KEPT_S)
    for reader in readers:
        KERNEL.end(reader, 0)
    serving = {run.server for run in world.records.running() if run.program == "shop" and run.ready_at < began_at}
    lists = [text for reader in readers for text in re.split(r"(?m)^(?=\{)", reader.streams.output) if text]
    for text in lists:
        if lacking := (expected & serving) - _ready_shops(world, text):
            raise BrokenPromiseError("P4", f"after a restart of {target}, a list lacks the shops on {lacking}: {text}")
    if expected and not lists:
        raise BrokenPromiseError("P4", f"after a restart of {target}, no command lists the services")


def _find_processes(world, host, target):
    site = world.servers_of(host.site)
    if target in {"agent", "all_agents"}:
        others = [one for one in site if one is not host]
        return [(one, one.agent) for one in (site if target == "all_agents" else others[:1]) if one.agent is not None]
    name = re.compile({"relay": r"\bic", "coordinator": r"\bmic", "web": r"\bws"}[target])
    owners = site if target == "relay" else world.servers_of("hq")
    return [(one, process) for one in owners for process in one.processes() if name.search(process.name)]


def _kill(world, server, process, seconds):
    if process is server.agent:
        server.is_enabled = False
        world.disturb("agent", server, seconds + 3)
        KERNEL.after(seconds + 2, server.enable)
    else:
        world.disturb("crash", server, 3)
        world.records.disturbances[-1].is_worker = True
    KERNEL.end(process)


def _ready_shops(world, output):
    services = json.loads(naming.translate(output, world.first_names) or "{}").get("services", ())
    return {one["server"] for one in services if (one["like"], one["state"]) == ("shop", "ready")}


def _longest_lag_s(world, server, since):
    """Return for how long a list may show a program that has stopped. Only silence proves that a machine is down."""
    is_polled = "auto" in world.document["servers"].get(server, {}).get("interfaces", {}).values()
    has_closed = world.records.disturbed(since - KEPT_S, server=server, only={"agent", "stop"})
    return KEPT_S if is_polled or has_closed else SILENCE_S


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
            and run.ended_at >= since - _longest_lag_s(world, service["server"], since)
            and (run.program != "db" or run.activated_at <= KERNEL.now)
            for run in world.records.runs
        ):
            raise BrokenPromiseError("P4", f"`tiercast services` shows {service}, but that program does not serve")
