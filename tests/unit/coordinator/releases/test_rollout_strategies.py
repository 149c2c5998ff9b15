"""Rollout strategies at the coordinator: auto-revert, sites, windows, replacing a rollout, and what the
history says.
"""

import msgspec
import pytest

from coordinator.releases.rollout.rules import decide
from coordinator.restarts import pending
from coordinator.state import failover, keys, records, rollout_store, rollout_summaries
from coordinator.store import commands
from tests.support import branches, mic_world
from tests.support.branches import BROKEN, UNROUTABLE, document
from tiercast.api import base, holds, stages
from tiercast_core.document import expansion
from tiercast_core.document.changes import data_sets
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
Verb = base.Verb
OLD, NEW = "v1 v1 v1 v1 v1 v1", "v2 v2 v2 v2 v2 v2"
PILOT = {"stages": ("label:ring=pilot", "rest"), "by": "site", "stage_s": 10.0}


@pytest.fixture
async def chain():
    return await branches.Chain().open()


@pytest.mark.parametrize(("options", "outcome"), [(PILOT, "aborted"), ({}, "failed")], ids=["canary", "plain"])
async def test_auto_revert_restores_the_previous_document(chain, options, outcome):
    await chain.change(document(BROKEN), 30, auto_revert=True, **options)
    view = await chain.view()
    assert (chain.versions(), view["state"], "reverted automatically" in view["reason"]) == (
        OLD,
        "aborted",
        True,
    )
    await chain.change(document("v2"), 10)
    outcomes, back = await chain.outcomes()
    assert (outcomes[3], outcomes[back]) == (outcome, "converged")
    assert BROKEN in (await chain.ask(Verb.SHOW, base.Show(revision=3, document=True)))[1]["files"][0]["text"]


async def test_a_role_that_rejects_its_parameters_fails_the_stage(chain):
    chain.role_outcome = messages.Outcome.REFUSED
    await chain.change(document(BROKEN), 20, **PILOT)
    assert chain.record.state == "stopped"


async def test_a_freeze_prevents_the_abort_of_a_completed_rollout(chain):
    await chain.change(document(BROKEN), 10)
    await chain.ask(Verb.FREEZE, holds.Freeze(seconds=1e5, message="Christmas"))
    assert (await chain.steer("abort"))[0] == "refused"


async def test_an_aborted_revision_can_be_applied_again(chain):
    await chain.change(document("v2"), 6, **PILOT)
    await chain.steer("abort")
    code, response = await chain.ask(Verb.APPLY, base.Apply(source=base.Source(revision=3)))
    assert (code, response["version"]) == ("", [1, 4])


async def test_a_revision_that_fails_after_converging_is_no_rollback_target(chain):
    await chain.change(document("v2"), 10)
    chain.agents["a1"].failing_roles = ("shopa1",)
    await chain.run(2)
    await chain.change(document("v3"), 10)
    outcomes, back = await chain.outcomes()
    assert (outcomes[3], back) == ("failed", 2)


async def test_by_site_the_replicas_of_a_branch_restart_in_turn(chain):
    await chain.change(document("v2"), **PILOT)
    seen = []
    for _ in range(25):
        await chain.run(2)
        assert any(chain.agents[name].is_up(chain.now) for name in ("a1", "a2"))
        seen.append(chain.versions())
    assert "v2 v2 v1 v1 v1 v1" in seen
    assert seen[-1] == NEW


async def test_an_unrelated_failed_program_delays_nothing(chain):
    for name in ("a1", "b1"):
        chain.agents[name].failing_roles = (f"ic{name[0]}",)
    await chain.run(2)
    await chain.change(document("v2"), 60, **PILOT)
    assert (chain.versions(), chain.record.state) == (NEW, "done")


async def test_a_pilot_whose_line_drops_delays_the_rollout_until_it_returns(chain):
    await chain.change(document("v2"), 4, stages=("server:a2", "rest"), stage_s=10.0, auto_revert=True)
    chain.agents["a2"].line_is_up = False
    await chain.run(120)
    view = await chain.view()
    assert (view["state"], "a2" in view["reason"], view["hint"]) == ("running", True, decide.SKIP)
    chain.agents["a2"].line_is_up = True
    await chain.run(60)
    assert (chain.versions(), chain.record.state) == (NEW, "done")


async def test_a_confirmation_after_an_abort_names_the_abort(chain):
    await chain.change(document("v2"), 4, confirm_s=600.0)
    await chain.steer("abort")
    code, problem = await chain.ask(Verb.CONFIRM, stages.Confirm())
    assert (code, "aborted by" in problem["detail"]) == ("conflict", True)


async def test_skip_ends_a_wait(chain):
    await chain.change(document("v2"), 20, stages=("1", "rest"), stage_s=3600.0)
    assert (await chain.steer("skip"))[0] == ""
    await chain.run(20)
    assert chain.versions() == NEW


async def test_a_canary_that_is_cut_off_is_noticed_by_the_next_coordinator(chain):
    goal = document(hosts={"a2": UNROUTABLE})
    await chain.change(goal, 6, steps=-1, stages=("1", "rest"), auto_revert=True, confirm_s=900.0)
    await chain.fail_over()
    await chain.run(decide.DEADLINE_S + 60, tick_s=20.0)
    assert (chain.record.state, chain.record.reverted_automatically) == ("aborted", True)
    await chain.run(300, tick_s=20.0)
    assert not chain.agents["a2"].is_cut_off, "the server reverts on its own"


async def test_each_site_restarts_in_its_own_night(chain):
    await chain.at_utc(11)  # noon in Berlin, 20:00 in Tokyo
    for name in ("b1", "b2"):
        chain.agents[name].line_is_up = False
    await chain.change(document("v2", rollout={"window": "22:00-05:00"}), 30)
    view = await chain.view()
    assert (chain.versions(), view["waiting_for"], "--now" in view["hint"]) == (OLD, "window", True)
    assert [(stage["running"], stage["absent"]) for stage in view["stages"]] == [(0, 2)]
    await chain.at_utc(13)
    assert chain.versions() == "v1 v1 v1 v1 v2 v2"
    await chain.at_utc(22)
    assert (chain.versions(), chain.record.state) == ("v2 v2 v1 v1 v2 v2", "done"), "b is offline"
    await chain.at_utc(11)
    for is_up in (True, False):
        chain.agents["b1"].line_is_up = chain.agents["b2"].line_is_up = is_up
        await chain.run(10)
        rollout = (await chain.ask(Verb.STATUS, base.Status()))[1]["rollout"]
        row = (rollout["blocking"] if is_up else rollout["absent"])[0]
        assert (row["sync"], rollout["state"]) == (("held", "running") if is_up else ("pending", "reached"))
        assert ("opens at 22:00 Europe/Berlin" if is_up else "was still waiting to start it") in row["reason"]
    assert chain.versions() == "v2 v2 v1 v1 v2 v2"
    await chain.at_utc(21)
    assert chain.versions() == NEW


async def test_a_change_follows_one_that_waits_for_the_window(chain):
    await chain.at_utc(11)
    await chain.change(document("v2"), 10, window="22:00-05:00")
    await chain.change(document("v3"), 10, window="22:00-05:00")
    assert chain.versions() == OLD
    response = await chain.change(document("v4"), dry_run=True)
    (group,) = response["forecast"]["restarts"]
    assert (group["when"], group["server_count"], bool(group["waiting_revisions"])) == ("now", 6, True)
    await chain.at_utc(13)
    assert chain.versions() == "v1 v1 v1 v1 v3 v3"
    outcomes, back = await chain.outcomes()
    assert (outcomes[3], back) == ("superseded", 2), "no server has ever run revision 3"


@pytest.mark.parametrize("has_ended", [True, False])
async def test_a_failed_replica_keeps_the_other_one_from_restarting_until_it_is_skipped(chain, has_ended):
    branch = [chain.agents["a1"], chain.agents["a2"]]
    await chain.at_utc(11)
    await chain.change(document("v2"), 10, window="22:00-05:00")
    for agent in branch:
        agent.line_is_up = not has_ended
    await chain.at_utc(13)
    branch[0].failing_roles = ("shopa1",)
    await chain.at_utc(21)
    assert chain.versions().startswith("v2 v1")
    for agent in branch:
        agent.line_is_up = True
    await chain.run(4)
    if not has_ended:
        assert chain.record.state == "stopped"
        await chain.steer("retry")
        await chain.run(2)
        await chain.steer("skip")  # the failed server
        await chain.run(80)
        assert chain.waiting == "keep"
    else:
        assert (await chain.view())["state"] == "stopped"
        await chain.steer("retry")
        await chain.run(80)
    assert (branch[1].ack.code, chain.record.in_progress) == (messages.REPLICAS_DOWN, not has_ended)
    assert (await chain.steer("skip", server="b2"))[0] == "conflict"
    if has_ended:
        assert (await chain.steer("skip"))[0] == "conflict", "the operator must name the server"
    assert (await chain.steer("skip", server="a2" if has_ended else ""))[0] == ""
    await chain.run(6)
    assert chain.versions().startswith("v2 v2")


async def test_a_server_that_the_coordinator_holds_back_can_be_skipped_by_name(chain):
    chain.start_s = (300.0, 300.0)
    await chain.at_utc(11)
    await chain.change(document("v2"), 10, window="22:00-05:00")
    await chain.steer("resume", now=True)
    waiting = (await chain.ask(Verb.ROLLOUT, base.WaitRollout(rollout="active")))[1]["waiting_for_window"]
    await chain.run(80)
    assert (waiting, chain.versions()) == (0, "v2 v1 v2 v1 v2 v1")
    assert (await chain.steer("skip", server="a2"))[0] == ""
    await chain.run(10)
    assert chain.versions() == "v2 v2 v2 v1 v2 v1"


async def test_a_fix_that_waits_for_the_window_has_not_failed_and_reaches_a_branch_that_goes_offline(chain):
    await chain.at_utc(11)
    chain.agents["a2"].failing_roles = ("shopa2",)
    await chain.change(document("v2"), 10, window="22:00-05:00")
    assert (await chain.outcomes())[0][3] == "running"
    for name in ("a1", "a2"):
        chain.agents[name].line_is_up = False
    await chain.at_utc(21)
    assert chain.versions().startswith("v1 v2")
    chain.agents["a2"].failing_roles = ()
    await chain.run(10)
    assert chain.versions().startswith("v2 v2")


@pytest.mark.parametrize("cause", ["pause", "freeze", "failure"])
async def test_waiting_servers_are_held_back(chain, cause):
    await chain.at_utc(11)
    await chain.change(document(BROKEN if cause == "failure" else "v2"), 10, window="22:00-05:00")
    if cause == "pause":
        await chain.steer("pause")
    elif cause == "freeze":
        await chain.ask(Verb.FREEZE, holds.Freeze(seconds=1e5, message="Christmas"))
    await chain.run(4)
    await chain.at_utc(13)
    await chain.at_utc(22)
    assert chain.versions() == ("v1 v1 v1 v1 v1 broken" if cause == "failure" else OLD)
    await chain.steer("abort")
    await chain.run(10)
    assert (chain.versions(), pending.restarts_by_server(chain.ctx)) == (OLD, {})


@pytest.mark.parametrize(("active", "promoted"), [("a1", ()), ("a2", ("a2",))])
async def test_a_window_names_the_servers_on_which_a_standby_has_taken_over(chain, monkeypatch, active, promoted):
    # The role types of the test world accept no standby commands, so the group bypasses the validation.
    # The applied document therefore lacks the group, which the rules for data would reject.
    monkeypatch.setattr(data_sets, "data_loss_obstacles", lambda *_: ())
    expanded = expansion.expand(document(change=branches.with_standby))
    chain.ctx.state = msgspec.structs.replace(chain.ctx.state, expanded=expanded)
    chain.ctx.component(failover.FailoverState).instances = {(active, f"shop{active}"): "active"}
    await chain.change(document("v2"), 10, window="22:00-05:00")
    assert chain.target.restart_policy.promoted == promoted


@pytest.mark.parametrize(("site", "code"), [("b", ""), ("d", "refused")])
async def test_in_a_window_a_role_moves_only_within_its_time_zone_and_without_turns(chain, site, code):
    def move(plain):
        plain["structure"][site][f"{site}2"].append(plain["structure"]["a"]["a2"].pop())

    await chain.at_utc(11)
    assert (await chain.apply(document(change=move), window="22:00-05:00"))[0] == code
    if not code:
        await chain.run(10)
        assert ({one.conditions.together for one in chain.target.restart_policy.pending}, chain.waiting) == (
            {True},
            "window",
        )
        assert (await chain.apply(document("v2", change=move)))[0] == "conflict"


async def test_by_default_each_branch_keeps_a_replica_up(chain):
    await chain.change(document("v2"), stages=("1", "rest"), stage_s=2.0)
    for _ in range(20):
        await chain.run(2)
        for site in branches.ZONES:
            assert any(chain.agents[f"{site}{number}"].is_up(chain.now) for number in (1, 2))
    assert chain.versions() == NEW


@pytest.mark.parametrize("is_repeated", [False, True], ids=["resume", "apply"])
async def test_now_overrides_the_window(chain, is_repeated):
    await chain.at_utc(11)
    nightly = document("v2", rollout={"window": "22:00-05:00"})
    await chain.change(nightly, 10)
    rehearsal = await chain.change(nightly, 4, at_once=True, dry_run=True)
    assert (rehearsal["forecast"]["early"]["servers"], chain.versions()) == (6, OLD)
    await (chain.apply(nightly, at_once=True) if is_repeated else chain.steer("resume", now=True))
    assert await chain.dark_sites(30) == set()
    assert (chain.versions(), chain.record.state) == (NEW, "done")
    response = await chain.change(document("v3", rollout={"window": "22:00-05:00"}), at_once=True)
    assert (response["staged"], chain.ctx.state.version.revision) == (False, 4)


async def test_the_rollout_settings_survive_in_the_stored_document(chain):
    settings = {
        "stages": ["label:ring=pilot", "rest"],
        "window": "22:00-05:00",
        "by": "site",
        "auto_revert": True,
    }
    await chain.change(document("v2", rollout=settings), 60, at_once=True)
    await chain.change(document("v3", rollout=settings))
    policy = chain.record.policy
    assert (policy.stages[0], policy.window, policy.by_site, policy.auto_revert) == (
        "label:ring=pilot",
        "22:00-05:00",
        True,
        True,
    )


@pytest.mark.parametrize(
    "change",
    [
        lambda plain: plain.update(rollout={"stages": list(range(1, 34))}),
        lambda plain: plain.update(rollout={"stages": ["rest", 1]}),
        lambda plain: plain.update(rollout={"stage_time": "999h"}),
        lambda plain: plain.update(rollout={"window": "22:00-25:00"}),
        lambda plain: plain.update(rollout={"window": "22:00-22:00"}),
        lambda plain: plain["sites"]["a"].update(timezone="Europe/Berln"),
        lambda plain: plain["sites"]["a"].update(timezone="../zoneinfo/UTC"),
        lambda plain: plain["sites"]["a"].update(timezone="Europe"),
    ],
)
async def test_validate_rejects_unusable_settings(change):
    world = mic_world.World()
    mic, _ = await world.open()
    _, verdict = await world.ask(mic, Verb.VALIDATE, base.Validate((mic_world.file(document(change=change)),)))
    assert [finding["rule"] for finding in verdict["findings"]] == ["S19"]


async def test_an_urgent_change_replaces_a_paused_rollout(chain):
    await chain.change(document("v2"), 40, stages=("site:a",), stage_s=2.0)
    assert (chain.record.state, (await chain.apply(document("v3")))[0]) == ("paused", "conflict")
    await chain.change(document("v3"), 20, replace=True)
    assert (chain.versions(), await chain.outcomes()) == (
        "v3 v3 v3 v3 v3 v3",
        ({1: "superseded", 2: "converged", 3: "aborted", 4: "converged"}, 2),
    )


async def test_confirm_uses_the_stages_of_the_document(chain):
    await chain.change(document("v2", rollout={"stages": [1, "rest"], "stage_time": "20s"}), 10, confirm_s=300.0)
    assert chain.versions().count("v2") == 1
    await chain.run(60)
    assert (chain.versions(), chain.waiting) == (NEW, "confirmation")
    assert (await chain.ask(Verb.CONFIRM, stages.Confirm()))[0] == ""
    await chain.run(400, tick_s=100.0)
    assert (chain.versions(), chain.record.state) == (NEW, "done")


async def test_an_unconfirmed_migration_returns_to_its_start(chain):
    before = chain.ctx.state.document
    await chain.change(document(hosts={"a2": 99}), 40, steps=-1, confirm_s=60.0)
    assert (chain.agents["a2"].shop[1], chain.waiting) == ("10.2.0.99", "confirmation")
    await chain.run(80)
    assert (chain.ctx.state.document, chain.record.state) == (before, "aborted")


async def test_the_rollout_commands_cover_a_plain_apply(chain):
    assert (await chain.steer("abort"))[0] == "conflict", "a converged revision is undone with rollback"
    await chain.change(document(BROKEN), 10)
    view = await chain.view()
    assert (view["state"], view["outcome"], (await chain.steer("pause"))[0]) == (
        "stopped",
        "failed",
        "conflict",
    )
    for _ in range(2):
        code, view = await chain.steer("abort")
        assert (code, view["state"], chain.ctx.state.version.revision) == ("", "aborted", 4)
    await chain.run(10)
    assert chain.versions() == OLD


async def test_plan_takes_the_rollout_options(chain):
    source = base.Source(files=(mic_world.file(document("v2")),))
    _, planned = await chain.ask(Verb.PLAN, base.Plan(source, **PILOT))
    assert "stage label:ring=pilot: site a\n" in planned["text"]
    assert (await chain.ask(Verb.PLAN, base.Plan(source, stages=("site:x",))))[0] == "usage"


@pytest.mark.parametrize(
    ("options", "summary"),
    [({"stages": ("1", "rest")}, ("running", "")), (PILOT, ("paused", rollout_summaries.NOT_DESCRIBED))],
)
async def test_a_coordinator_of_0_2_0_sees_the_rollout_and_can_end_it(chain, options, summary):
    await chain.change(document("v2"), 4, **options)
    staged = records.STAGED.decode((await chain.world.store.get(keys.STAGED)).value)
    assert (staged.state, staged.reason) == summary
    await chain.fail_over()
    assert chain.record.state == "running"
    paused = msgspec.structs.replace(staged, state="paused", reason="paused by bob")
    await chain.world.store.commit(commands.Txn((), (commands.put(keys.STAGED, records.encode(paused)),), ()))
    await chain.fail_over()
    assert (chain.record.state, chain.record.reason) == ("paused", "paused by bob")
    await chain.steer("resume")
    await chain.run(90)
    assert chain.versions() == NEW


async def test_an_abort_ignores_a_revision_that_waiting_servers_have_skipped(chain):
    before = chain.ctx.state.document
    await chain.at_utc(10, 10)
    await chain.change(document("v2", {"b2": 20}), 4, steps=-1, stages=("rest",), by="site")
    assert (await chain.steer("abort"))[0] == ""
    await chain.run(30)
    await chain.change(document("v3"), 10, window="22:00-05:00")
    assert (await chain.steer("abort"))[0] == ""
    assert (chain.record.migration, chain.ctx.state.document) == (None, before)


async def test_an_aborted_migration_ends_although_its_window_is_closed(chain):
    """The first step back waits for the offline branch, which may hold the address of an earlier attempt."""
    before = chain.ctx.state.document
    await chain.at_utc(10, 10)
    await chain.set_line("b", is_up=False)
    await chain.change(document("v2", {"a1": 20}), 4, steps=-1, stages=("1", "rest"))
    assert (await chain.steer("abort"))[0] == ""
    await chain.run(30)
    await chain.change(document("v3", {"d1": 21}), 20, steps=-1, window="22:00-05:00")
    await chain.fail_over()
    assert (await chain.steer("abort"))[0] == ""
    await chain.run(20)
    assert chain.waiting == "migration"
    await chain.set_line("b", is_up=True)
    await chain.run(60)
    assert (chain.record.state, chain.ctx.state.document, chain.versions()) == ("aborted", before, OLD)
    assert await rollout_store.load(chain.world.store, chain.target) == chain.ctx.state.latest_rollout


async def test_a_finished_rollout_does_not_count_a_server_that_has_left_as_offline(chain, monkeypatch):
    await chain.change(document("v2"), 60, auto_revert=True, stage_s=1.0)
    monkeypatch.delitem(chain.ctx.master.convergence.targets, chain.agents["d2"].id)
    view = await chain.view()
    (stage,) = view["stages"]
    assert (view["state"], stage["servers"], stage["ready"], stage["absent"]) == ("done", 5, 5, 0)
