"""The operator corrects one branch with `--urgent`, and waits for the result."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import looking
from tests.simulation.linux.kernel import KERNEL

CALM_S = 60.0


@registry.action(weight=3, often=registry.has_windows, site=registry.site)
def hotfix(world, site):
    fix(world, site, "tax")


def fix(world, site, setting):
    """Change a site's variable. The operator does not wait if something may rightly delay the fix for a long time."""
    number = world.number
    options = "--urgent --wait reachable" if _is_calm(world, site) else "--urgent"
    world.apply(lambda wanted: wanted["sites"][site]["variables"].update({setting: str(number)}), options)


def _is_calm(world, site):
    records = world.records
    faults = [one for one in records.disturbed(KERNEL.now - CALM_S) if one.kind != "line" or one.site == site]
    are_applies = all(one.kind in {"apply", "rotate"} and one.is_certain for one in records.accepted())
    is_delayed = faults or records.sales or records.broken_versions or records.freezes
    return are_applies and not is_delayed and not looking.is_migrating(world)
