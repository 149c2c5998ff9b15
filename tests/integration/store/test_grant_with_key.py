"""A grant and the put of its first key share one sync, although the put must name the lease before it exists."""

import asyncio
import random

import pytest

from coordinator.store import commands
from tests.support import conditions, store_group

pytestmark = pytest.mark.anyio


def record(lease):
    return commands.put(b"/record/%d" % lease, b"", lease=lease)


@pytest.fixture
async def group(tmp_path):
    group = store_group.Group(tmp_path)
    await group.make()
    await group.open()
    await group.risen()
    yield group
    await group.close()


async def wait_until_settled(store):
    async def is_settled():
        return store._member.is_settled

    await conditions.eventually(is_settled)


async def test_the_lease_and_its_key_are_written_together(group, monkeypatch):
    store = group.stores[await group.leader()]
    await wait_until_settled(store)
    writer, batches = store._member.opened.writer, []
    append = writer.append
    monkeypatch.setattr(writer, "append", lambda *parts: (batches.append(len(parts[-1])), append(*parts)))
    lease, revision = await store.try_grant(60.0, (), record)
    item = await store.get(record(lease).key)
    assert (item.lease, item.create_revision, batches) == (lease, revision, [2])
    await store.revoke(lease)
    assert await store.get(record(lease).key) is None


async def test_a_follower_and_a_false_condition_write_nothing(group):
    leader = await group.leader()
    for name, store in group.stores.items():
        await wait_until_settled(store)
        guard = (
            (commands.Compare(b"/absent", commands.Target.VERSION, commands.Relation.EQUAL, 1),)
            if name == leader
            else ()
        )
        assert await store.try_grant(60.0, guard, record) is None
    assert not (await group.stores[leader].scan(b"/record/")).items
    assert not group.stores[leader]._state.leases


async def test_the_key_never_gets_the_lease_of_a_concurrent_grant(group, seed):
    leader, source = await group.leader(), random.Random(seed)
    others, own = set(), set()

    async def grant_elsewhere(name):
        for _ in range(25):
            await asyncio.sleep(source.uniform(0, 0.03))
            others.add(await group.stores[name].grant(60.0))

    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(grant_elsewhere(name)) for name in group.stores]
        while not own or not all(task.done() for task in running):
            await asyncio.sleep(source.uniform(0, 0.005))
            if granted := await group.stores[leader].try_grant(60.0, (), record):
                own.add(granted[0])
            leader = await group.leader()
    recorded = {item.lease for item in (await group.stores[leader].scan(b"/record/")).items}
    assert own <= recorded
    assert len(others) == 75
    assert not recorded & others
