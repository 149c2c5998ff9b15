"""Maintenance windows with the real server agents, relays and worker processes, under crashes and broken lines."""

import pytest

from coordinator import limits
from coordinator.propagation.protocol import objects
from nodeagent.servershell import deferral, running
from tests.simulation import documents, world

NOON, NIGHT = 12 * 3600.0, 23 * 3600.0
BRANCH = ("n1", "n2")


def set_time(stage, seconds_of_day):
    stage.ground.wall_offset_s = seconds_of_day - stage.engine.now


def programs(stage):
    return {key: how for key, how in stage.checks.running.items() if key[1].startswith("r")}


def wanted_programs(stage):
    digest = stage.office.content.digest
    every = {(name, role): how for name in BRANCH for role, how in stage.checks.wanted(digest, name).items()}
    return {key: how for key, how in every.items() if key[1].startswith("r")}


def disturb(stage):
    rng = stage.engine.rng
    server = stage.servers[rng.choice(BRANCH)]
    if server.shell is None or not server.shell.alive:
        return
    if rng.random() < 0.5:
        server.crash_shell(rng.uniform(0.1, 1.0))
    else:
        server.power_off()
        stage.engine.after(rng.uniform(0.1, 1.0), server.power_on)


def branch(seed):
    design = documents.Design({documents.MASTER_SITE: [documents.MASTER], "north": list(BRANCH)}, {}, {})
    stage = world.World(seed, design)
    for name in BRANCH:
        design.add_role(name)
        stage.enroll(name)
        stage.servers[name].start()
    stage.run(2.0)
    stage.apply()
    stage.settle(60.0)
    return stage, design


def play(seed):
    stage, design = branch(seed)
    before = programs(stage)

    set_time(stage, NOON)
    stage.office.window = objects.Window("22:00-05:00", keep=1)
    for number in range(1, 7):  # more revisions than the local configuration cache keeps
        design.turn(number)
        stage.apply()
        stage.run(stage.engine.rng.choice((0.002, 0.02, 2.0)))
        disturb(stage)
        for _ in range(3):
            stage.run(0.5)
            assert programs(stage).items() <= before.items(), "a program has changed outside the window"
    ids = [stage.servers[name].id for name in BRANCH]
    newest = f"opens at 22:00 UTC, to start revision {stage.office.content.version.revision}"
    assert stage.engine.run(
        stage.engine.now + 60, lambda: all(newest in stage.picture.reason(one) for one in ids)
    )
    stage.run(1.0)
    assert ({stage.picture.facts[one].sync for one in ids}, programs(stage)) == ({"held"}, before)

    heal = stage.network.cut(list(BRANCH), [documents.MASTER])
    disturb(stage)
    stage.run(3.0)
    set_time(stage, NIGHT)
    stage.run(deferral.TURN_S - 1)
    assert len(programs(stage).items() & before.items()) == 1, "the replicas must restart in turn"
    assert {stage.picture.facts[one].sync for one in ids} == {"pending"}
    stage.run(5.0)
    assert programs(stage) == wanted_programs(stage)

    set_time(stage, NOON)
    disturb(stage)
    stage.run(5.0)
    assert programs(stage) == wanted_programs(stage), "a server has returned to the old revision"
    heal()
    stage.settle(90.0)


@pytest.fixture(autouse=True)
def _short_turns(monkeypatch):
    monkeypatch.setattr(deferral, "TURN_S", 15.0)


@pytest.mark.parametrize("number", range(4))
def test_a_branch_restarts_at_night_without_its_line(number):
    play(number)


def test_without_its_line_a_branch_keeps_a_replica_when_the_first_one_fails():
    stage, design = branch(0)
    before = programs(stage)
    set_time(stage, NOON)
    stage.office.window = objects.Window("22:00-05:00", keep=1)
    design.turn(1)
    design.params["r2"]["mode"] = "fail"  # n2 has the first turn
    stage.apply()
    stage.run(3.0)
    heal = stage.network.cut(list(BRANCH), [documents.MASTER])
    set_time(stage, NIGHT)
    stage.run(3 * deferral.TURN_S)
    assert programs(stage)["n1", "r1"] == before["n1", "r1"]

    heal()
    second = stage.servers["n1"].id
    assert stage.engine.run(stage.engine.now + 60, lambda: "r2 on n2" in stage.picture.reason(second))
    design.well()
    stage.apply()
    stage.settle(90.0)
    assert programs(stage) == wanted_programs(stage)


@pytest.mark.parametrize("for_replicas", [True, False], ids=["keep", "pause"])
def test_only_a_hold_for_replicas_ends_when_the_branch_loses_its_line(for_replicas):
    stage, design = branch(0)
    before = programs(stage)
    set_time(stage, NIGHT)
    stage.office.window = objects.Window("22:00-05:00", keep=1, hold=objects.Hold(True, (), for_replicas))
    design.turn(1)
    stage.apply()
    stage.run(2 * deferral.TURN_S)
    assert programs(stage) == before
    stage.network.cut(list(BRANCH), [documents.MASTER])
    stage.run(limits.STALE_S + 2 * deferral.TURN_S)
    assert programs(stage) == (wanted_programs(stage) if for_replicas else before)


def test_a_branch_restarts_although_its_relay_is_down():
    stage, design = branch(0)
    set_time(stage, NOON)
    stage.office.window = objects.Window("22:00-05:00", keep=1)
    design.turn(1)
    stage.apply()
    stage.run(3.0)
    stage.network.cut(list(BRANCH), [documents.MASTER])
    stage.servers["n1"].power_off()
    set_time(stage, NIGHT)
    stage.run(2 * deferral.TURN_S + 5)
    assert programs(stage)["n2", "r2"] == wanted_programs(stage)["n2", "r2"]


def test_an_agent_that_forgets_its_revision_is_found(monkeypatch):
    monkeypatch.setattr(running.Running, "restore", lambda *_: None)
    with pytest.raises(AssertionError, match="outside the window"):
        play(0)
