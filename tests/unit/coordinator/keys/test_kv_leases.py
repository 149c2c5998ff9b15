"""The lease of a key with a TTL ends with the key, and leases keep their remaining time when the leader changes."""

import contextlib

import anyio
import msgspec
import pytest

from coordinator.keys import key_leases, lease_upkeep
from coordinator.state import keys, records
from coordinator.store import commands, leases
from tests.support import conditions, mic_world
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits

pytestmark = pytest.mark.anyio
V = base.Verb
HOUR_S = 3600.0
SLACK_S = limits.KV_LEASE_GRACE_S


class World(mic_world.World):
    @contextlib.asynccontextmanager
    async def leader(self):
        """Start a coordinator on a store that has restarted all of its timers, as after an election."""
        self.store._leases = leases.LeaseClock(self.store._replica.state, self.clock.now)
        async with self.running() as (self.served, _tree):
            self.table = self.served.ctx.kv.leases
            await anyio.wait_all_tasks_blocked()
            yield

    async def call(self, verb, request, code=""):
        actual, answer = await self.ask(self.served, verb, request)
        assert actual == code, answer
        return answer

    async def put(self, key, **fields):
        """Return the key's lease."""
        await self.call(V.KV_PUT, kv.Put(key=key, **fields))
        return (await self.item(key)).lease

    async def item(self, key):
        return await self.store.get(keys.KV + key.encode())

    async def grant(self, ttl_s=HOUR_S, code=""):
        return (await self.call(V.KV_GRANT, kv.Grant(ttl_s=ttl_s), code)).get("lease")

    async def left_s(self):
        return [lease["left_s"] for lease in (await self.call(V.KV_LEASES, kv.Nothing()))["leases"]]

    def stored_leases(self):
        """Return the store's leases of an hour or more, with or without a record."""
        return {int.from_bytes(key) for key, lease in self.store._replica.state.leases.pairs() if lease.ttl_s >= HOUR_S}

    async def settle(self, *expected):
        await conditions.eventually(lambda: self.stored_leases() == self.table.ids() == set(expected))

    async def wait(self, seconds):
        self.clock.now += seconds
        await lease_upkeep.keep_time(self.served.ctx)

    async def write_as_0_7(self, *operations):
        """Write as a leader of 0.7.0, whose term has no epoch."""
        item = await self.store.get(keys.TERM)
        term = msgspec.msgpack.encode((records.TERM.decode(item.value).term + 1, mic_world.FIRST, "nonce"))
        await self.store.commit(commands.Txn((), (commands.put(keys.TERM, term), *operations)))


@pytest.fixture
def world():
    return World()


def put(key, **fields):
    return kv.Operation(op="put", key=key, **fields)


@pytest.mark.parametrize(
    ("verb", "change"),
    [
        (V.KV_PUT, kv.Put(key="a/1")),
        (V.KV_DELETE, kv.Delete(key="a/1")),
        (V.KV_DELETE, kv.Delete(key="a/", prefix=True)),
        (V.KV_TXN, kv.Txn(compare=(kv.Compare(key="a/1"),), failure=(put("a/1"),))),
    ],
)
async def test_the_lease_ends_when_its_key_is_overwritten_or_deleted(world, verb, change):
    async with world.leader():
        other = await world.put("b", ttl_s=HOUR_S)
        await world.settle(other, await world.put("a/1", ttl_s=HOUR_S))
        await world.call(verb, change)
        await world.settle(other)


async def test_keys_with_a_ttl_leave_the_accounts_leases_free_and_expire(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_LEASES", 2)
    async with world.leader():
        latest = {number % 5: await world.put(f"k{number % 5}", ttl_s=HOUR_S) for number in range(15)}
        await world.settle(*latest.values(), await world.grant(), await world.grant())
        await world.grant(code="no_space")
        await world.put("k5", ttl_s=HOUR_S)
        listing = await world.call(V.KV_LEASES, kv.Nothing())
        assert (len(listing["leases"]), listing["omitted"]) == (4, 4)
        await world.wait(HOUR_S)
        assert (await world.store.scan(keys.KV)).items == ()


async def test_a_put_that_does_not_happen_leaves_no_lease(world, monkeypatch):
    async with world.leader():
        either = kv.Txn(
            compare=(kv.Compare(key="a", number=7),),
            success=(put("a", ttl_s=HOUR_S),),
            failure=(put("b", ttl_s=2 * HOUR_S),),
            request="once",
        )
        first, second = [await world.call(V.KV_TXN, either) for _ in range(2)]
        assert (first["succeeded"], len(first["responses"]), second) == (False, 1, first | {"repeated": True})
        await world.call(V.KV_TXN, msgspec.structs.replace(either, failure=(put("b", ttl_s=HOUR_S),)), "reused_key")
        monkeypatch.setattr(limits, "KV_KEYS", 0)
        await world.call(V.KV_PUT, kv.Put(key="c", ttl_s=HOUR_S), "no_space")
        await world.settle((await world.item("b")).lease)


@pytest.mark.parametrize(
    "operation",
    [put("a", ttl_s=0.0), put("a", ttl_s=1e9), kv.Operation(op="delete", key="a", ttl_s=9.0)],
)
async def test_an_invalid_ttl_is_rejected(world, operation):
    async with world.leader():
        await world.call(V.KV_TXN, kv.Txn(success=(put("b", ttl_s=HOUR_S), operation)), "usage")
        assert not world.stored_leases()


async def test_a_lease_lasts_while_any_key_is_attached_to_it(world):
    async with world.leader():
        lease = await world.put("a", ttl_s=HOUR_S)
        await world.call(V.KV_PUT, kv.Put(key="b", lease=lease, ttl_s=HOUR_S), "usage")
        await world.put("a", value="edited", lease=lease)
        await world.put("b", lease=lease)
        await world.call(V.KV_KEEPALIVE, {"lease": lease})
        await world.put("a")
        await world.put("c", ttl_s=HOUR_S)
        await world.put("c")
        await world.settle(lease)
        await world.put("b")
        await world.settle()


async def test_a_write_in_progress_keeps_the_lease_that_it_names(world, monkeypatch):
    async with world.leader(), anyio.create_task_group() as tasks:
        lease, commit = await world.put("a", ttl_s=HOUR_S), world.store.commit
        arrived, released = anyio.Event(), anyio.Event()

        async def delay(txn):
            if any(operation.key == b"/kv/b" for operation in txn.success):
                arrived.set()
                await released.wait()
            return await commit(txn)

        monkeypatch.setattr(world.store, "commit", delay)
        tasks.start_soon(lambda: world.put("b", lease=lease))
        await arrived.wait()
        await world.put("a")
        await conditions.eventually(lambda: world.table.backlog)
        assert await lease_upkeep.revoke_ended(world.served.ctx.kv, 10) == 0
        released.set()
    assert (await world.item("b")).lease == lease


async def test_the_next_leader_ends_the_leases_that_its_predecessor_could_not(world, monkeypatch):
    async def fail(*_arguments):
        raise errors.NoQuorumError("down")

    async with world.leader():
        with monkeypatch.context() as patch:
            patch.setattr(world.store, "revoke", fail)
            first, second = await world.put("a", ttl_s=HOUR_S), await world.put("a", ttl_s=HOUR_S)
            await conditions.eventually(lambda: first in world.table._ending)
            await world.call(V.KV_PUT, kv.Put(key="b", lease=first), "not_found")
    async with world.leader():
        await world.settle(second)


async def test_writers_revoke_leases_themselves_if_the_revocations_fall_behind(world, monkeypatch):
    monkeypatch.setattr(key_leases, "BACKLOG", 3)
    monkeypatch.setattr(lease_upkeep, "AT_ONCE", 0)
    async with world.leader():
        for _ in range(30):
            await world.put("a", ttl_s=HOUR_S)
            await anyio.wait_all_tasks_blocked()
        assert len(world.stored_leases()) <= 6


async def test_a_key_expires_although_the_coordinator_restarts_more_often_than_its_ttl(world):
    async with world.leader():
        await world.wait(100 * HOUR_S)
        await world.put("a", ttl_s=HOUR_S)
    for quarter in range(4):
        world.clock.now += 500.0  # the outage does not count
        world.clock.ahead += 10 * HOUR_S  # nor does the wall clock
        async with world.leader():
            assert await world.left_s() == [HOUR_S - quarter * HOUR_S / 4]
            await world.wait(HOUR_S / 4 - (quarter == 3))
            assert await world.item("a") is not None
    async with world.leader():
        assert await world.left_s() == [SLACK_S]
        await world.wait(SLACK_S - 1)
        assert not world.table.backlog
        await world.wait(5)
        await world.settle()
        assert await world.item("a") is None


async def test_a_renewal_survives_a_restart_and_a_short_lease_starts_again(world):
    async with world.leader():
        lease = await world.grant()
        await world.wait(HOUR_S - 10)
        await world.call(V.KV_KEEPALIVE, {"lease": lease})
        await world.wait(100)
        await world.grant(20.0)
        await world.wait(15)
    async with world.leader():
        assert await world.left_s() == [HOUR_S - 100, 20.0]


async def test_a_renewal_succeeds_on_a_full_disk_and_is_recorded_later(world):
    def fail(_txn):
        raise errors.NoSpaceError("full")

    async with world.leader():
        lease = await world.grant()
        await world.wait(HOUR_S - 10)
        world.store.before = fail
        await world.call(V.KV_KEEPALIVE, {"lease": lease})
        await world.wait(100)
        world.store.before = lambda _txn: None
        await world.wait(100)
    async with world.leader():
        assert (await world.left_s())[0] >= HOUR_S - 200


async def test_every_lease_starts_again_after_a_leader_that_does_not_record_renewals(world):
    async with world.leader():
        await world.grant()
        await world.wait(HOUR_S - 10)
    await world.write_as_0_7()
    async with world.leader():
        assert await world.left_s() == [HOUR_S]
        await world.wait(100)
    async with world.leader():
        assert await world.left_s() == [HOUR_S - 100]


async def test_leases_that_0_7_has_left_count_only_once_they_are_renewed(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_LEASES", 2)
    async with world.leader():
        await world.grant()
        (holder,) = world.served.ctx.kv.ceilings.leases.by_account
    record, left = msgspec.msgpack.encode((HOUR_S, holder, ())), [await world.store.grant(HOUR_S) for _ in range(3)]
    await world.write_as_0_7(*(commands.put(keys.kv_lease(lease), record, lease=lease) for lease in left))
    async with world.leader():
        await world.call(V.KV_REVOKE, {"lease": await world.grant()})
        await world.call(V.KV_KEEPALIVE, {"lease": left[0]})
        await world.grant(code="no_space")
        await world.wait(HOUR_S / 2)
    async with world.leader():
        await world.wait(HOUR_S / 2 + 5)
        await world.settle()


async def test_a_put_whose_ttl_runs_out_before_its_commit_can_be_repeated(world, monkeypatch):
    async with world.leader():
        space = world.served.ctx.kv
        grant = space.grant

        async def grant_and_expire(ttl_s):
            await space.revoke(lease := await grant(ttl_s))
            return lease

        with monkeypatch.context() as patch:
            patch.setattr(space, "grant", grant_and_expire)
            await world.call(V.KV_PUT, kv.Put(key="a", ttl_s=HOUR_S), "busy")
        assert await world.item("a") is None
        assert await world.put("a", ttl_s=HOUR_S)
