"""Periodic checks share their wake-ups."""

import os
import types

import anyio
import pytest

from tiercast_core.host import ticks


def due(monkeypatch, now, interval_s):
    with monkeypatch.context() as patch:
        patch.setattr(ticks.asyncio, "get_running_loop", lambda: types.SimpleNamespace(time=lambda: now))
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


@pytest.mark.anyio
async def test_a_wait_for_a_condition_checks_until_the_condition_holds():
    results = [False, False, True, True]
    with anyio.fail_after(30):
        await ticks.poll_until(lambda: results.pop(0), 0.001)
    assert results == [True]


@pytest.mark.anyio
async def test_an_event_ends_a_wait_before_its_next_check():
    wake, checks = anyio.Event(), []
    wake.set()
    with anyio.fail_after(30):
        await ticks.poll_until(lambda: checks.append(1), 1e9, wake)
    assert not checks


@pytest.mark.anyio
async def test_the_exception_of_a_check_is_raised_in_the_waiting_task():
    with anyio.fail_after(30), pytest.raises(ZeroDivisionError):
        await ticks.repeat(lambda: 1 / 0, 0.001)


@pytest.mark.anyio
async def test_a_cancelled_wait_leaves_no_check_behind():
    checks, scope = [], anyio.CancelScope()
    with scope:
        await ticks.repeat(lambda: checks.append(scope.cancel()), 0.001)
    count, others = len(checks), iter(range(5, -1, -1))
    await ticks.poll_until(lambda: next(others) == 0, 0.001)
    assert len(checks) == count > 0


@pytest.mark.anyio
async def test_a_reader_is_not_called_again_after_it_has_declined():
    reading, writing = os.pipe()
    os.close(writing)
    calls, others = [], iter(range(5, -1, -1))
    with os.fdopen(reading), ticks.watch_readable(reading, lambda: bool(calls.append(1))):
        await ticks.poll_until(lambda: next(others) == 0, 0.001)
    assert calls == [1]
