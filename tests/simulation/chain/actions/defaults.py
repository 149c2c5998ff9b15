"""The operator applies a document that leaves the domains, the site types and the core roles to the defaults."""

from tests.simulation.chain import document, registry
from tests.simulation.chain.actions import observing
from tests.simulation.chain.records import BrokenPromiseError

CORE_TYPES = {"mic", "ic", "dc", "ws"}


def _shorten(source):
    del source["general"], source["domains"]
    for site in source["sites"].values():
        del site["type"]
        site.pop("domains", None)
    for name in [name for name, role in source["roles"].items() if role.get("type") in CORE_TYPES]:
        document.remove_role(source, name)


def _plan_status(world, source):
    return world.tiercast("plan", world.write(source, "planned.json"), "--detailed-exitcode").status


@registry.action(weight=2, needs=lambda draw: not draw.chain.example, site=registry.site, options=registry.options)
def change_tax_with_defaults(world, site, options):
    """The short form of the active document must describe the same system, wherever its core roles run."""
    if _plan_status(world, world.document) != 0 or observing.is_migrating(world):
        return
    if _plan_status(world, document.edited(world.document, _shorten)) in {2, 3}:
        raise BrokenPromiseError("P7", "the defaults of the short document change the running system")
    number = world.number
    wanted = document.edited(world.document, lambda one: one["sites"][site]["variables"].update(tax=str(number)))
    file = world.write(document.edited(wanted, _shorten))
    world.request("apply", ("apply", file, "--yes", "--wait", "none", *options.split()), wanted)
