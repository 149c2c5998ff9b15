"""For stories: a value of the kiosks cuts its site off or crashes its machine, or its pilot has an ordinary mishap."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import kiosks, lines, machines
from tests.simulation.linux.kernel import KERNEL

BOOT_S, CLOSED_S = 20, 100


@registry.action(weight=0, how=("cuts_line", "crashes", "closes_first_shop", "has_short_outage"))
def afflict_next_kiosk_value(world, how):
    """The first two effects follow each start with the value. The others happen once, and are not its fault."""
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
        elif how == "has_short_outage" and len(starts) == 1:
            lines.cut_line(world, server.site, 17, "both")
        elif how == "closes_first_shop" and len(starts) == 1:
            KERNEL.after(15.0, _close, world, server)

    world.notes[kiosks.ON_START] = on_start


def _close(world, server):
    def open_again():
        server.is_enabled = True
        server.power_on()

    server.is_enabled = False
    world.disturb("stop", server, CLOSED_S)
    world.disturb("power", server, CLOSED_S, open_again)
    server.agent.at_exit["power"] = lambda: KERNEL.after(0.1, server.power_off)
    world.start(("server", "stop", "--dir", server.directory), server.machine)
