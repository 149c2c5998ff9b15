"""etcd's Lock and Election services, over gRPC and JSON."""

import asyncio
import contextlib
import json
import subprocess

import grpc
import grpc.aio
import pytest
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import listener, lock_messages, locks, service
from coordinator.state import keys
from coordinator.store import commands
from tests.support import conditions, etcd_accounts, etcd_cluster, etcd_json, etcd_shop
from tiercast.api import base, people

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.etcd]
ROWS = {row.method: row for row in listener.ROWS}


class Client:
    def __init__(self, channel, token=""):
        self._channel, self._metadata = channel, (("token", token),) if token else ()

    def call(self, method, timeout=etcd_shop.WAIT_S, **fields):
        row = ROWS[method]
        kind = self._channel.unary_stream if row.stream else self._channel.unary_unary
        call = kind(f"/{row.service}/{method}", row.takes.SerializeToString, row.gives.FromString)
        return call(row.takes(**fields), metadata=self._metadata, timeout=timeout)

    async def lease(self):
        return (await self.call("LeaseGrant", TTL=600)).ID

    async def queue(self):
        """Return the leases of the contenders for `job`, from the oldest to the newest."""
        found = await self.call("Range", key=b"job/", range_end=b"job0", sort_target=rpc_pb2.RangeRequest.CREATE)
        return [pair.lease for pair in found.kvs]

    async def until_queue(self, *leases):
        async def is_reached():
            return await self.queue() == list(leases)

        await conditions.eventually(is_reached, f"the contenders are {leases}")


async def error_of(call):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code().name, caught.value.details()


@contextlib.asynccontextmanager
async def connect(shop):
    pems = [(shop.directory / name).read_bytes() for name in ("ca.pem", "key.pem", "cert.pem")]
    async with grpc.aio.secure_channel(f"127.0.0.1:{shop.port}", grpc.ssl_channel_credentials(*pems)) as channel:
        yield Client(channel, shop.user.partition(":")[2])


async def until_calls(shop, count):
    """Wait until this many calls of Lock or Campaign have been authorized and have not ended."""
    await conditions.eventually(lambda: shop.mic.ctx.kv.ceilings.streams.by_account.total() == count)


@pytest.fixture(params=["tiercast", "etcd"])
async def either(request, tmp_path):
    """A client of the port, or of a real etcd, which shows that the test expects what etcd does."""
    if request.param == "tiercast":
        async with etcd_shop.opened(tmp_path) as shop, connect(shop) as client:
            yield client
    else:
        with etcd_cluster.Cluster(tmp_path / "etcd", quick=False, flags=("--unsafe-no-fsync",)) as real:
            async with grpc.aio.insecure_channel(real.endpoint("e0")) as channel:
                yield Client(channel)


async def test_a_lock_passes_to_its_waiters_in_order(either):
    first, impatient, second = [await either.lease() for _ in range(3)]
    held = await either.call("Lock", name=b"job", lease=first)
    assert held.key == b"job/%x" % first
    assert (await either.call("Lock", name=b"job", lease=first)).key == held.key
    calls = {}
    for lease in (impatient, second):
        calls[lease] = either.call("Lock", name=b"job", lease=lease)
        await either.until_queue(first, *calls)
    calls[impatient].cancel()
    await either.until_queue(first, second)
    assert not calls[second].done()
    released = await either.call("Unlock", key=held.key)
    taken = await calls[second]
    assert taken.header.revision >= released.header.revision > held.header.revision
    await either.call("LeaseRevoke", ID=second)
    assert "lease not found" in (await error_of(either.call("Lock", name=b"job", lease=second)))[1]
    await either.call("Lock", name=b"job")
    (granted,) = await either.queue()
    assert (await either.call("LeaseTimeToLive", ID=granted)).grantedTTL == locks.DEFAULT_TTL_S


async def test_an_observer_sees_each_leader_and_each_proclaimed_value(either):
    first, second = await either.lease(), await either.lease()
    assert await error_of(either.call("Leader", name=b"job")) == ("UNKNOWN", locks.NO_LEADER)
    won = (await either.call("Campaign", name=b"job", lease=first, value=b"a")).leader
    observed = either.call("Observe", name=b"job")
    pair = (await observed.read()).kv
    assert won == lock_messages.LeaderKey(name=b"job", key=pair.key, rev=pair.create_revision, lease=first)
    waiting = either.call("Campaign", name=b"job", lease=second, value=b"d")
    await either.until_queue(first, second)
    await either.call("Proclaim", leader=won, value=b"b")
    assert (await either.call("Campaign", name=b"job", lease=first, value=b"c")).leader == won
    assert (await either.call("Leader", name=b"job")).kv.value == b"c"
    await either.call("Resign", leader=won)
    assert (await waiting).leader.lease == second
    assert [(await observed.read()).kv.value for _ in range(3)] == [b"b", b"c", b"d"]
    assert await error_of(either.call("Proclaim", leader=won, value=b"late")) == ("UNKNOWN", locks.NOT_LEADER)
    await either.call("Resign", leader=won)
    assert await either.queue() == [second]
    assert await error_of(either.call("Resign")) == ("UNKNOWN", locks.LEADER_MISSING)
    observed.cancel()


async def test_the_service_and_the_go_recipe_exclude_each_other(tmp_path):
    async with etcd_shop.opened(tmp_path) as shop, connect(shop) as client:
        lease = await client.lease()
        held = await client.call("Lock", name=b"job", lease=lease)
        command, environment = shop.command("lock", "job")
        recipe = await asyncio.create_subprocess_exec(*command, env=environment, stdout=subprocess.PIPE)

        async def other_lease():
            return (await client.queue())[1:]

        try:
            (other,) = await conditions.eventually(other_lease)
            await client.call("Unlock", key=held.key)
            assert await recipe.stdout.readline() == b"job/%x\n" % other
            waiting = client.call("Lock", name=b"job", lease=lease)
            await client.until_queue(other, lease)
            assert not waiting.done()
        finally:
            recipe.terminate()
            await recipe.communicate()
        assert (await waiting).key == held.key


async def test_a_cancelled_call_leaves_the_key_to_a_repeated_call(tmp_path):
    async with etcd_shop.opened(tmp_path) as shop, connect(shop) as client:
        holder, waiter, last = [await client.lease() for _ in range(3)]
        held = await client.call("Lock", name=b"job", lease=holder)
        abandoned, repeated = (client.call("Lock", name=b"job", lease=waiter) for _ in range(2))
        await client.until_queue(holder, waiter)
        behind = client.call("Lock", name=b"job", lease=last)
        await until_calls(shop, 3)
        abandoned.cancel()
        await until_calls(shop, 2)
        await client.until_queue(holder, waiter, last)
        await client.call("Unlock", key=held.key)
        await repeated
        behind.cancel()
        await until_calls(shop, 0)
        assert await client.queue() == [waiter]
        assert not shop.mic.ctx.component(locks._Contenders)


async def test_a_waiter_whose_lease_ends_does_not_get_the_lock(tmp_path):
    async with etcd_shop.opened(tmp_path) as shop, connect(shop) as client:
        holder, waiter = await client.lease(), await client.lease()
        await client.call("Lock", name=b"job", lease=holder)
        waiting = client.call("Lock", name=b"job", lease=waiter)
        await client.until_queue(holder, waiter)
        await client.call("LeaseRevoke", ID=waiter)
        assert await error_of(waiting) == ("UNKNOWN", locks.EXPIRED)


async def test_a_waiter_keeps_its_key_when_the_port_closes(tmp_path):
    async with etcd_shop.opened(tmp_path) as shop, connect(shop) as client:
        holder, waiter = await client.lease(), await client.lease()
        await client.call("Lock", name=b"job", lease=holder)
        waiting = client.call("Lock", name=b"job", lease=waiter)
        await client.until_queue(holder, waiter)
        await shop.listener.close()
        assert (await error_of(waiting))[0] == "UNAVAILABLE"
        await until_calls(shop, 0)
        assert {item.lease for item in (await shop.world.store.scan(b"/kv/job/")).items} == {holder, waiter}


async def test_a_waiter_keeps_its_key_if_its_call_ends_after_the_coordinator_has_lost_its_lease(tmp_path):
    async with etcd_shop.opened(tmp_path) as shop, connect(shop) as client:
        holder, waiter = await client.lease(), await client.lease()
        await client.call("Lock", name=b"job", lease=holder)
        waiting = client.call("Lock", name=b"job", lease=waiter)
        await client.until_queue(holder, waiter)
        await shop.world.store.commit(commands.Txn(success=(commands.delete(keys.LEASE),)))
        waiting.cancel()
        await until_calls(shop, 0)
        assert {item.lease for item in (await shop.world.store.scan(b"/kv/job/")).items} == {holder, waiter}


async def test_locks_need_rights_for_their_keys_as_long_as_they_wait(tmp_path, monkeypatch):
    monkeypatch.setattr(service, "AGAIN_S", 0.05)
    async with etcd_shop.opened(tmp_path) as shop, connect(shop) as administrator:
        holder = await administrator.lease()
        await administrator.call("Lock", name=b"job", lease=holder)
        won = (await administrator.call("Campaign", name=b"other", lease=holder)).leader
        issued = await etcd_accounts.as_program(shop, tmp_path / "app", "kv:job/:rw")
        async with connect(shop) as client:
            for method, fields in (
                *((method, {"name": b"other"}) for method in ("Lock", "Campaign", "Leader")),
                *((method, {"leader": won}) for method in ("Proclaim", "Resign")),
                ("Unlock", {"key": won.key}),
            ):
                assert (await error_of(client.call(method, **fields)))[0] == "PERMISSION_DENIED", method
            assert (await error_of(client.call("Observe", name=b"other").read()))[0] == "PERMISSION_DENIED"
            waiter = await client.lease()
            waiting = client.call("Lock", name=b"job", lease=waiter)
            await administrator.until_queue(holder, waiter)
            await shop.world.ask(shop.mic, base.Verb.TOKEN_REVOKE, people.RevokeToken(issued.id))
            assert (await error_of(waiting))[0] == "PERMISSION_DENIED"
        assert await administrator.queue() == [holder]


async def test_json_clients_lock_and_campaign(tmp_path):
    name = {"name": etcd_json.b("job")}
    async with etcd_shop.opened(tmp_path) as shop, etcd_json.asking(shop) as session, connect(shop) as client:
        holder, waiter = await client.lease(), await client.lease()
        _, held = await etcd_json.ask(session, "/v3/lock/lock", {**name, "lease": str(holder)})
        abandoned = asyncio.create_task(etcd_json.ask(session, "/v3/lock/lock", {**name, "lease": waiter}))
        await client.until_queue(holder, waiter)
        abandoned.cancel()
        await client.until_queue(holder)
        assert (await etcd_json.ask(session, "/v3/lock/unlock", {"key": held["key"]}))[0] == 200
        _, won = await etcd_json.ask(session, "/v3/election/campaign", {**name, "lease": waiter, "value": "YQ=="})
        async with session.post("/v3/election/observe", json=name) as stream:
            assert json.loads(await stream.content.readline())["result"]["kv"]["value"] == "YQ=="
            await etcd_json.ask(session, "/v3/election/proclaim", {"leader": won["leader"], "value": "Yg=="})
            assert json.loads(await stream.content.readline())["result"]["kv"]["value"] == "Yg=="
        await etcd_json.ask(session, "/v3/election/resign", {"leader": won["leader"]})
        status, refused = await etcd_json.ask(session, "/v3/election/leader", name)
        assert (status, refused["message"]) == (500, locks.NO_LEADER)
