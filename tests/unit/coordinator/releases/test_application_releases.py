"""Each application has its own releases, and nothing done to one restarts, delays, reverts or unpauses another."""

import pytest
import yaml

from coordinator.releases.revisions import secret_pins
from coordinator.releases.rollout.tracks import composition
from coordinator.request import tracks
from coordinator.restarts import pending
from coordinator.state.rollout_record import Policy, Record
from tests.support import secret_world, two_teams
from tests.support.two_teams import BROKEN, CANARY, NIGHT, PROGRAMS, settings, source
from tiercast.api import base, secrets, stages
from tiercast_core import names

pytestmark = pytest.mark.anyio
Verb = base.Verb
STAGED = {"rollout": CANARY}
AT_NIGHT = {"rollout": NIGHT}
OTHER_REGION = {"variables": {"region": "us"}}
NEW_BRANCH = {"sites": {"west": two_teams.site(3)}}


async def teams_with(*changes, **options):
    return await two_teams.Teams().open(source("1", "1", *changes, **options))


def both(teams):
    return teams.versions("shop"), teams.versions("signs")


async def test_an_urgent_change_leaves_the_waiting_release_of_another_application_alone():
    teams = await teams_with(AT_NIGHT)
    await teams.change(source("2", "1", AT_NIGHT))
    response = await teams.change(source("2", "2", AT_NIGHT), urgent=True)
    assert (both(teams), response["applications"]) == (("1 1", "2 2"), ["signs"])
    rollout = await teams.answer(Verb.ROLLOUT, base.WaitRollout(rollout=response["rollout"]))
    assert (rollout["state"], await teams.releases()) == ("converged", [("shop", "running")])
    await teams.open_windows("shop")
    assert (both(teams), await teams.releases()) == (("2 2", "2 2"), [])


@pytest.mark.parametrize("shop_in_file", ["1", "2"])
async def test_two_staged_releases_run_side_by_side_and_keep_their_own_timers(shop_in_file):
    teams = await teams_with(STAGED)
    await teams.change(source("2", "1", STAGED), 14)
    await teams.change(source(shop_in_file, "2", STAGED), 6)
    assert both(teams) == ("2 1", "2 1")
    await teams.run(10)
    assert both(teams) == ("2 2", "2 1")
    await teams.run(50)
    assert (both(teams), await teams.releases()) == (("2 2", "2 2"), [])
    assert await teams.text() == source("2", "2", STAGED)


async def test_one_apply_starts_a_release_for_each_application_with_its_own_settings():
    own = settings(shop=STAGED, signs=NIGHT)
    teams = await teams_with(own)
    planned = await teams.answer(Verb.PLAN, base.Plan(source=two_teams.files(source("2", "2", own))))
    response = await teams.change(source("2", "2", own), if_digest=planned["digest"])
    assert [one["applications"] for one in response["parts"]] == [["shop"], ["signs"]]
    assert {(one["application"], one["when"]) for one in planned["forecast"]["restarts"]} >= {("shop", "stage")}
    assert {one["window"] for one in planned["forecast"]["restarts"] if one["application"] == "signs"} == {
        NIGHT["window"]
    }
    await teams.run(60)
    assert both(teams) == ("2 2", "1 1")
    await teams.open_windows("signs")
    assert both(teams) == ("2 2", "2 2")


@pytest.mark.parametrize("policy", [CANARY, {"auto_revert": True, "stage_time": "20s"}])
async def test_a_broken_release_is_reverted_without_the_release_of_another_application(policy):
    own = settings(shop={"rollout": policy, **NIGHT}, signs=STAGED)
    teams = await teams_with(own)
    await teams.change(source(BROKEN, "1", own))
    await teams.change(source(BROKEN, "2", own), 60)
    await teams.open_windows("shop", seconds=10)
    assert (both(teams), await teams.text()) == (("1 1", "2 2"), source("1", "2", own))
    history = await teams.answer(Verb.HISTORY, base.History(application="signs"))
    assert history["revisions"][0]["outcome"] == "converged"


async def test_a_pause_holds_only_its_application_and_outlasts_a_failover():
    teams = await teams_with(AT_NIGHT)
    await teams.change(source("2", "2", AT_NIGHT))
    assert (await teams.steer("pause", application="shop"))[0] == ""
    await teams.run(2)
    await teams.change(source("2", "3", AT_NIGHT), at_once=True)
    await teams.fail_over()
    await teams.open_windows("shop", "signs")
    assert (both(teams), await teams.releases()) == (("1 1", "3 3"), [("shop", "paused")])
    assert (await teams.steer("resume"))[0] == ""
    await teams.open_windows("shop")
    assert both(teams) == ("2 2", "3 3")


async def test_an_abort_must_name_one_of_several_releases():
    teams = await teams_with(STAGED)
    await teams.change(source("2", "2", STAGED))
    assert (await teams.steer("abort"))[0] == "conflict"
    assert (await teams.steer("abort", application="shop"))[0] == ""
    await teams.run(4)
    assert both(teams) == ("1 1", "2 1")
    await teams.run(50)
    assert both(teams) == ("1 1", "2 2")


async def test_a_request_for_one_application_takes_only_its_section_and_names_what_it_ignores():
    teams = await teams_with()
    stale = two_teams.files(source("0", "2", OTHER_REGION))
    planned = await teams.answer(Verb.PLAN, base.Plan(source=stale, application="signs"))
    await teams.change(source("2", "1"))
    expected = {"if_revision": planned["base"][1], "if_digest": planned["digest"]}
    response = await teams.answer(Verb.APPLY, base.Apply(source=stale, application="signs", **expected))
    await teams.run(4)
    assert (both(teams), await teams.text()) == (("2 2", "2 2"), source("2", "2"))
    assert any("shop" in warning and "outside" in warning for warning in response["warnings"])
    assert (await teams.apply(source("2", "3"), application="signs", **expected))[0] == "conflict"
    assert (await teams.apply(source(), application="tills"))[0] == "usage"


async def test_a_rollback_of_one_application_skips_the_revisions_of_others():
    teams = await teams_with()
    for shop, signs in ("21", "22", "23"):
        await teams.change(source(shop, signs))
    await teams.change(source("2", "3", NEW_BRANCH))
    await teams.answer(Verb.ROLLBACK, base.Rollback(application="shop"))
    await teams.run(4)
    assert (both(teams), await teams.text()) == (("1 1", "3 3"), source("1", "3", NEW_BRANCH))


async def test_a_rollback_of_one_application_names_only_the_revisions_that_it_undoes():
    teams = await teams_with()
    await teams.change(source("1", "2"), message="signs 2")
    await teams.change(source("2", "2"), message="shop 2")
    response = await teams.answer(Verb.ROLLBACK, base.Rollback(application="signs", dry_run=True))
    note = response["forecast"]["notes"][0]["message"]
    assert note.startswith("undoes the changes to signs in revision 3 ")
    assert "shop 2" not in note


async def test_the_history_says_where_a_passed_release_continues_and_what_an_abort_has_undone():
    teams = await teams_with(settings(shop=STAGED, signs=NIGHT))
    await teams.change(source("2", "1", settings(shop=STAGED, signs=NIGHT)))
    release = await teams.change(source("2", "2", settings(shop=STAGED, signs=NIGHT)))
    shop = (await teams.answer(Verb.HISTORY, base.History(application="shop")))["revisions"]
    assert [one["continues_in"] for one in shop[:2]] == [0, shop[0]["version"][1]]
    assert (await teams.steer("abort", application="signs"))[0] == ""
    undo = (await teams.answer(Verb.HISTORY, base.History(application="signs")))["revisions"][0]
    assert undo["message"].startswith(f"undo of revision 6 (began as {release['version'][1]}): aborted by ")


@pytest.mark.parametrize(("option", "before_window"), [(NIGHT, "1 1"), ({"at_once": True}, "2 2")])
async def test_a_change_with_confirmation_needs_an_option_to_pass_an_applications_window(option, before_window):
    own = settings(shop=NIGHT)
    teams = await teams_with(own)
    assert (await teams.apply(source("2", "1", own), confirm_s=600))[0] == "refused"
    await teams.change(source("2", "1", own), confirm_s=600, **option)
    assert teams.versions("shop") == before_window
    await teams.open_windows("shop")
    assert teams.versions("shop") == "2 2"


async def test_a_new_branch_passes_the_staged_releases_of_all_applications():
    teams = await teams_with(STAGED)
    await teams.change(source("2", "2", STAGED))
    await teams.change(source("2", "2", STAGED, NEW_BRANCH))
    active = teams.ctx.state.expanded.roles["west-shop"].params["command"]
    assert (both(teams), active[1]) == (("2 1", "2 1"), "1")
    await teams.run(60)
    assert (both(teams), await teams.text()) == (("2 2", "2 2"), source("2", "2", STAGED, NEW_BRANCH))


async def test_a_shared_value_makes_a_joint_release_that_the_plan_names():
    teams = await teams_with(STAGED)
    response = await teams.change(source("1", "1", STAGED, OTHER_REGION))
    assert any(warning.startswith("joint:") for warning in response["warnings"])
    assert (teams.versions("shop", 2), teams.versions("signs", 2)) == ("us eu", "us eu")
    assert (await teams.apply(source("2", "1", STAGED, OTHER_REGION)))[0] == "conflict"
    assert (await teams.steer("pause", application="shop"))[0] == "conflict"
    await teams.run(60)
    assert (teams.versions("shop", 2), teams.versions("signs", 2)) == ("us us", "us us")


async def test_a_joint_change_waits_for_the_staged_release_of_one_of_its_applications():
    teams = await teams_with(STAGED)
    await teams.change(source("2", "1", STAGED))
    assert (await teams.apply(source("2", "1", STAGED, OTHER_REGION)))[0] == "conflict"
    await teams.change(source("2", "1", STAGED, OTHER_REGION), urgent=True)
    assert (teams.versions("shop"), teams.versions("shop", 2)) == ("2 1", "us us")


async def test_an_edit_outside_the_sections_belongs_to_the_application_whose_roles_it_alters():
    own = {"site_templates": {"branch": {"roles": {"shop": {"params": {"command": ["shop", "2"]}}}}}}
    teams = await teams_with(STAGED)
    assert (await teams.change(source("1", "1", STAGED, own)))["applications"] == ["shop"]
    await teams.change(source("1", "2", STAGED, own), at_once=True)
    assert both(teams) == ("2 1", "2 2")
    await teams.run(60)
    assert (both(teams), await teams.text()) == (("2 2", "2 2"), source("1", "2", STAGED, own))


async def test_a_release_that_waits_when_the_applications_are_declared_goes_to_its_application():
    teams = await teams_with(AT_NIGHT, is_declared=False)
    await teams.change(source("2", "1", AT_NIGHT, is_declared=False))
    await teams.change(source("2", "1", AT_NIGHT))
    await teams.change(source("2", "2", AT_NIGHT), urgent=True)
    assert (both(teams), await teams.releases()) == (("1 1", "2 2"), [("shop", "running")])
    assert (await teams.steer("abort", revision=3))[0] == ""
    await teams.open_windows("shop")
    assert both(teams) == ("1 1", "2 2")


async def test_the_key_can_be_removed_only_when_no_server_owes_a_release():
    teams = await teams_with(AT_NIGHT)
    await teams.change(source("2", "1", AT_NIGHT))
    assert (await teams.apply(source("2", "1", AT_NIGHT, is_declared=False)))[0] == "refused"
    await teams.open_windows("shop")
    await teams.change(source("2", "1", AT_NIGHT, is_declared=False))
    assert teams.ctx.state.content.target.content.applications == ()


async def test_an_offline_branch_keeps_each_applications_pause_and_revert():
    own = {"rollout": {**NIGHT, "auto_revert": True, "stage_time": "4s"}}
    teams = await teams_with(own)
    teams.servers["south-a"].is_online = False
    await teams.run(40)
    await teams.change(source("2", "2", own))
    await teams.open_windows("shop", "signs", seconds=20, servers=["north-a"])
    assert await teams.releases() == [("shop", "running"), ("signs", "running")]
    code, problem = await teams.steer("abort", application="shop")  # the rollout is done
    assert (code, "--app shop" in problem["hint"]) == ("conflict", True)
    revision = int(problem["hint"].partition("--revision ")[2].split()[0].strip("`"))
    assert (await teams.steer("abort", application="shop", revision=revision))[0] == ""
    assert (await teams.steer("pause", application="signs"))[0] == ""
    teams.servers["south-a"].is_online = True
    await teams.open_windows("shop", "signs")
    assert both(teams) == ("1 1", "2 1")


async def test_the_rollout_section_of_an_application_keeps_a_replica_up():
    own = settings(shop={"rollout": {"auto_revert": True, "keep": 1}})
    teams = await teams_with(own)
    planned = await teams.answer(Verb.PLAN, base.Plan(source=two_teams.files(source("2", "1", own))))
    assert {one["keep"] for one in planned["forecast"]["restarts"]} == {1}


async def test_a_hint_names_the_application_so_that_it_hurries_no_other():
    teams = await teams_with(AT_NIGHT)
    await teams.change(source("2", "2", AT_NIGHT))
    view = await teams.answer(Verb.STAGES, stages.Look(any_kind=True, application="signs"))
    assert "`tiercast rollout resume --app signs --now`" in view["hint"]
    assert (await teams.steer("resume", application="signs", now=True))[0] == ""
    await teams.run(4)
    assert both(teams) == ("1 1", "2 2")


async def test_the_status_counts_a_canary_once_and_the_history_shows_what_the_user_applied():
    teams = await teams_with(STAGED)
    await teams.change(source("2", "1", STAGED))
    first = (await teams.change(source("2", BROKEN, STAGED), message="new signs"))["version"]
    status = await teams.answer(Verb.STATUS, base.Status())
    assert [status[part]["asked"] for part in ("rollout", "next_revision")] == [
        len(teams.ctx.state.document.servers) - 1,
        1,
    ]
    newest = (await teams.answer(Verb.HISTORY, base.History(application="signs")))["revisions"][0]
    assert (newest["version"], newest["message"], newest["outcome"]) == (first, "new signs", "aborted")


async def test_the_second_release_of_one_apply_keeps_the_first():
    teams = await teams_with()
    response = await teams.change(source("2", "2"))
    assert [one["applications"] for one in response["parts"]] == [["shop"], ["signs"]]
    assert (both(teams), await teams.text()) == (("2 2", "2 2"), source("2", "2"))


async def test_a_new_branch_is_released_apart_from_an_application_but_a_closed_branch_is_not():
    teams = await teams_with()
    opened = await teams.change(source("2", "1", NEW_BRANCH))
    closed = await teams.change(source("3", "1"), dry_run=True, allow_removals=9)
    assert [len(one.get("parts", ())) for one in (opened, closed)] == [2, 0]


async def test_an_owed_release_cannot_be_aborted_after_the_removal_of_its_earlier_secret():
    teams = two_teams.Teams()
    teams.world = secret_world.World()
    await teams.open(source("1", "1"))
    for name in ("db/north", "db/south"):
        await teams.answer(Verb.SECRET_PUT, secrets.Put(name=name, value=b"one"))
    client = settings(shop={"templates": {"shop": {"params": {"secrets": {"db": {"from": "db/{site}"}}}}}})
    await teams.change(source("1", "1", client))
    teams.servers["south-a"].is_online = False
    await teams.run(40)
    release = await teams.change(source("2", "1"), 20, stages=("rest",), stage_s=4.0)
    await teams.answer(Verb.SECRET_REMOVE, secrets.Remove(name="db/north"))
    code, problem = await teams.steer("abort", application="shop", revision=release["version"][1])
    assert (code, "db/north is no longer stored" in problem["detail"]) == ("refused", True)


async def test_a_later_edit_outside_the_sections_does_not_prevent_the_undo_of_a_shared_release():
    teams, documents = await teams_with(), []
    for changes in ((), (OTHER_REGION,), (OTHER_REGION, NEW_BRANCH)):
        await teams.change(source("1", "1", *changes))
        documents.append(await secret_pins.active_document(teams.ctx))
    previous, released, active = documents
    record = Record("r", "ann", "", 0.0, names.Version(1, 1), Policy(), applications=("default", *PROGRAMS))
    undone = await composition.without_release(teams.ctx, record, (released, previous), active)
    assert [one.text for one in undone.texts] == [source("1", "1", NEW_BRANCH)]


async def test_a_waiting_release_keeps_its_window_if_the_release_of_another_application_removes_it():
    teams = await teams_with(AT_NIGHT)
    await teams.change(source("2", "1", AT_NIGHT))
    await teams.change(source("2", "2"), 0, at_once=True)
    waiting = pending.restarts_by_server(tracks.context_for_track(teams.ctx, "shop")).values()
    assert [one.conditions.period for one in waiting] == [NIGHT["window"]] * 2


async def test_a_rollback_stays_with_its_application_despite_a_revision_that_servers_have_skipped():
    teams = await teams_with()
    moved = {"sites": {"south": two_teams.site(9)}}
    await teams.change(source("2", "1", moved), 4, steps=-1, stages=("site:north", "rest"), by="site")
    assert (await teams.steer("abort"))[0] == ""
    await teams.run(30)
    await teams.change(source("3", "1"), **NIGHT)
    response = await teams.answer(Verb.ROLLBACK, base.Rollback(application="shop"))
    assert response["applications"] == ["shop"]


@pytest.mark.parametrize("text", [source("2", "1"), source("1", "1", NEW_BRANCH)], ids=["shop", "branch"])
async def test_neither_one_application_nor_a_new_branch_causes_the_warning_of_a_joint_release(text):
    response = await (await teams_with()).change(text, 0, dry_run=True)
    assert [warning for warning in response["warnings"] if warning.startswith("joint:")] == []


async def test_the_staged_placement_of_two_applications_is_announced_as_a_joint_release():
    own = settings(shop={**STAGED, **NIGHT})
    teams = await teams_with(own, {"site_templates": {"branch": {"roles": None, "structure": None}}})
    response = await teams.change(source("1", "1", own))
    assert await teams.releases() == [("shop signs", "running")]
    assert [one for one in response["warnings"] if one.startswith("joint:") and "at a time" in one]


async def test_a_new_branch_is_not_announced_as_a_joint_release():
    teams = await teams_with(STAGED)
    response = await teams.change(source("1", "1", STAGED, NEW_BRANCH), 0, dry_run=True)
    assert "joint" not in response["plan_text"]


@pytest.mark.parametrize("sites", [{"east": two_teams.site(3)}, {"south": None}], ids=["opened", "closed"])
@pytest.mark.parametrize(
    "options",
    [{}, NIGHT, {"auto_revert": True, "stage_s": 20.0}, {"auto_revert": True, "stage_s": 20.0, **NIGHT}],
    ids=str,
)
async def test_opening_or_closing_a_branch_does_not_supersede_the_release_of_a_team(sites, options):
    teams = await two_teams.Teams().open(source())
    teams.servers["south-a"].is_online = False
    await teams.change(source("1", "2"), 60 if "window" in options else 4, application="signs", **options)
    revision, request = teams.ctx.state.version.revision, base.WaitRollout(rollout=teams.ctx.state.rollout)
    await teams.change(source("1", "2", {"sites": sites}), 0, application="default", urgent=True, allow_removals=1)
    if "south" in sites:
        del teams.servers["south-a"]
    await teams.run(2)
    if "window" in options:
        assert (await teams.answer(Verb.ROLLOUT, request))["change"]["state"] == "scheduled"
    await teams.open_windows("signs", seconds=60, servers=("north-a",))
    if options:
        staged = await teams.answer(Verb.STAGES, {"any_kind": "auto_revert" in options, "revision": revision})
        assert (staged["state"], staged["first_revision"] or staged["version"][1]) == ("done", revision)
        assert (await teams.answer(Verb.ROLLOUT, base.WaitRollout(rollout=staged["rollout"])))["state"] != "superseded"
    view = await teams.answer(Verb.ROLLOUT, request)
    assert (view["version"][1], view["state"] in {"reached", "converged"}) == (revision, True)
    await teams.change(source("1", "3"), 0, application="signs")
    assert (await teams.answer(Verb.ROLLOUT, request))["state"] == "superseded"


@pytest.mark.parametrize("application", PROGRAMS)
async def test_a_rollback_to_before_the_move_of_a_template_says_how_to_get_the_old_version(application):
    teams = await two_teams.Teams().open(source())
    revision, document = teams.ctx.state.version.revision, yaml.safe_load(source("1", "2"))
    shop, signs = (document["applications"][name] for name in PROGRAMS)
    for key in ("templates", "variables"):
        signs[key] |= shop.pop(key)
    shop["templates"] = {"till": {"type": "process", "params": {"command": ["till"]}}}
    await teams.change(yaml.safe_dump(document))
    code, problem = await teams.ask(Verb.ROLLBACK, base.Rollback(application=application, to=revision))
    hint = problem["findings"][0]["hint"]
    assert (code, "shop has moved from shop to signs" in hint) == ("invalid", True)
    assert f"`tiercast rollback --to {revision}`" in hint
    await teams.answer(Verb.ROLLBACK, base.Rollback(to=revision))
    await teams.run(6)
    assert teams.versions("signs") == "1 1"
