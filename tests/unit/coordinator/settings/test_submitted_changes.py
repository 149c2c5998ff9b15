"""The coordinator decides whether a submitted change is written at once, goes in stages, or waits."""

import anyio
import msgspec
import pytest

from coordinator.keys import followers, history
from coordinator.settings.staged import planning
from coordinator.state import keys
from coordinator.store import commands
from tests.support import conditions, owned_world, staged_world
from tiercast.api import base, holds, kv, readers, staged_changes
from tiercast.common import limits

pytestmark = pytest.mark.anyio
V, WRONG, BRANCHES = base.Verb, staged_world.WRONG, staged_world.BRANCHES


@pytest.fixture
async def stopped(tmp_path, monkeypatch):
    """The folder `till/` is published, and has neither a schema nor a history."""
    monkeypatch.chdir(tmp_path)
    made = staged_world.World(monkeypatch)
    async with made.leader():
        await made.label(staged_world.COUNTRIES)
        await made.put("till/banner", "Welcome")
        await made.put("till/printer/port", "usb0")
    return made


@pytest.fixture
async def world(stopped):
    async with stopped.leader():
        await stopped.served.ctx.kv.load_schemas()
        yield stopped


async def submit(world, values, code="", *, verb=V.KV_STAGE, token=None, **fields):
    writes = tuple(staged_changes.Write(key=key, value=value) for key, value in values.items())
    request = staged_changes.NewChange(**{"writes": writes} | fields)
    answer = await world.call(verb, request, code, **({"token": token} if token else {}))
    return answer if code else msgspec.convert(answer, staged_changes.Found)


async def read(world, prefix="till/", token=None, **fields):
    request = staged_changes.ReadChange(prefix=prefix, **fields)
    answer = await world.call(V.KV_STAGED, request, **({"token": token} if token else {}))
    return msgspec.convert(answer, staged_changes.Found)


async def start_and_pause(world, site="b1", stage=1, **fields):
    world.pauses_at = lambda one, values: one == site and values["banner"] == "Hello"
    found = await submit(world, {"till/banner": "Hello"}, **fields)
    await world.reach(stage)
    return found


async def finish(world):
    world.pauses_at = lambda _site, _values: False
    return (await world.end()).state


def sites(change):
    return [list(one.sites) for one in change.stages]


def test_the_defaults_yield_to_the_saved_stages_and_those_to_the_request():
    def combine(saved=None, *, is_quick=False, **fields):
        return planning.combine_options(staged_changes.NewChange(**fields), saved, is_quick=is_quick)[:3]

    saved = staged_changes.SavedStages(prefix="/kv/till/", stages=("2",), stage_s=5.0)
    assert combine() == (("1", "10%", "rest"), 30.0, 60.0)
    assert combine(is_quick=True) == (("1", "10%", "rest"), 0.0, 0.0)
    assert combine(saved, is_quick=True) == (("2",), 5.0, 60.0)
    assert combine(saved, stages=(), stage_s=0.0) == ((), 0.0, 60.0)


async def test_a_key_that_no_program_reads_is_one_transaction_without_a_record(world):
    before = (await world.store.scan(b"/kv")).revision
    found = await submit(world, {"orders/1": "paid"})
    assert (found.outcome, found.done.revision, found.done.is_followed is True) == ("unread", before + 1, False)
    assert not any(world.seen.values())
    assert not (await world.store.scan(keys.KV_STAGED)).items + (await world.store.scan(keys.KV_FOLDERS)).items


async def test_a_value_that_does_not_change_is_written_at_once(world):
    assert (await submit(world, {"till/banner": "Welcome"})).outcome == "unread"


async def test_a_put_without_a_schema_goes_in_stages_and_starts_a_history(world):
    found = await submit(world, {"till/banner": "Hello"})
    assert (found.outcome, sites(found.change)) == ("staged", [["b1"], ["b3"], ["b2", "b4", "b5", "central"]])
    assert (await finish(world), await world.everywhere("banner")) == ("passed", ["Hello"] * 5)
    assert await world.changes("till/banner") == [("Hello", "admin"), ("Welcome", "")]


async def test_a_wrong_value_reaches_one_site_and_counts_as_gone_back_until_the_next_change(world):
    await submit(world, {"till/banner": WRONG})
    assert (await finish(world), await world.everywhere("banner")) == ("went_back", ["Welcome"] * 5)
    assert [site for site, seen in world.seen.items() if any(WRONG in one.values() for one in seen)] == ["b1"]
    await world.put("till/counter", "1")
    await world.call(V.KV_ABORT, staged_changes.Abort(prefix="till/"))
    found = [await read(world, one, key=not one.endswith("/")) for one in ("till/", "till/banner", "till/counter")]
    assert [one.has_gone_back for one in found] == [True, True, False]
    await submit(world, {"till/counter": "2"}, urgent=True)
    assert not (await read(world)).has_gone_back


async def test_a_later_write_of_its_key_outdates_a_change_that_went_back(world):
    await submit(world, {"till/banner": WRONG}, stages=())
    assert (await finish(world), (await read(world)).has_gone_back) == ("went_back", True)
    await world.put("till/banner", "Hi")
    assert not (await read(world)).has_gone_back


async def test_a_fix_is_written_at_once_if_every_program_rejects_the_present_values(world):
    await world.put("till/banner", WRONG)
    assert (await submit(world, {"till/banner": "Hello"})).outcome == "failing"


async def test_offline_sites_prevent_a_change_only_as_a_required_pilot(world):
    world.offline = set(BRANCHES)
    refusal = await submit(world, {"till/banner": "Hello"}, "refused", stages=("site:b2",), require_pilot=True)
    assert "offline: b2" in refusal["detail"]
    found = await submit(world, {"till/banner": "Hello"}, require_pilot=True)
    assert (found.outcome, "no program has tried the change (offline: b1" in found.warnings[0]) == ("untried", True)


async def test_a_pilot_that_shuts_down_during_its_stage_is_replaced(world):
    world.pauses_at = lambda site, values: site == "b1" and values["banner"] == WRONG
    await submit(world, {"till/banner": WRONG})
    await world.reach(1)
    world.offline, world.stopped = {"b1", "b2"}, {"b1"}
    change = await world.end()
    assert (change.state, change.reached_sites) == ("went_back", ["b1", "b3"])
    assert change.warnings == ("b1 shut down; b3 will try the change instead",)


@pytest.mark.parametrize("options", [{}, {"stages": ("site:b1",), "require_pilot": True}])
async def test_a_pilot_that_falls_silent_takes_the_change_back(world, monkeypatch, options):
    monkeypatch.setattr(limits, "TRIAL_SILENCE_S", 0.0)
    await start_and_pause(world, **options)
    world.offline = {"b1"}
    change = await world.end()
    assert (change.state, change.reached_sites, change.cause[:17]) == ("went_back", ["b1"], "b1-a lost contact")
    assert await world.everywhere("banner") == ["Welcome"] * 5


async def test_a_required_pilot_that_shuts_down_is_awaited(world):
    await start_and_pause(world, stages=("site:b1",), require_pilot=True)
    world.offline = world.stopped = {"b1"}
    await conditions.eventually(lambda: "shut down" in world.change.waits_for)
    world.offline = set()
    assert (await finish(world), world.change.warnings) == ("passed", ())


async def test_a_site_that_is_offline_before_its_stage_waits_for_the_last_one(world):
    await start_and_pause(world, stages=("1", "2"))
    world.offline = {"b2"}
    assert (await finish(world), sites(world.change)) == ("passed", [["b1"], ["b3"], ["b2", "b4", "b5", "central"]])


async def report(world, **fields):
    ack = readers.Ack(prefix="till/", id="1", number=1, program="shop", host="h", pid=1, revision=10**6, **fields)
    await world.call(V.KV_ACK, ack)


async def test_a_site_value_is_refused_if_a_running_client_there_would_miss_it(world):
    await world.own({"type": "object"}, {}, prefix="till/")
    await report(world, needs_site="b2", uses=readers.UsedKeys(names=("banner",)))
    refusal = await world.start({}, sections={"site:b2": {"banner": "Hello"}}, code="refused")
    assert "shop on h (account admin) runs at site b2, but would not get" in refusal["detail"]
    assert (world.change, await world.everywhere("banner")) == (None, ["Welcome"] * 5)
    await world.start({}, sections={"site:b2": {"paper": "A4"}, "site:b3": {"banner": "Hello"}})


async def test_a_change_is_not_written_at_once_if_all_its_readers_are_frozen(world):
    for site in BRANCHES:
        await world.call(V.FREEZE, holds.Freeze(seconds=3600.0, message="sale", site=site))
    assert (
        "all with a running program are frozen" in (await submit(world, {"till/banner": "Hello"}, "refused"))["detail"]
    )


async def test_a_change_that_has_passed_is_watched_until_the_next_write(world, monkeypatch):
    monkeypatch.setattr(world.served.ctx, "deps", msgspec.structs.replace(world.served.ctx.deps, is_quick=False))
    await submit(world, {"till/banner": "Hello"}, stage_s=0.0)
    assert (await finish(world), world.change.watched_until - world.change.ended) == ("passed", staged_changes.WATCH_S)
    await world.put("till/banner", "Hi")
    await conditions.eventually(lambda: not world.change.watched_until)
    assert (world.change.state, world.served.ctx.kv.owned.staged[b"/kv/till/"].record.old.values) == ("passed", {})


async def has_stored(world, text):
    await world.stored()
    return any(text.encode() in item.value for item in (await world.store.scan(b"/")).items)


async def test_a_purge_ends_the_watch_that_keeps_an_earlier_value(world, monkeypatch):
    monkeypatch.setattr(world.served.ctx, "deps", msgspec.structs.replace(world.served.ctx.deps, is_quick=False))
    await world.put("till/banner", "hunter2")
    await submit(world, {"till/banner": "Hello"}, stage_s=0.0)
    assert (await finish(world), bool(world.change.watched_until)) == ("passed", True)
    await world.call(V.KV_PURGE_HISTORY, kv.PurgeHistory(keys=("till/banner",)))
    assert (await has_stored(world, "hunter2"), world.change.watched_until) == (False, 0)
    assert await world.everywhere("banner") == ["Hello"] * 5


async def test_a_purge_removes_the_reason_that_quotes_a_value_and_leaves_the_problem_open(world):
    await submit(world, {"till/banner": staged_world.WRONG}, stage_s=0.0)
    assert (await finish(world), await has_stored(world, staged_world.REASON)) == ("went_back", True)
    await world.call(V.KV_PURGE_HISTORY, kv.PurgeHistory(keys=("till/banner",)))
    assert (await has_stored(world, staged_world.REASON), world.change.has_problem) == (False, True)


async def test_a_freeze_rejects_only_a_change_that_needs_stages(world):
    await world.call(V.FREEZE, holds.Freeze(seconds=3600.0, message="sale"))
    assert "--urgent" in (await submit(world, {"till/banner": "Hello"}, "refused"))["hint"]
    assert (await submit(world, {"orders/1": "paid"})).outcome == "unread"
    assert (await submit(world, {"till/banner": "Hello"}, urgent=True)).outcome == "direct"


async def test_a_second_change_waits_and_a_counter_disturbs_neither(world):
    first = await start_and_pause(world)
    second = await submit(world, {"till/printer/port": "usb1"})
    assert (second.outcome, second.running.id, second.change) == ("busy", first.change.id, None)
    assert (await submit(world, {"till/banner": "Hello"})).change.id == first.change.id
    assert "staged_folders" not in await world.call(V.KV_PUT, kv.Put(key="till/counter", value="1"))
    await world.write(await world.guard("till/"), {"counter": "2"})
    assert (await finish(world), await world.everywhere("counter")) == ("passed", ["2"] * 5)
    assert (await submit(world, {"till/printer/port": "usb1"})).change.prefix == "/kv/till/"


async def test_a_read_waits_until_the_change_advances(world):
    await start_and_pause(world)
    await conditions.eventually(lambda: "b1-a" in world.change.waits_for)
    known = await read(world)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(finish, world)
        assert (await read(world, index=known.index, wait_s=20.0)).index != known.index


@pytest.mark.parametrize("stages", [("1",), ()])
async def test_an_urgent_change_takes_a_running_one_back_and_is_audited(world, stages):
    await start_and_pause(world, stages=stages)
    found = await submit(world, {"till/printer/port": WRONG}, urgent=True)
    assert (found.outcome, "has ended the staged change by admin" in found.warnings[0]) == ("direct", True)
    assert (world.change.state, await world.values("till/")) == (
        "superseded",
        {"banner": "Welcome", "printer/port": WRONG},
    )
    assert await world.everywhere("banner") == ["Welcome"] * 5
    audit = b"".join(one.value for one in (await world.store.scan(keys.AUDIT)).items)
    assert b"urgent change of till/printer/port" in audit


async def test_without_auto_revert_the_values_of_the_last_stage_stay(world):
    await submit(world, {"till/banner": WRONG}, stages=(), auto_revert=False)
    assert (await finish(world), (await world.values("till/"))["banner"]) == ("rejected", WRONG)


async def test_saved_stages_need_the_right_to_the_schema_and_apply_to_a_put(world):
    async def save(code="", **fields):
        return await submit(world, {}, code, folder=await world.guard("till/"), save_stages=True, **fields)

    await save("not_allowed", token=await world.account("ci", "kv:/kv/till/:rw"), stages=("none",))
    await save("usage", stages=("site:typo",))
    await save(stages=("site:b4", "rest"))
    assert (await read(world, "till/printer/")).saved.stages == ("site:b4", "rest")
    assert sites((await submit(world, {"till/banner": "Hello"}, verb=V.KV_PLAN_STAGES)).change)[0] == ["b4"]
    world.offline = {"b4"}
    found = await submit(world, {"till/banner": "Hello"}, verb=V.KV_PLAN_STAGES, require_pilot=True)
    assert (sites(found.change)[0], "b1 will try it instead" in found.change.warnings[0]) == (["b1"], True)
    await save(stages=("none",))
    assert (await submit(world, {"till/banner": "Hello"})).outcome == "direct"
    await save()
    assert (await read(world)).saved is None


async def test_a_token_for_one_key_stages_it_and_learns_no_reason(world):
    token = await world.account("ci", "kv:/kv/till/banner:rw")
    await submit(world, {"till/printer/port": "usb1"}, "not_allowed", token=token)
    await submit(world, {"till/banner": WRONG}, token=token)
    await finish(world)
    assert [(await read(world, token=one)).change.reason for one in (token, None)] == ["", staged_world.REASON]
    assert [(await read(world, token=one)).change.reach.keys for one in (token, None)] == [(), ("banner",)]


async def test_an_apply_gives_any_folder_a_history(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_OWNED_FOLDERS", 0)
    for folder in ("app/db/", "app/"):
        await submit(world, {f"{folder}port": "1"}, folder=await world.guard(folder), keeps_history=True)
        assert await world.changes(f"{folder}port") == [("1", "admin")]
    assert "/kv/app/" in (await world.call(V.KV_USAGE, kv.Nothing()))["history_prefixes"]


async def test_a_first_schema_goes_back_with_its_change(world):
    schema, guard = owned_world.change({"type": "object"}, "till/"), await world.guard("till/")
    await submit(world, {"till/banner": WRONG}, folder=guard, schema=schema, stages=())
    assert (await finish(world), await world.schemas("till/")) == ("went_back", {})


async def test_a_deletion_of_a_prefix_is_staged(world):
    deletion = staged_changes.Write(key="till/printer/", value=None, prefix=True)
    found = await submit(world, {}, writes=(deletion,))
    assert (found.outcome, found.deleted, found.change.prefix) == ("staged", 1, "/kv/till/printer/")
    assert (await submit(world, {"till/banner": "Hello"})).outcome in {"busy", "staged"}
    await conditions.eventually(lambda: not world.served.ctx.kv.owned.staged[b"/kv/till/printer/"].is_running)
    assert await world.values("till/printer/") == {}


async def test_the_last_required_key_goes_only_with_its_whole_folder(world):
    await world.own({"type": "object", "required": ["banner"]}, {"printer/port": None}, prefix="till/")
    assert "banner" in (await submit(world, {"till/banner": None}, "usage"))["detail"]
    deletion = staged_changes.Write(key="till/", value=None, prefix=True)
    assert (await submit(world, {}, writes=(deletion,), verb=V.KV_PLAN_STAGES)).outcome == "staged"


async def test_a_change_that_is_too_large_to_stage_needs_to_be_urgent(world, monkeypatch):
    monkeypatch.setattr(limits, "KV_STAGED_BYTES", 10)
    await submit(world, {"till/banner": "Hello"}, "too_large")
    assert (await submit(world, {"till/banner": "Hello"}, urgent=True)).outcome == "direct"


async def test_a_new_leader_delays_only_the_changes_of_folders_that_clients_have_read(stopped, monkeypatch):
    async with stopped.leader():
        await stopped.call(V.KV_ACK, readers.Ack(prefix="shop/", id="1", number=1, program="shop", host="h", pid=1))
        await conditions.eventually(lambda: stopped.served.ctx.component(followers.Reports).remembered)
    async with stopped.leader():
        outcomes = [(await submit(stopped, {key: "1"})).outcome for key in ("shop/port", "orders/1")]
        assert (outcomes, await stopped.values("shop/")) == (["collecting", "unread"], {})
        monkeypatch.setattr(followers, "COLLECTING_S", 0.0)
        assert (await submit(stopped, {"shop/port": "1"})).outcome == "unread"


async def test_after_a_release_without_that_list_every_folder_waits_for_the_reports_once(stopped, monkeypatch):
    await stopped.store.commit(commands.Txn(success=(commands.delete(keys.KV_FOLLOWED),)))
    async with stopped.leader():
        await stopped.call(V.KV_ACK, readers.Ack(prefix="web/", id="1", number=1, program="web", host="h", pid=1))
        await followers.remember_folders(stopped.served.ctx)
        assert [(await submit(stopped, {key: "1"})).outcome for key in ("shop/port", "top")] == ["collecting", "unread"]
        with monkeypatch.context() as patch:
            patch.setattr(followers, "COLLECTING_S", 0.0)
            await followers.remember_folders(stopped.served.ctx)
    async with stopped.leader():
        assert [(await submit(stopped, {key: "1"})).outcome for key in ("web/a", "shop/a")] == ["collecting", "unread"]


async def test_the_records_of_a_folder_end_when_nothing_else_is_left_of_it(world, monkeypatch):
    async def clean_up():
        await space.usage.catch_up(space.history.written)
        space.history.remove_outdated(world.clock.wall())
        await history.remove_unused_folders(space, world.clock.wall())
        stored = (await world.store.scan(keys.KV_FOLDERS)).items + (await world.store.scan(keys.KV_STAGED)).items
        return sorted(keys.folder_of_record(one.key).removeprefix(keys.KV).decode() for one in stored)

    space = world.served.ctx.kv
    for folder in ("gone/", "kept/"):
        await submit(world, {f"{folder}db/port": "1"}, folder=await world.guard(folder), keeps_history=True)
    await submit(world, {}, folder=await world.guard("saved/"), save_stages=True, stages=("none",))
    await submit(world, {"gone/db/port": None})
    await submit(world, {}, writes=(staged_changes.Write(key="till/printer/", value=None, prefix=True),))
    await conditions.eventually(lambda: not space.owned.staged[b"/kv/till/printer/"].is_running)
    assert await clean_up() == ["gone/", "kept/", "saved/", "till/printer/", "till/printer/"]
    monkeypatch.setattr(limits, "KV_HISTORY_DELETED_S", -1.0)
    assert await clean_up() == ["kept/", "saved/"]
    await conditions.eventually(lambda: space.history.prefixes == (b"/kv/kept/", b"/kv/saved/"))
