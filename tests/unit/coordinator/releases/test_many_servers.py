"""Holds, queues and urgent fixes stay exact if they concern more servers than a target lists individually.

The tests lower that limit, so that a few simulated servers exceed it.
"""

import types

import msgspec
import pytest

from coordinator.releases.revisions import progress_views
from coordinator.releases.rollout.actions import transaction
from coordinator.releases.rollout.planning import application_calls, shared_holds, windows
from coordinator.request import rollout_history, tracks
from coordinator.restarts import server_lists
from coordinator.state import failover
from tests.support import branches, two_teams
from tests.support.branches import document
from tests.support.two_teams import NIGHT, settings, source
from tiercast.api import base
from tiercast.common import limits
from tiercast_core.document import expansion
from tiercast_core.propagation.protocol import by_application

pytestmark = pytest.mark.anyio


@pytest.fixture
async def chain():
    opened = await branches.Chain().open()
    await opened.at_utc(11, 0)  # noon in Berlin, 20:00 in Tokyo
    return opened


def shop_on(port):
    return settings(
        shop={"templates": {"shop": {"params": {"ready": {"tcp": port}}}}},
        signs={"templates": {"signs": {"params": {"environment": {"SHOP": "{port:shop}"}}}}},
    )


async def with_paused_shop():
    """The north has switched to the shop's new port, and a pause of the shop holds both applications in the south."""
    teams = await two_teams.Teams().open(source("1", "1", shop_on(9000)))
    teams.servers["south-a"].is_online = False
    await teams.change(source("1", "1", shop_on(9001)), **NIGHT)
    await teams.open_windows("shop", "signs", seconds=60, servers=("north-a",))
    teams.servers["south-a"].is_online = True
    await teams.change(source("2", "1", shop_on(9001)), 20, **NIGHT)
    assert (await teams.steer("pause", application="shop"))[0] == ""
    await teams.run(4)
    assert await shared_holds.held_calls(teams.ctx)
    return teams


def held_servers(teams, application):
    target = by_application.target_for_application(teams.ctx.state.content.target.content, application)
    hold = target.restart_policy and target.restart_policy.hold
    return {name for name, server in teams.servers.items() if hold and hold.halts(server.id)}


async def test_a_pause_holds_the_other_application_only_where_the_call_has_not_switched(monkeypatch):
    monkeypatch.setattr(limits, "EARLY_SERVERS", 0)
    teams = await with_paused_shop()
    await teams.change(source("2", "2", shop_on(9001)), **NIGHT)
    await teams.open_windows("shop", "signs", seconds=20)
    assert (teams.versions("shop"), teams.versions("signs")) == ("1 1", "2 1")
    assert (await teams.steer("resume", application="shop"))[0] == ""
    await teams.open_windows("shop", "signs", seconds=20)
    assert (teams.versions("shop"), teams.versions("signs")) == ("2 2", "2 2")


async def test_derived_holds_are_checked_again_only_after_a_report_of_a_held_server(monkeypatch):
    teams, merges = await with_paused_shop(), []
    merge = transaction.Transaction.for_whole_system
    monkeypatch.setattr(transaction.Transaction, "for_whole_system", lambda txn: merges.append(txn) or merge(txn))
    await teams.run(10)
    assert not merges
    teams.servers["south-a"].runs = dict(teams.servers["north-a"].runs)
    await teams.run(2)
    assert merges
    assert held_servers(teams, "signs") == set()


async def test_only_the_neighbours_of_a_pruned_revision_are_looked_up_in_the_history(monkeypatch):
    teams, lookups = await with_paused_shop(), []
    for version in "3456":
        await teams.change(source("2", version, shop_on(9001)), 2, **NIGHT)
    ctx, south = teams.ctx, teams.servers["south-a"]
    records = {key: one for key, one in ctx.state.records.items() if key != south.runs["shop"].revision}
    ctx.state = msgspec.structs.replace(ctx.state, records=records)
    monkeypatch.setattr(rollout_history, "was_never_active", lambda _ctx, revision: lookups.append(revision))
    call = next(one for one in application_calls.in_state(ctx, ctx.state) if one.callee.server == south.id)
    assert await application_calls.may_lack_value(call, call.callee)
    assert len(lookups) == 2


async def test_a_paused_release_that_is_owed_holds_only_the_servers_that_lack_it(chain, monkeypatch):
    monkeypatch.setattr(limits, "EARLY_SERVERS", 1)
    await chain.set_line("b", is_up=False)
    await chain.change(document("v2"), 60, stages=("site:a", "rest"), stage_s=1.0)
    assert (await chain.steer("pause", revision=chain.target.active.revision))[0] == ""
    await chain.run(4)
    hold = chain.target.restart_policy.hold
    assert {name for name, agent in chain.agents.items() if hold.halts(agent.id)} == {"b1", "b2"}


async def test_a_pin_that_passes_a_paused_release_uses_its_window(monkeypatch):
    at_night, pin = {"rollout": NIGHT}, {"sites": {"south": {"variables": {"shop": "3"}}}}
    teams = await two_teams.Teams().open(source("1", "1", at_night))
    await teams.change(source("2", "1", at_night), stages=("site:north", "rest"))
    monkeypatch.setattr(limits, "EARLY_SERVERS", 0)
    assert (await teams.steer("pause", application="shop"))[0] == ""
    await teams.change(source("2", "1", at_night, pin))
    await teams.open_windows("shop", seconds=20)
    assert teams.versions("shop") == "1 3"


async def test_a_paused_rollout_by_site_finishes_the_site_that_it_has_begun(chain, monkeypatch):
    monkeypatch.setattr(limits, "EARLY_SERVERS", 1)
    chain.start_s = (20.0, 20.0)
    await chain.change(document("v2"), 10, by="site", stages=("rest",), **NIGHT)
    await chain.at_utc(13, 10)
    assert chain.versions().count("v2") == 1
    assert (await chain.steer("pause"))[0] == ""
    await chain.run(60)
    await chain.at_utc(22)
    assert chain.versions() == "v1 v1 v1 v1 v2 v2"


async def test_keep_applies_to_every_queued_server(chain, monkeypatch):
    monkeypatch.setattr(limits, "EARLY_SERVERS", 1)
    chain.start_s = (20.0, 20.0)
    await chain.change(document("v2"), 24, keep=0)
    await chain.ask(base.Verb.ROLLBACK, base.Rollback(keep=5, keep_per="system"))
    await chain.run(16)
    assert chain.versions() == "v1 v2 v2 v2 v2 v2"
    assert len(windows.short_of_replicas(tracks.joint_context(chain.ctx))) == 5


PLANNED = [f"planned-{number:02}" for number in range(20)]


def with_planned_servers(plain):
    for number, name in enumerate(PLANNED):
        plain["servers"][name] = {"interfaces": {"lan": f"10.2.0.{100 + number}"}}
        plain["roles"][f"shop{name}"] = {"like": "shop"}
        plain["structure"]["a"][name] = [f"shop{name}"]


@pytest.mark.parametrize(
    ("size_bytes", "known"), [(1000, PLANNED), (30, PLANNED), (0, [])], ids=["names", "ranges", "no room"]
)
async def test_servers_that_were_never_installed_are_all_listed_or_the_status_says_so(
    chain, monkeypatch, size_bytes, known
):
    await chain.change(document(change=with_planned_servers), 10)
    monkeypatch.setattr(limits, "LISTED_BYTES", size_bytes)
    await chain.change(document("v2", change=with_planned_servers), 10, **NIGHT)
    assert chain.target.restart_policy.uninstalled_among(chain.ctx.state.document.servers) == set(known)
    assert ("never installed" in progress_views.reason(chain.ctx, chain.agents["b1"].id)) == (not known)


async def test_the_applications_share_the_room_for_lists(monkeypatch):
    teams = await two_teams.Teams().open(source())
    monkeypatch.setattr(limits, "LISTED_BYTES", 8 * (len(tracks.application_names(teams.ctx.state)) + 1))
    assert server_lists.fitting_prefix(teams.ctx, ["a1", "a2", "a3"]) == ["a1", "a2"]


async def test_promoted_standbys_that_do_not_fit_are_counted_in_the_log(chain, monkeypatch):
    monkeypatch.setattr(limits, "LISTED_BYTES", 3)
    expanded = expansion.expand(document(change=branches.with_standby))
    chain.ctx.state = msgspec.structs.replace(chain.ctx.state, expanded=expanded)
    chain.ctx.component(failover.FailoverState).instances = {("a2", "shopa2"): "active"}
    logged = []
    monkeypatch.setattr(windows, "_LOG", types.SimpleNamespace(warning=lambda _text, **fields: logged.append(fields)))
    assert (windows.promoted_servers(chain.ctx), logged) == ((), [{"omitted": 1}])


async def test_every_promoted_standby_is_listed(chain, monkeypatch):
    monkeypatch.setattr(limits, "EARLY_SERVERS", 0)
    expanded = expansion.expand(document(change=branches.with_standby))
    chain.ctx.state = msgspec.structs.replace(chain.ctx.state, expanded=expanded)
    chain.ctx.component(failover.FailoverState).instances = {("a2", "shopa2"): "active"}
    assert windows.promoted_servers(chain.ctx) == ("a2",)
