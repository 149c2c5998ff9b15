"""Neither a team's token nor what the coordinator later does for the team hurries or undoes a change of the
platform.
"""

import re

import pytest

from coordinator.releases.rollout.planning import owed_releases, shared_holds
from tests.security.team_changes import (
    CALLING,
    ONLY_SIGNS,
    OTHER_FONT,
    OTHER_REGION,
    USES_SHARED_VALUE,
    apply,
    steer,
    teams_with,
)
from tests.support.granted_teams import section, source, template
from tests.support.two_teams import BROKEN, CANARY, NIGHT, settings
from tiercast.api import base

pytestmark = pytest.mark.anyio
Verb = base.Verb
joint_or_own_track = pytest.mark.parametrize("waiting", [OTHER_REGION, OTHER_FONT], ids=["joint", "own track"])
AUTO_REVERT = {"rollout": {"auto_revert": True, "stage_time": "20s"}}


def own(version, *changes):
    return section(version, USES_SHARED_VALUE, *changes)


async def with_offline_branch(waiting):
    """The north has started a change of the platform, and the offline south waits for its window."""
    teams = await teams_with(*ONLY_SIGNS)
    teams.servers["south-a"].is_online = False
    await teams.run(4)
    await teams.change(source("1", "1", *ONLY_SIGNS, waiting), **NIGHT)
    await teams.open_windows("shop", "signs", seconds=60, servers=("north-a",))
    return teams


async def check_south_keeps_its_window(teams, version):
    assert teams.versions("signs") == f"{version} 1"
    teams.servers["south-a"].is_online = True
    await teams.run(20)
    assert teams.versions("signs") == f"{version} 1"
    assert teams.ctx.state.content.target.content.earlier_revisions == ()
    await teams.open_windows("signs", seconds=20)
    assert teams.versions("signs") == f"{version} {version}"


@joint_or_own_track
@pytest.mark.parametrize(
    "options",
    [{}, {"urgent": True}, {"at_once": True}, {"stages": ("site:north", "rest"), "stage_s": 4.0}],
    ids=str,
)
async def test_a_fix_goes_ahead_without_the_branch_that_waits_for_the_platform(waiting, options):
    teams = await with_offline_branch(waiting)
    response = await teams.succeed(*apply(own("2"), **options), 40)
    assert any("south-a must still start" in warning for warning in response["warnings"])
    await check_south_keeps_its_window(teams, "2")


@joint_or_own_track
async def test_a_rollback_goes_ahead_without_the_branch_that_waits_for_the_platform(waiting):
    teams = await with_offline_branch(waiting)
    for version in ("2", "3"):
        await teams.succeed(*apply(own(version), urgent=True))
    await teams.succeed(Verb.ROLLBACK, base.Rollback(application="signs"))
    await check_south_keeps_its_window(teams, "2")


@joint_or_own_track
async def test_a_fix_leaves_a_pause_of_the_platform_in_force(waiting):
    teams = await teams_with(*ONLY_SIGNS)
    teams.servers["south-a"].is_online = False
    await teams.change(source("1", "1", *ONLY_SIGNS, waiting), 60, stages=("site:north", "rest"), stage_s=4.0)
    assert (await teams.steer("pause", revision=teams.ctx.state.version.revision))[0] == ""
    response = await teams.succeed(*apply(own("2"), urgent=True))
    assert any("that release is paused" in one and "`tiercast rollout resume --" in one for one in response["warnings"])
    teams.servers["south-a"].is_online = True
    await teams.run(20)
    assert teams.versions("signs") == "2 1"
    assert (await teams.steer("resume"))[0] == ""
    await teams.run(20)
    assert teams.versions("signs") == "2 2"


async def test_a_change_is_refused_if_the_waiting_branch_would_not_keep_its_window_or_gets_it_alone():
    teams = await with_offline_branch(OTHER_REGION)
    await teams.refuse(*apply(own("2"), window="12:00-13:00"))
    await teams.refuse(*apply(own("1", {"sites": {"south": {"variables": {"signs": "2"}}}}), urgent=True))
    await teams.refuse(*apply(own("1"), at_once=True))


async def test_a_new_port_is_refused_if_its_caller_must_keep_waiting():
    def listening(port):
        return template(params={"ready": {"tcp": port}})

    call = {"roles": {"signs": {"params": {"environment": {"PEER": "{port:north-signs}"}}}}}
    calling = {"sites": {"south": call}}
    teams = await teams_with(calling, settings(signs=listening(9000)))
    teams.servers["south-a"].is_online = False
    await teams.change(source("1", "1", calling, settings(signs=listening(9000)), OTHER_REGION), **NIGHT)
    await teams.open_windows("shop", "signs", seconds=60, servers=("north-a",))
    assert "would hurry" in await teams.refuse(*apply(section("1", listening(9001)), urgent=True))
    await teams.succeed(*apply(section("2", listening(9000)), urgent=True))


def shop_on(port):
    shop = {"templates": {"shop": {"params": {"ready": {"tcp": port}}}}}
    return settings(shop=shop, signs=CALLING)


async def with_waiting_port():
    """The north has switched to the shop's new port, and the offline south waits for its window."""
    teams = await teams_with(shop_on(9000))
    teams.servers["south-a"].is_online = False
    await teams.change(source("1", "1", shop_on(9001)), **NIGHT)
    await teams.open_windows("shop", "signs", seconds=60, servers=("north-a",))
    return teams


async def test_a_fix_goes_ahead_while_an_offline_branch_waits_for_a_port_of_another_application():
    teams = await with_waiting_port()
    await teams.succeed(*apply(section("2", CALLING), urgent=True))
    await check_south_keeps_its_window(teams, "2")


@pytest.mark.parametrize("has_aborted", [False, True])
async def test_a_pause_of_the_called_application_neither_rejects_a_fix_nor_lets_it_hurry_the_port(
    has_aborted,
):
    teams = await with_waiting_port()
    teams.servers["south-a"].is_online = True
    await teams.change(source("2", "1", shop_on(9001)), 20, **NIGHT)
    if has_aborted:
        await teams.succeed(*apply(section("3", CALLING), **NIGHT))
        await teams.succeed(*steer("abort"))
    assert (await teams.steer("pause", application="shop"))[0] == ""
    await teams.run(4)
    assert await shared_holds.held_calls(teams.ctx)
    response = await teams.succeed(*apply(section("2", CALLING), urgent=True))
    assert any("south-a must still start" in warning for warning in response["warnings"])
    assert (await teams.steer("resume", application="shop"))[0] == ""
    await check_south_keeps_its_window(teams, "2")


async def test_a_waiting_change_stays_protected_after_it_has_lost_its_controls(monkeypatch):
    monkeypatch.setattr(owed_releases, "KEPT", 1)
    teams = await with_offline_branch(OTHER_FONT)
    await teams.succeed(*apply(own("2"), **NIGHT))
    await teams.open_windows("signs", seconds=60, servers=("north-a",))
    assert {one.author for one in teams.ctx.state.unfinished_releases} == {"signs-ci"}
    await teams.refuse(*steer("resume", now=True))
    await teams.succeed(*apply(own("3"), at_once=True))
    await check_south_keeps_its_window(teams, "3")


async def test_a_team_still_hurries_its_own_waiting_release_at_an_offline_branch():
    teams = await teams_with(*ONLY_SIGNS)
    await teams.change(source("1", "1", *ONLY_SIGNS, OTHER_FONT))
    teams.servers["south-a"].is_online = False
    await teams.succeed(*apply(own("2"), **NIGHT))
    await teams.change(source("2", "2", *ONLY_SIGNS, OTHER_FONT), **NIGHT)
    await teams.succeed(*apply(own("3"), urgent=True))
    teams.servers["south-a"].is_online = True
    await teams.run(10)
    assert (teams.versions("signs"), teams.versions("shop")) == ("3 3", "1 1")


async def test_a_pause_of_the_platform_outlasts_a_replacing_release_that_has_already_begun():
    teams = await teams_with(*ONLY_SIGNS)
    teams.servers["south-a"].is_online = False
    await teams.change(source("1", "1", *ONLY_SIGNS, OTHER_FONT), 60, stages=("site:north", "rest"), stage_s=4.0)
    platform, newest_wins = teams.ctx.state.version.revision, {"rollout": {**CANARY, "replace": True}}
    for version in ("2", "3"):
        await teams.succeed(*apply(own(version, newest_wins)))
    assert (await teams.steer("pause", revision=platform))[0] == ""
    await teams.run(80)
    teams.servers["south-a"].is_online = True
    await teams.run(20)
    assert teams.versions("signs") == "3 1"
    assert ("signs", "paused") in await teams.releases()


async def test_an_automatic_revert_does_not_start_the_pin_of_the_platform_that_has_passed_the_release():
    teams = await teams_with(*ONLY_SIGNS, {"rollout": NIGHT})
    staged = {"rollout": {**CANARY, "stage_time": "600s"}}
    await teams.succeed(*apply(own("2", staged)))
    await teams.open_windows("signs", servers=("north-a",))
    pin = {"sites": {"north": {"variables": {"font": "sans"}}}}
    await teams.change(source("1", "1", *ONLY_SIGNS, {"rollout": NIGHT}, pin))
    assert teams.versions("signs") == "2 1"
    north = teams.servers["north-a"]
    teams.documents[north.runs["signs"].digest].roles["north-signs"].params["command"].append(BROKEN)
    await teams.run(60)
    assert teams.ctx.state.prepared is None
    assert teams.documents[north.runs["signs"].digest].roles["north-signs"].params["environment"]["FONT"] == "serif"
    await teams.open_windows("signs")
    assert teams.versions("signs") == "1 1"


@joint_or_own_track
async def test_the_auto_revert_of_a_team_does_not_undo_a_change_of_the_platform(waiting):
    fragile = settings(signs=AUTO_REVERT | template(params={"command": ["signs", "1", "{var:region}", "{var:font}"]}))
    teams = await teams_with(*ONLY_SIGNS, fragile)
    breaking = {"variables": dict.fromkeys(waiting["variables"], BROKEN)}
    response = await teams.change(source("1", "1", *ONLY_SIGNS, fragile, breaking), 60)
    assert any("--auto-revert" in warning for warning in response["warnings"])
    assert BROKEN in await teams.text()


async def test_the_auto_revert_of_a_team_still_undoes_its_own_release():
    teams = await teams_with(settings(signs=AUTO_REVERT))
    await teams.succeed(*apply(section(BROKEN, AUTO_REVERT)), 60)
    assert teams.versions("signs") == "1 1"


@pytest.mark.parametrize("is_automatic", [True, False])
async def test_undoing_a_release_does_not_bring_a_wider_grant_back(is_automatic):
    wider = {"grants": {"signs": {"users": ["signs", "kiosk"]}}}
    teams = await teams_with(wider, settings(signs=template(params={"user": "kiosk"})))
    await teams.succeed(*apply(section(BROKEN), auto_revert=True, **NIGHT))
    await teams.change(source("1", BROKEN))
    if is_automatic:
        await teams.open_windows("signs", seconds=60)
        assert await teams.releases() == [("signs", "stopped")]
    else:
        await teams.refuse(*steer("abort"))
    assert "kiosk" not in await teams.text()
    assert (await teams.succeed(Verb.WHOAMI, None))["deploys"] == ["signs"]


@pytest.mark.parametrize("options", [{"stages": ("site:north",)}, {"auto_revert": True, **NIGHT}], ids=str)
@pytest.mark.parametrize("application", ["", "default"])
async def test_a_grant_is_narrowed_while_the_team_keeps_its_rollout_in_progress(options, application):
    wider = {"grants": {"signs": {"users": ["signs", "kiosk"]}}}
    with_secret = template(params={"secrets": {"key": {"from": "signs/key", "generate": True}}})
    teams = await teams_with(wider, settings(signs=with_secret))
    await teams.succeed(*apply(section("2", with_secret), **options))
    await teams.succeed(*steer("pause"))
    await teams.change(source("1", "2", settings(signs=with_secret)), application=application)
    assert ("kiosk" in await teams.text(), await teams.releases()) == (False, [("signs", "paused")])
    for _ in range(2):
        await teams.send(*steer("resume"))
        await teams.open_windows("signs", seconds=80)
    assert ("kiosk" in await teams.text(), teams.versions("signs")) == (False, "2 2")


async def test_narrowing_a_grant_is_rejected_if_a_staged_release_would_exceed_it():
    teams = await teams_with({"grants": {"signs": {"users": ["signs", "kiosk"]}}})
    await teams.succeed(*apply(section("2", template(params={"user": "kiosk"})), stages=("site:north",)))
    code, problem = await teams.apply(source("1", "1"), application="default")
    assert (code, "rollout abort" in problem["hint"]) == ("refused", True)


async def follow_advice(teams, problem):
    """Check that a refusal gives a time and a command for an administrator, and run that command."""
    assert re.search(r"revision \d+.* at (about )?\S+ 12:0\d:\d\dZ", problem), problem
    assert "an administrator" in problem
    option, value = re.search(r"`tiercast rollout resume --(app|revision) (\w+) --now`", problem).groups()
    await teams.answer(
        *steer("resume", now=True, **({} if option == "app" else {"application": "", option: int(value)}))
    )
    await teams.run(60)


@joint_or_own_track
@pytest.mark.parametrize("stages", [(), ("site:north", "rest")], ids=["active", "staged"])
async def test_a_refused_fix_names_the_end_of_the_wait_and_the_command_that_ends_it(waiting, stages):
    teams = await teams_with(*ONLY_SIGNS)
    await teams.change(source("1", "1", *ONLY_SIGNS, waiting), 20, stages=stages, stage_s=4.0, window="12:00-13:00")
    await follow_advice(teams, await teams.refuse(*apply(own("2"), urgent=True)))
    await teams.succeed(*apply(own("2"), urgent=True))
    assert teams.versions("signs") == "2 2"


async def test_a_refused_change_of_the_platform_names_the_end_of_the_release_and_the_command_that_ends_it():
    teams = await teams_with()
    await teams.succeed(*apply(section("2"), stages=("site:north", "rest"), stage_s=4.0, window="12:00-13:00"))
    code, problem = await teams.apply(source("1", "1", OTHER_REGION), application="default")
    assert (code, "the team of signs" in problem["hint"]) == ("conflict", True)
    await follow_advice(teams, f"{problem['detail']}; {problem['hint']}")
    await teams.change(source("1", "1", OTHER_REGION), application="default")
