"""Faults of machines, processes and disks."""

from tests.simulation.chain import programs, registry
from tests.simulation.chain.actions import bundles
from tests.simulation.linux.kernel import KERNEL

SECONDS = (2, 12, 45, 1000)


def _cut_power(world, server, seconds):
    if server.machine.is_on:
        server.power_off()
        world.disturb("power", server, seconds, server.power_on)


@registry.fault(weight=5, server=registry.any_server, seconds=SECONDS)
def cut_power(world, server, seconds):
    _cut_power(world, world.servers[server], seconds)


@registry.fault(site=registry.site, seconds=SECONDS)
def cut_power_of_site(world, site, seconds):
    for server in world.servers_of(site):
        _cut_power(world, server, seconds)


@registry.fault(server=registry.any_server, seconds=(3, 12, 45), which=("all", "agent"))
def pause(world, server, seconds, which):
    """Stop the processes of Tiercast, as SIGSTOP does. The programs keep running."""
    paused = [one for one in world.servers[server].processes() if which in {"all", one.name}]
    for process in paused:
        KERNEL.pause(process)
    world.disturb("pause", world.servers[server], seconds, lambda: [KERNEL.resume(one) for one in paused])


@registry.fault(server=registry.any_server)
def kill_agent(world, server):
    if (agent := world.servers[server].agent) is not None:
        world.disturb("agent", world.servers[server], 3)
        KERNEL.end(agent)


@registry.fault(server=registry.any_server, index=(0, 1, 2))
def kill_worker(world, server, index):
    workers = [one for one in world.servers[server].processes() if one.name != "agent"]
    if workers:
        world.disturb("crash", world.servers[server], 3)
        world.records.disturbances[-1].is_worker = True
        KERNEL.end(workers[index % len(workers)])


@registry.fault(server=registry.server, program=("shop", "db"))
def kill_program(world, server, program):
    for process in programs.of(world.servers[server], program):
        world.disturb("crash", world.servers[server], 3)
        KERNEL.end(process)


@registry.fault(weight=5, server=registry.any_server, seconds=(1000, 1000, 12, 45))
def fill_disk(world, server, seconds):
    """The disk with the server's directory is full. The programs can still write."""
    machine = world.servers[server].machine
    if not machine.full_folder:
        machine.full_folder = str(world.servers[server].directory)
        world.disturb("disk", world.servers[server], seconds, lambda: setattr(machine, "full_folder", ""))


@registry.fault(server=registry.any_server, error=("+5", "-5", "+840", "-840"), seconds=(1000, 12, 45))
def set_clock(world, server, error, seconds):
    """The server's time of day is wrong by `error` minutes."""
    machine = world.servers[server].machine
    if not machine.clock_error_s:
        machine.clock_error_s = 60.0 * int(error)
        world.disturb("clock", world.servers[server], seconds, lambda: setattr(machine, "clock_error_s", 0.0))
        world.records.disturbed(0, server=server, only={"clock"})[-1].error_s = machine.clock_error_s


@registry.fault(server=registry.any_server, days=("+60", "-60"), seconds=(3, 12))
def jump_clock(world, server, days, seconds):
    """The server's clock jumps by `days` and soon returns, so what it has dated meanwhile stays wrong."""
    set_clock(world, server, 24 * 60 * int(days), seconds)


@registry.fault(server=registry.server, folder=("state", "ledger"))
def wipe(world, server, folder):
    """A server comes back without the data of its roles, or without its copy of the configuration."""
    wiped = world.servers[server]
    _cut_power(world, wiped, 5)
    world.disturb("wipe", wiped, 5)
    if folder == "ledger":
        world.disturb("ledger", wiped, 5)
    wiped.delete(folder)
    wiped.disk = KERNEL.number()
    if folder == "ledger" and world.chain.public:  # the server was enrolled before the head office went behind NAT
        world.at_end(lambda: _bring_addresses(world, wiped))


def _bring_addresses(world, server):
    world.wait(3.0)
    bundles.carry_to(world, server)
