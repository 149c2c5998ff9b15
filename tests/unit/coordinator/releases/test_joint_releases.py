"""A change that replaces releases ends on its file, and a joint release is described and steered as a whole."""

import pytest

from tests.support import granted_teams, two_teams
from tests.support.two_teams import CANARY, NIGHT, settings, source
from tiercast.api import applications, base

pytestmark = pytest.mark.anyio
NIGHTLY = {"rollout": CANARY | NIGHT}
REGION = {"variables": {"region": "us"}}
WEST = {"sites": {"west": two_teams.site(3)}}
NEWEST_WINS = settings(**{name: {"rollout": CANARY | {"replace": True}} for name in two_teams.PROGRAMS})


async def system_after(text, *changes):
    teams = await two_teams.Teams().open(source("1", "1", NIGHTLY, *changes))
    await teams.change(text)
    return teams


async def assert_ends_on(teams, text):
    await teams.open_windows(*two_teams.PROGRAMS, seconds=120)
    assert await teams.text() == text


@pytest.mark.parametrize("at_once", [False, True])
@pytest.mark.parametrize(
    ("staged", "wanted"),
    [
        (("1", "3"), ("1", "3", REGION)),
        (("2", "3"), ("2", "3", REGION)),
        (("2", "3"), ("2", "3")),
        (("1", "3"), ("2", "3")),
        (("1", "3"), ("1", "1", REGION)),
        (("1", "3"), ("1", "3", WEST)),
        (("1", "1", REGION), ("2", "1", REGION)),
        (("1", "1", REGION), ("2", "3", REGION)),
        (("1", "1", REGION), ("2", "3")),
    ],
)
async def test_the_system_ends_on_a_file_that_replaces_staged_releases(staged, wanted, at_once):
    teams = await system_after(source(*staged[:2], NIGHTLY, *staged[2:]))
    text = source(*wanted[:2], NIGHTLY, *wanted[2:])
    response = await teams.change(text, replace=True, at_once=at_once)
    assert "the document is the active one" not in response["plan_text"] or at_once
    await assert_ends_on(teams, text)
    assert [teams.versions(one) for one in two_teams.PROGRAMS] == [f"{one} {one}" for one in wanted[:2]]


async def test_the_caller_waits_only_for_the_release_that_takes_the_place_of_another():
    teams = await system_after(source("1", "3", NIGHTLY))
    response = await teams.change(source("1", "3", NIGHTLY, REGION), replace=True)
    ending, release = response["parts"]
    assert (ending["applications"], ending["rollout"], ending["only_ends_rollout"]) == (["signs"], "", True)
    assert response["applications"] == release["applications"] == ["shop", "signs"]
    assert "this change ends the staged rollout of revision" in response["plan_text"]


async def test_an_application_keeps_its_pilot_when_its_joint_release_is_replaced():
    teams = await system_after(source("1", "1", NIGHTLY, REGION))
    await teams.change(source("2", "1", NIGHTLY, REGION), replace=True)
    await teams.open_windows(*two_teams.PROGRAMS)
    assert (await teams.releases(), teams.versions("signs", 2)) == ([("shop signs", "running")], "us eu")


@pytest.mark.parametrize("staged", [("1", "3"), ("1", "1", REGION)])
@pytest.mark.parametrize("wanted", [("1", "3", REGION), ("2", "3"), ("2", "3", REGION), ("2", "1", REGION)])
async def test_the_setting_replace_drops_no_release_that_the_file_contains(staged, wanted):
    window = settings(shop=NIGHT, signs=NIGHT)
    before, after = (source(*one[:2], NIGHTLY, NEWEST_WINS, window, *one[2:]) for one in (staged, wanted))
    teams = await system_after(before, NEWEST_WINS, window)
    code, _ = await teams.apply(after)
    assert code in {"", "conflict"}
    await assert_ends_on(teams, before if code else after)


@pytest.mark.parametrize("options", [{}, {"replace": True}, {"replace": True, "at_once": True}], ids=str)
async def test_a_file_without_the_staged_release_of_another_application_gets_a_warning(options):
    teams = await system_after(source("1", "3", NIGHTLY))
    assert (await teams.change(source("2", "3", NIGHTLY), dry_run=True))["warnings"] == []
    text = source("2", "1", NIGHTLY)
    (warning,) = (one for one in (await teams.change(text, **options))["warnings"] if not one.startswith("now: "))
    assert "the staged release of signs" in warning
    assert "`tiercast rollout abort --app signs`" in warning
    assert ("signs", "running") in await teams.releases()
    assert (await teams.steer("abort", application="signs"))[0] == ""
    await assert_ends_on(teams, text)


async def owed_joint_release():
    teams = await two_teams.Teams().open(source("1", "1", {"rollout": CANARY}))
    teams.servers["south-a"].is_online = False
    response = await teams.change(source("1", "1", {"rollout": CANARY}, REGION), 80)
    assert teams.ctx.state.latest_rollout.in_progress is None
    return teams, response["version"][1]


async def test_an_unchanged_section_does_not_wait_for_a_rollout_that_another_application_has_superseded():
    teams, _ = await owed_joint_release()
    text = source("2", "1", {"rollout": CANARY}, REGION)
    await teams.change(text, 80)
    response = await teams.change(text, application="signs")
    assert (response["unchanged"], response["rollout"]) == (True, "")


@pytest.mark.parametrize(
    ("is_paused", "action", "suggested"),
    [
        (False, "pause", "pause"),
        (False, "abort", "abort"),
        (False, "resume", "pause"),
        (False, "retry", "pause"),
        (False, "skip", "pause"),
        (True, "resume", "resume"),
        (True, "retry", "resume"),
        (True, "abort", "abort"),
    ],
)
async def test_a_request_for_one_application_names_the_command_for_its_joint_release(is_paused, action, suggested):
    teams, revision = await owed_joint_release()
    if is_paused:
        await teams.steer("pause", revision=revision)
    code, error = await teams.steer(action, application="signs")
    assert (code, "joint release" in str(error)) == ("conflict", True)
    assert f"run `tiercast rollout {suggested} --revision {revision}`" in str(error)
    assert (await teams.steer(suggested, revision=revision))[0] == ""


@pytest.mark.parametrize("is_joint_paused", [False, True])
async def test_a_repeated_request_for_an_own_release_succeeds_while_a_joint_release_is_owed(is_joint_paused):
    teams, revision = await owed_joint_release()
    await teams.change(source("1", "2", {"rollout": CANARY}, REGION), 2, application="signs")
    if is_joint_paused:
        assert (await teams.steer("pause", revision=revision))[0] == ""
    for action in ("pause", "pause", "resume", "resume", "retry", "abort", "abort"):
        code, response = await teams.steer(action, application="signs")
        assert code == "", (action, response)
    assert await teams.releases() == [("shop signs", "paused" if is_joint_paused else "running")]


async def test_an_application_that_runs_a_joint_release_does_not_wait_with_the_other():
    teams = await system_after(source("1", "1", NIGHTLY, REGION))
    await teams.open_windows("shop")
    view = await teams.answer(base.Verb.APPLICATIONS, applications.Overview())
    states = {one["name"]: [site["state"] for site in one["sites"]] for one in view["applications"]}
    assert (states["shop"], states["signs"]) == (["current", "waiting"], ["waiting", "waiting"])


WATCHED = {"rollout": {"auto_revert": True, "stage_time": "10m"}}


@pytest.mark.parametrize("options", [{"at_once": True}, {"urgent": True}], ids=str)
async def test_a_section_that_cannot_wait_passes_a_staged_joint_release_in_spite_of_replace(options):
    teams = await system_after(source("1", "1", NIGHTLY, REGION))
    response = await teams.change(source("1", "3", NIGHTLY), application="signs", replace=True, **options)
    assert any("passes it as an urgent change" in one for one in response["warnings"])
    assert (await teams.releases(), teams.versions("signs")) == ([("shop signs", "running")], "3 3")
    assert teams.versions("shop", 2) == "eu eu"
    await assert_ends_on(teams, source("1", "3", NIGHTLY, REGION))


async def test_a_section_with_stages_withdraws_a_staged_joint_release_with_a_warning():
    teams = await system_after(source("1", "1", NIGHTLY, REGION))
    text = source("1", "3", NIGHTLY)
    code, problem = await teams.apply(text, application="signs")
    assert (code, "the whole document" in problem["hint"]) == ("conflict", True)
    request = base.Plan(source=two_teams.files(text), application="signs", replace=True)
    assert "so its part for shop is withdrawn too" in (await teams.answer(base.Verb.PLAN, request))["text"]
    response = await teams.change(text, application="signs", replace=True)
    assert any("so its part for shop is withdrawn too" in one for one in response["warnings"])
    await assert_ends_on(teams, text)
    assert (teams.versions("signs"), teams.versions("shop", 2)) == ("3 3", "eu eu")


async def test_a_pin_with_replace_leaves_a_staged_joint_release_running():
    teams = await system_after(source("1", "1", NIGHTLY, REGION))
    pin = settings(signs={"sites": {"south": {"variables": {"signs": "3"}}}})
    await teams.change(source("1", "1", NIGHTLY, pin), application="signs", replace=True)
    await teams.open_windows(*two_teams.PROGRAMS, seconds=120)
    assert (teams.versions("signs"), teams.versions("shop", 2)) == ("1 3", "us us")


@pytest.mark.parametrize("options", [{}, {"at_once": True}], ids=str)
async def test_a_team_cannot_withdraw_a_staged_joint_release(options):
    teams = await granted_teams.Teams().open(granted_teams.source("1", "1", NIGHTLY))
    await teams.change(granted_teams.source("1", "1", NIGHTLY, REGION))
    files = two_teams.files(granted_teams.section("3"))
    await teams.refuse(base.Verb.APPLY, base.Apply(source=files, application="signs", replace=True, **options))
    assert await teams.releases() == [("shop signs", "running")]


async def test_the_shared_section_replaces_the_joint_release_that_it_has_started():
    teams = await system_after(source("1", "1", NIGHTLY, REGION))
    text = source("1", "1", NIGHTLY, {"variables": {"region": "asia"}})
    await teams.change(text, application="default", replace=True)
    await assert_ends_on(teams, text)


@pytest.mark.parametrize("application", ["", "signs"])
async def test_a_paused_joint_release_stays_paused_if_one_application_replaces_it(application):
    teams = await two_teams.Teams().open(source("1", "1"))
    revision = (await teams.change(source("1", "1", WATCHED, {"rollout": NIGHT}, REGION), 60))["version"][1]
    assert teams.ctx.state.latest_rollout.in_progress.activated
    assert (await teams.steer("pause", revision=revision))[0] == ""
    for version in ("2", "3"):  # the second change finds the release owed
        text = source("1", version, WATCHED, {"rollout": NIGHT}, REGION)
        response = await teams.change(text, application=application, replace=True)
        assert any("so it stays paused" in one for one in response["warnings"])
        await teams.open_windows("shop")
        assert teams.versions("shop", 2) == "eu eu"
    assert (await teams.steer("resume", revision=revision))[0] == ""
    await teams.open_windows(*two_teams.PROGRAMS, seconds=20)
    assert (teams.versions("shop", 2), teams.versions("signs")) == ("us us", "3 3")


async def test_the_automatic_revert_of_a_joint_release_outlasts_the_replacement_by_one_application():
    teams = await two_teams.Teams().open(source("1", "1"))
    await teams.change(source("1", "1", WATCHED, REGION), 20)
    await teams.change(source("1", two_teams.BROKEN, WATCHED, REGION), 30, application="signs", replace=True)
    assert (teams.versions("shop", 2), teams.versions("signs")) == ("us us", "1 1")
    (watched,) = teams.ctx.state.latest_rollout.owed
    assert (watched.applications, watched.state, watched.owing) == (
        ("shop", "signs"),
        "running",
        two_teams.SERVERS,
    )
    await teams.run(620)
    assert teams.ctx.state.latest_rollout.owed == ()


@pytest.mark.parametrize("option", ["at_once", "urgent"])
@pytest.mark.parametrize(("staged", "auto_revert"), [("2", False), ("1", True)], ids=["overlap", "auto_revert"])
async def test_a_fix_with_replace_withdraws_a_joint_release_that_it_cannot_pass(staged, auto_revert, option):
    teams = await system_after(source("1", staged, NIGHTLY, REGION))
    text, options = source("1", "3", NIGHTLY), {option: True, "auto_revert": auto_revert}
    response = await teams.change(text, application="signs", replace=True, **options)
    assert any("so its part for shop is withdrawn too" in one for one in response["warnings"])
    assert teams.versions("signs") == "3 3"
    await assert_ends_on(teams, text)


async def test_a_change_with_replace_and_now_does_not_wait_for_a_paused_joint_release():
    teams = await two_teams.Teams().open(source("1", "1"))
    revision = (await teams.change(source("1", "1", WATCHED, {"rollout": NIGHT}, REGION), 60))["version"][1]
    assert (await teams.steer("pause", revision=revision))[0] == ""
    for version in ("2", "3"):  # the second change finds the release owed
        text = source("1", version, WATCHED, {"rollout": NIGHT}, REGION)
        await teams.change(text, application="signs", replace=True, at_once=True)
        await teams.open_windows("shop")
        assert (teams.versions("signs"), teams.versions("shop", 2)) == (f"{version} {version}", "eu eu")
    await teams.answer(base.Verb.ROLLBACK, base.Rollback(application="signs", replace=True))
    await teams.run(6)
    assert (teams.versions("signs"), teams.versions("shop", 2)) == ("2 2", "eu eu")
