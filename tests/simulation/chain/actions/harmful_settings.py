"""For stories: a value of the kiosks cuts its site off or crashes its machine, or its pilot has an ordinary mishap."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import kiosks, lines, machines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

BOOT_S, CLOSED_S, LATE_S = 20, 100, 200.0


@registry.action(weight=0, how=("cuts_line", "crashes", "crashes_late", "closes_first_shop", "has_short_outage"))
def afflict_next_kiosk_value(world, how):
    """The first three effects follow each start with the value. The others happen once, and are not its fault."""
    number, starts = len(world.notes["kiosk values"]), []

    def on_start(run):
        server = world.servers[run.server]
        if run.value not in world.notes["kiosk values"][number : number + 1]:
            world.repair(server.site)
            return
        starts.append(run)
        if how == "cuts_line":
            lines.cut_line(world, server.site, 1000, "both")
        elif how == "crashes":
            KERNEL.after(1.0, machines.cut_power, world, run.server, BOOT_S)
        elif how == "crashes_late":
            is_first = sum(one.server == run.server for one in starts) == 1
            KERNEL.after(LATE_S if is_first else 3.0, KERNEL.end, run.process, 1, process=run.process)
        elif how == "has_short_outage" and len(starts) == 1:
            lines.cut_line(world, server.site, 17, "both")
        elif how == "closes_first_shop" and len(starts) == 1:
            KERNEL.after(15.0, _close, world, server)

    world.notes[kiosks.ON_START] = on_start


@registry.action(weight=0, seconds=(80,))
def put_kiosk_value(world, seconds):
    """A plain put of a good value succeeds within this time."""
    world.notes["kiosk values"].append(value := f"good {KERNEL.now:.1f}")
    command = world.start(("kv", "put", f"{kiosks.FOLDER}mode", value), world.desk)
    has_ended = KERNEL.run(seconds, lambda: not command.is_alive)
    world.tell(output := f"{command.streams.output}{command.streams.errors}")
    if not has_ended or command.status:
        raise BrokenPromiseError("story", f"the put has not succeeded in time: {output}")


@registry.action(weight=0, value=(0,), problem=(0,))
def expect_kiosk_folder(world, value, problem):
    """The folder has the value of this number, and `status` has a problem if a change has gone back."""
    found = world.tiercast("kv", "get", f"{kiosks.FOLDER}mode", must=True).output.strip()
    problems = [one for one in world.tiercast("status", "-o", "json").json()["problems"] if "went back" in str(one)]
    if (found, len(problems)) != (world.notes["kiosk values"][value], problem):
        raise BrokenPromiseError("story", f"the folder has {found!r}, and the problems are {problems}")


def _close(world, server):
    def open_again():
        server.is_enabled = True
        server.power_on()

    server.is_enabled = False
    world.disturb("stop", server, CLOSED_S)
    world.disturb("power", server, CLOSED_S, open_again)
    server.agent.at_exit["power"] = lambda: KERNEL.after(0.1, server.power_off)
    world.start(("server", "stop", "--dir", server.directory), server.machine)
