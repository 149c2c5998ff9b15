"""The stages, windows and automatic reverts of an application also protect the changes that it shares with others."""

import pytest

from coordinator.apitypes import base
from tests.support import two_teams
from tests.support.two_teams import settings, source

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
async def test_a_stage_that_matches_no_server_causes_a_warning_with_the_closest_name(
    stage, closest, application
):
    own = settings(signs=staged(stage, "rest")) if application else staged(stage, "rest")
    teams = await teams_with(PILOT)
    text = two_teams.files(source("1", "2", PILOT, own))
    planned = await teams.answer(Verb.PLAN, base.Plan(source=text, application=application))
    warnings = [one for one in planned["findings"] if one["rule"] == "S19"]
    assert [(one["path"][-2:], closest in one["hint"]) for one in warnings] == (
        [(["stages", 0], True)] if closest else []
    )
