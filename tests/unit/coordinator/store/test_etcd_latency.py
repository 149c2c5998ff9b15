"""The timeouts and the leadership lease follow lasting slowness of etcd, and soon forget a pause."""

from coordinator.store.backends.etcd import latency


def test_one_pause_is_forgotten_in_time_for_a_usual_failover_after_30_seconds():
    times = latency.Latency()
    times.record(3.0, 100.0)
    for now in range(101, 125):
        times.record(0.01, now)
    assert times.slow_s(101.0) == 3.0
    assert not times.slow_s(125.0)


def test_lasting_slowness_stays_known_when_a_longer_pause_is_forgotten():
    times = latency.Latency()
    times.record(9.0, 100.0)
    seen = []
    for now in range(101, 200, 4):
        seen.append(times.slow_s(now))
        times.record(1.0, now)
    assert set(seen) == {latency.LONGEST_S, 1.0}
    assert seen[-1] == 1.0


def test_writes_are_measured_only_while_etcd_counts_as_slow():
    times = latency.Latency()
    assert not times.begin_measurement(100.0)
    times.record(1.0, 100.0)
    assert [now for now in range(100, 200) if times.begin_measurement(now)] == list(range(100, 120, 3))
