"""A pipeline applies the document after a merge."""

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL

PROMPT_S = 30.0


@registry.action(weight=0, site=registry.site, options=("",), status=(0,))
def merge(world, site, options, status):
    """For stories: change a site's tax with `--wait scheduled`, which must promptly exit with this status."""
    number, began = world.number, KERNEL.now
    result = world.apply(
        lambda wanted: wanted["sites"][site]["variables"].update(tax=str(number)),
        f"{options} --wait scheduled --timeout 90s",
    )
    if result.status != status or KERNEL.now - began > PROMPT_S:
        raise BrokenPromiseError(
            "story",
            f"the pipeline exited with {result.status} after {KERNEL.now - began:.0f} s: {result.errors}",
        )
