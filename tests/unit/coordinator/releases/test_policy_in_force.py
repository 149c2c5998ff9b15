"""The servers follow the resolved policy, whatever happens to the stages of a change."""

import json

import pytest

from tests.support import branches
from tests.support.branches import document, with_shops
from tiercast.api import base
from tiercast_core.document import model

pytestmark = pytest.mark.anyio
PILOT = {"stages": ["label:ring=pilot", "rest"], "by": "site", "stage_time": "10m"}


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)
    return opened


def with_new_site(plain):
    plain["sites"]["e"] = plain["sites"]["b"]
    plain["servers"]["e1"] = {"interfaces": {"lan": "10.9.0.11"}}
    plain["roles"] |= {"ice": {**plain["roles"]["icb"], "order": 19}, "shope1": {"like": "shop"}}
    plain["structure"]["e"] = {"e1": ["ice", "shope1"]}


def with_second_relay(plain):
    plain["roles"]["icb2"] = {**plain["roles"]["icb"], "order": 19}
    plain["structure"]["b"]["b2"].append("icb2")


@pytest.mark.parametrize(
    ("rollout", "options"),
    [
        (None, {}),
        (None, {"confirm_s": 600.0}),
        (None, {"auto_revert": True}),
        (None, {"keep": 1, "at_once": True}),
        (None, {"keep_per": "site"}),
        ({"keep": 1}, {}),
        ({"stages": ["rest"]}, {}),
        (PILOT, {}),
    ],
    ids=str,
)
async def test_keep_is_in_force_without_a_stage(chain, rollout, options):
    await chain.change(document(rollout=rollout, change=with_shops(b="v2")), **options)
    assert (await chain.dark_sites(24), chain.versions()) == (set(), "v1 v1 v2 v2 v1 v1")


@pytest.mark.parametrize(
    ("rollout", "options"),
    [({"keep": 0}, {}), (None, {"keep": 0}), (None, {"at_once": True}), (PILOT, {"at_once": True})],
    ids=str,
)
async def test_replicas_restart_together_only_on_request(chain, rollout, options):
    await chain.change(document("v2", rollout=rollout), 2, **options)
    assert chain.versions() == "v2 v2 v2 v2 v2 v2"


@pytest.mark.parametrize("stated", [{}, {"keep": 0}, {"keep": 1}], ids=str)
async def test_auto_revert_alone_takes_turns_unless_keep_is_0(chain, stated):
    plain = json.loads(model.canonical(document("v3"))) | {"rollout": {"auto_revert": True, **stated}}
    source = base.Source(files=(base.File("system.json", json.dumps(plain)),))
    assert (await chain.ask(base.Verb.APPLY, base.Apply(source=source)))[0] == ""
    assert chain.record.policy.keep == stated.get("keep", 1)


@pytest.mark.parametrize("options", [{}, {"stages": ("site:a", "rest")}], ids=["default", "option"])
async def test_a_release_keeps_its_canary_when_a_site_is_added(chain, options):
    response = await chain.change(document("v2", rollout=PILOT, change=with_new_site), 30, **options)
    assert chain.versions() == "v2 v2 v1 v1 v1 v1"
    assert any("in the last stage: e;" in warning for warning in response["warnings"])
    await chain.run(700, tick_s=20.0)
    assert (chain.versions(), "e" in chain.ctx.state.document.sites) == ("v2 v2 v2 v2 v2 v2", True)


async def test_a_release_keeps_its_turns_in_a_window_when_a_site_is_added(chain):
    await chain.change(document("v2", change=with_new_site), 10, window="22:00-05:00")
    await chain.at_utc(21, 0)
    assert (await chain.dark_sites(90), chain.versions()) == (set(), "v2 v2 v2 v2 v1 v1")


async def test_a_change_that_cannot_be_staged_warns_and_keeps_its_turns(chain):
    response = await chain.change(document("v2", rollout=PILOT, change=with_second_relay))
    assert any(warning.startswith("stages: the stages are omitted") for warning in response["warnings"])
    assert (await chain.dark_sites(24), chain.versions()) == (set(), "v2 v2 v2 v2 v2 v2")


@pytest.mark.parametrize(("offline", "warns"), [("a", True), ("b", False)], ids=["canary", "other"])
async def test_the_plan_says_that_an_offline_default_stage_is_omitted(chain, offline, warns):
    await chain.set_line(offline, is_up=False)
    response = await chain.change(document("v2", rollout=PILOT))
    warning = "stages: the stage label:ring=pilot is omitted, because its servers are offline;"
    assert (f"{warning} site:b is the canary instead" in response["warnings"]) == warns


async def test_another_site_is_the_canary_while_the_pilots_are_offline(chain):
    await chain.set_line("a", is_up=False)
    await chain.change(document("v2", rollout=PILOT))
    await chain.dark_sites(24)
    assert chain.versions() == "v1 v1 v2 v2 v1 v1"
