"""Steps with which a story says what must have outlasted a restore. No seed generates them."""

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError


@registry.action(weight=0, site=registry.site)
def expect_freeze(world, site):
    listed = world.tiercast("freeze", must=True).output
    if site not in listed:
        raise BrokenPromiseError("story", f"{site} is not frozen:\n{listed}")


@registry.action(weight=0, count=(1,))
def expect_trusted_keys(world, count):
    shown = world.servers["hq1"].tiercast("server", "rotation").output
    if f"signing keys  {count} trusted" not in shown:
        raise BrokenPromiseError("story", f"the coordinator does not trust {count} signing keys:\n{shown}")


@registry.action(weight=0, state=("paused",))
def expect_rollout(world, state):
    view = world.tiercast("rollout", "show", "-o", "json").json()
    if view["state"] != state:
        raise BrokenPromiseError("story", f"the rollout is {view['state']}, not {state}: {view['reason']}")
