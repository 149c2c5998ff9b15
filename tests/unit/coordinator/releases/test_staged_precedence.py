"""Pins and rotations pass a staged release without weakening it, and a newer release can replace it."""

import pytest
import yaml

from coordinator.releases.rollout.actions import controller
from coordinator.request import tracks
from tests.support import branches, granted_teams, secret_world, two_teams
from tests.support.two_teams import BROKEN, CANARY, NIGHT, settings, source
from tiercast.api import base, forecast_text, secrets
from tiercast_core.document import secret_references

pytestmark = pytest.mark.anyio
Verb = base.Verb
STAGED, NIGHTLY = {"rollout": CANARY}, {"rollout": CANARY | NIGHT}
SHOP = {"application": "shop"}
REPLACE = settings(shop={"rollout": {"replace": True}})
WEST = {"sites": {"west": two_teams.site(3)}}


def pin(**versions):
    return settings(shop={"sites": {site: {"variables": {"shop": one}} for site, one in versions.items()}})


def site_pin(**variables):
    return {"sites": {"south": {"variables": variables}}}


def with_secret(name):
    entry = {"db": {"from": name, "generate": True}}
    return settings(**{name: {"templates": {name: {"params": {"secrets": entry}}}}})


async def staged_release(*changes, is_declared=True):
    """Return a system in which version 2 of the shop has reached its pilot."""
    teams = await two_teams.Teams(secret_world.World()).open(source("1", "1", *changes, is_declared=is_declared))
    await teams.change(source("2", "1", *changes, is_declared=is_declared))
    return teams


async def finish(teams):
    await teams.open_windows("shop", "signs", seconds=80)


def secret_versions(teams, program="shop"):
    """Return the version of the secret with which a program runs at each branch."""
    servers = (teams.servers[name] for name in two_teams.SERVERS)
    roles = (teams.documents[one.runs[program].digest].roles[f"{one.site}-{program}"] for one in servers)
    return [reference.version for role in roles for reference in secret_references.of_params(role.params)]


async def rotate(teams, *patterns, **options):
    return await teams.ask(Verb.SECRET_ROTATE, secrets.Rotate(patterns=patterns, **options))


# --- pins -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version_in_file", ["2", "1"])
@pytest.mark.parametrize("urgent", [False, True])
@pytest.mark.parametrize(
    ("change", "is_declared", "options"),
    [
        (pin(south="1"), True, SHOP),
        (pin(south="1"), True, {}),
        (site_pin(shop="1"), True, {}),
        (site_pin(shop="1"), False, {}),
    ],
    ids=["section", "whole document", "variable of the site", "no applications"],
)
async def test_a_pin_keeps_a_branch_out_of_the_staged_release(version_in_file, urgent, change, is_declared, options):
    teams = await staged_release(NIGHTLY, is_declared=is_declared)
    text = source(version_in_file, "1", NIGHTLY, change, is_declared=is_declared)
    response = await teams.change(text, urgent=urgent, **options)
    assert (response["unchanged"], response["warnings"], teams.versions("shop")) == (False, [], "1 1")
    view = await teams.answer(Verb.ROLLOUT, base.WaitRollout(rollout=response["rollout"]))
    assert view["change"]["state"] == "done"
    await finish(teams)
    assert (teams.versions("shop"), await teams.releases()) == ("2 1", [])
    assert await teams.text() == source("2", "1", NIGHTLY, change, is_declared=is_declared)


@pytest.mark.parametrize("urgent", [False, True])
async def test_a_role_of_a_flat_document_can_be_kept_out_of_the_staged_release(urgent):
    chain = await branches.Chain().open()
    await chain.change(branches.document("v2"), 10, stages=("site:a",), stage_s=1.0)
    pinned = branches.document("v2", change=branches.with_shops(b="v1"))
    assert not (await chain.change(pinned, 10, urgent=urgent))["unchanged"]
    await chain.steer("resume")
    await chain.run(30)
    assert chain.versions() == "v2 v2 v1 v1 v2 v2"


@pytest.mark.parametrize("program", ["shop", "signs"])
async def test_a_variable_of_a_site_finds_the_one_staged_release_that_it_alters(program):
    teams = await two_teams.Teams().open(source("1", "1", NIGHTLY))
    await teams.change(source("2", "2", NIGHTLY))
    assert (await teams.apply(source("2", "2", NIGHTLY, site_pin(shop="1", signs="1"))))[0] == "conflict"
    response = await teams.change(source("2", "2", NIGHTLY, site_pin(**{program: "1"})))
    await finish(teams)
    assert response["applications"] == [program]
    assert [teams.versions(one) for one in two_teams.PROGRAMS] == [
        "2 1" if one == program else "2 2" for one in two_teams.PROGRAMS
    ]


async def test_a_pin_to_another_version_waits_for_its_window_and_survives_an_abort():
    teams = await staged_release(NIGHTLY)
    await teams.change(source("2", "1", NIGHTLY, pin(south="0")), **SHOP)
    assert teams.versions("shop") == "1 1"
    await teams.open_windows("shop")
    assert teams.versions("shop") == "2 0"
    assert (await teams.steer("abort", **SHOP))[0] == ""
    await teams.run(6)
    assert teams.versions("shop") == "1 0"


@pytest.mark.parametrize("urgent", [False, True])
@pytest.mark.parametrize("is_declared", [True, False])
async def test_a_broken_pin_is_reverted_and_the_release_continues(is_declared, urgent):
    teams = await staged_release(STAGED, is_declared=is_declared)
    change, options = (pin(south=BROKEN), SHOP) if is_declared else (site_pin(shop=BROKEN), {})
    text = source("2", "1", STAGED, change, is_declared=is_declared)
    response = await teams.change(text, 8, urgent=urgent, **options)
    reverts = [one["message"] for one in response["forecast"]["notes"] if "is reverted" in one["message"]]
    assert [one.endswith("this change is reverted") for one in reverts] == [True]
    assert "`auto_revert` does not apply" not in response["plan_text"]
    assert teams.versions("shop") == "2 1"
    await finish(teams)
    assert teams.versions("shop") == "2 2"


async def test_an_urgent_pin_is_not_reverted_for_the_failure_of_the_active_release_that_it_starts():
    watched = {"rollout": {"auto_revert": True, "stage_time": "20s", **NIGHT}}
    teams = await two_teams.Teams().open(source("1", "1", watched))
    await teams.change(source(BROKEN, "1", watched))
    fix = settings(shop=site_pin(region="us"))
    response = await teams.change(source(BROKEN, "1", watched, fix), 10, urgent=True)
    assert (response["unchanged"], teams.versions("shop"), teams.versions("shop", 2)) == (
        False,
        "1 1",
        "eu us",
    )


@pytest.mark.parametrize("urgent", [False, True])
async def test_a_release_whose_pilot_is_pinned_needs_an_approval(urgent):
    teams = await staged_release(NIGHTLY)
    await teams.open_windows("shop")
    response = await teams.change(source("2", "1", NIGHTLY, pin(north="1")), urgent=urgent, **SHOP)
    assert "stages" in [note["kind"] for note in response["forecast"]["notes"]]
    assert teams.versions("shop") == ("1 1" if urgent else "2 1")
    await finish(teams)
    assert (teams.versions("shop"), await teams.releases()) == ("1 1", [("shop", "paused")])
    await teams.steer("resume", **SHOP)
    await finish(teams)
    assert teams.versions("shop") == "1 2"


@pytest.mark.parametrize("urgent", [False, True])
@pytest.mark.parametrize(("version_in_file", "pinned"), [("2", "0"), ("2", "1"), ("1", "1")])
async def test_a_pin_wins_over_a_release_that_removes_the_earlier_pin(version_in_file, pinned, urgent):
    teams = await two_teams.Teams().open(source("1", "1", STAGED, pin(south="0")))
    await teams.change(source("2", "1", STAGED))
    await teams.change(source(version_in_file, "1", STAGED, pin(south=pinned)), urgent=urgent, **SHOP)
    assert teams.versions("shop") == f"2 {pinned}"
    assert yaml.safe_load(await teams.text()) == yaml.safe_load(source("1", "1", STAGED, pin(south=pinned)))
    await finish(teams)
    assert (teams.versions("shop"), await teams.releases()) == (f"2 {pinned}", [])


async def test_a_pin_passes_the_last_stage_of_a_release():
    teams = await staged_release(NIGHTLY)
    await teams.open_windows("shop", seconds=40, servers=("north-a",))
    assert teams.ctx.state.application_rollouts["shop"].in_progress.activated
    await teams.change(source("2", "1", NIGHTLY, pin(south="1")), **SHOP)
    await finish(teams)
    assert (teams.versions("shop"), await teams.releases()) == ("2 1", [])


@pytest.mark.parametrize(
    "text",
    [
        source("2", "1", STAGED, pin(north="5", south="5")),
        source("2", "1", STAGED, pin(south="0"), settings(shop={"variables": {"region": "us"}})),
        source("2", "1", STAGED),
    ],
    ids=["new values for several sites", "more than a pin", "the end of a pin"],
)
async def test_a_change_that_needs_stages_is_no_pin(text):
    teams = await staged_release(STAGED, pin(south="0"))
    assert (await teams.apply(text, **SHOP))[0] == "conflict"


@pytest.mark.parametrize("has_release", [False, True])
@pytest.mark.parametrize("options", [SHOP, {}], ids=["section", "whole document"])
async def test_repeating_a_waiting_pin_urgently_starts_only_the_pin(has_release, options):
    teams = await two_teams.Teams().open(source("1", "1", NIGHTLY))
    version = "2" if has_release else "1"
    await teams.change(source(version, "1", NIGHTLY))
    text = source(version, "1", NIGHTLY, pin(south="0"))
    await teams.change(text, **options)
    response = await teams.change(text, urgent=True, **options)
    assert (response["unchanged"], response["warnings"], teams.versions("shop")) == (False, [], "1 0")
    await finish(teams)
    assert teams.versions("shop") == f"{version} 0"


async def test_repeating_a_staged_pin_urgently_starts_it():
    teams = await two_teams.Teams().open(source("1", "1", NIGHTLY))
    text = source("1", "1", NIGHTLY, pin(north="0", south="0"))
    await teams.change(text, **SHOP)
    await teams.change(text, urgent=True, **SHOP)
    assert teams.versions("shop") == "0 0"


async def test_repeating_a_staged_release_urgently_starts_nothing_until_the_hint_is_followed():
    teams = await staged_release(NIGHTLY)
    text = source("2", "1", NIGHTLY)
    response = await teams.change(text, urgent=True, **SHOP)
    assert (teams.versions("shop"), "add --replace" in response["warnings"][0]) == ("1 1", True)
    response = await teams.change(text, urgent=True, replace=True, **SHOP)
    assert (teams.versions("shop"), response["warnings"]) == ("2 2", [])


# --- rotations --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("patterns", [("shop",), ("shop", "signs")], ids=["own secret", "two applications"])
async def test_a_rotation_passes_a_staged_release_in_its_window(patterns):
    teams = await staged_release(NIGHTLY, with_secret("shop"), with_secret("signs"))
    assert (await rotate(teams, *patterns))[0] == ""
    await teams.run(6)
    assert secret_versions(teams) == [1, 1]
    await teams.open_windows("shop", "signs")
    assert (teams.versions("shop"), secret_versions(teams)) == ("2 1", [2, 2])
    await finish(teams)
    assert (teams.versions("shop"), secret_versions(teams), await teams.releases()) == ("2 2", [2, 2], [])
    assert secret_versions(teams, "signs") == [len(patterns)] * 2
    assert await teams.text() == source("2", "1", NIGHTLY, with_secret("shop"), with_secret("signs"))


@pytest.mark.parametrize("patterns", [("shop",), ("shop", "signs")], ids=["own secret", "two applications"])
async def test_a_rotation_that_has_passed_a_release_can_be_aborted_alone(patterns):
    teams = await staged_release(NIGHTLY, with_secret("shop"), with_secret("signs"))
    revision = (await rotate(teams, *patterns))[1]["applied"]["version"][1]
    await teams.run(4)
    assert (await teams.steer("abort", revision=revision))[0] == ""
    await finish(teams)
    assert (teams.versions("shop"), secret_versions(teams)) == ("2 2", [1, 1])


@pytest.mark.parametrize("seconds", [6, 40], ids=["staged", "active"])
async def test_a_waiting_rotation_does_not_delay_the_abort_of_the_release(seconds):
    teams = await staged_release(NIGHTLY, with_secret("shop"))
    await teams.open_windows("shop", seconds=seconds, servers=("north-a",))
    assert (await rotate(teams, "shop"))[0] == ""
    await teams.run(4)
    assert (await teams.steer("abort", **SHOP))[0] == ""
    await teams.run(6)
    assert (teams.versions("shop"), secret_versions(teams)) == ("1 1", [2, 1])


@pytest.mark.parametrize(("seconds", "expected"), [(0, [1, 2]), (6, [2, 2]), (40, [2, 1])])
async def test_a_paused_release_holds_back_a_rotation_only_where_the_release_would_start_too(seconds, expected):
    teams = await staged_release(NIGHTLY, with_secret("shop"))
    await teams.open_windows("shop", seconds=seconds, servers=("north-a",))
    await teams.steer("pause", **SHOP)
    await teams.run(2)
    versions = teams.versions("shop")
    assert (await rotate(teams, "shop"))[0] == ""
    await finish(teams)
    assert (teams.versions("shop"), secret_versions(teams)) == (versions, expected)


async def test_a_pilot_that_waits_for_a_rotation_still_fails_the_release():
    teams = await staged_release(NIGHTLY, with_secret("shop"))
    await teams.steer("abort", **SHOP)
    await teams.change(source(BROKEN, "1", NIGHTLY, with_secret("shop")))
    pilot = teams.servers["north-a"]
    pilot.runs["shop"] = pilot.target.prepared
    assert (await rotate(teams, "shop"))[0] == ""
    await teams.run(8)
    assert (teams.versions("shop"), teams.ctx.state.application_rollouts["shop"].staged) == ("1 1", None)


async def test_a_staged_rotation_is_neither_passed_by_its_own_secret_nor_replaced():
    changes = NIGHTLY, REPLACE, with_secret("shop")
    teams = await two_teams.Teams(secret_world.World()).open(source("1", "1", *changes))
    assert (await rotate(teams, "shop"))[0] == ""
    assert (await rotate(teams, "shop"))[0] == "conflict"
    assert (await teams.apply(source("2", "1", *changes), **SHOP))[0] == "conflict"


@pytest.mark.parametrize(("version", "options"), [("2", {}), ("1", {}), ("2", {"at_once": True})], ids=str)
async def test_a_change_warns_if_it_replaces_a_staged_rotation(version, options):
    changes = NIGHTLY, with_secret("shop")
    teams = await two_teams.Teams(secret_world.World()).open(source("1", "1", *changes))
    assert (await rotate(teams, "shop"))[0] == ""
    response = await teams.change(source(version, "1", *changes), replace=True, **options)
    await finish(teams)
    assert secret_versions(teams) == [1, 1]
    assert any("ends the staged rotation of shop" in one for one in response["warnings"])


# --- replace ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key", "is_declared", "options"),
    [
        (REPLACE, True, SHOP),
        (REPLACE, True, {}),
        ({"rollout": {"replace": True}}, True, SHOP),
        ({"rollout": {"replace": True}}, False, {}),
    ],
    ids=["section", "whole document", "inherited", "no applications"],
)
async def test_the_newest_release_wins_and_starts_with_its_pilot(key, is_declared, options):
    teams = await staged_release(STAGED, key, is_declared=is_declared)
    text = source("3", "1", STAGED, key, is_declared=is_declared)
    response = await teams.change(text, **options)
    assert [one.partition(":")[0] for one in response["warnings"]] == ["replace"]
    assert (await teams.change(text, 2, **options))["unchanged"], "a repeated job joins its rollout"
    assert teams.versions("shop") == "3 1"
    await finish(teams)
    assert teams.versions("shop") == "3 3"


async def test_a_release_is_withdrawn_if_its_own_team_applies_the_earlier_section():
    teams = await staged_release(STAGED, REPLACE)
    await teams.change(source("1", "1", STAGED, REPLACE), 2)
    assert teams.versions("shop") == "2 1"
    await teams.change(source("1", "1", STAGED, REPLACE), **SHOP)
    assert (teams.versions("shop"), await teams.releases()) == ("1 1", [])


async def test_pins_and_new_branches_still_pass_and_an_urgent_release_replaces():
    teams = await staged_release(NIGHTLY, REPLACE)
    first = teams.ctx.state.application_rollouts["shop"].staged.id
    await teams.change(source("2", "1", NIGHTLY, REPLACE, WEST))
    await teams.change(source("2", "1", NIGHTLY, REPLACE, WEST, pin(west="1")), **SHOP)
    assert teams.ctx.state.application_rollouts["shop"].staged.id == first
    await teams.change(source("3", "1", NIGHTLY, REPLACE, WEST), urgent=True, **SHOP)
    assert teams.versions("shop") == "3 3"


async def test_one_application_never_replaces_a_joint_release_or_that_of_an_application_without_the_key():
    teams = await two_teams.Teams().open(source("1", "1", STAGED, REPLACE))
    await teams.change(source("1", "2", STAGED, REPLACE), 2)
    assert (await teams.apply(source("1", "3", STAGED, REPLACE)))[0] == "conflict"
    await finish(teams)
    region = {"variables": {"region": "us"}}
    await teams.change(source("1", "2", STAGED, REPLACE, region), 2)
    assert (await teams.apply(source("2", "2", STAGED, REPLACE, region), **SHOP))[0] == "conflict"


@pytest.mark.parametrize("pilot", ["north", "south"])
async def test_a_paused_release_stays_held_until_its_replacement_arrives(pilot):
    teams = await staged_release(NIGHTLY, REPLACE)
    await teams.open_windows("shop", seconds=40, servers=("north-a",))
    await teams.steer("pause", **SHOP)
    await teams.change(source("3", "1", NIGHTLY, REPLACE), stages=(f"site:{pilot}", "rest"), **SHOP)
    await teams.open_windows("shop")
    assert teams.versions("shop") == {"north": "3 1", "south": "2 3"}[pilot]
    await finish(teams)
    assert (teams.versions("shop"), await teams.releases()) == ("3 3", [])


async def test_an_urgent_replacement_does_not_report_the_window_of_the_release_that_it_replaces():
    teams = await staged_release(settings(shop=NIGHTLY))
    teams.servers["south-a"].is_online = False
    await teams.run(30)
    await teams.change(source("3", "1", settings(shop=NIGHTLY)), 0, urgent=True, replace=True, **SHOP)
    await controller.reconcile(teams.ctx)  # no server has reported since the change
    assert tracks.timers_of(teams.ctx, "shop").waiting.code == "turn"
    await teams.run(10)
    assert teams.versions("shop") == "3 1"


async def test_a_forecast_names_a_staged_release_by_its_own_message_while_another_one_is_staged():
    both = settings(shop=NIGHTLY, signs=NIGHTLY)
    teams = await two_teams.Teams().open(source("1", "1", both))
    await teams.change(source("2", "1", both), message="shop 2", **SHOP)
    await teams.change(source("2", "2", both), message="signs 2", application="signs")
    pinned = source("2", "2", both, settings(shop={"sites": {"south": {"variables": {"shop": "0"}}}}))
    planned = await teams.answer(Verb.PLAN, base.Plan(source=two_teams.files(pinned), **SHOP))
    assert list(planned["forecast"]["messages"].values()) == ["shop 2"]


NIGHTLY_SECRET = settings(
    shop={
        "templates": {"shop": {"params": {"secrets": {"db": {"from": "shop/{site}", "generate": True}}}}},
        "window": "12:00-13:00",
    }
)
PILOT = {"stages": ("site:north", "rest")}


async def plan_after_release_and_rotation(change, options):
    """Return the plan of a change while a release waits at both branches, and a rotation waits in the north."""
    teams = await granted_teams.Teams().open(source("1", "1", NIGHTLY_SECRET))
    await teams.change(source("2", "1", NIGHTLY_SECRET), 20, **options)
    await teams.answer(Verb.SECRET_PUT, secrets.Put(name="shop/north", value=b"new"))
    await teams.run(10)
    request = base.Plan(source=two_teams.files(source("2", "1", NIGHTLY_SECRET, change)))
    return (await teams.answer(Verb.PLAN, request))["text"]


async def test_the_plan_of_a_pin_that_alters_only_a_staged_release_shows_the_pin():
    pin = settings(shop={"sites": {"south": {"variables": {"shop": "1"}}}})
    assert (await plan_after_release_and_rotation(pin, PILOT)).startswith('pin     south: shop: "1"\n')


@pytest.mark.parametrize("options", [{}, PILOT], ids=["active", "staged"])
async def test_a_plan_lists_only_the_branch_of_a_rotation_as_waiting_for_it(options, monkeypatch):
    monkeypatch.setattr(forecast_text, "SCHEDULED_GROUPS", 0)
    text = await plan_after_release_and_rotation({"sites": {"east": two_teams.site(3)}}, options)
    assert "; for revision 4 (secret shop/north: version 2): north\n" in text
    assert ("their stage: east, south;" if options else "revision 3: north, south;") in text
