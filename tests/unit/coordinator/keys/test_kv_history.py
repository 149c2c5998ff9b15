"""The history of keys has every change with its account, and shows what it could not record."""

import base64
import contextlib

import anyio
import msgspec
import pytest

from coordinator.keys import history
from coordinator.keyspace import history_recorder, quota
from coordinator.runtime.store import etcd
from coordinator.state import key_history, keys
from coordinator.store import commands
from tests.support import builders, conditions, etcd_cluster, history_world, mic_world, people_world
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits
from tiercast_core.document import model

pytestmark = pytest.mark.anyio
V = base.Verb


@pytest.fixture
def world(monkeypatch):
    monkeypatch.setattr(history, "GATHER_S", 0.0)
    return history_world.World()


def put(key, value="", **fields):
    return kv.Operation(op="put", key=key, value=value, **fields)


async def test_each_change_has_its_account_revision_and_time(world):
    async with world.leader():
        deploy = await world.account("deploy")
        first = await world.put("flags/a", "on")
        world.clock.now += 1
        second = await world.put("flags/a", "off", deploy)
        await world.put("other", "x")
        found = await world.read("flags/a")
        assert [(one.revision, one.time, one.account, one.value) for one in found.entries] == [
            (second, world.clock.wall(), "deploy", "off"),
            (first, world.clock.wall() - 1, "admin", "on"),
        ]
        assert (found.recorded, found.mod_revision) == (True, second)
        other = await world.read("other")
        assert (other.recorded, other.entries, len(await world.stored())) == (False, (), 2)


async def test_only_the_executed_branch_and_only_existing_keys_get_entries(world):
    async with world.leader():
        deploy = await world.account("deploy")
        either = kv.Txn(
            compare=(kv.Compare(key="flags/a", number=1),),
            success=(put("flags/a", "success"),),
            failure=(put("flags/a", "failure"), put("flags/b", "1"), kv.Operation(op="delete", key="flags/c")),
            request="once",
        )
        for _ in range(2):
            assert [one["op"] for one in (await world.call(V.KV_TXN, either))["responses"]] == ["put", "put", "delete"]
            world.clock.now += 1
        await world.call(V.KV_DELETE, kv.Delete(key="/kv/", prefix=True), token=deploy)
        assert await world.changes("flags/a") == [("delete", "deploy"), ("failure", "admin")]
        assert await world.changes("flags/b") == [("delete", "deploy"), ("1", "admin")]
        assert await world.changes("flags/c") == []
        assert len(await world.stored()) == 4


async def test_concurrent_writers_leave_the_newest_twenty_entries_with_their_own_accounts(world):
    async with world.leader():
        writers, written = {"admin": None, "deploy": await world.account("deploy")}, []

        async def write(name, value):
            written.append((await world.put("flags/a", value, writers[name]), name, value))

        async with anyio.create_task_group() as tasks:
            for number in range(50):
                tasks.start_soon(write, list(writers)[number % 2], str(number))
        entries = (await world.read("flags/a")).entries
        assert [(one.revision, one.account, one.value) for one in entries] == sorted(written, reverse=True)[:20]
        assert len(await world.stored()) == 20


async def test_an_expiry_has_no_account_and_a_revocation_has_one(world):
    async with world.leader():
        deploy = await world.account("deploy")
        lease = (await world.call(V.KV_GRANT, kv.Grant(ttl_s=60)))["lease"]
        await world.put("flags/leased", "1", lease=lease)
        await world.put("flags/brief", "1", ttl_s=2)
        await world.call(V.KV_REVOKE, {"lease": lease}, token=deploy)
        world.clock.now += 2.5
        assert await world.store.get(b"/kv/flags/brief") is None
        assert await world.changes("flags/leased") == [("delete", "deploy"), ("1", "admin")]
        assert await world.changes("flags/brief") == [("expire", ""), ("1", "admin")]


async def test_locks_and_registrations_start_no_history_but_cannot_hide_a_change(world):
    async with world.leader():
        lease = (await world.call(V.KV_GRANT, kv.Grant(ttl_s=60)))["lease"]
        await world.put("flags/a", "on")
        await world.stored()
        names = (f"flags/lock/{lease:x}", f"flags/pool/limit=2/{lease:x}")
        services = (put(key, "off", lease=lease, registration=True) for key in ("flags/service", "flags/a"))
        await world.call(V.KV_TXN, kv.Txn(success=(*(put(key, lease=lease) for key in names), *services)))
        await world.call(V.KV_DELETE, kv.Delete(key=names[0]))
    async with world.leader():
        await world.call(V.KV_REVOKE, {"lease": lease})
        entries = (await world.read("", prefix=True)).entries
        assert [(one.key, one.value) for one in entries] == [("/kv/flags/a", value) for value in ("", "off", "on")]


def test_a_key_with_a_ttl_has_a_history_even_if_its_name_equals_its_lease():
    recorder = history_recorder.Recorder(1)
    recorder.prefixes = (keys.KV,)
    operations = (commands.Put(b"/kv/tills/12", b"", 12), commands.Put(keys.kv_lease(12), b"", 12))
    assert len(recorder.record(operations, history_recorder.Author(), 0.0)[0]) == 1


async def test_a_value_from_before_the_prefix_was_listed_is_kept(world):
    async with world.leader():
        revision = await world.put("shop/a", "old")
        await world.put("shop/b", "old", ttl_s=3600)
        await world.list_prefixes("flags/", "shop/")
        (only,) = (await world.read("shop/a")).entries
        assert (only.revision, only.time, only.account, only.value) == (revision, None, "", "old")
        await world.put("shop/a", "new")
        await world.call(V.KV_DELETE, kv.Delete(key="shop/b"))
        await world.stored()
    async with world.leader():
        assert await world.changes("shop/a") == [("new", "admin"), ("old", "")]
        assert await world.changes("shop/b") == [("delete", "admin"), ("old", "")]


async def test_changes_while_the_prefix_was_not_listed_are_a_gap(world):
    async with world.leader():
        for name in ("changed", "deleted", "same"):
            await world.put(f"flags/{name}", "1")
        await world.list_prefixes()
        await world.put("flags/changed", "2")
        await world.call(V.KV_DELETE, kv.Delete(key="flags/deleted"))
        assert await world.changes("flags/same") == [("gap", ""), ("1", "admin")]
        await world.list_prefixes("flags/")
        assert await world.changes("flags/changed") == [("2", ""), ("gap", ""), ("1", "admin")]
        assert await world.changes("flags/deleted") == [("delete", ""), ("gap", ""), ("1", "admin")]
        assert await world.changes("flags/same") == [("1", "admin")]


async def test_a_new_leader_completes_the_history_and_shows_what_is_lost(world):
    with world.losing_background_writes():
        async with world.leader():
            await world.write_directly(commands.put(b"/kv/flags/older", b"0"))
            for name in ("deleted", "recreated", "vanished", "bypassed", "older", "purged"):
                await world.put(f"flags/{name}", "1")
            await world.call(V.KV_DELETE, kv.Delete(key="flags/del", prefix=True))
            await world.call(V.KV_PURGE, kv.Purge(key="flags/purged"))
            await world.write_directly(commands.delete(b"/kv/flags/recreated"))
            await world.put("flags/recreated", "2")
    await world.write_directly(commands.delete(b"/kv/flags/vanished"))
    await world.store.compact(await world.write_directly(commands.put(b"/kv/flags/bypassed", b"2")))
    for _ in range(2):
        async with world.leader():
            assert await world.changes("flags/deleted") == [("delete", "admin"), ("1", "admin")]
            assert await world.changes("flags/recreated") == [("2", "admin"), ("delete", ""), ("1", "admin")]
            assert await world.changes("flags/vanished") == [("delete", ""), ("1", "admin")]
            assert await world.changes("flags/bypassed") == [("2", ""), ("gap", ""), ("1", "admin")]
            assert await world.changes("flags/older") == [("1", "admin"), ("gap", "")]
            assert await world.changes("flags/purged") == []
            assert len(await world.stored()) == 12


async def test_a_copy_with_new_revisions_keeps_the_history(world):
    async with world.leader():
        for number in range(18):
            await world.put("flags/a", str(number))
        before = (await world.read("flags/a")).entries
    items = (await world.store.scan(keys.KV_AND_HISTORY)).items
    await world.write_directly(commands.delete_prefix(keys.KV_AND_HISTORY))
    copied = key_history.with_explicit_revisions(items)
    revision = await world.write_directly(*(commands.put(item.key, item.value) for item in copied))
    async with world.leader():
        found = await world.read("flags/a")
        assert (found.entries, found.mod_revision) == (before, revision)
        await world.put("flags/a", "new")
    async with world.leader():
        assert (await world.read("flags/a")).entries[1:] == before


@pytest.mark.etcd
async def test_the_history_continues_after_a_move_into_etcd(world, tmp_path):
    large = "x" * (limits.STORE_VALUE_BYTES - 1024)  # must fit into one request to etcd
    async with world.leader():
        await world.call(V.KV_TXN, kv.Txn(success=tuple(put(f"flags/{number}", "1") for number in range(128))))
        await world.put("flags/0", "2")
        before = (await world.read("flags/0")).entries
    with etcd_cluster.running(tmp_path) as cluster:
        state = world.store._replica.state
        await anyio.to_thread.run_sync(etcd.replace_store, cluster.access("/history"), mic_world.CLUSTER, state)
        async with await cluster.store("/history", mic_world.CLUSTER) as world.store:
            async with world.leader():
                assert (await world.read("flags/0")).entries == before
                await world.call(V.KV_TXN, kv.Txn(success=tuple(put(f"flags/{number}") for number in range(1, 129))))
                await world.put("flags/0", large)
                await world.call(V.KV_DELETE, kv.Delete(key="flags/", prefix=True))
                await world.read("flags/0")
                assert len(await world.stored()) == 3 * 129 + 1
            async with world.leader():
                assert await world.changes("flags/0") == [(value, "admin") for value in ("delete", large, "2", "1")]


async def test_the_largest_keys_and_values_are_recorded_and_read_in_pages(world):
    key = "flags/".ljust(limits.STORE_KEY_BYTES - len(keys.KV), "k")
    values = [bytes([number, 255]) * (limits.STORE_VALUE_BYTES // 2) for number in range(3)]
    async with world.leader():
        for value in values:
            await world.put(*(base64.b64encode(one).decode() for one in (key.encode(), value)), encoding="base64")
    async with world.leader():
        first = await world.read(key)
        last = await world.read(key, after=first.next)
        assert ([one.data for one in first.entries + last.entries], last.next) == (values[::-1], "")
        await world.call(V.KV_PURGE, kv.Purge(key=key))
        assert await world.stored() == []


async def test_the_changes_of_a_prefix_come_newest_first_in_pages(world):
    async with world.leader():
        await world.call(V.KV_TXN, kv.Txn(success=tuple(put(f"flags/{name}", "1") for name in ("a/1", "a/2", "b"))))
        await world.put("flags/a/1", "2")
        first = await world.read("flags/a/", prefix=True, limit=2)
        last = await world.read("flags/a/", prefix=True, limit=2, after=first.next)
        listed = [(one.key[-1], one.value) for one in first.entries + last.entries]
        assert (listed, last.next) == ([("1", "2"), ("2", "1"), ("1", "1")], "")
        await world.call(V.KV_HISTORY, kv.ReadHistory(key="flags/b", after="x"), "usage")


async def test_a_deleted_key_keeps_its_history_for_thirty_days(world):
    async with world.leader():
        await world.put("flags/kept", "1")
        await world.put("flags/deleted", "1")
        await world.call(V.KV_DELETE, kv.Delete(key="flags/deleted"))
        await world.stored()
    for days, records in ((29.9, 3), (30.1, 1)):
        world.clock.ahead = days * 86400
        async with world.leader():
            assert len(await world.stored()) == records


async def test_a_purge_leaves_no_value_and_is_audited(world):
    async with world.leader():
        await world.put("shop/password", "hunter2")
        await world.list_prefixes("flags/", "shop/")
        for key in ("flags/password", "flags/password", "flags/password2"):
            await world.put(key, "hunter2" if key.endswith("d") else "kept")
        purged = await world.call(V.KV_PURGE, kv.Purge(key="flags/password"))
        await world.call(V.KV_PURGE, kv.Purge(key="shop/", prefix=True))
        assert (purged["deleted"], purged["entries"]) == (1, 2)
        everything = (await world.store.scan(b"/")).items
        assert not [item.key for item in everything if b"hunter2" in item.value]
        audited = [item for item in everything if item.key.startswith(keys.AUDIT) and b"kv.purge" in item.value]
        assert [b"/kv/flags/password" in item.value for item in audited] == [True, False]
        assert await world.changes("flags/password2") == [("kept", "admin")]
        assert world.served.ctx.kv.usage.names() == [b"/kv/flags/password2"]


async def test_the_history_counts_towards_the_quota_which_never_blocks_a_deletion(world, monkeypatch):
    async with world.leader():
        for _ in range(21):
            await world.put("flags/a", "x" * 100)
        await world.put("flags/b", "x" * 100)
        await world.stored()
        usage = await world.call(V.KV_USAGE, kv.Nothing())
        assert (usage["keys"], usage["history_entries"], usage["history_prefixes"]) == (2, 21, ["/kv/flags/"])
        assert usage["size_bytes"] == usage["history_bytes"] + 2 * 111 > 23 * 111
        monkeypatch.setattr(limits, "KV_QUOTA_BYTES", usage["size_bytes"])
        await world.call(V.KV_PUT, kv.Put(key="flags/b", value="y" * 100), "no_space")
        await world.put("flags/a", "y" * 90)  # replaces a larger entry
        monkeypatch.setattr(limits, "KV_QUOTA_BYTES", 1)
        await world.call(V.KV_DELETE, kv.Delete(key="flags/b"))
        assert (await world.changes("flags/b"))[0] == ("delete", "admin")
        await world.call(V.KV_PURGE, kv.Purge(key="flags/", prefix=True))
        assert (await world.call(V.KV_USAGE, kv.Nothing()))["size_bytes"] == 0


async def test_a_history_needs_the_rights_for_its_key(world):
    async with world.leader():
        await world.put("flags/a/1", "1")
        token = await world.account("reader", "kv:flags/a/:r", "kv:flags/b/:rw")
        await world.call(V.KV_HISTORY, kv.ReadHistory(key="flags/a/1"), token=token)
        await world.call(V.KV_HISTORY, kv.ReadHistory(key="flags/c"), "not_allowed", token=token)
        await world.call(V.KV_HISTORY, kv.ReadHistory(key="flags/", prefix=True), "not_allowed", token=token)
        await world.call(V.KV_PURGE, kv.Purge(key="flags/a/1"), "not_allowed", token=token)
        for prefix in ("/kv", "/kv-history/"):
            await world.call(V.KV_GET, kv.Range(key=prefix, prefix=True), "not_allowed")
            await world.call(V.KV_HISTORY, kv.ReadHistory(key=prefix, prefix=True), "not_allowed")


@pytest.mark.parametrize("is_entry_stored", [True, False])
async def test_a_domain_cannot_leave_the_history_of_its_keys_to_a_later_domain(world, is_entry_stored):
    listed, removed = (
        msgspec.structs.replace(one, schema=model.SOURCE_SCHEMA, keys=model.Keys(history=("/kv/",)))
        for one in (builders.document(), people_world.without_branch())
    )
    async with world.leader():
        await world.put("@branch/password", "hunter2")
        assert (await world.apply(world.served, listed))[0] == ""
        await world.put("flags/a", "on")
        with contextlib.nullcontext() if is_entry_stored else world.losing_background_writes():
            await world.call(V.KV_DELETE, kv.Delete(key="@branch/", prefix=True))
            if is_entry_stored:
                await world.stored()
            code, answer = await world.apply(world.served, removed)
        assert code == "refused"
        assert "contains the history of deleted keys under /kv/@branch/" in answer["detail"]
        await world.call(V.KV_PURGE, kv.Purge(key="@branch/", prefix=True))
        code, answer = await world.apply(world.served, removed)
        assert code == "", answer


async def test_a_purge_is_not_mistaken_for_the_repetition_of_a_deletion():
    world = history_world.World()
    async with world.leader():
        await world.put("flags/password", "secret")
        await world.call(V.KV_DELETE, kv.Delete(key="flags/password", request="same"))
        await world.call(V.KV_PURGE, kv.Purge(key="flags/password", request="same"), errors.ReusedKeyError.code)


@pytest.mark.parametrize("prefixes", [("flags/",), ("flags/", "other/")])
async def test_a_large_deletion_is_recorded_in_steps_also_if_the_prefixes_change(world, monkeypatch, prefixes):
    monkeypatch.setattr(quota, "HISTORY_KEYS_PER_TURN", 2)
    async with world.leader():
        names = [f"flags/{number}" for number in range(9)]
        await world.call(V.KV_TXN, kv.Txn(success=tuple(put(name, "on") for name in names)))
        await world.stored()
        space, sleep, seen = world.served.ctx.kv, anyio.sleep, []

        async def pause(delay_s):
            if 9 < world.index.entries < 18:
                seen.append(world.index.entries)
                space.usage.keep_history(tuple(keys.KV + prefix.encode() for prefix in prefixes))
            await sleep(delay_s)

        monkeypatch.setattr(anyio, "sleep", pause)
        await world.call(V.KV_DELETE, kv.Delete(key="flags/", prefix=True))
        await conditions.eventually(lambda: world.index.entries == 18 and space.usage.is_counted)
        assert seen[0] == 11
        for name in names:
            assert await world.changes(name) == [("delete", "admin"), ("on", "admin")]
