"""The harness of `tiercast bench kv`: what it counts is what was done. Not how fast that is."""

import asyncio
import os
import time

import pytest

from bench import measures, saved
from bench.kv import load, local, systems

pytestmark = pytest.mark.integration


class Memory:
    """Keys in this process."""

    name = "memory"

    def __init__(self) -> None:
        self.puts = 0
        self.followed: list[systems.OnEvents] = []

    def pids(self) -> list[int]:
        return [os.getpid()]

    async def put(self, key: str, value: bytes) -> None:
        assert key
        assert value == load.VALUE
        await asyncio.sleep(0)
        self.puts += 1
        for callback in self.followed:
            callback(1)

    async def follow(self, callback: systems.OnEvents) -> None:
        self.followed.append(callback)
        callback(0)
        await asyncio.Event().wait()


def figures(found: list[measures.Measure]) -> dict[str, float]:
    assert {one.bench for one in found} == {"kv"}
    assert list(saved.of([measures.line(one) for one in found], "kv").figures) == found
    return {one.figure: one.value for one in found}


def test_puts_are_counted_by_the_clock() -> None:
    system, began = Memory(), time.monotonic()
    result = figures(asyncio.run(load.puts(system, 4, 0.1)))
    span_ms = (time.monotonic() - began) * 1000
    assert 0 < result["per_put_ms"] * system.puts <= span_ms
    assert result["put_p50_ms"] <= result["put_p99_ms"]


def test_every_watcher_receives_every_put() -> None:
    system = Memory()
    result = figures(asyncio.run(load.events(system, 50)))
    assert system.puts == 50
    assert len(system.followed) == load.WATCHERS
    assert result["per_event_ms"] > 0
    assert result["server_rss_bytes"] > 1e6


def test_all_local_watchers_are_notified() -> None:
    result = figures(asyncio.run(local.measure(20, 2)))
    assert result["all_told_ms"] > 0
