"""A technician copies a server's disk to another machine, or moves the disk to new hardware."""

import shutil
import signal

from nodeagent.supervision import secret_cache
from tests.simulation.chain import records, registry, servers
from tests.simulation.chain.actions import coordinators, remote, secrets
from tests.simulation.linux.kernel import KERNEL

NOTICE_S = 60.0
RECEIPT = "from the clone"


def _require(condition, problem):
    if not condition:
        raise records.BrokenPromiseError("P4", problem)


def _is_calm(world, server):
    """A copy takes over from an original that is offline, and the checker knows only one machine for each server."""
    sites = {"hq", world.servers[server].site}
    return not world.chain.directory and not any(
        one.ended_at > KERNEL.now - 20 and one.site in sites for one in world.records.disturbances
    )


def _is_connected(world, server):
    rows = world.tiercast("servers", "-o", "json")
    return rows.status == 0 and any(row["server"] == server and row["linked"] for row in rows.json())


def _is_reported(world, copy):
    return f"runs on {copy.name}" in world.tiercast("status", "-o", "json").output


def _copy_of(world, original, place):
    """`beside` is another address in the same network, and `elsewhere` the same address in another network."""
    machine = original.machine
    address = machine.addresses[0] if place == "elsewhere" else f"{machine.addresses[0].rpartition('.')[0]}.250"
    lan = "workshop" if place == "elsewhere" else machine.lan
    copy = servers.Server(world, f"{original.name}-clone", original.site, address, lan)
    shutil.copytree(original.directory, copy.directory, symlinks=True, ignore=shutil.ignore_patterns("*.sock", "wake"))
    copy.machine.start_program = _start_program
    copy.machine.activations = []
    return copy


def _start_program(_world, process, command):
    if process.name == "promote" or (process.name == "db" and not command.argv[1:]):
        process.machine.activations.append(process.environment["TIERCAST_ROLE"])
    if process.name in {"db", "shop"}:
        process.handlers[signal.SIGTERM] = lambda: KERNEL.end(process, 0)
    else:
        KERNEL.after(0.01, KERNEL.end, process, 1)


@registry.action(
    weight=1,
    when=lambda world, server, **_: _is_calm(world, server),
    server=registry.server,
    place=("beside", "elsewhere"),
)
def clone_disk(world, server, place):
    """The copy is reported, gets no command, secret or lease, and delivers no entry."""
    remote.allow(world)
    original = world.servers[server]
    if not (_is_calm(world, server) and _is_connected(world, server)):
        return
    was_rotating = coordinators.may_be_rotating_ca(world)
    copy, started = _copy_of(world, original, place), remote.install(0.1)
    pins = secret_cache.Cache(copy.directory).pins()
    copy.enable()
    for _ in range(4):
        world.wait(1.0)
        world.tiercast("exec", "--on", server, "--timeout", "20s", "--", remote.PROGRAM)
    if world.chain.keys:
        copy.tiercast("kv", "send", "sales/", RECEIPT)
    if world.chain.secrets:
        secrets.rotate(world, original.site, "shop", "", 0)
    is_reported = world.wait_for(NOTICE_S, lambda: _is_reported(world, copy), 5.0)
    world.wait(35.0)  # the copy tries again
    if _is_connected(world, server):
        if not is_reported and was_rotating and not coordinators.may_be_rotating_ca(world):
            is_reported = world.records.excuse("P4: its clone can no longer connect")
        _require(is_reported, f"the status does not report the clone of {server}")
        _require(not started[copy.name], f"a command for {server} ran on its clone")
        _require(secret_cache.Cache(copy.directory).pins() <= pins, f"the clone of {server} got a secret")
        stored = world.tiercast("kv", "get", "sales/", "--prefix").output
        _require(RECEIPT not in stored, f"the clone of {server} delivered an entry")
        has_group = world.branches[original.site].databases > 1
        _require(not (has_group and copy.machine.activations), f"the clone of {server} became active")
    copy.scrap()
    world.final_checks.append(lambda: "a removed clone is still reported" * _is_reported(world, copy))


@registry.fault(weight=1, server=registry.any_server, seconds=(2, 12, 45))
def move_disk(world, server, seconds):
    """The server comes back on other hardware."""
    moved = world.servers[server]
    if moved.machine.is_on:
        moved.power_off()
        moved.machine.serial += "+"
        world.disturb("power", moved, seconds, moved.power_on)
