"""The coordinator lists the obstacles to a downgrade, and checks a plan against the last known versions."""

import msgspec
import pytest

from coordinator.releases.revisions import known_versions
from tests.released import releases
from tests.support import branches, feature_rows, secret_world, two_teams
from tiercast import errors
from tiercast.api import base, compatibility
from tiercast_core import features
from tiercast_core.document.compiler import upgrade

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("example_features")]
CHECK = compatibility.CheckDowngrade(release=releases.PREVIOUS.version)


async def obstacles(chain):
    code, response = await chain.ask(base.Verb.DOWNGRADE, CHECK)
    assert code == "", response
    return [obstacle["code"] for obstacle in response["obstacles"]]


def with_keys(plain):
    plain.update(schema="tiercast/2", keys={"publish": ["flags/"]})


async def test_a_new_key_is_an_obstacle_until_no_server_can_have_it_any_more():
    chain = await branches.Chain().open()
    assert await obstacles(chain) == []
    assert (await chain.apply(branches.document(change=with_keys)))[0] == ""
    await chain.run(10)
    assert await obstacles(chain) == ["document"]
    chain.agents["b2"].line_is_up = False
    await chain.apply(branches.document())
    await chain.run(10)
    assert await obstacles(chain) == ["behind"]
    chain.agents["b2"].line_is_up = True
    await chain.run(10)
    assert await obstacles(chain) == []


async def test_only_the_previous_release_can_be_checked():
    chain = await branches.Chain().open()
    code, response = await chain.ask(base.Verb.DOWNGRADE, compatibility.CheckDowngrade(release="0.11.0"))
    assert (code, releases.PREVIOUS.version in response["detail"]) == ("usage", True)


async def test_a_rollout_in_progress_is_an_obstacle():
    chain = await branches.Chain().open()
    await chain.apply(branches.document("v2"), stages=("1", "rest"))
    assert await obstacles(chain) == ["rollout"]


async def test_an_offline_server_that_waits_for_its_window_causes_a_warning():
    chain = await branches.Chain().open()
    await chain.set_line("b", is_up=False)
    await chain.change(branches.document(change=branches.with_shops(b="v2")), 10, window="22:00-05:00")
    _, response = await chain.ask(base.Verb.DOWNGRADE, CHECK)
    assert (response["obstacles"], ["b1, b2" in warning for warning in response["warnings"]]) == ([], [True])


async def test_a_new_key_of_the_source_is_an_obstacle_and_later_a_warning():
    added = two_teams.settings(shop={"rollout": {"replace": True}})
    teams = await two_teams.Teams().open(two_teams.source("1", "1", added))
    assert await obstacles(teams) == ["document"]
    assert b"replace" not in teams.ctx.state.body
    revision = teams.ctx.state.version.revision
    await teams.change(two_teams.source())
    response = await teams.answer(base.Verb.DOWNGRADE, CHECK)
    assert response["obstacles"] == []
    assert [f"revision {revision}," in warning for warning in response["warnings"]] == [True]


async def test_a_source_that_is_rebuilt_from_a_flat_document_has_no_new_key():
    teams = await two_teams.Teams().open(
        two_teams.source("1", "1", two_teams.settings(shop={"rollout": two_teams.CANARY}))
    )
    rebuilt = msgspec.to_builtins(upgrade.to_source(teams.ctx.state.document))
    assert list(features.newer_source_keys(rebuilt, feature_rows.OLD)) == []


async def test_only_a_connected_older_server_blocks_a_new_behaviour():
    chain = await branches.Chain().open()
    feature = features.behaviour(feature_rows.NEW, "an example")
    chain.agents["b2"].max_protocol = feature_rows.OLD
    await chain.run(2)
    known_versions.require_feature_support(chain.ctx, feature, ["b1"], "do without it")
    with pytest.raises(errors.RefusedError, match="an older version runs on b2"):
        known_versions.require_feature_support(chain.ctx, feature, ["b2"], "do without it")
    chain.agents["b2"].line_is_up = False
    await chain.run(2)
    known_versions.require_feature_support(chain.ctx, feature, ["b2"], "do without it")


async def teams_with_older_server(server, *changes):
    teams = await two_teams.Teams(secret_world.World()).open(two_teams.source("1", "1", *changes))
    teams.servers[server].max_protocol = feature_rows.OLD
    await teams.run(2)
    return teams


@pytest.mark.parametrize(("server", "is_named"), [("c1", True), ("north-a", False)])
async def test_a_plan_names_a_coordinator_that_cannot_compile_the_source(server, is_named):
    teams = await teams_with_older_server(server)
    added = two_teams.settings(shop={"rollout": {"replace": True}})
    response = await teams.change(two_teams.source("1", "1", added))
    warnings = [one for one in response["warnings"] if one.startswith("D13")]
    assert ["c1 (0.13.0)" in one and "rollout.replace" in one for one in warnings] == [True] * is_named


@pytest.mark.parametrize("windows", [two_teams.settings(shop=two_teams.NIGHT), {"rollout": two_teams.NIGHT}])
async def test_a_window_does_not_hide_that_a_server_is_too_old_for_a_sandbox(windows):
    teams = await teams_with_older_server("north-a", windows)
    sandbox = two_teams.settings(shop={"templates": {"shop": {"params": {"sandbox": {"private_tmp": True}}}}})
    request = base.Plan(source=two_teams.files(two_teams.source("1", "1", windows, sandbox)))
    response = await teams.answer(base.Verb.PLAN, request)
    assert (response["verdict"], "north-a (0.13.0)" in response["text"]) == ("refused", True)
