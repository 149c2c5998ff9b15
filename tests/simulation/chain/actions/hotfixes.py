"""The operator corrects one branch with `--urgent`, and waits for the result."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import observing
from tests.simulation.chain.promises import applications, changes, releases
from tests.simulation.linux.kernel import KERNEL

CALM_S = 60.0
START_S = 20.0


@registry.action(weight=3, often=registry.has_windows, site=registry.site)
def hotfix(world, site):
    fix(world, site, "tax")


def fix(world, site, setting, options=""):
    """Change a site's variable. The operator does not wait if something may rightly delay the fix for a long time."""
    number = world.number
    program = "sign" if setting == "banner" else "shop"
    options += " --urgent --wait reachable" if is_calm(world, site, program) else " --urgent"
    if setting == "driver" and any(jam.site != site for jam in world.records.jams):
        options += " --timeout 2m"  # the system's last working printer waits for the jammed ones
    world.apply(lambda wanted: wanted["sites"][site]["variables"].update({setting: str(number)}), options)
    request = world.records.requests[-1]
    if "--wait reachable" in options and request.status and not request.is_refused:
        world.wait_for(START_S, lambda: releases.has_taken_effect(world.records, request, site, KERNEL.now))
        releases.check_exit(world.records, request, site, KERNEL.now)


def is_calm(world, site, program, ignoring=()):
    records = applications.view(world.records, program)
    faults = [
        one
        for one in records.disturbed(KERNEL.now - CALM_S, ignoring=ignoring)
        if one.kind != "line" or one.site == site
    ]
    are_applies = all(map(changes.is_plain, records.accepted()))
    is_delayed = faults or records.sales or records.broken_versions or records.freezes
    return are_applies and not is_delayed and not observing.is_migrating(world)
