"""The failures that get no fix still happen. If one of these tests fails because of a fix, move its story from `known`
to `stories`, and update the limits of the promise.
"""

import pytest

from tests.simulation.chain import command_runs
from tests.support import granted_teams
from tests.support.granted_teams import section, source, template
from tests.support.restored_teams import apply, restored

OVERRIDDEN = source("1", "1", {"sites": {"north": {"roles": {"signs": {"params": {"nice": 5}}}}}})


def test_every_known_story_breaks_the_promise_in_its_name():
    stories = sorted(command_runs.KNOWN.iterdir())
    outcomes = command_runs.simulate(*stories)
    assert [one["promise"] for one in outcomes] == [one.name.partition("_")[0].upper() for one in stories]


async def nice_after_the_team_sets_it(teams):
    await teams.send(*apply(section("1", template(params={"nice": 3}))))
    return teams.ctx.state.expanded.roles["north-signs"].params["nice"]


@pytest.mark.anyio
async def test_p15_a_team_replaces_an_override_that_is_newer_than_the_restored_backup():
    """This failure needs a restore that has lost a source, so it runs on a coordinator instead of a chain."""
    assert await nice_after_the_team_sets_it(await restored(OVERRIDDEN)) == 3


@pytest.mark.anyio
async def test_the_override_stays_without_a_restore():
    assert await nice_after_the_team_sets_it(await granted_teams.Teams().open(OVERRIDDEN)) == 5


@pytest.mark.anyio
async def test_the_override_stays_once_the_whole_document_is_applied_again():
    teams = await restored(OVERRIDDEN)
    await teams.change(OVERRIDDEN)
    assert await nice_after_the_team_sets_it(teams) == 5
