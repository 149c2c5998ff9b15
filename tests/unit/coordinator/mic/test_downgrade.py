"""The coordinator lists the obstacles to a downgrade, and validates the options of a rollout against the last known
versions.
"""

import json

import pytest

from coordinator.apitypes import base, compatibility
from coordinator.config import model
from coordinator.mic.state import failover
from coordinator.support import group_states
from tests.support import branches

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
    await chain.change(
        branches.document(change=lambda plain: plain.update(schema="tiercast/2", keys=keys)), 10
    )
    assert (await obstacles(chain, "0.4.0"), await obstacles(chain, "0.5.0")) == (["document"], [])


async def test_a_grant_is_an_obstacle_although_only_the_source_has_it():
    chain = await branches.Chain().open()
    added = {"schema": "tiercast/2", "grants": {"signs": {"users": ["signs"]}}}
    text = json.dumps(json.loads(model.canonical(branches.document())) | added)
    request = base.Apply(source=base.Source(files=(base.File("system.json", text),)))
    assert (await chain.ask(base.Verb.APPLY, request))[0] == ""
    await chain.run(10)
    assert await obstacles(chain, "0.6.0") == ["document"]


async def test_a_rollout_in_progress_is_an_obstacle():
    chain = await branches.Chain().open()
    await chain.apply(branches.document("v2"), stages=("1", "rest"))
    assert await obstacles(chain, "0.3.0") == ["rollout"]


async def test_an_offline_server_that_is_too_old_for_a_window_causes_only_a_warning():
    chain = await branches.Chain().open()
    chain.agents["b2"].speaks = 3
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
