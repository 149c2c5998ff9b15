"""Concurrent reads of one key in etcd share requests, and stay linearizable."""

import anyio
import pytest

from coordinator.store.backends.etcd import shared_reads
from tiercast import errors

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("later", ["new", errors.NoQuorumError("down", hint="wait")])
async def test_waiting_callers_share_a_request_that_began_after_them(later):
    shared, released, values, requests, results = shared_reads.SharedReads(), anyio.Event(), ["old"], [], []

    async def read(_key):
        requests.append(value := values[-1])
        await released.wait()
        await anyio.lowlevel.checkpoint()
        if isinstance(value, Exception):
            raise value
        return value

    async def get():
        try:
            results.append(await shared.get(b"/token", read))
        except errors.NoQuorumError as error:
            results.append((error.message, error.hint))

    async with anyio.create_task_group() as tasks:
        for count in (shared_reads.AT_ONCE, 500):
            for _ in range(count):
                tasks.start_soon(get)
            await anyio.wait_all_tasks_blocked()
            values.append(later)
        released.set()
    assert results == ["old"] * shared_reads.AT_ONCE + ["new" if later == "new" else ("down", "wait")] * 500
    assert len(requests) <= 2 * shared_reads.AT_ONCE
    assert not shared._readers
