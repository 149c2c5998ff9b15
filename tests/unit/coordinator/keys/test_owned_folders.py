"""A folder's own schema changes together with its values, applies to every write, and has a history."""

import json

import anyio
import msgspec
import pytest

from coordinator.keys import history
from coordinator.runtime.store import etcd
from coordinator.state import keys
from coordinator.store import commands
from tests.support import builders, etcd_cluster, history_world, mic_world, owned_world, people_world
from tests.support.owned_world import SHOP
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits
from tiercast_core.document import model

pytestmark = pytest.mark.anyio
V = base.Verb
TEXT = {"properties": {"port": {"type": "string", "pattern": "^http"}}}


@pytest.fixture
def stopped(monkeypatch):
    monkeypatch.setattr(history, "GATHER_S", 0.0)
    return owned_world.World()


@pytest.fixture
async def world(stopped):
    async with stopped.leader():
        yield stopped


def document(**sections):
    return msgspec.structs.replace(history_world.document(), keys=model.Keys(**sections))


async def rejects(world, key, value):
    with pytest.raises(errors.TiercastError):
        world.served.ctx.kv._check_put(commands.put(keys.KV + key.encode(), value.encode()))
    return await world.call(V.KV_PUT, kv.Put(key=key, value=value), "usage")


async def test_the_schema_and_the_values_change_together_or_not_at_all(world):
    await world.own(SHOP, {"name": "a"}, "usage")
    assert (await world.schemas(), await world.values("shop/")) == ({}, {})
    await world.own(SHOP, {"port": "80"})
    assert "--schema" in (await rejects(world, "shop/port", "http"))["hint"]
    await world.own(TEXT, {}, "usage")
    await world.own(TEXT, {"port": "http"})
    assert (await world.schemas(), await world.values("shop/")) == ({"/kv/shop/": TEXT}, {"port": "http"})
    await rejects(world, "shop/port", "80")
    await world.own(None, {"port": "anything"})
    assert await world.schemas() == {}
    await world.put("shop/other")


async def test_a_new_leader_checks_its_first_write(stopped):
    async with stopped.leader():
        await stopped.own(SHOP, {"port": "80"})
    async with stopped.leader():
        await rejects(stopped, "shop/port", "x")
        await stopped.put("shop/port", "81")
        stopped.served.ctx.kv._check_put(commands.put(b"/kv/shop/port", b"82"))


@pytest.mark.parametrize("is_committed", [False, True])
async def test_an_unknown_outcome_is_settled_before_the_next_write(world, is_committed):
    with world.delaying_commits() as delayed:
        await world.own(SHOP, {"port": "80"}, errors.UnknownOutcomeError.code)
    if is_committed:
        await world.store.commit(delayed[0])
        await rejects(world, "shop/port", "x")
        assert await world.changes("shop/port") == [("80", "admin")]
    else:
        await world.put("shop/port", "x")
        assert not (await world.store.commit(delayed[0])).succeeded


@pytest.mark.parametrize("turns", range(0, 24, 3))
async def test_a_simultaneous_put_never_leaves_a_key_that_breaks_the_new_schema(world, turns):
    await world.own(SHOP, {"port": "80"})

    async def put():
        for _ in range(turns):
            await anyio.lowlevel.checkpoint()
        await world.ask(world.served, V.KV_PUT, kv.Put(key="shop/name", value="only in the old schema"))

    guard = await world.guard(lenient=True)
    request = kv.Txn(folder=guard, schema=owned_world.change(TEXT), success=owned_world.operations({"port": "http"}))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(put)
        await world.ask(world.served, V.KV_TXN, request)
    has_name = "name" in await world.values("shop/")
    assert await world.schemas() == {"/kv/shop/": SHOP if has_name else TEXT}


async def test_a_change_of_the_schema_fails_an_earlier_guard(world):
    await world.own(SHOP, {"port": "80"})
    for schema in ({"type": "object"}, None):
        guard = await world.guard()
        await world.own(schema, {})
        assert not (await world.write(guard, {"name": "a"}))["succeeded"]


async def test_only_a_changed_schema_needs_the_scope(world):
    team, writer = await world.account("ci", "schema:shop/"), await world.account("eve")
    await world.own(SHOP, {"port": "80"}, "not_allowed", token=writer)
    await world.own(SHOP, {"port": "80"}, token=team)
    await world.own(SHOP, {"port": "80"}, "not_allowed", prefix="other/", token=team)
    await world.own(dict(reversed(SHOP.items())), {"port": "81"}, token=writer)
    await world.own(None, {}, "not_allowed", token=writer)
    assert await world.schemas() == {"/kv/shop/": SHOP}


async def test_a_dry_run_needs_only_the_right_to_read(world):
    await world.own(SHOP, {"port": "80"})
    token = await world.account("pull-request", "kv:shop/:r")
    for schema, value, expected in ((TEXT, "http", []), (TEXT, "80", ["shop/port"]), (None, "x", [])):
        request = kv.Check(prefix="shop/", values={"port": value}, schema=owned_world.change(schema))
        assert [one["key"] for one in (await world.call(V.KV_CHECK, request, token=token))["problems"]] == expected
    request = kv.Check(prefix="shop/", schema=owned_world.change({}, "other/"))
    await world.call(V.KV_CHECK, request, "usage", token=token)
    assert await world.schemas() == {"/kv/shop/": SHOP}


@pytest.mark.parametrize(
    "text", ["", "[]", "{", '{"type": 1}', '{"a":' * 50_000, json.dumps({"title": "x" * 70_000})], ids=len
)
async def test_an_unusable_schema_is_rejected(world, text):
    schema = kv.SchemaChange(prefix="shop/", text=text)
    await world.call(V.KV_TXN, kv.Txn(folder=await world.guard(), schema=schema), "usage")


async def test_a_stored_password_stops_a_schema_even_if_it_would_be_pruned(world):
    schema = {"properties": {"password": {"type": "string", "writeOnly": True}}}
    await world.put("shop/password", "hunter2")
    answer = await world.own(schema, {"password": None}, "usage")
    checked = await world.call(V.KV_CHECK, kv.Check(prefix="shop/", schema=owned_world.change(schema)))
    assert all("shop/password" in str(one) and "hunter2" not in str(one) for one in (answer, checked))
    assert not any(b"hunter2" in record for record in await world.stored())
    await world.call(V.KV_PURGE, kv.Purge(key="shop/password"))
    await world.own(schema, {})
    await rejects(world, "shop/password", "hunter2")


async def test_the_schema_of_the_document_applies_too(world):
    await world.apply(
        world.served, document(schemas={"shop/": {"properties": {"port": {"maximum": 99, "type": "integer"}}}})
    )
    await world.own(SHOP, {"port": "100"}, "usage")
    await world.own(SHOP, {"port": "80"})
    await rejects(world, "shop/port", "100")
    await rejects(world, "shop/typo", "1")


async def test_owned_folders_overlap_nothing_and_are_limited(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_OWNED_FOLDERS", 2)
    await world.apply(world.served, document(report=("status/{server}/",)))
    await world.own({}, {}, prefix="teams/shop/")
    for prefix in ("teams/", "teams/shop/db/", "status/", "status/c1/a/", "", "shop"):
        await world.own({}, {}, "usage", prefix=prefix)
    await world.own({}, {}, prefix="teams/till/")
    await world.own({}, {}, "no_space", prefix="third/")
    await world.own(TEXT, {}, prefix="teams/till/")


async def test_schemas_count_towards_the_quota_and_only_their_readers_see_the_folders(world, monkeypatch):
    large = {"description": "x" * 5000}
    await world.own(large, {})
    usage = await world.call(V.KV_USAGE, kv.Nothing())
    assert usage["size_bytes"] - usage["history_bytes"] > 5000
    assert (usage["keys"], usage["schema_prefixes"]) == (0, ["/kv/shop/"])
    other_team = await world.account("eve", "kv:other/:rw")
    assert "shop" not in str(await world.call(V.KV_USAGE, kv.Nothing(), token=other_team))
    monkeypatch.setattr(limits, "KV_QUOTA_BYTES", usage["size_bytes"] + 7000)
    await world.own(large, {}, "no_space", prefix="other/")
    await world.own(None, {})


async def test_the_history_has_the_first_change_and_the_schema_with_their_author(stopped):
    async with stopped.leader():
        await stopped.own(SHOP, {"port": "80"}, token=await stopped.account("ci", "schema:shop/"))
    async with stopped.leader():
        found = await stopped.read("shop/", prefix=True)
        entries = {(one.type, one.key, one.account): json.loads(one.value) for one in found.entries}
        assert entries == {("put", "/kv/shop/port", "ci"): 80, ("schema", "/kv/shop/", "ci"): SHOP}
        assert found.recorded


async def test_the_past_has_the_earlier_schema(world):
    first = (await world.own(SHOP, {"port": "80"}))["revision"]
    world.clock.now += 60
    await world.own(wider := SHOP | {"required": []}, {})
    world.clock.now += 60
    last = (await world.own(TEXT, {"port": "http"}))["revision"]

    async def schemas(key="shop/", **moment):
        past = await world.past(key, **moment)
        assert not past.obstacle
        return [(one.prefix, json.loads(one.text or "null")) for one in past.schemas or ()]

    assert await schemas(revision=first) == [("/kv/shop/", SHOP)]
    assert await schemas(time_ms=int(1000 * (world.clock.wall() - 30))) == [("/kv/shop/", wider)]
    assert await schemas(revision=first - 1) == [("/kv/shop/", None)]
    assert await schemas(revision=last) == await schemas("shop/db/", revision=first) == []
    for number in range(limits.KV_HISTORY_ENTRIES):
        world.clock.now += 1
        await world.own(TEXT | {"title": str(number)}, {})
    assert "earlier schema of shop/" in (await world.past(revision=first)).obstacle


async def test_a_rewind_to_a_time_warns_if_the_clock_has_been_set_back_since(world):
    start = world.clock.wall()
    for ahead in (100, 95, 3700, 200, 300, 400):
        world.clock.ahead = ahead
        revision = await world.put("flags/a", str(ahead))
    warned = [
        bool((await world.past("flags/", time_ms=int(1000 * (start + at)))).time_warning) for at in (150, 250, 350)
    ]
    assert warned == [True, True, False]
    assert not (await world.past("flags/", revision=revision - 4)).time_warning


async def test_a_small_step_of_the_clock_draws_no_warning(world):
    for ahead in (100, 95, 200):
        world.clock.ahead = ahead
        await world.put("flags/a", str(ahead))
    assert not (await world.past("flags/", time_ms=int(1000 * (world.clock.wall() - 50)))).time_warning


@pytest.mark.etcd
async def test_an_owned_folder_survives_a_move_into_etcd(stopped, tmp_path):
    world = stopped
    async with world.leader():
        first = (await world.own(SHOP, {"port": "80"}))["revision"]
        await world.own(TEXT, {"port": "http"})
        before = (await world.read("shop/", prefix=True)).entries
        await world.stored()
    with etcd_cluster.running(tmp_path) as cluster:
        state = world.store._replica.state
        await anyio.to_thread.run_sync(etcd.replace_store, cluster.access("/owned"), mic_world.CLUSTER, state)
        async with await cluster.store("/owned", mic_world.CLUSTER) as world.store, world.leader():
            await rejects(world, "shop/port", "80")
            assert (await world.read("shop/", prefix=True)).entries == before
            assert [json.loads(one.text) for one in (await world.past(revision=first)).schemas] == [SHOP]
            values = {str(number): "1" for number in range(limits.KV_TXN_CONDITIONS)}
            request = kv.Txn(
                compare=tuple(kv.Compare(key=f"wide/{name}") for name in values),
                success=owned_world.operations(values, "wide/"),
                folder=await world.guard("wide/"),
                schema=owned_world.change({}, "wide/"),
                request="one",
            )
            assert [(await world.call(V.KV_TXN, request))["succeeded"] for _ in range(2)] == [True, True]
            await world.own(SHOP, {"port": "81"})
            await rejects(world, "shop/port", "http")


async def test_a_domain_cannot_leave_a_schema_or_its_history_to_a_later_domain(world):
    async def remove_domain():
        return await world.apply(world.served, people_world.without_branch())

    assert (await world.apply(world.served, builders.document()))[0] == ""
    await world.own({}, {}, prefix="@branch/shop/")
    await world.call(V.KV_PURGE, kv.Purge(key="@branch/", prefix=True))
    assert len((await world.read("@branch/", prefix=True)).entries) == 1
    assert "folders with a schema under /kv/@branch/" in (await remove_domain())[1]["detail"]
    await world.own(None, {}, prefix="@branch/shop/")
    assert "history" in (await remove_domain())[1]["detail"]
    await world.call(V.KV_PURGE, kv.Purge(key="@branch/", prefix=True))
    assert (await remove_domain())[0] == ""


async def test_servers_cannot_get_a_prefix_in_an_owned_folder(world):
    await world.own({}, {})
    assert (await world.apply(world.served, document(outbox=("shop/{server}/",))))[0] == "refused"
    assert (await world.apply(world.served, document(outbox=("sales/{server}/",))))[0] == ""
