"""A request without a change uses its options where that is safe, and otherwise warns about them."""

import msgspec
import pytest

from tests.support import granted_teams, two_teams
from tests.support.two_teams import CANARY, NIGHT, settings, source

pytestmark = pytest.mark.anyio
PIN = settings(shop={"sites": {"south": {"variables": {"shop": "0"}}}})


async def with_waiting_pin():
    """The shop's pin waits for its window, and the signs have been released since."""
    teams = await two_teams.Teams().open(source())
    await teams.change(source("1", "1", PIN), **NIGHT)
    await teams.change(source("1", "2", PIN))
    assert teams.versions("shop") == "1 1"
    return teams


async def test_a_repeated_document_starts_the_only_waiting_pin_after_a_change_of_another_application():
    teams = await with_waiting_pin()
    response = await teams.change(source("1", "2", PIN), urgent=True, keep=1)
    assert (response["unchanged"], response["warnings"], teams.versions("shop")) == (False, [], "1 0")


@pytest.mark.parametrize(
    ("options", "signs"),
    [
        (NIGHT, "2 2"),
        ({"stages": ("site:north", "rest"), "stage_s": 600.0}, "3 2"),
        ({"urgent": True}, "3 3"),
    ],
    ids=["waiting", "staged", "the same command"],
)
async def test_a_pin_keeps_waiting_if_the_request_may_mean_another_application(options, signs):
    teams, text = await with_waiting_pin(), source("1", "3", PIN)
    await teams.change(text, **options)
    response = await teams.change(text, urgent=True)
    (hint,) = (one for one in response["warnings"] if "of shop for the window at south" in one)
    assert (teams.versions("shop"), "`--app shop`" in hint) == ("1 1", True)
    await teams.change(text, urgent=True, application="shop")
    assert (teams.versions("shop"), teams.versions("signs")) == ("1 0", signs)


async def test_a_repeated_document_does_not_start_the_pin_of_another_author():
    teams = await with_waiting_pin()
    history = teams.ctx.state.rollouts
    others = {key: msgspec.structs.replace(one, author="ada") for key, one in history.items()}
    teams.ctx.state = msgspec.structs.replace(teams.ctx.state, rollouts=others)
    response = await teams.change(source("1", "2", PIN), urgent=True)
    assert (teams.versions("shop"), "`--app shop`" in response["warnings"][0]) == ("1 1", True)


@pytest.mark.parametrize("comment", ["", "# A new comment.\n"])
async def test_a_waiting_release_is_named_with_the_command_that_starts_it(comment):
    teams = await two_teams.Teams().open(source())
    revision = (await teams.change(source("2", "1"), **NIGHT))["version"][1]
    await teams.change(source("2", "2"))
    response = await teams.change(comment + source("2", "2"), urgent=True)
    (hint,) = (one for one in response["warnings"] if "--urgent" in one)
    assert f"revision {revision} of shop for the window at north, south" in hint
    assert (teams.versions("shop"), "`tiercast rollout resume --app shop --now`" in hint) == ("1 1", True)
    assert (await teams.steer("resume", application="shop", now=True))[0] == ""
    await teams.run(6)
    assert teams.versions("shop") == "2 2"


async def test_the_command_for_a_waiting_joint_release_names_its_revision():
    teams, text = await two_teams.Teams().open(source()), source("1", "1", {"variables": {"region": "us"}})
    revision = (await teams.change(text, **NIGHT))["version"][1]
    response = await teams.change(text, urgent=True)
    assert [f"resume --revision {revision} --now`" in one for one in response["warnings"]] == [True, True]
    assert (await teams.steer("resume", revision=revision, now=True))[0] == ""
    await teams.run(6)
    assert (teams.versions("shop", 2), teams.versions("signs", 2)) == ("us us", "us us")


@pytest.mark.parametrize("is_declared", [True, False])
async def test_every_option_of_an_unchanged_document_is_named(is_declared):
    text = source(is_declared=is_declared)
    teams = await two_teams.Teams().open(text)
    for flag, options in {
        "--window": NIGHT,
        "--stages": {"stages": ("1", "rest")},
        "--confirm": {"confirm_s": 60.0},
        "--auto-revert": {"auto_revert": True},
        "--keep": {"keep": 0},
    }.items():
        response = await teams.change(text, 0, **options)
        assert response["warnings"] == [f"no new rollout starts, so {flag} has no effect"]
    for options in ({"stages": ("1", "rest"), "stages_default": True}, {"urgent": True}):
        assert (await teams.change(text, 0, **options))["warnings"] == []


@pytest.mark.parametrize("is_declared", [True, False])
async def test_a_repeated_staged_release_warns_only_about_the_options_that_it_lacks(is_declared):
    teams = await two_teams.Teams().open(source(is_declared=is_declared))
    text, options = (
        source("2", is_declared=is_declared),
        {"stages": tuple(CANARY["stages"]), "stage_s": 600.0},
    )
    await teams.change(text, **options)
    assert (await teams.change(text, 0, **options))["warnings"] == []
    (warning,) = (await teams.change(text, 0, auto_revert=True, **options))["warnings"]
    assert ("--auto-revert has no effect" in warning, "add --replace" in warning) == (True, True)
    assert (await teams.change(text, 0, auto_revert=True, replace=True, **options))["auto_revert"]


def now_warnings(response):
    return [one for one in response["warnings"] if one.startswith("now: ")]


async def test_now_warns_about_each_dropped_safeguard_and_its_advice_skips_only_the_window():
    careful = settings(signs={"rollout": CANARY, **NIGHT})
    teams = await two_teams.Teams().open(source("1", "1", careful))
    text = source("1", two_teams.BROKEN, careful)
    stages, keep = now_warnings(await teams.change(text, 0, at_once=True, dry_run=True))
    assert "site:north,rest" in stages
    assert ("`keep`" in keep, "`tiercast rollout resume --app signs --now`" in keep) == (True, True)
    options = {"at_once": True, "dry_run": True, "stages": ("site:north", "rest")}
    assert now_warnings(await teams.change(text, 0, **options)) == []
    assert now_warnings(await teams.change(text)) == []
    assert (await teams.steer("resume", application="signs", now=True))[0] == ""
    await teams.run(2)
    assert teams.versions("signs") == "broken 1"


async def test_now_warns_about_restart_checks_but_not_about_safeguards_that_the_document_lacks():
    busy = settings(signs={"templates": {"signs": {"params": {"restart_when": {"exec": ["idle"]}}}}})
    teams = await granted_teams.Teams().open(source("1", "1", busy))
    assert now_warnings(await teams.change(source("2", "1", busy), at_once=True)) == []
    (warning,) = now_warnings(await teams.change(source("2", "2", busy), at_once=True))
    assert "`restart_when` checks on north-a, south-a" in warning
