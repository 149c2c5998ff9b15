"""The members of a real Raft group compare their contents, and the coordinator avoids a diverged member."""

import msgspec
import pytest

from coordinator.runtime.store import inspect
from coordinator.state import leadership, takeover
from coordinator.store.backends.raft import comparison, messages, transport
from tests.support import comparing_world, conditions, mic_world, store_group
from tiercast_core import names

pytestmark = [pytest.mark.integration, pytest.mark.anyio]
SERVERS = {f"token/{name}/127.0.0.1": names.ServerId(name) for name in ("c1", "c2", "c3")}


@pytest.fixture
async def group(tmp_path, monkeypatch):
    for name, value in {"TICK_S": 0.02, "AFTER_CHANGE_S": 0.0, "INTERVAL_S": 0.1, "TAKEOVER_S": 600.0}.items():
        monkeypatch.setattr(comparison, name, value)
    made = store_group.Group(tmp_path, tuple(SERVERS))
    await made.make()
    yield made
    await made.close()
    assert not made.stops


async def differing(store):
    return [member.member for member in await store.members() if member.differs]


async def test_both_leaderships_leave_a_diverged_member_and_a_restart_with_intact_files_ends_the_report(group):
    await group.open()
    victim = await group.leader()
    store = group.stores[victim]
    env = leadership.LeadershipEnv(SERVERS[victim], mic_world.Clock(), mic_world.Random())
    await leadership.Leadership.acquire(store, env)
    store._replica.state = comparing_world.extra_key(store._replica.state)

    async def is_known_everywhere():
        await group.put(victim, "/busy")
        return all([await differing(one) == [victim] for one in group.stores.values()])

    await conditions.eventually(is_known_everywhere)

    async def is_evicted():
        return await takeover.evict_failed_leader(group.stores[await group.leader()]) == SERVERS[victim]

    await conditions.eventually(is_evicted)
    assert [name for name, one in group.stores.items() if one.is_diverged(SERVERS[name])] == [victim]
    assert any("contents differ" in line for line in inspect.status_lines(await store.status(), victim))

    await group.close(victim)
    await group.open(victim)

    async def is_cleared():
        statuses = [await one.status() for one in group.stores.values()]
        return all(one.compared_members == 3 and not any(member.differs for member in one.members) for one in statuses)

    await conditions.eventually(is_cleared)


async def test_a_member_of_an_older_release_gets_no_unknown_frame(group, monkeypatch):
    old, greeting, on_frame = next(iter(SERVERS)), transport.Transport._greeting, transport.Transport.on_frame
    received = set()

    def greet(self):
        hello = greeting(self)
        return msgspec.structs.astuple(hello)[:-1] if hello.member == old else hello

    def record(self, sender, frame):
        received.add((self._hello.member, type(frame)))
        on_frame(self, sender, frame)

    monkeypatch.setattr(transport.Transport, "_greeting", greet)
    monkeypatch.setattr(transport.Transport, "on_frame", record)
    await group.open(*list(SERVERS)[1:])
    leader = group.stores[await group.leader()]
    await group.open(old)
    await group.leader()
    revision = await group.put(old, "/key")

    async def has_compared():
        await group.put(leader.member, "/key")
        return (await leader.status()).compared_index > revision + 10

    await conditions.eventually(has_compared)
    assert (await leader.status()).compared_members == 2
    assert not received & {(old, messages.DigestRequest), (old, messages.DigestResponse)}
