"""A story says which server must have the current data of its site's database."""

from tests.simulation.chain import registry
from tests.simulation.chain.records import BrokenPromiseError


@registry.action(weight=0, server=registry.server, standbys=(-1,))
def expect_active(world, server, standbys):
    """With `standbys`, that many other instances must be running."""
    running = [one.process.run for one in world.databases.running(world.servers[server].site)]
    active = [run.server for run in running if run.is_active]
    if active != [server] or standbys not in {-1, len(running) - 1}:
        raise BrokenPromiseError("story", f"of {len(running)} instances, those on {active} are active")
