"""The operator takes the command that a forecast offers."""

import shlex

from tests.simulation.chain import registry
from tests.simulation.chain.promises import forecasts
from tests.simulation.chain.records import BrokenPromiseError


@registry.action(weight=0, sites=(1,))
def roll_back_upgrade_as_offered(world, sites):
    """For stories: a plain `upgrade rollback` must count these sites, and the options that it offers must
    spare them.
    """
    words = ("upgrade", "rollback", "--yes", "--wait", "none")
    early = forecasts.read(world.tiercast(*words, "--dry-run", "-o", "json", must=True).output)["early"]
    if early is None or early["sites"] != sites:
        raise BrokenPromiseError("story", f"the forecast of the rollback says {early}")
    world.request("apply", (*words, *shlex.split(early["instead"])), must=True)
