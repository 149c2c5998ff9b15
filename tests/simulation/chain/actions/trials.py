"""For stories of a chain with `trials`: the operator types a plain `apply` of a release that does harm, or whose pilot
has an ordinary mishap.
"""

from tests.simulation.chain import programs, registry
from tests.simulation.chain.actions import changes, harmful_settings, lines, machines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

HARMS = ("crashes", "hangs", "cuts_line", "stops_machine")
"""These follow each start of the release. The mishaps happen once, and are not its fault."""
MISHAPS = ("", "closes_first_shop", "has_short_outage")


@registry.action(weight=0, how=(*MISHAPS, *HARMS), within=(120,))
def try_release(world, how, within):
    """The command must end `within` this many seconds. It must fail for a harmful release, which only one site may
    start, and succeed for any other.
    """
    number, starts, before, began = world.number, [], world.document, KERNEL.now

    def on_start(process):
        run = process.run
        if run.settings["version"] == number:
            starts.append(run)
            _afflict(world, process, how if how in HARMS or len(starts) == 1 else "")
        elif how == "cuts_line" and any(one.server == run.server for one in starts):
            world.repair(run.site)

    world.notes[programs.ON_SHOP_START] = on_start
    if how in HARMS:
        world.records.broken_versions.add(number)
        world.notes.setdefault(programs.FAILURES, {})[number] = how
    result = world.apply(changes.set_version(world), "--wait reachable")
    sites, took_s = {one.site for one in starts}, KERNEL.now - began
    if how in HARMS:
        world.document = before
    is_right = (result.status, len(sites)) == (5, 1) if how in HARMS else result.status == 0
    if not is_right or took_s > within:
        raise BrokenPromiseError("story", f"exit code {result.status} after {took_s:.0f} s; started at {sorted(sites)}")


def _afflict(world, process, how):
    run = process.run
    if how in {"cuts_line", "stops_machine"}:
        KERNEL.after(0.5, programs.listen, process, run.port, process=process)
    if how == "cuts_line":
        lines.cut_line(world, run.site, 1000, "both")
    elif how == "stops_machine":
        KERNEL.after(8.0, machines.cut_power, world, run.server, 5, process=process)
    elif how == "has_short_outage":
        lines.cut_line(world, run.site, 17, "both")
    elif how == "closes_first_shop":
        KERNEL.after(15.0, harmful_settings._close, world, world.servers[run.server])
