"""The printers of a branch fail on their own, and the operator repairs them with a new driver."""

from tests.simulation.chain import document, programs, records, registry
from tests.simulation.chain.actions import hotfixes
from tests.simulation.linux.kernel import KERNEL

CRASH_LOOP_S = 8.0  # until a program that exits at once counts as failed


def running(world, site):
    return [process for server in world.servers_of(site) for process in programs.of(server, "printer")]


def _is_jammed(world, site, **_arguments):
    last = {run.role: run for run in world.records.runs if (run.site, run.program) == (site, "printer")}
    return any(run.is_jammed for run in last.values())


@registry.fault(
    weight=4,
    often=registry.has_windows,
    when=lambda world, site: running(world, site) and not _is_jammed(world, site),
    site=registry.site,
)
def jam_printers(world, site):
    """A jam is no disturbance, because it excuses nothing that happens to the other programs."""
    if not (printers := running(world, site)):
        return
    jam = records.Jam(site, max(process.run.settings["driver"] for process in printers), KERNEL.now)
    world.records.jams.append(jam)
    world.effects += 1
    world.at_end(lambda: _end_jam(world, jam))
    for process in printers:
        process.run.is_jammed = True
        KERNEL.end(process, 1)
    world.wait(CRASH_LOOP_S)


def _end_jam(world, jam):
    """A printer that has fallen back stays failed until its next change, so the last document has a new driver."""
    jam.ended_at = KERNEL.now
    if jam.site in world.document["sites"]:
        driver = str(world.number)
        world.document = document.edited(
            world.document, lambda wanted: wanted["sites"][jam.site]["variables"].update(driver=driver)
        )


@registry.action(weight=8, when=_is_jammed, often=registry.has_windows, site=registry.site)
def repair_printers(world, site):
    hotfixes.fix(world, site, "driver")


@registry.action(
    weight=2,
    often=registry.has_windows,
    when=lambda world, server, **_: f"printer-{server}" in world.document["roles"],
    server=registry.server,
    options=("--urgent", "--urgent", ""),
)
def configure_printer(world, server, options):
    """A change that concerns one server of a branch, and none of its other programs."""
    role, number = f"printer-{server}", world.number
    if role in world.document["roles"]:
        params = {"environment": {"PAPER": str(number)}}
        world.apply(lambda wanted: wanted["roles"][role].update(params=params), options)
