"""For stories: the operator looks at the unfinished releases, and at the stored source of the document."""

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError


@registry.action(weight=0, states=("",), waiting=("",))
def expect_releases(world, states, waiting):
    """`states` lists the states of the unfinished releases, and `waiting` the sites that wait for the oldest one."""
    releases = world.tiercast("rollout", "-o", "json", must=True).json()["releases"]
    found = [one["state"] for one in releases], releases[0]["sites"]["waiting"] if releases else []
    if found != (states.split(), waiting.split()):
        raise BrokenPromiseError("story", f"the releases are:\n{world.tiercast('rollout').output}")


@registry.action(weight=0, site=registry.site, taxes=("0",))
def expect_taxes(world, site, taxes):
    """`taxes` lists the tax of each shop that runs at a site, in ascending order."""
    shops = [run for run in world.records.running() if (run.site, run.program) == (site, "shop")]
    if (found := sorted(run.settings["tax"] for run in shops)) != [int(tax) for tax in str(taxes).split()]:
        raise BrokenPromiseError("story", f"the shops of {site} have the taxes {found}, not {taxes}")


@registry.action(weight=0, text=("",))
def expect_source(world, text):
    """The active revision must have the operator's own file, which contains `text`."""
    shown = world.tiercast("show", "active", "--document", must=True, quiet=True).output
    if '"variables"' not in shown or text not in shown:
        raise BrokenPromiseError("story", f"the active revision has this document:\n{shown[:400]}")


@registry.action(weight=0, site=registry.site, options=("",))
def withdraw_release_and_change_tax(world, site, options):
    """One change returns to the first version, and restarts the shops of a site for another reason."""
    number = world.number

    def edit(wanted):
        wanted["variables"].update(version="0")
        wanted["sites"][site]["variables"].update(tax=str(number))

    world.apply(edit, options, must=True)
