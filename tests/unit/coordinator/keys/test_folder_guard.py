"""A transaction with a folder guard notices every change of the folder that matters, and no other."""

import types

import anyio
import msgspec
import pytest

from coordinator.keyspace import transactions
from coordinator.store import commands
from tests.support import owned_world
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits

pytestmark = pytest.mark.anyio
V = base.Verb


@pytest.fixture
async def world():
    async with (made := owned_world.World()).leader():
        await made.put("shop/a", "1")
        yield made


@pytest.mark.parametrize("values", [{"b": "1"}, {"a": "2"}, {"a": None}, {"a": None, "b": "1"}])
async def test_the_guard_fails_after_any_change_of_a_lasting_key(world, values):
    guard = await world.guard()
    await world.call(V.KV_TXN, kv.Txn(success=owned_world.operations(values)))
    before = await world.values("shop/")
    assert not (await world.write(guard, {"c": "1"}))["succeeded"]
    assert await world.values("shop/") == before


async def test_keys_with_a_lease_and_keys_of_other_folders_do_not_count(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_PAGE_KEYS", 2)
    guard = await world.guard()
    for name in "0123":
        await world.put(f"shop/{name}", ttl_s=60)
    await world.put("shopping")
    assert (await world.write(guard, {"c": "1"}))["succeeded"]


@pytest.mark.parametrize("lenient", [False, True])
async def test_only_one_of_several_simultaneous_transactions_succeeds(world, lenient):
    outcomes = []

    async def write(guard, name):
        outcomes.append((await world.write(guard, {name: "1"}))["succeeded"])

    guards = [await world.guard(prefix, lenient=lenient) for prefix in ("shop/", "", "shop/")]
    async with anyio.create_task_group() as tasks:
        for guard, name in zip(guards, ("b", "shop/c", "d"), strict=True):
            tasks.start_soon(write, guard, name)
    assert sorted(outcomes) == [False, False, True]


async def test_a_lenient_guard_ignores_plain_writes_but_not_a_failover():
    async with (world := owned_world.World()).leader():
        guard = await world.guard(lenient=True)
        await world.put("shop/busy")
        assert (await world.write(guard, {"a": "1"}))["succeeded"]
    async with world.leader():
        assert not (await world.write(guard, {"b": "1"}))["succeeded"]
        assert (await world.write(await world.guard(lenient=True), {"b": "1"}))["succeeded"]


async def test_a_repeated_request_gets_its_first_result(world):
    request = kv.Txn(folder=await world.guard(), success=owned_world.operations({"b": "1"}), request="one")
    first, second = [await world.call(V.KV_TXN, request) for _ in range(2)]
    assert (second["succeeded"], second["repeated"], second["revision"]) == (True, True, first["revision"])
    other = msgspec.structs.replace(request, folder=await world.guard())
    await world.call(V.KV_TXN, other, errors.ReusedKeyError.code)


@pytest.mark.parametrize("lenient", [False, True])
async def test_a_transaction_with_an_unknown_outcome_cannot_follow_a_later_one(world, lenient):
    with world.delaying_commits() as delayed:
        await world.write(await world.guard(lenient=lenient), {"b": "1"}, errors.UnknownOutcomeError.code)
    await world.call(V.KV_USAGE, kv.Nothing())
    assert (await world.write(await world.guard(lenient=lenient), {"c": "1"}))["succeeded"]
    assert not (await world.store.commit(delayed[0])).succeeded


async def test_only_the_writes_to_a_held_folder_wait(world):
    space = world.served.ctx.kv
    async with anyio.create_task_group() as tasks, space.hold(b"/kv/shop/"):
        tasks.start_soon(world.put, "shop/b")
        tasks.start_soon(world.call, V.KV_DELETE, kv.Delete(key="sho", prefix=True))
        await world.put("other")
        await anyio.wait_all_tasks_blocked()
        assert await world.values("shop/") == {"a": "1"}
        with pytest.raises(errors.BusyError):
            space._check_put(commands.put(b"/kv/shop/b", b""))
    assert "a" not in await world.values("shop/")


async def test_an_exclusive_write_to_a_held_folder_fails_the_guard(world):
    space, branches = world.served.ctx.kv, transactions.Branches(success=(commands.put(b"/kv/shop/b", b""),))
    async with space.hold(b"/kv/shop/") as commit_held:
        async with space.exclusive() as commit:
            assert (await commit(branches)).succeeded
        assert not (await commit_held(branches, "")).succeeded


async def test_malformed_guards_are_rejected(world):
    guard, usage = await world.guard(), await world.call(V.KV_USAGE, kv.Nothing())
    await world.write(msgspec.structs.replace(guard, count=usage["guarded_keys"]), {"b": ""})
    await world.write(msgspec.structs.replace(guard, count=usage["guarded_keys"] + 1), {"b": ""}, "too_large")
    for put in (kv.Operation(op="put", key="other"), kv.Operation(op="put", key="shop/b", ttl_s=60)):
        await world.call(V.KV_TXN, kv.Txn(folder=guard, success=(put,)), "usage")
    await world.call(V.KV_TXN, kv.Txn(schema=owned_world.change({})), "usage")
    await world.write(guard, {"b": ""}, "not_allowed", token=await world.account("eve", "kv:shop/b:rw"))


@pytest.mark.parametrize(("slow", "waits"), [("shop/b", True), ("other/b", False)])
async def test_a_hold_waits_only_for_the_writes_in_progress_to_its_folder(world, monkeypatch, slow, waits):
    space, resume, held = world.served.ctx.kv, anyio.Event(), anyio.Event()
    commit = space._commit_in_slot

    async def commit_slowly(arguments, *others, **options):
        if arguments.success[0].key.endswith(b"/b"):
            await resume.wait()
        return await commit(arguments, *others, **options)

    async def hold():
        async with space.hold(b"/kv/shop/"):
            held.set()

    monkeypatch.setattr(space, "_commit_in_slot", commit_slowly)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(space.commit, transactions.Branches(success=(commands.put(f"/kv/{slow}".encode(), b""),)))
        await anyio.wait_all_tasks_blocked()
        tasks.start_soon(hold)
        await anyio.wait_all_tasks_blocked()
        with anyio.fail_after(10):
            await world.put("third/a")
        assert held.is_set() != waits
        resume.set()
    assert held.is_set()


async def test_a_hold_waits_for_a_started_put(world, monkeypatch):
    space, finishes, outcomes = world.served.ctx.kv, [], []
    monkeypatch.setattr(space, "replica", types.SimpleNamespace(submit=lambda _txn, finish: finishes.append(finish)))
    monkeypatch.setattr(space, "_can_lose_results", False)
    assert space.start_put(commands.put(b"/kv/shop/b", b""), "", outcomes.append)

    async def hold():
        async with space.hold(b"/kv/shop/"):
            outcomes.append("held")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(hold)
        await anyio.wait_all_tasks_blocked()
        finishes[0](None)
    assert outcomes == [None, "held"]


@pytest.mark.parametrize("key", ["", "one"])
async def test_an_unknown_outcome_in_another_folder_does_not_fail_the_guard(world, monkeypatch, key):
    fence = world.served.ctx.kv.fence
    read_condition = fence.condition

    async def read_outdated_condition():
        monkeypatch.setattr(fence, "condition", read_condition)
        condition = await read_condition()
        fence.note_unknown_outcome()
        await fence.settle(every_write=True)
        return condition

    monkeypatch.setattr(fence, "condition", read_outdated_condition)
    request = kv.Txn(folder=await world.guard(), success=owned_world.operations({"b": "1"}), request=key)
    assert (await world.call(V.KV_TXN, request))["succeeded"]
    assert await world.values("shop/") == {"a": "1", "b": "1"}
