"""A program with `stop.delay` leaves the list of services before it is stopped."""

import json
import math

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import lines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

LONGEST_S = 90.0


@registry.action(weight=1, program=("shop",), seconds=(2, 0))
def set_stop_delay(world, program, seconds):
    def edit(wanted):
        if program in wanted["templates"]:
            wanted["templates"][program]["params"].setdefault("stop", {})["delay"] = f"{seconds}s"

    world.apply(edit)


@registry.action(weight=0, server=registry.server, program=("shop",), causes=("restart",), least=(0,), most=(0,))
def expect_stop_delay(world, server, program, causes, least, most):
    """After `causes`, the program gets its signal from `least` to `most` seconds after it has left the list."""
    host = world.servers[server]
    (run,) = (one for one in world.records.running() if (one.server, one.program) == (server, program))
    watcher = world.start(("services", program, "--watch", "-o", "json", "--dir", host.directory), host.machine)
    left_at = [math.inf]

    def observe():
        services = json.loads(watcher.streams.output.splitlines()[-1])["services"]
        if not any((one["server"], one["state"]) == (server, "ready") for one in services):
            left_at[0] = KERNEL.now
        else:
            KERNEL.after(0.1, observe)

    world.wait(4)
    observe()
    has_ended = world.disturb("handover", host.site if program == "db" or "switchover" in causes else host, 1000)
    for cause in causes.split():
        _cause_stop(world, host, run, cause)
    world.wait_for(LONGEST_S, lambda: run.ended_at < math.inf)
    has_ended()
    KERNEL.end(watcher, 0)
    if not least - 0.5 <= (delay_s := run.stopped_at - left_at[0]) <= most + 0.5:
        raise BrokenPromiseError("story", f"{run} got its signal {delay_s:.1f} s after it had left the list")


def _cause_stop(world, host, run, cause):
    role = f"{run.program}-{host.name}"
    match cause:
        case "restart":
            world.start(("server", "restart", role, "--dir", host.directory), host.machine)
            world.wait(1)
        case "switchover":
            world.tiercast("switchover", f"db-{host.site}", "--yes", must=True)
        case "removal":
            world.apply(lambda wanted: document.remove_role(wanted, role))
        case "stop":
            has_stopped = world.disturb("stop", host, 1000)
            assert host.stop().status == 0
            has_stopped()
            world.disturb("stop", host, 3, host.enable)
        case "isolation":
            lines.unplug(world, host.name, 60, "both")
