"""The prepared revision carries all staged releases, but each is judged by its own checks and downloads."""

import pytest

from tests.support import two_teams
from tests.support.two_teams import CANARY, NIGHT, settings, source
from tiercast.api import base

pytestmark = pytest.mark.anyio
POLICY = settings(**{name: {"rollout": {**CANARY, "auto_revert": False}, **NIGHT} for name in two_teams.PROGRAMS})
PROBLEM = {"role": "north-shop", "code": "local", "message": "the command is missing"}
DOWNLOAD = {"stage": "coming", "progress": "downloading", "downloading": {"shop": "downloading"}}


async def stage_both(check_result):
    teams = await two_teams.Teams().open(source("1", "1", POLICY))
    teams.check_result = check_result
    await teams.change(source("2", "1", POLICY), application="shop")
    await teams.change(source("1", "2", POLICY), application="signs")
    return teams


async def states(teams, application):
    view = await teams.answer(base.Verb.PREPARED, {"application": application})
    return {server["state"] for server in view["servers"]}


@pytest.mark.parametrize(("check_result", "state"), [({"troubles": [PROBLEM]}, "refused"), (DOWNLOAD, "coming")])
async def test_the_servers_hold_one_applications_release_whatever_they_report_about_another(check_result, state):
    teams = await stage_both(check_result)
    assert [await states(teams, name) for name in ("shop", "signs", "")] == [{state}, {"held"}, {state}]
    await teams.open_windows("signs", servers=("north-a",))
    assert (teams.versions("shop"), teams.versions("signs")) == ("1 1", "2 1")


async def test_a_failed_check_stops_its_release_while_another_application_downloads():
    teams = await stage_both({**DOWNLOAD, "troubles": [{**PROBLEM, "role": "north-signs"}]})
    assert await teams.releases() == [("shop", "running"), ("signs", "stopped")]


async def test_an_unknown_application_is_an_error():
    teams = await stage_both({})
    assert (await teams.ask(base.Verb.PREPARED, {"application": "shoop"}))[0] == "not_found"
