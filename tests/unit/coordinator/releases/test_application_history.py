"""An application can be released and rolled back on its own, whatever has happened to the rest of the document."""

import json

import msgspec
import pytest
import yaml

from coordinator.state import keys
from coordinator.store import commands
from tests.support import two_teams
from tests.support.two_teams import CANARY, settings, source
from tiercast.api import base
from tiercast_core import names

pytestmark = pytest.mark.anyio
Verb = base.Verb
NEW_BRANCH = {"sites": {"west": two_teams.site(3)}}
OTHER_REGION = {"variables": {"region": "us"}}


def both(teams):
    return teams.versions("shop"), teams.versions("signs")


def section(application, version):
    whole = yaml.safe_load(source(version, version))
    return json.dumps({"applications": {application: whole["applications"][application]}})


async def teams_without_source(*changes):
    """Release version 2 of the shop, and delete the source files, which a revision from a site lacks too."""
    teams = await two_teams.Teams().open(source("1", "1"))
    backed_up = teams.ctx.state.version.revision
    await teams.change(source("2", "1", *changes))
    deletions = (commands.delete_prefix(keys.document(one)) for one in teams.ctx.state.records if one > backed_up)
    await teams.world.store.commit(commands.Txn((), tuple(deletions)))
    return teams


async def test_each_team_releases_its_section_although_the_active_revision_has_no_source():
    teams = await teams_without_source()
    response = await teams.change(section("signs", "2"), application="signs")
    assert (both(teams), response["applications"]) == (("2 2", "2 2"), ["signs"])
    assert any("no source files" in warning for warning in response["warnings"])
    await teams.change(section("shop", "3"), application="shop")
    assert both(teams) == ("3 3", "2 2")


@pytest.mark.parametrize(
    ("application", "text", "changes"),
    [
        ("shop", section("shop", "3"), ("3", "1")),
        ("signs", source("2", "2"), ("2", "2")),
        ("default", source("2", "1", NEW_BRANCH), ("2", "1", NEW_BRANCH)),
    ],
    ids=["outdated section", "whole document", "shared part"],
)
async def test_the_source_returns_as_soon_as_the_files_describe_the_whole_revision(application, text, changes):
    teams = await teams_without_source()
    await teams.change(text, application=application)
    assert yaml.safe_load(await teams.text()) == yaml.safe_load(source(*changes))


async def test_an_outdated_source_neither_closes_a_branch_nor_undoes_a_release():
    teams = await teams_without_source(NEW_BRANCH)
    assert (await teams.apply(section("signs", "2"), application="signs"))[0] == "refused"
    assert (await teams.apply(source("1", "1", NEW_BRANCH), application="default"))[0] == "refused"
    await teams.change(source("1", "2", NEW_BRANCH), application="signs")
    assert both(teams) == ("2 2", "2 2")
    assert teams.ctx.state.expanded.roles["west-signs"].params["command"][1] == "2"


async def roll_back(teams, application):
    """Do what the command does, which takes the revision from the history."""
    back = (await teams.answer(Verb.HISTORY, base.History(application=application)))["back"]
    response = await teams.answer(Verb.ROLLBACK, base.Rollback(application=application, to=back))
    await teams.run(4)
    return response


@pytest.mark.parametrize("later", [NEW_BRANCH, OTHER_REGION])
async def test_a_rollback_undoes_the_last_release_whatever_has_changed_since(later):
    teams = await two_teams.Teams().open(source("1", "1"))
    for text in (source("1", "2"), source("1", "2", later), source("2", "2", later)):
        await teams.change(text)
    await roll_back(teams, "signs")
    assert (both(teams), await teams.text()) == (("2 2", "1 1"), source("2", "1", later))


async def test_a_rollback_does_not_mistake_an_earlier_release_for_an_edit_outside_the_section():
    outside = {"site_templates": {"branch": {"roles": {"shop": {"params": {"command": ["shop", "3"]}}}}}}
    teams = await two_teams.Teams().open(source("1", "1"))
    await teams.change(source("2", "1"))
    await teams.change(source("2", "1", outside))
    assert (await teams.answer(Verb.HISTORY, base.History(application="shop")))["back"] == 0
    assert (await teams.ask(Verb.ROLLBACK, base.Rollback(application="shop")))[0] == "refused"


async def test_a_rollback_of_one_application_needs_no_source():
    teams = await teams_without_source()
    await teams.change(section("signs", "2"), application="signs")
    await teams.change(section("signs", "3"), application="signs")
    await roll_back(teams, "signs")
    assert both(teams) == ("2 2", "2 2")
    await roll_back(teams, "shop")
    assert both(teams) == ("1 1", "2 2")


@pytest.mark.parametrize("application", ["", "signs"])
@pytest.mark.parametrize("later", [NEW_BRANCH, OTHER_REGION, {}])
async def test_an_outdated_section_causes_a_warning_although_the_rest_of_the_file_is_current(later, application):
    teams = await two_teams.Teams().open(source("1", "1"))
    release = (await teams.change(source("1", "2")))["version"][1]
    await teams.change(source("1", "2", later))
    for shop in "234":
        await teams.change(source(shop, "2", later))
    for signs, expected in (("1", 1), ("3", 0)):
        response = await teams.change(source("4", signs, later), 0, application=application, dry_run=True)
        warnings = [one for one in response["warnings"] if one.startswith("undoes:")]
        assert [f"revision {release} " in one for one in warnings] == [True] * expected


@pytest.mark.parametrize("version_in_file", ["2", "1"])
@pytest.mark.parametrize("signs", ["1", "2"])
async def test_an_urgent_pin_keeps_a_branch_out_of_the_staged_release(version_in_file, signs):
    staged, pin = {"rollout": CANARY}, settings(shop={"sites": {"south": {"variables": {"shop": "1"}}}})
    teams = await two_teams.Teams().open(source("1", "1", staged))
    await teams.change(source("2", signs, staged))
    pinned = source(version_in_file, signs, staged, pin)
    options = {"application": "shop", "urgent": True}
    planned = await teams.answer(Verb.PLAN, base.Plan(source=two_teams.files(pinned), **options))
    response = await teams.change(pinned, **options)
    assert (planned["verdict"], response["unchanged"], teams.versions("shop")) == ("direct", False, "2 1")
    assert (await teams.change(source("2", signs, staged, pin), **options))["unchanged"]
    await teams.run(70)
    assert (both(teams), await teams.releases()) == (("2 1", f"{signs} {signs}"), [])
    assert await teams.text() == source("2", signs, staged, pin)


async def test_only_a_later_change_supersedes_an_urgent_change_that_has_passed_a_release():
    staged, pin = {"rollout": CANARY}, settings(shop={"sites": {"south": {"variables": {"region": "us"}}}})
    teams = await two_teams.Teams().open(source("1", "1", staged))
    await teams.change(source("2", "1", staged))
    fix = await teams.change(source("2", "1", staged, pin), 70, urgent=True)
    rollout = await teams.answer(Verb.ROLLOUT, base.WaitRollout(rollout=fix["rollout"]))
    assert (teams.versions("shop"), rollout["change"]["state"]) == ("2 2", "done")
    await teams.change(source("3", "1", staged), at_once=True)
    assert not (await teams.answer(Verb.ROLLOUT, base.WaitRollout(rollout=fix["rollout"]))).get("change")


@pytest.mark.parametrize("has_started", [False, True])
async def test_an_abort_names_the_withdrawn_release_that_it_starts(has_started):
    teams = await two_teams.Teams().open(source("1", "1"))
    await teams.change(source("2", "1"), message="shop 2", **two_teams.NIGHT)
    if has_started:
        await teams.open_windows("shop")
    await teams.change(source("3", "1"), urgent=True, confirm_s=600)
    code, response = await teams.steer("abort", dry_run=True)
    note = response["forecast"]["notes"][0]["message"]
    assert (code, "; starts revision" in note and "(shop 2)" in note) == ("", not has_started)


async def test_a_section_is_compiled_with_the_last_stored_source_if_the_file_fits_too():
    teams = await teams_without_source()
    response = await teams.change(source("1", "1"), application="signs", dry_run=True)
    assert any("shared variables of revision " in warning for warning in response["warnings"])


async def test_a_rollback_does_not_claim_to_undo_the_revision_that_a_recovery_has_issued_again():
    teams = await two_teams.Teams().open(source("1", "1"))
    await teams.change(source("2", "1"), message="shop 2")
    await teams.change(source("2", "2"), message="signs 2")
    state = teams.ctx.state
    last = state.rollouts[state.rollout]
    earlier = msgspec.structs.replace(last, id="earlier", version=names.Version(0, last.version.revision))
    state.rollouts.update({"earlier": earlier, last.id: msgspec.structs.replace(last, applications=())})
    response = await teams.answer(Verb.ROLLBACK, base.Rollback(application="shop", dry_run=True))
    assert "(shop 2)" in response["plan_text"]
    assert "(signs 2)" not in response["plan_text"]


def with_helper(count, argument="1"):
    template = {"type": "process", "params": {"command": ["helper", argument]}}
    role = {"like": "helper", "count": count}
    branch = {"roles": {"helper": role}, "structure": {"a": [*two_teams.PROGRAMS, "helper"]}}
    return source("1", "1", settings(shop={"templates": {"helper": template}}), {"site_templates": {"branch": branch}})


async def test_a_count_of_zero_does_not_undo_the_changes_of_its_template():
    teams = await two_teams.Teams().open(source("1", "1"))
    for argument in "12":
        await teams.change(with_helper(2, argument))
        assert "undoes" not in (await teams.change(with_helper(0, argument), 0, dry_run=True))["plan_text"]
    assert "undoes" in (await teams.change(source("1", "1"), 0, dry_run=True))["plan_text"]


async def test_an_outdated_count_of_zero_still_causes_a_warning():
    teams = await two_teams.Teams().open(with_helper(0))
    await teams.change(with_helper(2))
    assert "would be undone: roles." in (await teams.change(with_helper(0), 0, dry_run=True))["plan_text"]
