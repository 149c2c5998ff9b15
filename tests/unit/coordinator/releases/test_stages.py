"""A rollout in stages at MIC: what servers are instructed to run, who may steer it, and that another MIC goes on."""

from typing import Any

import msgspec
import pytest

from coordinator.releases.rollout.actions import controller
from coordinator.state import failover
from coordinator.state import state as mic_state
from tests.support import builders, mic_world, shops, simulated_chain
from tiercast.api import base, holds, stages, traces, views
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation.protocol import effective

pytestmark = pytest.mark.anyio
Verb = base.Verb


@pytest.fixture(autouse=True)
def _at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(controller, "POLL_S", 0.001)
    monkeypatch.setattr(mic_world, "DEADLINE_S", 10.0)


async def test_servers_run_it_stage_by_stage_and_then_it_is_active() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        code, answer = await shop.apply(81, "1", "50%", "rest", message="why")
        assert (code, answer["staged"], answer["version"]) == ("", True, [1, 3])
        assert "stage 50%: n" in answer["plan_text"]
        await shop.until_new(1)
        assert at.ctx.state.version.revision == 2
        shop.obey()
        first = shop.new()
        await mic_world.until(lambda: shop.waiting == "healthy_time")
        shop.later(4.0)
        assert (await shop.prepared_view())["stage"] == 1
        shop.later(1.1)
        await shop.until_new(2)
        assert first < shop.new()
        shop.obey()
        await mic_world.until(lambda: shop.waiting == "healthy_time")
        shop.later(4.0)
        shop.later(1.1)
        await mic_world.until(lambda: at.ctx.state.version.revision == 3)
        assert shop.record.state == "done"
        view = await shop.prepared_view()
        assert (view["state"], view["rollout"]) == ("done", at.ctx.state.rollout)
        assert at.ctx.state.records[3].author == at.ctx.state.records[2].author
        assert at.ctx.state.records[3].message == "why"
        assert shop.target.early is None


@pytest.mark.parametrize("standby", ["n1", "n3"])
async def test_the_canary_is_a_server_whose_active_instances_are_not_touched(standby: str) -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        at.ctx.component(failover.FailoverState).instances = {
            (server, f"web{server[1]}"): "synced" if server == standby else "active" for server in shops.SERVERS
        } | {(standby, "untouched"): "active"}
        code, answer = await shop.apply(81, "1", "rest")
        assert code == ""
        assert f"stage 1: {standby}\n" in answer["plan_text"]


async def test_the_trace_of_a_rollout_in_stages_is_that_of_its_apply() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        cause = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
        code, answer = await shop.apply(81, "rest", trace=cause)
        assert code == "", answer
        await mic_world.until(lambda: shop.later(1.0) or at.ctx.state.version.revision == 3)
        code, view = await world.ask(at, Verb.TRACE, traces.Trace(rollout="3"))
        assert (code, view["caused_by"]) == ("", cause)
        assert view["critical"][0]["what"] == "commit", "the plan was made before the first stage"
        assert answer["traceparent"] == view["traceparent"] != ""
        response = (await world.ask(at, Verb.PAST_EVENTS, views.PastEvents()))[1]["events"]
        assert [one.get("trace") for one in response if one["kind"] == "stages"] == [cause.split("-")[1]]


async def test_it_stops_at_a_failure_and_an_abort_brings_the_active_one_back() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, "1", "rest")
        await shop.until_new(1)
        (first,) = shop.new()
        shop.obey(first)
        await mic_world.until(lambda: shop.record.state == "stopped")
        view = await shop.prepared_view()
        assert view["reason"].startswith(f"{first} (north): failed")
        response = (await world.ask(at, Verb.PAST_EVENTS, views.PastEvents()))[1]["events"]
        assert ("stages", "stopped") in [(one["kind"], one.get("now")) for one in response]
        shop.obey(first, names_roles=True)
        other, change = "web1" if first == "n4" else "web4", {"environment": {"A": "b"}}
        no_fix = builders.modify(lambda plain: plain["roles"][other].update(params=change), shops.document(81))
        code, answer = await world.apply(at, no_fix)
        assert code == "conflict"
        assert "staged rollout of revision 3" in answer["detail"]
        assert "tiercast rollout abort" in answer["hint"]
        code, view = await shop.steer("abort", revision=3)
        assert (code, view["state"]) == ("", "aborted")
        assert set(shop.running().values()) == {2}
        assert (shop.target.prepared, shop.target.early) == (None, None)
        code, _view = await shop.steer("abort")
        assert code == "", "said twice"
        code, answer = await shop.steer("resume")
        assert code == "conflict"
        code, answer = await world.apply(at, shops.document(82))
        assert (code, answer["version"]) == ("", [1, 4]), "the number of the aborted one is not used again"


async def test_a_failure_in_a_stage_is_none_of_the_active_revision() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()

        async def reported() -> tuple[Any, Any]:
            code, view = await world.ask(at, Verb.STATUS, base.Status())
            assert code == ""
            return view["rollout"], view["next_revision"]

        rollout, following = await reported()
        assert (rollout["state"], rollout["asked"], following) == ("converged", 5, None)
        await shop.apply(81, "1", "rest", message="why")
        await shop.until_new(1)
        (first,) = shop.new()
        rollout, following = await reported()
        assert (rollout["state"], rollout["ready"], rollout["asked"]) == ("converged", 4, 4)
        assert (following["version"], following["sync"], following["ready"]) == ([1, 3], "applying", 0)
        shop.obey(first)
        await mic_world.until(lambda: shop.record.state == "stopped")
        rollout, following = await reported()
        assert (rollout["state"], rollout["outcome"], rollout["blocking"]) == ("converged", "converged", [])
        assert (following["state"], following["sync"], following["asked"]) == ("stopped", "failed", 1)
        assert [one["server"] for one in following["blocking"]] == [first]
        _, view = await world.ask(at, Verb.ROLLOUT, base.WaitRollout(rollout="active", by_site=True))
        assert {one["site"]: one["ready"] for one in view["by_site"]} == {"central": 1, "north": 3}
        _, history = await world.ask(at, Verb.HISTORY, base.History())
        assert [one["outcome"] for one in history["revisions"]][:2] == ["stopped", "converged"]
        await shop.steer("abort")
        shop.obey()
        rollout, following = await reported()
        assert (rollout["state"], rollout["asked"], following) == ("converged", 5, None)
        past_events = (await world.ask(at, Verb.PAST_EVENTS, views.PastEvents()))[1]["events"]
        (begun,) = [one for one in past_events if one.get("now") == "begun"]
        assert (begun["reason"], begun["message"]) == ("stages 1, rest", "why")
        assert "web (4 roles)" in begun["changed"]


async def test_a_plan_says_that_another_change_is_in_progress() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, "1", "rest")
        wanted = base.Source(files=(mic_world.file(shops.document(82)),))
        code, planned = await world.ask(at, Verb.PLAN, base.Plan(source=wanted))
        assert code == ""
        assert "waits: the staged rollout of revision 3" in planned["text"]
        code, answer = await world.apply(at, shops.document(82), dry_run=True)
        assert (code, "tiercast rollout abort" in answer["hint"]) == ("conflict", True)


async def test_another_try_goes_on_where_it_stopped() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, "1", "rest", stage_s=0.0)
        await shop.until_new(1)
        shop.obey(*shop.new())
        await mic_world.until(lambda: shop.record.state == "stopped")
        await shop.steer("retry")
        await mic_world.until(lambda: shop.waiting == "recovery")
        assert shop.record.state == "running"
        shop.obey()
        await mic_world.until(lambda: at.ctx.state.version.revision == 3)


async def test_a_server_that_cannot_run_it_stops_it_before_anything_runs() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        async with at.ctx.write_lock:
            pass
        code, _answer = await world.apply(at, shops.document(81), stages=("1", "rest"))
        assert code == ""
        shop.checked("10.2.0.11:81 cannot be listened at")
        await mic_world.until(lambda: shop.record.state == "stopped")
        assert "cannot run the revision: 10.2.0.11:81" in shop.record.reason
        assert shop.new() == set()


async def test_another_mic_goes_on_with_the_stage() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, "1", "rest")
        await shop.until_new(1)
        first, ids = shop.new(), shop.ids
        again = await mic_state.load(world.store, mic_world.CLUSTER)
        assert again is not None
        assert again.latest_rollout == at.ctx.state.latest_rollout
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        shop.ids, shop.seq = ids, 1000
        assert shop.new() == first
        shop.back()
        await mic_world.until(lambda: shop.waiting == "healthy_time")
        shop.later(4.0)
        assert at.ctx.state.version.revision == 2
        shop.later(1.1)
        await mic_world.until(lambda: at.ctx.state.version.revision == 3)


async def test_paused_it_waits_and_without_the_rest_it_asks() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, "1", stage_s=0.0)
        await shop.until_new(1)
        code, view = await shop.steer("pause")
        assert (code, view["state"]) == ("", "paused")
        shop.obey()
        code, _answer = await shop.steer("retry")
        assert code == "conflict"
        await shop.steer("resume")
        await mic_world.until(lambda: shop.record.state == "paused")
        assert "need your approval" in shop.record.reason
        assert at.ctx.state.version.revision == 2
        await shop.steer("resume")
        await mic_world.until(lambda: at.ctx.state.version.revision == 3)


@pytest.mark.parametrize("site", ["", "north"])
async def test_a_freeze_holds_it_where_it_is(site: str) -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        await shop.apply(81, "1", "rest", stage_s=0.0)
        await shop.until_new(1)
        await world.ask(at, Verb.FREEZE, holds.Freeze(site=site, seconds=1e5, message="Christmas"))
        shop.obey()
        await mic_world.until(lambda: shop.waiting == "freeze")
        assert at.ctx.state.version.revision == 2
        await world.ask(at, Verb.THAW, holds.Thaw(site))
        await mic_world.until(lambda: at.ctx.state.version.revision == 3)


async def test_the_same_request_is_carried_out_once_and_the_same_document_joins_it() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        code, first = await shop.apply(81, "1", "rest", request="k1")
        code, again = await shop.apply(81, "1", "rest", request="k1")
        assert (code, again["version"], again["staged"]) == ("", first["version"], True)
        code, _answer = await shop.apply(82, "1", "rest", request="k1")
        assert code == "reused_key"
        code, joined = await shop.apply(81, "2", "rest")
        assert (code, joined["unchanged"], joined["staged"]) == ("", True, True)
        code, answer = await shop.apply(82, "1", "rest")
        assert code == "conflict", answer


async def test_as_a_habit_stages_are_left_out_where_they_make_no_sense() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        code, answer = await shop.apply(81, "site:south", "2%", "1", "rest", stages_default=True, dry_run=True)
        assert (code, "stage 2%" in answer["plan_text"], "stage 1:" in answer["plan_text"]) == (
            "",
            True,
            False,
        )

        def moved(plain: Any) -> None:
            north = plain["structure"]["north"]
            north["n3"] += [north["n4"].pop()]

        code, answer = await world.apply(
            at, builders.modify(moved, shops.document(80)), stages=("1", "rest"), stages_default=True
        )
        assert (code, answer["staged"], at.ctx.state.version.revision) == ("", False, 3)


async def test_the_document_can_say_how_its_changes_go_out() -> None:
    world = mic_world.World()
    async with world.running() as (at, tree):
        shop = shops.Shops(world, at, tree)
        await shop.open()
        section = model.Rollout(stages=(1, "50%", "rest"), stage_time="2m", keep=2)
        staged = msgspec.structs.replace(shops.document(81), rollout=section)
        code, answer = await world.apply(at, staged, at_once=True)
        assert (code, answer["staged"], at.ctx.state.version.revision) == ("", False, 3)
        staged = msgspec.structs.replace(shops.document(82), rollout=section)
        code, answer = await world.apply(at, staged)
        assert (code, answer["staged"]) == ("", True)
        held = shop.record
        assert held is not None
        assert ([step.stage for step in held.steps], held.policy.healthy_s, held.policy.keep) == (
            ["1", "50%", "rest"],
            120.0,
            2,
        )


async def test_what_cannot_go_in_stages_is_refused() -> None:
    world = mic_world.World()
    at, tree = await world.open()
    shop = shops.Shops(world, at, tree)
    await shop.open()
    code, answer = await shop.apply(81, "site:south", "rest")
    assert code == "usage"
    assert "adds no server" in answer["detail"]
    code, answer = await shop.apply(80, "1", "rest")
    assert (code, answer["unchanged"]) == ("", True)
    code, answer = await shop.apply(81, "1", "rest", dry_run=True)
    assert (code, at.ctx.state.latest_rollout.record) == ("", None)
    assert "stage rest: " in answer["plan_text"]

    def moved(plain: Any) -> None:
        north = plain["structure"]["north"]
        north["n3"] += [north["n4"].pop()]

    code, answer = await world.apply(at, builders.modify(moved, shops.document(80)), stages=("1", "rest"))
    assert code == "refused"
    assert "moves to another server" in answer["detail"]

    def second_ic(plain: Any) -> None:
        plain["roles"]["icn2"] = {"type": "ic", "order": 9}
        plain["structure"]["north"]["n3"].append("icn2")

    code, answer = await world.apply(at, builders.modify(second_ic, shops.document(80)), stages=("1", "rest"))
    assert (code, "is a new ic" in answer["detail"]) == ("refused", True)
    for bad in ({"stage_s": -1.0}, {"stage_s": 1e9}, {"keep": -1}):
        code, _answer = await shop.apply(81, "1", **bad)
        assert code == "usage"
    code, _answer = await world.ask(at, Verb.STAGES, stages.Look())
    assert code == "not_found"


async def test_only_the_failed_role_of_a_canary_is_listed_as_failed() -> None:
    async with simulated_chain.running(1) as chain:

        def canaries() -> list[str]:
            chain.report()
            target, site = chain.mic.ctx.state.content.target.content, names.SiteName("b001")
            return [
                name
                for name, server in chain.ids.items()
                if effective.is_reached_by_staged_rollout(target, server, site)
            ]

        text = simulated_chain.source(1).replace('version: "1"', 'version: "2"')
        await chain.apply(text, stages=("1", "rest"))
        await mic_world.until(canaries)
        (canary,) = canaries()
        chain.crashing[canary] = f"shop-{canary}"
        chain.report()
        roles = (await chain.call(Verb.ROLES, views.Roles(server=canary)))["roles"]
        states = {role["role"]: role["state"] for role in roles}
        assert states.pop(f"shop-{canary}") == "failed"
        assert set(states.values()) == {"ready"}
