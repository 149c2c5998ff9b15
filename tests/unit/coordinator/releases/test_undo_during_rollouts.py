"""A rollback, an abort and `--replace` undo one release, and their forecasts say what they will do."""

import datetime as dt

import pytest
import yaml

from coordinator.state import keys
from coordinator.store import commands
from tests.support import branches, two_teams
from tests.support.branches import document
from tests.support.two_teams import CANARY, NIGHT, settings, source
from tiercast import errors
from tiercast.api import base

pytestmark = pytest.mark.anyio
Verb = base.Verb
STAGED = settings(shop={"rollout": CANARY}, signs={"rollout": CANARY})
OPTIONS = [{}, {"replace": True}, {"replace": True, "urgent": True}]
WEST = {"sites": {"west": two_teams.site(3)}}
REGION = {"variables": {"region": "us"}}


def both(teams):
    return teams.versions("shop"), teams.versions("signs")


def pin(site, version):
    return settings(shop={"sites": {site: {"variables": {"shop": version}}}})


async def teams_at_version_2():
    teams = await two_teams.Teams().open(source("1", "1", STAGED))
    await teams.change(source("2", "1", STAGED), 26, at_once=True)
    await teams.change(source("2", "2", STAGED), 26, at_once=True)
    return teams


async def roll_back(teams, application, **options):
    """Do what the command does, which takes the revision from the history."""
    history = await teams.answer(Verb.HISTORY, base.History(application=application))
    target = {"to": history["back"]}
    if "back_from_staged" in history and (options.get("replace") or not options.get("urgent")):
        target = {"to": history["back_from_staged"], "withdraw_staged": True}
    result = await teams.ask(Verb.ROLLBACK, base.Rollback(application=application, **target, **options))
    await teams.run(4)
    return result


def undo_notes(response):
    return [one["message"] for one in response["forecast"]["notes"] if one["kind"] == "undo"]


def taken_along(response):
    groups = (one for one in response["forecast"]["restarts"] if one["cause"] == "change")
    return {number for one in groups for number in one["waiting_revisions"]}


# --- a rollback during a staged release -------------------------------------------------------------------------------


@pytest.mark.parametrize("options", OPTIONS, ids=str)
async def test_a_rollback_withdraws_only_the_staged_release_that_came_last(options):
    teams = await teams_at_version_2()
    await teams.change(source("2", "3", STAGED), 4)
    release = (await teams.change(source("3", "3", STAGED), 4, application="shop"))["version"][1]
    assert both(teams) == ("3 2", "3 2")
    code, response = await roll_back(teams, "shop", **options)
    assert (code, response["unchanged"], response["warnings"]) == ("", False, [])
    assert undo_notes(response) == [f"undoes revision {release + 1} (began as {release}) by admin"]
    assert (both(teams), await teams.releases()) == (("2 2", "3 2"), [("signs", "running")])
    assert await teams.text() == source("2", "2", STAGED)


async def test_the_plan_and_the_dry_run_of_such_a_rollback_describe_the_withdrawal():
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED))
    planned = await teams.answer(Verb.PLAN, base.Plan(source=base.Source(), rollback=True, application="shop"))
    tried = await teams.answer(Verb.ROLLBACK, base.Rollback(application="shop", dry_run=True))
    assert teams.ctx.state.prepared is not None
    done = await teams.answer(Verb.ROLLBACK, base.Rollback(application="shop"))
    assert (planned["verdict"], teams.ctx.state.prepared) == ("direct", None)
    assert planned["forecast"] == tried["forecast"] == done["forecast"]
    assert [one["sites"] for one in done["forecast"]["restarts"]] == [["north"]]


async def test_a_repeated_request_does_not_roll_back_a_second_release():
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED))
    request = base.Rollback(application="shop")
    for _ in range(2):
        code, response = await teams.world.ask(teams.mic, Verb.ROLLBACK, request, request="same")
        assert (code, response["unchanged"], bool(response["rollout"])) == ("", False, True)
        await teams.fail_over()
    await teams.run(6)
    assert both(teams) == ("2 2", "2 2")


async def test_a_rollback_does_not_withdraw_a_release_immediately_if_it_asks_for_a_window():
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED))
    assert (await roll_back(teams, "shop", **NIGHT))[0] == "conflict"
    code, response = await roll_back(teams, "shop", replace=True, **NIGHT)
    assert (code, len(response["warnings"]), both(teams)) == ("", 1, ("2 2", "2 2"))


async def test_an_urgent_rollback_undoes_the_hotfix_that_has_passed_a_staged_release():
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED), 4)
    await teams.change(source("3", "2", STAGED, pin("south", "fix")), 4, urgent=True)
    assert teams.versions("shop") == "3 fix"
    assert (await roll_back(teams, "shop", urgent=True))[0] == ""
    assert (teams.versions("shop"), await teams.releases()) == ("3 2", [("shop", "running")])
    assert (await roll_back(teams, "shop"))[0] == ""
    assert (teams.versions("shop"), await teams.releases()) == ("2 2", [])


@pytest.mark.parametrize("is_joint", [False, True])
@pytest.mark.parametrize("names_revision", [False, True])
async def test_an_urgent_rollback_undoes_the_active_release_and_passes_the_staged_one(is_joint, names_revision):
    teams = await teams_at_version_2()
    extra = settings(shop={"templates": {"shop": {"params": {"environment": {"MODE": "new"}}}}})
    staged = await teams.change(source("2", "2", STAGED, extra, REGION if is_joint else {}), 4)
    if names_revision:
        code, response = await roll_back(teams, "shop", urgent=True)
    else:
        code, response = await teams.ask(Verb.ROLLBACK, base.Rollback(application="shop", urgent=True))
        await teams.run(4)
    assert (code, teams.versions("shop")) == ("", "1 1")
    assert await teams.releases() == [("shop signs" if is_joint else "shop", "running")]
    revision = staged["version"][1]
    option = f"--revision {revision}" if is_joint else "--app shop"
    advice = f"continues; to withdraw it, run `tiercast rollout abort {option}`"
    assert any(one.endswith(advice) for one in response["warnings"])
    selector = {"revision": revision} if is_joint else {"application": "shop"}
    assert (await teams.steer("abort", **selector))[0] == ""
    await teams.run(6)
    assert (await teams.text(), await teams.releases()) == (source("1", "2", STAGED), [])


async def test_an_urgent_rollback_that_cannot_pass_names_the_command_that_withdraws_the_staged_release():
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED), 4)
    code, error = await roll_back(teams, "shop", urgent=True)
    assert (code, "`tiercast rollout abort --app shop`" in error["hint"]) == ("conflict", True)


@pytest.mark.parametrize("options", [{}, {"urgent": True}, NIGHT], ids=str)
@pytest.mark.parametrize("shared", [{}, REGION], ids=["own", "joint"])
async def test_a_rollback_to_a_revision_with_the_active_section_changes_nothing(shared, options):
    teams = await teams_at_version_2()
    active = teams.ctx.state.version.revision
    await teams.change(source("3", "2", STAGED, shared), 4)
    before = await teams.releases()
    response = await teams.answer(Verb.ROLLBACK, base.Rollback(application="shop", to=active, **options))
    assert (response["unchanged"], await teams.releases()) == (True, before)


async def test_a_pin_that_alters_only_the_staged_release_does_not_send_a_rollback_further_back():
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED), 4)
    await teams.change(source("3", "2", STAGED, pin("south", "2")), 4, urgent=True)
    assert (await roll_back(teams, "shop", replace=True))[0] == ""
    assert (both(teams), await teams.releases()) == (("2 2", "2 2"), [])


@pytest.mark.parametrize("options", OPTIONS[:2], ids=str)
async def test_a_rollback_withdraws_the_staged_release_although_a_pin_and_a_new_branch_have_passed_it(
    options,
):
    teams = await teams_at_version_2()
    for later in ((), (pin("south", "2"),), (pin("south", "2"), WEST)):
        await teams.change(source("3", "2", STAGED, *later), 2)
    assert teams.versions("shop") == "3 2"
    assert (await roll_back(teams, "shop", **options))[0] == ""
    assert (teams.versions("shop"), teams.ctx.state.prepared) == ("2 2", None)
    assert yaml.safe_load(await teams.text()) == yaml.safe_load(source("2", "2", STAGED, pin("south", "2"), WEST))


async def test_a_rollback_goes_back_beyond_a_pin_without_effect_although_a_branch_has_opened():
    teams = await two_teams.Teams().open(source("1", "1"))
    for later in ((), (pin("south", "2"),), (pin("south", "2"), WEST)):
        await teams.change(source("2", "1", *later))
    assert (await roll_back(teams, "shop"))[0] == ""
    assert teams.versions("shop") == "1 1"


@pytest.mark.parametrize("has_lost_source", [False, True])
async def test_the_hint_of_a_rollback_leads_to_the_command_that_undoes_the_pin_of_a_pilot(has_lost_source):
    teams = await two_teams.Teams().open(source("1", "1", STAGED))
    if has_lost_source:
        deletions = (commands.delete_prefix(keys.document(one)) for one in teams.ctx.state.records)
        await teams.world.store.commit(commands.Txn((), tuple(deletions)))
        await teams.change(source("1", "1", STAGED))
    await teams.change(source("2", "1", STAGED), 4)
    await teams.change(source("2", "1", STAGED, pin("north", "0")), 30, urgent=True)
    assert (teams.versions("shop"), await teams.releases()) == ("0 1", [("shop", "paused")])
    code, error = await roll_back(teams, "shop")
    assert (code, "`--urgent`" in error["hint"]) == ("conflict", True)
    assert (await roll_back(teams, "shop", urgent=True))[0] == ""
    assert (teams.versions("shop"), await teams.text()) == ("2 1", source("1", "1", STAGED))


async def test_a_rollback_that_could_not_pass_the_staged_release_does_not_suggest_that():
    teams = await teams_at_version_2()
    first = (await teams.answer(Verb.HISTORY, base.History(application="shop")))["back"]
    await teams.change(source("3", "2", STAGED), 4)
    code, error = await teams.ask(Verb.ROLLBACK, base.Rollback(application="shop", to=first))
    assert (code, "--urgent" in error["hint"], "--replace" in error["hint"]) == ("conflict", False, True)
    await teams.answer(Verb.ROLLBACK, base.Rollback(application="shop", to=first, replace=True))
    await teams.run(4)
    assert teams.versions("shop") == "1 1"


@pytest.mark.parametrize("options", OPTIONS[1:], ids=str)
async def test_a_rollback_withdraws_only_a_staged_joint_release(options):
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED, REGION))
    assert await teams.releases() == [("shop signs", "running")]
    assert (await roll_back(teams, "shop"))[0] == "conflict"
    code, response = await roll_back(teams, "shop", **options)
    assert (code, undo_notes(response)[0].endswith("for shop, signs")) == ("", True)
    assert (both(teams), teams.versions("signs", 2), await teams.releases()) == (("2 2", "2 2"), "eu eu", [])


@pytest.mark.parametrize("option", ["replace", "urgent"])
async def test_a_staged_change_of_a_shared_value_is_not_the_last_release_of_an_application(option):
    teams = await teams_at_version_2()
    await teams.change(source("2", "2", STAGED, REGION), 4)
    code, response = await roll_back(teams, "shop", **{option: True})
    assert (code, [note.startswith("undoes the changes to shop") for note in undo_notes(response)]) == (
        "",
        [True],
    )
    assert (both(teams), teams.versions("signs", 2)) == (("1 1", "2 2"), "us eu")


async def test_an_urgent_rollback_of_the_whole_document_undoes_the_active_change_and_passes_a_staged_release():
    teams = await teams_at_version_2()
    await teams.change(source("3", "2", STAGED), 4)
    assert (await roll_back(teams, "", urgent=True))[0] == ""
    assert (both(teams), await teams.releases()) == (("3 2", "1 1"), [("shop", "running")])


async def test_a_rollback_that_replaces_a_staged_release_says_that_it_undoes_both_changes():
    chain = await branches.Chain().open()
    await chain.change(document("v2"), 10)
    await chain.change(document("v3"), 14, stages=("site:a", "rest"), stage_s=600.0)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback()))[0] == "conflict"
    code, response = await chain.ask(Verb.ROLLBACK, base.Rollback(replace=True))
    assert (code, [note.startswith("also undoes") for note in undo_notes(response)]) == ("", [False, True])
    await chain.run(20)
    assert chain.versions() == "v1 v1 v1 v1 v1 v1"


# --- replacing an unconfirmed change ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("is_declared", "versions", "options"),
    [
        (False, "13", NIGHT),
        (False, "31", {"stages": ("site:north", "rest")}),
        (False, "11", NIGHT),
        (True, "13", {"stages": ("site:north", "rest")}),
        (True, "31", {"confirm_s": 60.0}),
        (True, "33", NIGHT),
    ],
    ids=str,
)
async def test_the_plan_of_a_replacement_starts_from_the_confirmed_revision(is_declared, versions, options):
    teams = await two_teams.Teams().open(source("1", "1", is_declared=is_declared))
    await teams.change(source("2", "1", is_declared=is_declared), confirm_s=600.0)
    state, text = teams.ctx.state, source(*versions, is_declared=is_declared)
    planned = await teams.answer(Verb.PLAN, base.Plan(source=two_teams.files(text), replace=True, **options))
    expected = {
        "if_revision": planned["base"][1],
        "if_digest": planned["digest"],
        "if_base_digest": planned["base_digest"],
    }
    tried = await teams.change(text, 0, replace=True, dry_run=True, **options, **expected)
    assert (teams.ctx.state is state, tried["version"][1]) == (True, state.version.revision)
    done = await teams.change(text, 0, replace=True, **options, **expected)
    assert (planned["verdict"], tried["unchanged"], done["unchanged"]) == ("direct", False, False)
    assert tried["forecast"]["restarts"] == planned["forecast"]["restarts"]
    if not (is_declared and versions == "33"):  # each release of a change is planned as if it were the first
        assert tried["plan_text"] == done["plan_text"]
        assert planned["forecast"] == done["forecast"]


async def chain_with_unconfirmed_migration():
    chain = await branches.Chain().open()
    await chain.change(document("v2", hosts={"a2": 40}), 60, steps=-1, confirm_s=600.0)
    assert (chain.record.awaits_confirmation, chain.record.migration.done) == (True, 2)
    return chain


@pytest.mark.parametrize("options", [NIGHT, {"stages": ("site:a", "rest")}, {"confirm_s": 60.0}], ids=str)
@pytest.mark.parametrize("wanted", [document("v3", hosts={"a2": 40}), document("v2")], ids=["version", "address"])
async def test_a_delayed_change_cannot_leave_an_unconfirmed_migration_without_its_deadline(wanted, options):
    chain = await chain_with_unconfirmed_migration()
    code, error = await chain.apply(wanted, replace=True, steps=-1, **options)
    assert (code, "`tiercast rollout abort`" in error["hint"]) == ("conflict", True)
    assert chain.target.unconfirmed is not None


async def test_a_change_replaces_an_unconfirmed_migration_if_it_starts_now_or_keeps_all_its_values():
    chain = await chain_with_unconfirmed_migration()
    extended = document("v2", hosts={"a2": 40}, change=lambda plain: plain["sites"]["b"]["labels"].update(x="y"))
    await chain.change(extended, replace=True, dry_run=True, **NIGHT)
    newer = document("v3", hosts={"a2": 40})
    response = await chain.change(newer, replace=True, auto_revert=True, dry_run=True)
    assert any("which is not confirmed" in warning for warning in response["warnings"])
    await chain.change(newer, 20, replace=True, at_once=True)
    assert chain.versions() == "v3 v3 v3 v3 v3 v3"


async def test_a_rollback_replaces_an_unconfirmed_migration_only_if_it_starts_now():
    chain = await chain_with_unconfirmed_migration()
    code, _ = await chain.ask(Verb.ROLLBACK, base.Rollback(replace=True, steps=-1, **NIGHT))
    assert (code, chain.target.unconfirmed is not None) == ("conflict", True)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback(replace=True, steps=-1)))[0] == ""
    await chain.run(60)
    assert (chain.versions(), chain.agents["a2"].shop[1]) == ("v1 v1 v1 v1 v1 v1", "10.2.0.12")


async def test_the_forecast_says_that_an_offline_server_undoes_only_one_step_of_an_unconfirmed_migration():
    chain = await branches.Chain().open()
    direct = await chain.change(document("v2"), confirm_s=600.0, dry_run=True)
    response = await chain.change(document("v2", hosts={"a2": 40}), 60, steps=-1, confirm_s=600.0)
    assert ["undoes only the last step" in one["plan_text"] for one in (direct, response)] == [False, True]
    await chain.set_line("b", is_up=False)
    await chain.run(700, tick_s=20.0)
    assert [chain.agents[name].shop[0] for name in ("a1", "b1", "d1")] == ["v1", "v2", "v1"]
    await chain.set_line("b", is_up=True)
    await chain.run(100, tick_s=5.0)
    assert (chain.versions(), chain.agents["a2"].shop[1]) == ("v1 v1 v1 v1 v1 v1", "10.2.0.12")


async def test_the_setting_replace_does_not_end_an_unconfirmed_migration():
    replacing = {"rollout": {"replace": True}}
    moved = {"sites": {"south": {"servers": {"a": "10.7.2.9"}}}}
    teams = await two_teams.Teams().open(source("1", "1", replacing))
    await teams.change(source("2", "1", replacing, moved), 20, steps=-1, confirm_s=600.0)
    assert (await teams.apply(source("3", "1", replacing, moved), **NIGHT))[0] == "conflict"
    assert teams.ctx.state.latest_rollout.in_progress.awaits_confirmation


# --- the forecast of an undo ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("options", [NIGHT, {"stages": ("site:north", "rest"), "stage_s": 600.0}], ids=str)
async def test_an_abort_does_not_name_the_revisions_of_another_application(options):
    teams = await two_teams.Teams().open(source("1", "1"))
    release = (await teams.change(source("2", "1"), **options))["version"][1]
    for signs in "21":
        await teams.change(source("2", signs), application="signs")
    response = (await teams.steer("abort", application="shop"))[1]
    name = f"{release + 4} (began as {release})" if "stages" in options else release
    assert undo_notes(response) == [f"undoes revision {name} by admin"]


@pytest.mark.parametrize("how", ["abort", "rollback"])
@pytest.mark.parametrize("options", [NIGHT, {"auto_revert": True, "stage_s": 600.0}], ids=str)
async def test_an_undo_does_not_take_along_the_release_that_it_undoes(options, how):
    teams = await two_teams.Teams().open(source("1", "1"))
    teams.servers["south-a"].is_online = False
    await teams.run(4)
    await teams.change(source("2", "1"), 10, **options)
    await teams.change(source("2", "2"), application="signs")
    undo = teams.steer("abort", application="shop") if how == "abort" else roll_back(teams, "shop")
    code, response = await undo
    offline = [one for one in response["forecast"]["restarts"] if one["offline"] and one["cause"] == "change"]
    assert (code, bool(offline), taken_along(response)) == ("", True, set())


@pytest.mark.parametrize("site", ["north", "south"])
async def test_an_abort_starts_a_waiting_pin_only_at_a_site_that_has_started_the_release(site):
    nightly = settings(shop={"rollout": CANARY | {"stage_time": "10m"}, **NIGHT})
    label = {"sites": {site: {"variables": {"region": "us"}}}}
    teams = await two_teams.Teams().open(source("1", "1", nightly))
    await teams.change(source("2", "1", nightly))
    await teams.open_windows("shop", servers=["north-a"])
    pinned = (await teams.change(source("2", "1", nightly, settings(shop=label))))["version"][1]
    assert (teams.versions("shop"), teams.versions("shop", 2)) == ("2 1", "eu eu")
    response = (await teams.steer("abort", application="shop", revision=pinned - 1))[1]
    await teams.run(10)
    is_pilot = site == "north"
    assert taken_along(response) == ({pinned} if is_pilot else set())
    assert (teams.versions("shop"), teams.versions("shop", 2)) == ("1 1", "us eu" if is_pilot else "eu eu")


# --- an undo that needs a migration -----------------------------------------------------------------------------------


async def test_the_next_coordinator_ends_a_release_whose_undo_has_begun_as_a_migration():
    idle = settings(idle={"templates": {"idle": {"type": "process", "params": {"command": ["true"]}}}})
    teams = await two_teams.Teams().open(source("1", "1", idle, is_declared=False))
    expires = f"{dt.datetime.fromtimestamp(teams.world.clock.wall(), dt.UTC) + dt.timedelta(days=7):%Y-%m-%d}"
    override = {"D3": {"author": "ada", "reason": "both addresses work", "expires": expires}}
    forced = {"sites": {"south": {"servers": {"a": "10.7.2.11"}}}, "overrides": override}
    await teams.change(source("1", "1", idle, forced, is_declared=False), auto_revert=True, stage_s=600.0)
    release = teams.ctx.state.application_rollouts["default"].in_progress

    def fail_once_the_migration_is_stored(_txn):
        if teams.ctx.state.latest_rollout.migration is not None:
            raise errors.NoQuorumError("the coordinator has failed")

    teams.world.store.before = fail_once_the_migration_is_stored
    assert (await teams.steer("abort", application="default"))[0] == "no_quorum"
    teams.world.store.before = lambda _txn: None
    await teams.fail_over()
    assert teams.ctx.state.application_rollouts["default"].in_progress.id == release.id
    await teams.run(2)
    own = teams.ctx.state.application_rollouts["default"]
    assert (own.unfinished, own.record.state, own.record.reason) == ((), "aborted", "aborted by admin")
