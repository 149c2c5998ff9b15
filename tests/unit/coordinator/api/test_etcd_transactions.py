"""Transactions of etcd's API that the store alone cannot say, with others beside them."""

import anyio
import anyio.lowlevel
import pytest
from aetcd.rpc import rpc_pb2 as rpc

from coordinator.api.etcd import refusals, service, transactions
from coordinator.auth import accounts
from coordinator.keyspace import write_lock
from coordinator.mic import service as mic_service
from coordinator.request import context
from coordinator.state import keys
from coordinator.store import commands
from tests.support import mic_world
from tiercast import errors

pytestmark = pytest.mark.anyio
RANKS = 12


async def build_call(world: mic_world.World, served: mic_service.Mic, request: object) -> service.Call:
    person = await accounts.authenticate(world.store, world.token.text, world.clock.wall(), None)
    return service.Call(served.ctx, context.Caller("admin", "", "", "", person), request)


def put(key: bytes, **more: object) -> object:
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, **more))


async def test_one_of_many_finds_a_prefix_empty() -> None:
    """The store's conditions name single keys: without a turn of its own each of them would have found
    nothing there.
    """
    world, won = mic_world.World(), []
    async with world.running() as (served, _tree):
        none = rpc.Compare(key=b"boss/", range_end=b"boss0", target=rpc.Compare.CREATE, create_revision=0)

        async def campaign(number: int) -> None:
            request = rpc.TxnRequest(compare=[none], success=[put(b"boss/%d" % number)])
            answer = await transactions.txn(await build_call(world, served, request))
            if answer.succeeded:
                won.append(number)

        async def others(number: int) -> None:
            request = rpc.TxnRequest(success=[put(b"other/%d" % number)])
            await transactions.txn(await build_call(world, served, request))

        async with anyio.create_task_group() as tasks:
            for number in range(RANKS):
                tasks.start_soon(campaign, number)
                tasks.start_soon(others, number)
        found = await world.store.scan(keys.KV + b"boss/")
        assert [item.key for item in found.items] == [keys.KV + b"boss/%d" % one for one in won]
        assert len(won) == 1
        assert len((await world.store.scan(keys.KV + b"other/")).items) == RANKS


async def test_a_key_that_its_lease_takes_meanwhile_is_looked_at_again() -> None:
    world = mic_world.World()
    async with world.running() as (served, _tree):
        lease = await world.store.grant(10.0)
        world.store._apply(commands.Txn(success=(commands.put(keys.KV + b"a", b"1", lease=lease),)))

        def expires(txn: commands.Txn) -> None:
            if any(isinstance(one, commands.Put) and one.key == keys.KV + b"b" for one in txn.success):
                world.store.before = lambda _txn: None
                world.store._apply(commands.LeaseRevoke(lease))

        world.store.before = expires
        there = rpc.Compare(key=b"a", range_end=b"b", target=rpc.Compare.VERSION, result=rpc.Compare.GREATER, version=0)
        request = rpc.TxnRequest(compare=[there], success=[put(b"b")], failure=[put(b"c")])
        answer = await transactions.txn(await build_call(world, served, request))
        assert not answer.succeeded
        assert [item.key for item in (await world.store.scan(keys.KV)).items] == [keys.KV + b"c"]


async def test_reads_alone_write_nothing_into_the_log() -> None:
    world = mic_world.World()
    async with world.running() as (served, _tree):
        request = rpc.TxnRequest(success=[rpc.RequestOp(request_range=rpc.RangeRequest(key=b"a"))])
        world.store.commits.clear()
        assert (await transactions.txn(await build_call(world, served, request))).succeeded
        assert world.store.commits == []


async def test_nobody_writes_under_a_lease_of_the_system() -> None:
    world = mic_world.World()
    async with world.running() as (served, _tree):
        leader_key = await world.store.get(keys.LEASE)
        assert leader_key is not None
        for inner in (False, True):
            operation = put(b"a", lease=leader_key.lease)
            if inner:
                operation = rpc.RequestOp(request_txn=rpc.TxnRequest(success=[operation]))
            with pytest.raises(errors.NotFoundError) as refused:
                await transactions.txn(await build_call(world, served, rpc.TxnRequest(success=[operation])))
            assert refusals.status_and_message(refused.value)[1] == refusals.NO_LEASE


def test_keys_that_keep_changing_are_no_compaction() -> None:
    status, sentence = refusals.status_and_message(errors.ConflictError("the keys of this transaction keep changing"))
    assert (status.name, sentence) == ("ABORTED", "tiercast: the keys of this transaction keep changing")


async def test_whoever_wants_to_be_alone_waits_for_those_inside_and_goes_before_those_behind() -> None:
    made, order = write_lock.WriteLock(), []
    inside, leave = anyio.Event(), anyio.Event()

    async def first() -> None:
        async with made:
            inside.set()
            await leave.wait()
            order.append("first")

    async def alone() -> None:
        async with made.exclusive():
            order.append("alone")
            await anyio.lowlevel.checkpoint()
            order.append("still alone")

    async def later() -> None:
        async with made:
            order.append("later")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(first)
        await inside.wait()
        tasks.start_soon(alone)
        await anyio.wait_all_tasks_blocked()
        tasks.start_soon(later)
        await anyio.wait_all_tasks_blocked()
        leave.set()
    assert order == ["first", "alone", "still alone", "later"]
