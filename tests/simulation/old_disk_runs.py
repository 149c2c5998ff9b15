"""Runs the simulation of members whose disks go back in time, for one seed."""

from tests.support import old_disk_world

FAULTS_S = 25.0
QUIET_S = 7.0


def lived(seed: int, *, put_back: bool = True) -> old_disk_world.World:
    world = old_disk_world.World(seed, (3, 3, 5)[seed % 3], put_back=put_back)
    live(world)
    return world


def live(world: old_disk_world.World) -> None:
    world.clients(FAULTS_S + QUIET_S - 2)
    world.after(1.0, lambda: world.faults(FAULTS_S))
    world.run(FAULTS_S)
    world.heal()
    world.run(FAULTS_S + QUIET_S)
