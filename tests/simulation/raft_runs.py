"""Runs the Raft simulation through its faults and a quiet period, for one seed."""

from tests.support import raft_world

FAULTS_S = 25.0
QUIET_S = 10.0


def made(seed: int) -> raft_world.World:
    return raft_world.World(seed, size=(3, 3, 5)[seed % 3])


def lived(seed: int) -> raft_world.World:
    world = made(seed)
    live(world)
    return world


def live(world: raft_world.World) -> None:
    world.clients(FAULTS_S)
    world.after(1.0, lambda: world.faults(FAULTS_S))
    world.run(FAULTS_S)
    world.heal()
    world.run(FAULTS_S + QUIET_S / 2)
    before = len(world.done)
    world.clients(FAULTS_S + QUIET_S - 2)
    world.run(FAULTS_S + QUIET_S)
    assert len(world.done) > before, "once the faults are over, it works again"
    world.check_end()
