"""Windows and schedules follow the coordinator's time if the machine's clock is wrong."""

import types

import pytest

from nodeagent.supervision import active_state, server_time
from tiercast_core.host import procfs

NOW, YEAR_S = 1_800_000_000.0, 365 * 86400.0


@pytest.fixture
def machine(monkeypatch):
    clock = types.SimpleNamespace(error_s=0.0, uptime_s=100.0, boot="first")
    clock.monotonic, clock.wall = lambda: clock.uptime_s, lambda: NOW + clock.uptime_s - 100 + clock.error_s
    monkeypatch.setattr(active_state, "now_s", clock.monotonic)
    monkeypatch.setattr(procfs, "boot_id", lambda: clock.boot)
    return clock


@pytest.mark.parametrize(("error_s", "left_s"), [(-YEAR_S, 0), (3600, 0), (30, 30)])
def test_a_wrong_clock_is_corrected_for_every_process_until_it_is_set(tmp_path, machine, error_s, left_s):
    machine.error_s = error_s
    agent = server_time.PersistentClock(tmp_path, machine)
    agent.observe(NOW, current_since=machine.uptime_s)
    agent.store()
    machine.uptime_s += 5000
    clocks = (agent, server_time.ServerClock(tmp_path, machine))
    assert [one.wall() for one in clocks] == [NOW + 5000 + left_s] * 2
    machine.error_s = 1
    assert [one.wall() for one in clocks] == [NOW + 5001] * 2


def test_a_clock_that_has_gone_back_over_a_reboot_is_doubted_until_a_current_heartbeat(tmp_path, machine):
    before = server_time.PersistentClock(tmp_path, machine)
    before.observe()
    before.store()
    machine.error_s, machine.boot = -YEAR_S, "second"
    after = server_time.PersistentClock(tmp_path, machine)
    after.observe(NOW - 86400)  # from the cache of a relay that is offline
    assert after.is_doubtful
    after.observe(NOW, current_since=machine.uptime_s)
    assert (after.is_doubtful, after.wall()) == (False, NOW)


def test_a_recorded_time_in_the_future_is_forgotten_at_the_next_heartbeat(tmp_path, machine):
    machine.error_s = YEAR_S
    agent = server_time.PersistentClock(tmp_path, machine)
    agent.observe()
    agent.store()
    machine.error_s = 0.0
    agent.observe()
    machine.uptime_s += server_time.IN_TRANSIT_S
    agent.observe(NOW, current_since=machine.uptime_s)
    agent.store()
    assert not server_time.PersistentClock(tmp_path, machine).is_doubtful


def test_a_heartbeat_from_before_a_step_of_the_clock_corrects_nothing(tmp_path, machine):
    agent = server_time.PersistentClock(tmp_path, machine)
    machine.error_s, machine.uptime_s = 3600.0, 101.0
    agent.observe(NOW + 1, current_since=100.5)
    agent.observe(NOW + 1, current_since=101.0)  # this one was in transit
    assert (agent.is_doubtful, agent.wall()) == (True, NOW + 3601)
    agent.observe(NOW + 1)  # the line has gone quiet
    assert not agent.is_doubtful


def hear(agent, machine, after_s, coordinator_error_s=0.0):
    """Deliver a current heartbeat, and return whether the agent considers its time uncertain, and the error of that
    time.
    """
    machine.uptime_s += after_s
    true = machine.wall() - machine.error_s
    agent.observe(true + coordinator_error_s, current_since=machine.uptime_s)
    return agent.is_doubtful, agent.wall() - true


@pytest.mark.parametrize("jump_s", [-YEAR_S, -3600, 3600])
@pytest.mark.parametrize("error_s", [0, -86400])
def test_a_jump_of_the_coordinators_clock_is_not_followed(tmp_path, machine, error_s, jump_s):
    machine.error_s = error_s
    agent = server_time.PersistentClock(tmp_path, machine)
    assert hear(agent, machine, 10) == (False, 0)
    assert hear(agent, machine, 10, jump_s) == hear(agent, machine, 86400, jump_s) == (True, 0)
    assert hear(agent, machine, 10) == (False, 0)


def test_a_jump_of_the_coordinators_clock_into_the_past_is_recognised_after_a_reboot(tmp_path, machine):
    before = server_time.PersistentClock(tmp_path, machine)
    hear(before, machine, 10)
    before.store()
    machine.boot = "second"
    assert hear(server_time.PersistentClock(tmp_path, machine), machine, 60, -3600) == (True, 0)


def test_a_jump_of_the_machines_clock_and_a_slow_drift_are_corrected(tmp_path, machine):
    agent = server_time.PersistentClock(tmp_path, machine)
    hear(agent, machine, 10)
    machine.error_s = 3600
    hear(agent, machine, 10)
    assert hear(agent, machine, 10) == (False, 0)
    assert hear(agent, machine, 30 * 86400, 300) == (False, 300)


@pytest.mark.parametrize(("error_s", "jump_s", "is_doubtful"), [(0, 3600, True), (-3600, 0, False), (3600, 0, False)])
def test_a_restarted_agent_knows_which_clock_has_jumped(tmp_path, machine, error_s, jump_s, is_doubtful):
    before = server_time.PersistentClock(tmp_path, machine)
    hear(before, machine, 10)
    before.store()
    machine.uptime_s += 5000
    machine.error_s = error_s
    assert hear(server_time.PersistentClock(tmp_path, machine), machine, 10, jump_s) == (is_doubtful, 0)
