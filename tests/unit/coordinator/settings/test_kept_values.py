"""Which keys a new process gets while its replicas reject the current ones."""

import anyio
import pytest

from coordinator.settings import rejections
from tests.support import history_world
from tiercast.api import base, kept_values, kv, readers
from tiercast_core.propagation.keys import reader_table

pytestmark = pytest.mark.anyio
V = base.Verb


class World(history_world.World):
    folder = "shop/"

    async def write(self, name, value):
        return await self.put(self.folder + name, value)

    async def ack(self, pid=1, **fields):
        await self.call(V.KV_ACK, readers.Ack(prefix=self.folder, id=str(pid), pid=pid, program="shop", **fields))
        await anyio.wait_all_tasks_blocked()

    async def kept(self, code="", pid=9, program="shop", replica_set="", **how):
        request = kept_values.ReadKept(prefix=self.folder, program=program, replica_set=replica_set, pid=pid)
        found = await self.call(V.KV_KEPT, request, code, **how)
        return code or {item["key"].rpartition("/")[2]: item["value"] for item in found["items"]}

    async def reject(self, **fields):
        good, wrong = await self.write("pool", "20"), await self.write("pool", "500")
        await self.ack(revision=good, rejected=wrong, **fields)
        return wrong


@pytest.fixture
async def world():
    async with (own := World()).leader():
        yield own


async def test_only_the_same_program_of_the_same_account_gets_the_kept_keys(world):
    await world.reject()
    assert await world.kept() == {"pool": "20"}
    assert await world.kept(program="other") == await world.kept(replica_set="other") == {}
    assert await world.kept(token=await world.account("ada", "kv:shop/:r")) == {}
    await world.kept("not_allowed", token=await world.account("bob", "kv:shop/pool:r"))


async def test_the_keys_outlast_the_last_worker_and_the_revision(world):
    wrong = await world.reject()
    await world.ack(closed=True, number=1)
    await world.store.compact(wrong)
    assert (await world.kept(), await world.kept(pid=1)) == ({"pool": "20"}, {})
    world.served.ctx.component(rejections.Rejections).expire(world.served.ctx.clock.monotonic() + reader_table.SILENT_S)
    assert await world.kept() == {}


async def test_a_program_that_has_run_for_long_keeps_the_keys_from_before_the_rejected_changes(world):
    good = await world.write("pool", "20")
    await world.store.compact(await world.put("elsewhere"))
    await world.write("pool", "500")
    await world.write("mode", "new")
    await world.ack(revision=good, rejected=await world.write("pool", "600"))
    assert await world.kept() == {"pool": "20"}


@pytest.mark.parametrize(("folder", "expected"), [("flags/", {"mode": "old", "pool": "20"}), ("shop/", {})])
async def test_a_new_leader_finds_forgotten_keys_only_in_a_history(world, folder, expected):
    world.folder = folder
    await world.write("mode", "old")
    good = await world.write("pool", "20")
    await world.write("added", "1")
    await world.store.compact(wrong := await world.write("pool", "500"))
    await world.ack(revision=good, rejected=wrong)
    assert await world.kept() == expected


async def test_a_replica_that_has_not_reported_its_rejection_yet_counts_unless_it_is_restarted(world):
    good = await world.write("pool", "20")
    await world.write("pool", "500")
    await world.ack(revision=good, restarts=True)
    assert await world.kept() == {}
    await world.ack(pid=2, revision=good)
    assert await world.kept() == {"pool": "20"}


async def test_keys_that_the_program_has_left_never_return(world):
    await world.reject()
    await world.ack(revision=await world.write("pool", "30"), number=1)
    await world.ack(closed=True, number=2)
    assert await world.kept() == {}


@pytest.mark.parametrize(
    "purge", [(V.KV_PURGE, kv.Purge(key="flags/pool")), (V.KV_PURGE_HISTORY, kv.PurgeHistory(keys=("flags/pool",)))]
)
async def test_a_value_that_was_purged_from_the_history_never_returns(world, purge):
    world.folder = "flags/"
    await world.reject()
    assert await world.kept()
    await world.call(*purge)
    assert await world.kept() == {}
