"""Periodic checks share their wake-ups."""

import anyio
import pytest

from coordinator.host import ticks


def due(monkeypatch, now, interval_s):
    with monkeypatch.context() as patch:
        patch.setattr(anyio, "current_time", lambda: now)
        return round(now + ticks.delay_s(interval_s), 6)


def test_checks_with_different_starts_and_intervals_wake_a_process_once_per_shortest_interval(monkeypatch):
    wakeups = set()
    for start, interval_s in ((0.3, 2.0), (0.71, 2.0), (1.9, 4.0), (0.05, 10.0)):
        now = start
        while (now := due(monkeypatch, now + 0.001, interval_s)) <= 3600:
            wakeups.add(now)
    assert len(wakeups) == 1800


@pytest.mark.parametrize("now", [9.998, 10.0, 10.4])
def test_a_timer_that_fires_early_or_late_does_not_repeat_its_tick(monkeypatch, now):
    assert due(monkeypatch, now, 2.0) == 12.0
