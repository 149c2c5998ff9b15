"""A technician carries the configuration to a branch."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import hotfixes
from tests.simulation.chain.promises import changes, windows
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

START_S = 90.0  # the turns of a site's replicas


def _offline_sites(world):
    return sorted({one.site for one in world.records.disturbed(KERNEL.now, only={"line"})} & world.branches.keys())


def _needy_site(draw):
    offline = _offline_sites(draw.world)
    return draw.rng.choice(offline) if offline else registry.site(draw)


@registry.action(
    weight=3,
    part=registry.UNDO,
    when=registry.is_waiting,
    often=lambda draw: float(bool(_offline_sites(draw.world))),
    site=_needy_site,
)
def carry_bundle(world, site):
    """A branch that has imported a bundle starts the last change as if it were online."""
    is_imported = carry_to(world, world.servers_of(site)[0])
    last = world.records.accepted()[-1]
    is_due = is_imported and _is_due(world, last, site)
    if is_due and not world.wait_for(START_S, lambda: not _lacking(world, last, site)):
        raise BrokenPromiseError(
            "P7",
            f"{_lacking(world, last, site)[0]} lacks change {last.number}, although its site has imported a bundle",
        )


def _is_due(world, request, site):
    """Return whether only the line can have kept a site from starting a change."""
    requests = world.records.accepted()
    is_staged = any(one.option("stages") or one.option("by") or changes.is_migration(one) for one in requests)
    is_calm = all(hotfixes.is_calm(world, site, program, ignoring={"line"}) for program in ("shop", "sign"))
    is_held = is_staged or world.records.steerings or windows.window_of(request, site)
    return is_calm and not is_held and not world.records.disturbed(0, ignoring={"line", "handover"})


def _lacking(world, request, site):
    return [
        run
        for run in world.records.running()
        if run.site == site
        and run.program in {"shop", "sign"}
        and run.role in request.programs
        and request.number in request.programs[run.role][0].values()
        and request.number not in run.settings.values()
    ]


def carry_to(world, server):
    """Return whether the server has accepted the bundle."""
    name = f"{server.site}-{KERNEL.number()}.bundle"
    if world.tiercast("bundle", "create", "--site", server.site, "-o", name).status not in {0, 5}:
        return False
    if server.tiercast("server", "import", name, "--timeout", "10s").status not in {0, 5, 6}:
        return False
    world.tiercast("bundle", "receipt", f"{name}.receipt")
    return True
