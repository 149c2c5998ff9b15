"""One seed: a world comes up, suffers for a while, and must converge once it is left in peace."""

import random

from tests.simulation import faults, world

START_S = 60.0
FAULTS_S = 120.0
FAULT_EVERY_S = 4.0
REST_S = 8.0
CONVERGE_S = 90.0
"""Bound of the last phase: a role's restart back-off (30 s), a ready time-out of a role that a node still waits for,
and the way of a change to and fro.
"""


class Run:
    """One world, whose story can be read also where the run fails."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.stage = world.World(seed, faults.design(self.rng))


def run(seed: int, faults_s: float = FAULTS_S) -> tuple[world.World, float]:
    """The world after the run, and the seconds it took to converge. Raises `ViolationError`."""
    one = Run(seed)
    return one.stage, live(one, faults_s)


def live(one: Run, faults_s: float = FAULTS_S, kind: type[faults.Faults] = faults.Faults) -> float:
    """Start, inject faults and let the system settle. Return the seconds it took to converge. Raises
    `ViolationError`.
    """
    rng, stage = one.rng, one.stage
    stage.engine.run(START_S, lambda: stage.mic is not None)
    for name in [*stage.design.everyone()[1:], "x1"]:
        stage.enroll(name)
        stage.servers[name].start()
    stage.run(1.0)
    stage.apply()
    stage.network.weather = faults.weather(rng)
    injector = kind(stage)
    until = stage.engine.now + faults_s
    while stage.engine.now < until:
        stage.run(min(rng.expovariate(1.0 / FAULT_EVERY_S), until - stage.engine.now + 0.001))
        injector.one()
    injector.end()
    stage.run(0.5)
    stage.engine.run(stage.engine.now + START_S, lambda: stage.mic is not None)
    stage.design.well()
    stage.design.turn(10_000)
    assert stage.apply() is not None, "no MIC after the last fault"
    took = stage.settle(CONVERGE_S)
    stage.rest(REST_S)
    return took
