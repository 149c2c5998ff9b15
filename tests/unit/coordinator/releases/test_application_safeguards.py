"""The stages, windows and automatic reverts of an application also protect the changes that it shares with others."""

import re

import pytest

from coordinator.request import tracks
from coordinator.restarts import pending
from tests.support import two_teams
from tests.support.two_teams import BROKEN, CANARY, NIGHT, settings, source
from tiercast.api import base, holds

pytestmark = pytest.mark.anyio
Verb = base.Verb
PILOT = {"sites": {"north": {"labels": {"ring": "pilot"}}}}


async def teams_with(*changes):
    return await two_teams.Teams().open(source("1", "1", *changes))


def staged(*stages, **others):
    return {"rollout": {"stages": list(stages), "stage_time": "20s", **others}}


@pytest.mark.parametrize(
    ("stage", "closest"),
    [
        ("label:ring=pilt", "label:ring=pilot"),
        ("site:nort", "site:north"),
        ("server:north-b", "server:north-a"),
        ("label:ring=pilot", None),
    ],
)
@pytest.mark.parametrize("application", ["signs", ""])
async def test_a_stage_that_matches_no_server_is_rejected_with_the_closest_name(stage, closest, application):
    own = settings(signs=staged(stage, "rest")) if application else staged(stage, "rest")
    teams = await teams_with(PILOT)
    text = two_teams.files(source("1", "2", PILOT, own))
    code, planned = await teams.ask(Verb.PLAN, base.Plan(source=text, application=application))
    assert code == ("invalid" if closest else "")
    found = [one for one in planned["findings"] if one["rule"] == "S19"]
    assert [(one["path"][-2:], closest in one["hint"]) for one in found] == ([(["stages", 0], True)] if closest else [])


def region(value):
    return {"variables": {"region": value}}


def regions(teams):
    return teams.versions("shop", 2), teams.versions("signs", 2)


@pytest.mark.parametrize("options", [{}, {"confirm_s": 600}])
@pytest.mark.parametrize(
    "own", [{"shop": {"rollout": CANARY}}, {name: {"rollout": CANARY} for name in ("shop", "signs")}]
)
async def test_a_bad_shared_value_stops_at_the_pilot_and_is_reverted(own, options):
    teams = await teams_with(settings(**own))
    response = await teams.change(source("1", "1", settings(**own), region(BROKEN)), 0, **options)
    assert (response["staged"], response["auto_revert"]) == (True, True)
    for _ in range(20):
        await teams.run(2)
        assert [one.split()[1] for one in regions(teams)] == ["eu", "eu"]
    assert (regions(teams), await teams.releases()) == (("eu eu", "eu eu"), [])


async def test_contradictory_stages_reject_only_a_change_that_would_use_them():
    own = settings(shop=staged("site:north", "rest"), signs=staged("site:south", "rest"))
    teams = await teams_with(own)
    code, problem = await teams.apply(source("1", "1", own, region("us")))
    assert (code, "--app" in problem["hint"]) == ("refused", True)
    for options in ({"urgent": True}, {"at_once": True}, {"stages": ("site:south", "rest")}):
        assert (await teams.apply(source("1", "1", own, region("us")), dry_run=True, **options))[0] == ""
    response = await teams.change(source("1", "1", own, {"sites": {"west": two_teams.site(3)}}))
    assert not response["staged"]


async def test_a_new_program_does_not_skip_the_pilot_by_passing_a_staged_release():
    own = settings(shop={"rollout": CANARY})
    teams = await teams_with(own)
    await teams.change(source("2", "1", own))
    second = {"roles": {"till": {"like": "shop"}}, "structure": {"a": ["shop", "signs", "till"]}}
    assert (await teams.apply(source("2", "1", own, {"site_templates": {"branch": second}})))[0] == "conflict"


def calling(port, **windows):
    """Return the change with which the signs call the shop at a port."""
    shop = {"templates": {"shop": {"params": {"ready": {"tcp": port}}}}}
    signs = {"templates": {"signs": {"params": {"environment": {"SHOP": "{address:shop}:{port:shop}"}}}}}
    return settings(shop=shop | windows.get("shop", {}), signs=signs | windows.get("signs", {}))


@pytest.mark.parametrize(
    ("windows", "code"),
    [
        ({"shop": NIGHT, "signs": {"window": "05:00-07:00"}}, "refused"),
        ({"shop": NIGHT}, "refused"),
        ({"signs": NIGHT}, "refused"),
        ({"shop": NIGHT, "signs": NIGHT}, ""),
        ({}, ""),
    ],
)
async def test_a_port_that_another_application_calls_changes_in_one_window(windows, code):
    teams = await teams_with(calling(9000, **windows))
    changed = source("1", "1", calling(9003, **windows))
    assert (await teams.apply(changed, application="shop", dry_run=True))[0] == code
    response = await teams.change(changed, application="shop", **NIGHT)
    assert {one["window"] for one in response["forecast"]["restarts"]} == {NIGHT["window"]}


MORNING, OF_SITES = {"window": "05:00-07:00"}, {"rollout": {"window": "01:00-02:00"}}


@pytest.mark.parametrize(
    ("common", "before", "after", "expected"),
    [
        ({}, NIGHT, MORNING, "05:00-07:00"),
        (OF_SITES, {}, MORNING, "05:00-07:00"),
        (OF_SITES, NIGHT, {}, "01:00-02:00"),
        ({}, NIGHT, {}, "22:00-05:00"),
    ],
)
async def test_a_waiting_release_follows_an_edit_of_its_applications_window(common, before, after, expected):
    teams = await teams_with(common, settings(shop=before))
    await teams.change(source("2", "1", common, settings(shop=before)))
    await teams.change(source("2", "1", common, settings(shop=after)))
    waiting = pending.restarts_by_server(tracks.context_for_track(teams.ctx, "shop")).values()
    assert ([one.conditions.period for one in waiting], teams.versions("shop")) == ([expected] * 2, "1 1")


@pytest.mark.parametrize(
    ("options", "has_warning"),
    [({}, True), ({"urgent": True}, False), ({"at_once": True}, False), (NIGHT, False)],
)
async def test_a_joint_release_warns_of_different_windows_unless_an_option_overrides_them(options, has_warning):
    own = settings(shop=NIGHT, signs=MORNING)
    teams = await teams_with(own)
    response = await teams.change(source("1", "1", own, region("us")), 0, dry_run=True, **options)
    assert any("its own window" in warning for warning in response["warnings"]) == has_warning


async def test_a_freeze_that_blocks_an_abort_does_not_suggest_an_option_of_apply():
    teams = await teams_with()
    teams.servers["south-a"].is_online = False
    await teams.change(source("2", "1"))
    revision = teams.ctx.state.version.revision
    await teams.answer(Verb.FREEZE, holds.Freeze(seconds=1e5, site="north", message="stocktaking"))
    code, problem = await teams.steer("abort", revision=revision)
    assert (code, problem["hint"]) == (
        "refused",
        "wait until the freeze ends, or run `tiercast thaw --site north`",
    )


async def test_an_ambiguous_abort_during_a_migration_suggests_only_the_migration():
    teams = await teams_with()
    await teams.change(source("2", "1"), **NIGHT)
    moved = {"sites": {"south": {"servers": {"a": "10.7.2.9"}}}}
    assert (await teams.change(source("2", "1", moved), steps=-1, **NIGHT))["migration"]
    code, problem = await teams.steer("abort")
    assert (code, "--app" in problem["hint"]) == ("conflict", False)
    (revision,) = re.findall(r"--revision (\d+)", problem["hint"])
    assert (await teams.steer("abort", application="shop"))[0] == "refused"
    assert (await teams.steer("abort", revision=int(revision)))[0] == ""
