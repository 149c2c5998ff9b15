"""When a disk counts as slow, outpaced or worth a warning."""

import pytest

from coordinator.store.backends.raft import core, disk_speed, messages
from tests.unit.coordinator.store import raft_scenario as scenario
from tests.unit.coordinator.store.raft_scenario import ONE, THREE, TWO

FAST = messages.SyncTimes(0.002)


class Disk:
    def __init__(self, *others):
        self.speeds, self.now = disk_speed.DiskSpeeds(ONE, 2), 0.0
        self.speeds.others = dict(zip((TWO, THREE), others, strict=False))

    def sync(self, *durations_s, for_s=0.0):
        end = self.now + for_s
        while True:
            for duration_s in durations_s:
                self.now += duration_s
                self.speeds.record_sync(duration_s, self.now)
            if self.now >= end:
                return self.speeds.own


@pytest.mark.parametrize("durations_s", [(9.0,), (4.0, 4.0), (0.9, 0.9, 0.9, 0.001, 0.4)])
def test_occasional_stalls_do_not_make_a_disk_slow(durations_s):
    disk = Disk(FAST, FAST)
    for duration_s in (*durations_s[:-1], *[0.001] * 5, *durations_s[-1:], *[0.001] * 5) * 5:
        assert not disk.sync(duration_s).slow_s


def test_a_disk_whose_syncs_are_mostly_slow_is_outpaced_until_it_recovers():
    disk = Disk(FAST, FAST)
    assert disk.sync(0.3, 0.3, 0.3, 0.3, 0.001, for_s=4.0).slow_s == 0.3
    assert disk.speeds.is_outpaced(ONE)
    assert not disk.sync(0.001, 0.001, 0.001).slow_s
    assert not disk.speeds.is_outpaced(ONE)


@pytest.mark.parametrize("others", [(), (FAST,), (FAST, messages.SyncTimes(0.2))], ids=["unknown", "one", "similar"])
def test_only_a_majority_that_is_known_to_be_much_faster_outpaces_a_disk(others):
    disk = Disk(*others)
    assert disk.sync(0.5, for_s=5.0).slow_s
    assert not disk.speeds.is_outpaced(ONE)


@pytest.mark.parametrize(("sync_s", "others", "after_s"), [(0.2, (FAST, FAST), 10.0), (0.5, (), 10.0), (0.2, (), 60.0)])
def test_the_warning_is_late_if_a_busy_machine_could_explain_the_syncs(sync_s, others, after_s):
    disk = Disk(*others)
    assert not disk.sync(sync_s, for_s=after_s - 1).has_warning
    assert disk.sync(sync_s, for_s=2.0).has_warning
    assert not disk.sync(0.001, 0.001, 0.001).has_warning


def test_a_sync_that_never_ends_is_reported():
    disk = Disk()
    disk.sync(0.001)
    assert not disk.speeds.report(ONE, 9.0).has_warning
    assert disk.speeds.report(ONE, 11.0) == messages.SyncTimes(11.0, 11.0, has_warning=True)


def test_neither_waiting_for_the_processor_nor_a_large_write_counts_against_the_disk():
    assert disk_speed.adjust_duration_s(0.3, 100, wake_up_s=0.28) < disk_speed.SLOW_S
    assert disk_speed.adjust_duration_s(0.8, 16 * 2**20, wake_up_s=0.0) < disk_speed.SLOW_S
    assert disk_speed.adjust_duration_s(0.3, 100, wake_up_s=0.001) > 0.29


def test_leases_grow_only_if_no_majority_is_fast():
    disk = Disk(FAST, FAST)
    disk.sync(2.0)
    assert not disk.speeds.lease_delay_s
    disk.speeds.others[TWO] = messages.SyncTimes(1.0)
    assert disk.speeds.lease_delay_s == disk_speed.LEASE_SYNCS


def test_a_member_without_a_leader_relies_on_longer_leases_only_while_its_own_syncs_are_slow():
    disk = Disk(messages.SyncTimes(0.5), messages.SyncTimes(0.5))
    disk.sync(0.5)
    assert disk.speeds.reliable_lease_delay_s(disk.now + 2.0, has_leader=False) == 4.0
    assert not disk.speeds.reliable_lease_delay_s(disk.now + 3.3, has_leader=False)
    disk.sync(0.001)
    assert not disk.speeds.reliable_lease_delay_s(disk.now, has_leader=False)
    assert disk.speeds.reliable_lease_delay_s(disk.now, has_leader=True) == 4.0


def test_a_stalled_leader_transfers_leadership_to_a_follower_that_reports_no_times_without_writing():
    node = scenario.leader(1)
    response = messages.AppendResponse(node.term, success=True, index=node.log.last_index, round=0)
    scenario.receive(node, TWO, response, 9.0)
    node.record_arrival(messages.Received(TWO, response), 10.4)
    outputs = node.handle(messages.Tick(core.STALLED_S), 10.5)
    assert (TWO, messages.TimeoutNow(node.term)) in scenario.sent(outputs)
    assert node.leader_state is None
    assert not any(isinstance(output, messages.Persist) for output in outputs)


def test_a_stalled_leader_whose_followers_are_silent_too_waits_for_a_limited_time():
    node = scenario.leader(1)
    node.handle(messages.Tick(2.0), 11.0)
    assert node.leader_state is not None
    node.handle(messages.Tick(7.0), 16.0)
    assert node.leader_state is None
