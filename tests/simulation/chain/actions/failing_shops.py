"""A shop hangs, keeps crashing after a while, or is slow to start, whatever its release."""

import math

from tests.simulation.chain import programs, registry
from tests.simulation.linux.kernel import KERNEL

POLL_S = 1.0


def _delays(world):
    return world.notes.setdefault(programs.START_DELAYS, {})


def _serving(server):
    return [process for process in programs.of(server, "shop") if process.run.serves(KERNEL.now)]


def _has_shop(world, server, **_arguments):
    return bool(_serving(world.servers[server]))


def _disturb(world, kind, server, seconds, repair=lambda: None):
    """The check of the problems looks for `kind`. For the other promises, the fault is a crash."""
    world.disturb("crash", server, seconds + 3)
    world.disturb(kind, server, seconds, repair)
    return world.records.disturbances[-1]


@registry.fault(when=_has_shop, server=registry.server, seconds=(45, 90), after=("crash", "start"))
def hang_shop(world, server, seconds, after):
    """The shop hangs before it opens its port, after a crash now or after its next planned start."""
    failing = world.servers[server]
    if not (shops := _serving(failing)) or server in _delays(world):
        return
    _delays(world)[server] = math.inf
    _disturb(world, "hang", failing, seconds, lambda: _delays(world).pop(server, None))
    for process in shops if after == "crash" else ():
        KERNEL.end(process, 1)


@registry.fault(weight=1, when=_has_shop, server=registry.server, every=(35, 70), seconds=(120, 200))
def crash_shop_slowly(world, server, every, seconds):
    """The shop crashes now, and `every` seconds after each start."""
    failing = world.servers[server]
    fault = _disturb(world, "slow crashes", failing, seconds)

    def crash(after_s):
        if fault.ended_at == math.inf:
            for process in programs.of(failing, "shop"):
                if KERNEL.now - process.run.started_at >= after_s:
                    KERNEL.end(process, 1)
            KERNEL.after(POLL_S, crash, every)

    crash(0)


@registry.action(weight=0, server=registry.server, seconds=(20,))
def start_shop_slowly(world, server, seconds):
    """From now on, the shop needs this long to start. That is no fault."""
    _delays(world)[server] = seconds
