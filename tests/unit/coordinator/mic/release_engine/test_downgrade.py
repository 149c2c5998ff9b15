"""The coordinator lists the obstacles to a downgrade, and validates the options of a rollout against the last known
versions.
"""

import json

import msgspec
import pytest

from coordinator import features
from coordinator.config import model
from coordinator.config.compiler import upgrade
from coordinator.mic.state import failover
from tests.support import branches, secret_world, two_teams
from tiercast.api import base, compatibility, group_states

pytestmark = pytest.mark.anyio


async def obstacles(chain, release):
    code, response = await chain.ask(base.Verb.DOWNGRADE, compatibility.CheckDowngrade(release=release))
    assert code == "", response
    return [obstacle["code"] for obstacle in response["obstacles"]]


def with_keys(plain):
    plain.update(schema="tiercast/2", keys={"publish": ["flags/"]})


async def test_a_new_key_is_an_obstacle_until_no_server_can_have_it_any_more():
    chain = await branches.Chain().open()
    assert await obstacles(chain, "0.2.0") == []
    assert (await chain.apply(branches.document(change=with_keys)))[0] == ""
    await chain.run(10)
    assert (await obstacles(chain, "0.2.0"), await obstacles(chain, "0.3.0")) == (["document"], [])
    chain.agents["b2"].line_is_up = False
    await chain.apply(branches.document())
    await chain.run(10)
    assert await obstacles(chain, "0.2.0") == ["behind"]
    chain.agents["b2"].line_is_up = True
    await chain.run(10)
    assert await obstacles(chain, "0.2.0") == []


async def test_an_outbox_is_an_obstacle_only_before_0_5():
    chain = await branches.Chain().open()
    keys = {"outbox": ["sales/{server}/"]}
    await chain.change(branches.document(change=lambda plain: plain.update(schema="tiercast/2", keys=keys)), 10)
    assert (await obstacles(chain, "0.4.0"), await obstacles(chain, "0.5.0")) == (["document"], [])


async def test_a_grant_is_an_obstacle_although_only_the_source_has_it():
    chain = await branches.Chain().open()
    added = {"schema": "tiercast/2", "grants": {"signs": {"users": ["signs"]}}}
    text = json.dumps(json.loads(model.canonical(branches.document())) | added)
    request = base.Apply(source=base.Source(files=(base.File("system.json", text),)))
    assert (await chain.ask(base.Verb.APPLY, request))[0] == ""
    await chain.run(10)
    assert (await obstacles(chain, "0.6.0"), await obstacles(chain, "0.7.0")) == (["document"], [])


async def test_a_rollout_in_progress_is_an_obstacle():
    chain = await branches.Chain().open()
    await chain.apply(branches.document("v2"), stages=("1", "rest"))
    assert await obstacles(chain, "0.3.0") == ["rollout"]


async def test_an_offline_server_that_is_too_old_for_a_window_causes_only_a_warning():
    chain = await branches.Chain().open()
    chain.agents["b2"].max_protocol = 3
    await chain.run(2)
    chain.agents["b2"].line_is_up = False
    await chain.run(2)
    code, response = await chain.apply(branches.document("v2"), window="22:00-05:00")
    assert (code, any("b2 (0.2.0, offline)" in warning for warning in response["warnings"])) == ("", True)


async def test_a_group_without_a_known_active_instance_is_an_obstacle_before_site_failover():
    chain = await branches.Chain().open()
    chain.ctx.component(failover.FailoverState).groups["db"] = group_states.Group("db", group_states.UNKNOWN)
    assert (await obstacles(chain, "0.2.0"), await obstacles(chain, "0.3.0")) == (["standby"], [])


@pytest.mark.parametrize(("window", "expected"), [("22:00-05:00", False), ("Sat 22:00-05:00", True)])
async def test_a_window_with_days_is_an_obstacle(window, expected):
    chain = await branches.Chain().open()
    assert (await chain.apply(branches.document(rollout={"window": window}), at_once=True))[0] == ""
    assert ("document" in await obstacles(chain, "0.3.0")) is expected


async def test_an_offline_server_that_waits_for_its_window_causes_a_warning():
    chain = await branches.Chain().open()
    await chain.set_line("b", is_up=False)
    await chain.change(branches.document(change=branches.with_shops(b="v2")), 10, window="22:00-05:00")
    _, response = await chain.ask(base.Verb.DOWNGRADE, compatibility.CheckDowngrade(release="0.3.0"))
    assert (response["obstacles"], ["b1, b2" in warning for warning in response["warnings"]]) == ([], [True])


@pytest.mark.parametrize(
    "added",
    [
        {"rollout": {"replace": True}},
        {"rollout": {"replace": False}},
        two_teams.settings(shop={"rollout": {"replace": True}}),
        two_teams.settings(shop={"rollout": {"replace": False}}),
    ],
)
async def test_the_setting_replace_is_an_obstacle_but_never_reaches_a_stored_document(added):
    teams = await two_teams.Teams().open(two_teams.source("1", "1", added))
    assert await obstacles(teams, "0.6.0") == ["document"]
    assert b"replace" not in teams.ctx.state.body, "0.6.0 could not read this revision of the history"
    revision = teams.ctx.state.version.revision
    await teams.change(two_teams.source())
    response = await teams.answer(base.Verb.DOWNGRADE, compatibility.CheckDowngrade(release="0.6.0"))
    assert response["obstacles"] == []
    assert [f"revision {revision}," in warning for warning in response["warnings"]] == [True]


async def test_a_source_that_is_rebuilt_from_a_flat_document_has_no_new_key():
    teams = await two_teams.Teams().open(
        two_teams.source("1", "1", two_teams.settings(shop={"rollout": two_teams.CANARY}))
    )
    rebuilt = msgspec.to_builtins(upgrade.to_source(teams.ctx.state.document))
    assert list(features.newer_source_keys(rebuilt, 7)) == []


async def teams_with_older_server(server, *changes):
    teams = await two_teams.Teams(secret_world.World()).open(two_teams.source("1", "1", *changes))
    teams.servers[server].max_protocol = 7
    await teams.run(2)
    return teams


@pytest.mark.parametrize(("server", "is_named"), [("c1", True), ("north-a", False)])
async def test_a_plan_names_a_coordinator_that_cannot_compile_the_source(server, is_named):
    teams = await teams_with_older_server(server)
    step = {"type": "process", "runs_with": "shop", "params": {"command": ["migrate"]}}
    added = two_teams.settings(shop={"rollout": {"replace": True}, "templates": {"migrate": step}})
    response = await teams.change(two_teams.source("1", "1", added))
    warnings = [one for one in response["warnings"] if one.startswith("D13")]
    assert ["c1 (0.6.0)" in one and "runs_with" in one for one in warnings] == [True] * is_named


@pytest.mark.parametrize("windows", [two_teams.settings(shop=two_teams.NIGHT), {"rollout": two_teams.NIGHT}])
async def test_a_window_does_not_hide_that_a_server_is_too_old_for_a_sandbox(windows):
    teams = await teams_with_older_server("north-a", windows)
    sandbox = two_teams.settings(shop={"templates": {"shop": {"params": {"sandbox": {"private_tmp": True}}}}})
    request = base.Plan(source=two_teams.files(two_teams.source("1", "1", windows, sandbox)))
    response = await teams.answer(base.Verb.PLAN, request)
    assert (response["verdict"], "north-a (0.6.0)" in response["text"]) == ("refused", True)
