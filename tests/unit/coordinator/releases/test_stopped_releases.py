"""A plain apply or rollback replaces a release that has stopped after a failure, and takes turns."""

import pytest

from tests.support import branches, two_teams
from tests.support.branches import BROKEN, document
from tiercast.api import base

pytestmark = pytest.mark.anyio
Verb = base.Verb
STAGES = {"stages": ["site:a", "rest"], "stage_time": "1s"}


async def stopped_chain(rollout=None, **options):
    chain = await branches.Chain().open()
    await chain.at_utc(11, 0)
    await chain.change(document("v2"), 40)
    await chain.change(document(BROKEN, rollout=rollout), 30, **options)
    assert chain.record.state == "stopped"
    return chain


@pytest.mark.parametrize(("rollout", "options"), [(STAGES, {}), (None, {"stages": ("site:a", "rest")})], ids=str)
@pytest.mark.parametrize("version", ["v2", "v3"])
async def test_a_plain_apply_of_the_fix_replaces_the_release(rollout, options, version):
    chain = await stopped_chain(rollout, **options)
    await chain.change(document(version, rollout=rollout))
    assert (await chain.dark_sites(120), chain.versions()) == (set(), " ".join([version] * 6))


async def test_the_fix_replaces_a_release_that_has_stopped_in_its_window():
    chain = await branches.Chain().open()
    await chain.change(document(BROKEN), 10, window="22:00-05:00")
    await chain.at_utc(21)
    assert chain.record.state == "stopped"
    await chain.change(document("v3"))
    assert (await chain.dark_sites(60), chain.versions()) == (set(), "v3 v3 v3 v3 v3 v3")


async def test_a_change_that_keeps_the_failed_program_does_not_spread_it():
    chain = await stopped_chain(stages=("site:a", "rest"))
    code, _ = await chain.apply(document(BROKEN, change=branches.with_shops(d="v3")))
    assert (code, chain.record.state) == ("conflict", "stopped")


@pytest.mark.parametrize(("to", "version"), [(0, "v2"), (2, "v1")], ids=["default", "named"])
async def test_a_plain_rollback_replaces_the_release(to, version):
    chain = await stopped_chain(STAGES)
    assert (await chain.ask(Verb.ROLLBACK, base.Rollback(to=to)))[0] == ""
    assert (await chain.dark_sites(60), chain.versions()) == (set(), " ".join([version] * 6))


@pytest.mark.parametrize("command", ["apply", "rollback"])
async def test_the_stopped_release_of_an_application_is_replaced(command):
    teams = await two_teams.Teams().open(two_teams.source("1", "1"))
    await teams.change(two_teams.source("1", "2"), 30)
    await teams.change(two_teams.source("broken", "2"), 30, stages=("site:north", "rest"))
    assert [one.state for one in teams.ctx.state.unfinished_releases] == ["stopped"]
    if command == "apply":
        await teams.change(two_teams.source("3", "2"))
    else:
        assert (await teams.ask(Verb.ROLLBACK, base.Rollback()))[0] == ""
    await teams.run(30)
    assert (teams.versions("shop"), teams.versions("signs")) == ("3 3" if command == "apply" else "1 1", "2 2")
