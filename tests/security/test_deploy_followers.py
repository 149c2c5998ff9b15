"""A server leaves its window to follow the other side of a call, or another user of a secret. A team cannot use that to
start the waiting change of another team or of the platform.
"""

import pytest

from nodeagent.servershell.restarts import calls
from tests.security.team_changes import CALLING, HURRIED, apply, steer, teams_with
from tests.support import two_teams
from tests.support.granted_teams import section, source, template
from tests.support.two_teams import BROKEN, CANARY, NIGHT, settings
from tiercast.api import base, secrets
from tiercast_core.document import expansion

pytestmark = pytest.mark.anyio
Verb = base.Verb
CALLS = settings(signs=CALLING)


def shop_on(port):
    return settings(shop={"templates": {"shop": {"params": {"ready": {"tcp": port}}}}})


def followers(teams, name):
    """Return the applications that the agent of a server would start outside their window."""
    server, positions = teams.servers[name], {}
    for program in two_teams.PROGRAMS:
        current, desired = (teams.documents[one.digest] for one in (server.runs[program], server.target.active))
        role = current.roles[f"{server.site}-{program}"]
        positions[program] = calls.Position((role,) if role.running else (), current, desired)
    return calls.following_applications(positions)


async def with_removed_call(*changes):
    """The offline south still runs the call that the signs have removed, and waits to start the shop's new port."""
    teams = await teams_with(shop_on(9000), CALLS)
    teams.servers["south-a"].is_online = False
    await teams.succeed(*apply(section("2", *changes), urgent=True))
    await teams.change(source("1", "2", shop_on(9001), *(settings(signs=one) for one in changes)), **NIGHT)
    await teams.open_windows("shop", seconds=60, servers=("north-a",))
    return teams


async def change_port_of_shop(teams, **options):
    own = section("2", shop_on(9001)["applications"]["shop"], name="shop")
    await teams.change(own, application="shop", **options)


async def check_south_waits(teams, version):
    teams.servers["south-a"].is_online = True
    await teams.run(20)
    assert followers(teams, "south-a") == set()
    assert teams.versions("signs") == f"{version} 1"
    await teams.open_windows("shop", "signs", seconds=20)
    assert teams.versions("signs") == f"{version} {version}"


@pytest.mark.parametrize("options", [{}, {"urgent": True}, {"at_once": True}], ids=str)
async def test_a_call_that_comes_back_waits_only_where_the_port_of_the_shop_waits(options):
    teams = await with_removed_call()
    response = await teams.succeed(*apply(section("3", CALLING), **options))
    await check_south_waits(teams, "3")
    assert any("south-a must still start" in warning for warning in response["warnings"])


async def test_a_rollback_that_brings_a_call_back_waits_for_the_port_of_the_shop():
    teams = await with_removed_call()
    await teams.succeed(Verb.ROLLBACK, base.Rollback(application="signs"))
    assert teams.versions("signs") == "1 1"
    teams.servers["south-a"].is_online = True
    await teams.run(20)
    assert followers(teams, "south-a") == set()


async def test_a_call_that_has_come_back_in_the_window_cannot_be_hurried_but_can_be_removed():
    teams = await with_removed_call()
    teams.servers["south-a"].is_online = True
    await teams.run(10)
    await teams.succeed(*apply(section("3", CALLING), **NIGHT))
    await teams.refuse(*steer("resume", now=True))
    await teams.refuse(*apply(section("3", CALLING), at_once=True))
    await teams.succeed(*apply(section("4", CALLING), urgent=True))
    assert (teams.versions("signs"), followers(teams, "south-a")) == ("4 2", set())
    await teams.succeed(*apply(section("5"), urgent=True))
    assert (teams.versions("signs"), followers(teams, "south-a")) == ("5 5", set())


async def test_a_call_cannot_come_back_in_another_window_or_in_stages():
    teams = await with_removed_call()
    for options in ({"window": "12:00-13:00"}, {"stages": ("site:north", "rest")}):
        assert "--window '22:00-05:00'" in await teams.refuse(*apply(section("3", CALLING), **options))


async def test_a_call_that_the_shop_has_never_run_with_does_not_wait():
    teams = await teams_with(shop_on(9000))
    await teams.change(source("2", "1", shop_on(9001)), **NIGHT)
    await teams.succeed(*apply(section("2", CALLING), urgent=True))
    assert (teams.versions("signs"), followers(teams, "south-a")) == ("2 2", set())


@pytest.mark.parametrize("is_automatic", [False, True])
async def test_undoing_the_removal_of_a_call_waits_for_the_port_of_the_shop(is_automatic):
    teams = await teams_with(shop_on(9000), CALLS)
    teams.servers["south-a"].is_online = False
    await teams.succeed(*apply(section("2"), auto_revert=True, stage_s=4.0), 60)
    await change_port_of_shop(teams, **NIGHT)
    await teams.open_windows("shop", seconds=60, servers=("north-a",))
    if is_automatic:
        running = teams.documents[teams.servers["north-a"].runs["signs"].digest]
        running.roles["north-signs"].params["command"].append(BROKEN)
        await teams.run(60)
    else:
        await teams.succeed(*steer("abort"))
    assert teams.versions("signs") == "1 1"
    teams.servers["south-a"].is_online = True
    await teams.run(20)
    assert followers(teams, "south-a") == followers(teams, "north-a") == set()


@pytest.mark.parametrize("canary", ["north", "south"])
async def test_a_call_that_was_staged_before_the_port_changed_does_not_hurry_it_when_it_becomes_active(
    canary,
):
    teams = await teams_with(shop_on(9000), CALLS)
    await teams.change(source("2", "1", shop_on(9000), CALLS), **NIGHT)
    await teams.open_windows("shop", seconds=20, servers=("north-a",))
    await teams.succeed(*apply(section("2")))
    staged = {"rollout": {**CANARY, "stages": [f"site:{canary}", "rest"], "stage_time": "120s"}}
    await teams.succeed(*apply(section("3", CALLING, staged)))
    await change_port_of_shop(teams, **NIGHT)
    await teams.open_windows("shop", seconds=20, servers=("north-a",))
    await teams.run(160)
    assert followers(teams, "south-a") == set()
    assert teams.versions("signs") == ("3 2" if canary == "north" else "2 3")
    assert (("signs", "stopped") in await teams.releases()) == (canary == "south")


async def test_the_team_of_the_callee_cannot_hurry_a_caller():
    def listening(port):
        return template(params={"ready": {"tcp": port}})

    client = settings(shop={"templates": {"shop": {"params": {"environment": {"SIGNS": "{port:signs}"}}}}})
    teams = await teams_with(settings(signs=listening(9000)), client)
    await teams.change(source("2", "1", settings(signs=listening(9000))), **NIGHT)
    await teams.succeed(*apply(section("2", listening(9001)), window="12:00-13:00"))
    await teams.change(source("3", "2", settings(signs=listening(9001)), client), **NIGHT)
    await teams.refuse(*steer("resume", now=True))
    for options in HURRIED:
        await teams.refuse(*apply(section("3", listening(9001)), **options))
    assert followers(teams, "south-a") == set()


async def test_a_team_that_has_already_switched_still_hurries_its_own_release():
    teams = await teams_with(shop_on(9000), CALLS)
    await teams.change(source("1", "1", shop_on(9001), CALLS), **NIGHT)
    await teams.open_windows("shop", "signs", seconds=60, servers=("north-a",))
    await teams.open_windows("signs", seconds=20)
    await teams.succeed(*apply(section("2", CALLING), **NIGHT))
    await teams.open_windows("signs", seconds=60, servers=("north-a",))
    teams.servers["south-a"].is_online = False
    await teams.succeed(*apply(section("3", CALLING), urgent=True))
    teams.servers["south-a"].is_online = True
    await teams.run(10)
    assert teams.versions("signs") == "3 3"


KEY = {"secrets": {"key": {"from": "signs/key", "generate": True}}}


def with_keys(*users):
    """The signs run on both servers of the north, and the `users` have the secret."""
    panel = {"type": "process", "params": {"command": ["panel"], "user": "signs"}}
    keys = {name: {"params": KEY} for name in users}
    return expansion.merge_params({"templates": CALLING["templates"] | {"panel": panel}}, {"templates": keys})


async def with_port_and_two_servers(monkeypatch, *users):
    """A joint change of the shop's port waits on north-a, whereas north-b has nothing to wait for."""
    monkeypatch.setattr(two_teams, "SERVERS", (*two_teams.SERVERS, "north-b"))
    north = {
        "servers": {"b": "10.7.1.2"},
        "roles": {"panel": {"like": "panel"}},
        "structure": {"b": ["panel"]},
    }
    shared = {"sites": {"north": north}}, settings(signs=with_keys(*users))
    teams = await teams_with(shop_on(9000), *shared)
    await teams.change(source("1", "1", shop_on(9001), *shared), **NIGHT)
    return teams


def rotate(**options):
    return Verb.SECRET_ROTATE, secrets.Rotate(patterns=("signs/key",), **options)


async def test_a_rotation_does_not_take_the_waiting_port_along(monkeypatch):
    teams = await with_port_and_two_servers(monkeypatch, "signs", "panel")
    for options in ({"urgent": True}, {"at_once": True}, {"window": "12:00-13:00"}):
        await teams.refuse(*rotate(**options))
    before = {name: server.runs["signs"] for name, server in teams.servers.items() if server.site == "north"}
    await teams.succeed(*rotate())
    assert {name: teams.servers[name].runs["signs"] for name in before} == before


async def test_another_server_cannot_begin_to_use_a_secret_whose_rotation_waits_with_the_port(monkeypatch):
    teams = await with_port_and_two_servers(monkeypatch, "signs")
    await teams.succeed(*rotate(**NIGHT))
    both = section("1", with_keys("signs", "panel"))
    assert "signs/key" in await teams.refuse(*apply(both, urgent=True))
    await teams.succeed(*apply(both, **NIGHT))
    await teams.refuse(*steer("resume", now=True))


async def test_a_waiting_server_cannot_get_back_a_secret_that_another_server_has_rotated(monkeypatch):
    teams = await with_port_and_two_servers(monkeypatch, "signs", "panel")
    await teams.succeed(*apply(section("1", with_keys("panel")), **NIGHT))
    await teams.succeed(*rotate(urgent=True))
    assert "signs/key" in await teams.refuse(*apply(section("1", with_keys("signs", "panel")), **NIGHT))


async def test_another_server_can_begin_to_use_a_secret_that_has_not_been_rotated(monkeypatch):
    teams = await with_port_and_two_servers(monkeypatch, "signs")
    before = teams.servers["north-a"].runs["signs"]
    await teams.succeed(*apply(section("1", with_keys("signs", "panel")), urgent=True))
    active = teams.servers["north-b"].target.active
    assert [teams.servers[name].runs["signs"] for name in ("north-a", "north-b")] == [before, active]


def shop_with_window(port, window="22:00-05:00"):
    return expansion.merge_params(shop_on(port), settings(shop={"window": window}))


async def with_returned_call():
    """The signs have removed their call while the shop waited. The call now waits to come back with the shop's new
    port.
    """
    teams = await teams_with(shop_with_window(9000), CALLS)
    await teams.change(source("2", "1", shop_with_window(9000), CALLS))
    await teams.succeed(*apply(section("2"), urgent=True))
    await teams.change(source("2", "2", shop_with_window(9001)))
    await teams.succeed(*apply(section("3", CALLING), **NIGHT))
    return teams


@pytest.mark.parametrize(
    ("version", "window", "options"),
    [("2", "03:00-04:00", {}), ("3", "22:00-05:00", {"window": "03:00-04:00"})],
    ids=["edit", "option"],
)
async def test_the_shop_cannot_leave_the_window_of_a_call_that_comes_back(version, window, options):
    teams = await with_returned_call()
    text = source(version, "3", shop_with_window(9001, window), CALLS)
    code, problem = await teams.apply(text, **options)
    assert code == "refused"
    assert "--window '22:00-05:00'" in problem["hint"]
    await teams.open_windows("shop", "signs", seconds=60)
    await teams.change(text, **options)


@pytest.mark.parametrize("options", [{}, {"urgent": True}, {"at_once": True}], ids=str)
async def test_a_call_that_comes_back_blocks_no_other_release_of_the_shop(options):
    teams = await with_returned_call()
    await teams.change(source("3", "3", shop_with_window(9001), CALLS), **options)
    assert teams.versions("shop") == ("3 3" if options else "1 1")


@pytest.mark.parametrize("has_lost_report", [True, False])
async def test_a_call_waits_for_a_server_that_may_have_started_it_without_reporting_that(has_lost_report):
    teams = await teams_with(shop_on(9000))
    south = teams.servers["south-a"]
    south.is_online = not has_lost_report
    await teams.succeed(*apply(section("2", CALLING), urgent=True))
    south.target = teams.ctx.state.content.target.content
    await teams.run(2)
    await teams.succeed(*apply(section("3"), urgent=True))
    await change_port_of_shop(teams, **NIGHT)
    await teams.open_windows("shop", seconds=60, servers=("north-a",))
    await teams.succeed(*apply(section("4", CALLING), urgent=True))
    south.is_online = True
    await teams.run(20)
    assert followers(teams, "south-a") == set()
    assert teams.versions("signs") == ("4 2" if has_lost_report else "4 4")


async def test_a_call_that_comes_back_in_a_renamed_role_waits_for_the_port_of_the_shop():
    def companion(name, **environment):
        params = {"command": ["panel"], "user": "signs", "environment": environment}
        return {"templates": {name: {"type": "process", "runs_with": "signs", "params": params}}}

    teams = await teams_with(shop_on(9000), settings(signs=companion("panel", SHOP="{port:shop}")))
    teams.servers["south-a"].is_online = False
    await teams.succeed(*apply(section("2", companion("panel")), urgent=True))
    await teams.succeed(*apply(section("2", companion("board")), urgent=True))
    await change_port_of_shop(teams, **NIGHT)
    await teams.open_windows("shop", seconds=60, servers=("north-a",))
    await teams.succeed(*apply(section("3", companion("board", SHOP="{port:shop}")), urgent=True))
    await check_south_waits(teams, "3")
