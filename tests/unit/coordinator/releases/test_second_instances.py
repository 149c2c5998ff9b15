"""The second instance of a role with `standby_on` follows the windows, stages, freezes and `keep` of a change."""

import msgspec
import pytest

from coordinator.restarts import pending
from tests.support import builders, secret_world, two_teams
from tiercast.api import base, holds
from tiercast_core.document import expansion
from tiercast_core.document.changes import change_summary, diff
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio

COMMANDS = {name: [name] for name in ("standby", "synced", "promote")}


def document(command="1", standby_on="n2", address="10.2.0.11"):
    plain = builders.written(builders.document())
    addresses = {"n1": address, "n2": "10.2.0.12", "n3": "10.2.0.13"}
    plain["servers"] |= {name: {"interfaces": {"lan": one}} for name, one in addresses.items()}
    params = {"command": [command], **COMMANDS} | ({"standby_on": standby_on} if standby_on else {})
    plain["roles"]["db"] = {"type": "process", "params": params}
    plain["structure"]["north"] = {"n1": ["db"], "n2": [], "n3": []}
    return builders.document(**plain)


@pytest.mark.parametrize(
    ("old", "new", "servers"),
    [
        ({}, {"command": "2"}, "n1 n2"),
        ({}, {"standby_on": "n3"}, "n1 n2 n3"),
        ({}, {"standby_on": None}, "n1 n2"),
        ({"standby_on": None}, {}, "n1 n2"),
        ({}, {"address": "10.2.0.19"}, "n1"),
    ],
)
def test_a_change_affects_the_servers_of_the_instances_that_it_alters(old, new, servers):
    difference = diff.difference(document(**old), document(**new), {})
    assert difference.affected_servers == set(servers.split())
    summary = change_summary.summary(difference)
    assert [name for name in ("n1", "n2", "n3") if summary.for_server(name)] == servers.split()


def test_the_json_of_a_role_without_standby_on_has_no_second_instance():
    (change,) = diff.difference(document("1", None), document("2", None), {}).roles
    assert list(msgspec.to_builtins(change))[-1] == "template"


@pytest.mark.parametrize("server", ["n1", "n2"])
def test_a_relay_makes_an_instance_wait_while_the_other_one_is_down(server):
    request = restart_permits.Request(revision=2, digest="", keep=1, restarts=(("db", "role db"),))
    (other,) = restart_permits.other_replicas(expansion.expand(document()), server, request)
    down = restart_permits.with_reported_state(other, {"db": False})
    assert request.verdict(server, [down], (), "") == f"db on {other.server}"


def source(version, standby_on="north-b", port=9000, **params):
    """Return a document in which only the shop of the site north runs `version`. The signs call the shop."""
    own = {**COMMANDS, "standby_on": standby_on, "command": ["shop", version], "ready": {"tcp": port}}
    signs = {"params": {"environment": {"SHOP": "{port:shop}"}}}
    north = {
        "servers": {"b": "10.7.1.2"},
        "roles": {"shop": {"params": own | params}, "signs": signs},
        "structure": {"b": []},
    }
    return two_teams.source("1", "1", {"sites": {"north": north}})


@pytest.fixture
def teams(monkeypatch):
    monkeypatch.setattr(two_teams, "SERVERS", (*two_teams.SERVERS, "north-b"))
    return two_teams.Teams(secret_world.World())


def owed_conditions(teams):
    targets = teams.ctx.convergence.targets
    return {targets[server].name: one.conditions for server, one in pending.restarts_by_server(teams.ctx).items()}


async def test_both_instances_wait_for_the_window(teams):
    await teams.open(source("1"))
    planned = await teams.answer(
        base.Verb.APPLY, base.Apply(source=two_teams.files(source("2")), dry_run=True, window="15:00-16:00")
    )
    assert {one["when"] for one in planned["forecast"]["restarts"]} == {"window"}
    await teams.change(source("2"), **two_teams.NIGHT)
    assert [teams.servers[name].reported.code for name in ("north-a", "north-b")] == [messages.WINDOW_CLOSED] * 2
    await teams.open_windows("shop", servers=("north-a", "north-b"))
    assert teams.versions("shop") == "2 1 2"
    assert not await teams.releases()


async def test_the_second_instance_can_test_a_change_in_a_stage(teams):
    await teams.open(source("1"))
    await teams.change(source("2"), stages=["server:north-b", "rest"])
    assert teams.versions("shop") == "1 1 2"
    await teams.run(120)
    assert teams.versions("shop") == "2 1 2"


async def test_the_second_instance_gets_a_new_port_in_the_stage_of_its_caller(teams):
    await teams.open(source("1"))
    await teams.change(source("1", port=9001), stages=["server:north-b", "rest"])
    first, second = (teams.servers[name].runs for name in ("north-a", "north-b"))
    assert first["signs"] == first["shop"] == second["shop"]
    assert teams.documents[first["shop"].digest].roles["north-shop"].params["ready"] == {"tcp": 9001}


async def test_a_gradual_rollout_counts_the_second_instance_as_a_stopped_replica(teams):
    await teams.open(source("1"))
    await teams.change(source("2"), stages=["server:north-b", "rest"], keep=1)
    record = teams.ctx.state.application_rollouts["shop"].in_progress
    assert record.restarts == {teams.servers[name].id: ("shop",) for name in ("north-a", "north-b")}


async def test_a_freeze_of_the_site_of_the_second_instance_rejects_the_change(teams):
    await teams.open(source("1", "south-a"))
    await teams.answer(base.Verb.FREEZE, holds.Freeze(seconds=1e5, site="south", message="stocktaking"))
    code, response = await teams.apply(source("2", "south-a"), at_once=True)
    assert code
    assert "site south is frozen" in str(response)


@pytest.mark.parametrize("key", ["restart_when", "data_directory"])
async def test_the_second_instance_has_the_conditions_that_the_role_requires(teams, key):
    values = {"restart_when": [{"exec": ["idle"]}] * 2, "data_directory": ["/srv/one", "/srv/two"]}[key]
    await teams.open(source("1", **{key: values[0]}))
    await teams.change(source("2", **{key: values[1]}), seconds=0)
    owed = owed_conditions(teams)
    assert owed["north-b"] == owed["north-a"]
