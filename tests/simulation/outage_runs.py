"""Runs the simulation of the store's outages, for one seed."""

from tests.simulation import old_disk_runs, raft_runs
from tests.support import outage_world


def made(seed: int, *, put_back: bool = False) -> outage_world.World:
    return outage_world.World(seed, (3, 3, 5)[seed % 3], put_back=put_back)


def live(world: outage_world.World) -> None:
    """Run the simulation to its end, with every check that applies."""
    (old_disk_runs if world.put_back else raft_runs).live(world)
    world.check_witnesses()
    if not world.put_back:
        world.run_out_of_room()
