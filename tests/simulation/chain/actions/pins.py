"""The shop's team pins a branch to a version, and ends the pin again."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import changes
from tests.simulation.chain.records import BrokenPromiseError

OPTIONS = ("", "", "--urgent")


def _running_version(world, site):
    """Return the oldest working version that a shop of the site runs, or else the first version."""
    shops = (run for run in world.records.running() if (run.site, run.program) == (site, "shop"))
    return min({run.settings["version"] for run in shops} - world.records.broken_versions, default=0)


def _pin(world, site, what, options):
    version = _running_version(world, site) if what == "running" else 0
    return world.apply(lambda wanted: wanted["sites"][site]["variables"].update(version=str(version)), options)


@registry.action(
    weight=2,
    when=registry.has_changed,
    often=lambda draw: float(registry.has_open_rollout(draw.world)),
    what=("running", "first"),
    site=registry.site,
    options=OPTIONS,
)
def pin(world, what, site, options):
    _pin(world, site, what, options)


@registry.action(
    weight=1,
    when=lambda world, site, **_: "version" in world.document["sites"][site]["variables"],
    site=registry.site,
    options=registry.options,
    release=(0, 1),
)
def unpin(world, site, options, release):
    changes.apply(world, lambda wanted: wanted["sites"][site]["variables"].pop("version", None), options, release)


@registry.action(weight=0, what=("running",), site=registry.site, options=("",), status=(0,))
def pin_and_wait(world, what, site, options, status):
    """For stories: the exit code concerns only the pin."""
    result = _pin(world, site, what, f"--wait reachable {options}")
    if result.status != status:
        raise BrokenPromiseError("story", f"the pin has exited with {result.status}: {result.errors}")
