"""For stories: the operator waits for an urgent change, or undoes one."""

from tests.simulation.chain import registry
from tests.simulation.chain.actions import lines
from tests.simulation.chain.records import BrokenPromiseError
from tests.simulation.linux.kernel import KERNEL


@registry.action(weight=0, site=registry.site, seconds=(1000,), status=(0,))
def fix_and_lose_line(world, site, seconds, status):
    """Change a site's tax with `--urgent`. Its line fails for `seconds` while a replica still waits."""
    number = world.number
    KERNEL.after(10.0, lambda: lines.cut_line(world, site, seconds, "both"))
    result = world.apply(
        lambda wanted: wanted["sites"][site]["variables"].update(tax=str(number)),
        "--urgent --wait reachable --timeout 60s",
    )
    shops = [run for run in world.records.running() if (run.site, run.program) == (site, "shop")]
    is_done = all(run.settings["tax"] == number and run.serves(KERNEL.now) for run in shops)
    if result.status != status or not is_done:
        raise BrokenPromiseError(
            "story", f"exit code {result.status} with {', '.join(map(str, shops))}: {result.errors}"
        )


@registry.action(weight=0, revision=(0,), options=("",))
def roll_back_to(world, revision, options):
    """The rollback must be accepted and complete."""
    words = ("rollback", "--to", revision, "--yes", "--timeout", "90s", *options.split())
    world.request("rollback", words, must=True)
