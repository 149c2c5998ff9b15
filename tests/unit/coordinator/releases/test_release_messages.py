"""Plans, lists and the history stay true while releases wait, pass each other or are replaced."""

import msgspec
import pytest

from coordinator.releases.rollout.rules import recovered_limits
from coordinator.request import health
from coordinator.status import last_seen
from tests.support import two_teams
from tests.support.two_teams import CANARY, NIGHT, settings, source
from tiercast.api import base, forecast, forecast_text, views
from tiercast_cli.console.output import releases, rollouts
from tiercast_core import names

pytestmark = pytest.mark.anyio
Verb = base.Verb
AT_NIGHT = settings(shop=NIGHT, signs=NIGHT)
STAGED = settings(shop={"rollout": CANARY}, signs={"rollout": CANARY})
PIN = settings(shop={"sites": {"north": {"variables": {"shop": "pinned"}}}})


async def teams_with(*changes):
    teams = await two_teams.Teams().open(source("1", "1", *changes))
    teams.world.clock.now += (12 * 3600 - teams.world.clock.wall()) % 86400
    await teams.run(2)
    return teams


def restarts_at(response, site):
    groups = (one for one in response["forecast"]["restarts"] if site in one["sites"])
    return [(one["cause"], one["when"], one["waiting_revisions"]) for one in groups]


async def fix_without_south(teams, *changes):
    teams.servers["south-a"].is_online = False
    await teams.run(60)
    return (await teams.change(source("2", "1", *changes), 30, urgent=True))["version"][1]


# --- plans ------------------------------------------------------------------------------------------------------------


async def test_a_release_with_a_window_does_not_take_along_the_fix_that_an_offline_site_owes():
    teams = await teams_with(AT_NIGHT)
    fix = await fix_without_south(teams, AT_NIGHT)
    release = await teams.change(source("3", "1", AT_NIGHT))
    assert restarts_at(release, "south") == [("waiting", "now", [fix]), ("change", "window", [])]
    lines = forecast_text.restart_lines(msgspec.convert(release["forecast"], forecast.Forecast))
    assert "next restart on reconnecting: south (offline)" in lines
    assert restarts_at(await teams.change(source("4", "1", AT_NIGHT)), "south") == [
        ("waiting", "now", [fix]),
        ("change", "window", [release["version"][1]]),
    ]


async def test_neither_a_staged_release_nor_a_pin_postpones_the_fix_that_an_offline_site_owes():
    teams = await teams_with(AT_NIGHT, STAGED)
    fix = await fix_without_south(teams, AT_NIGHT, STAGED)
    release = await teams.change(source("3", "1", AT_NIGHT, STAGED))
    assert restarts_at(release, "south") == [("waiting", "now", [fix]), ("change", "stage", [])]
    pin = await teams.change(source("3", "1", AT_NIGHT, STAGED, PIN), application="shop")
    first, later = restarts_at(pin, "south")
    assert (first, later[0], later[2]) == (("waiting", "now", [fix]), "waiting", [release["version"][1]])


async def test_a_release_does_not_take_along_the_staged_release_that_it_replaces():
    teams = await teams_with(AT_NIGHT, STAGED)
    await teams.change(source("1", "2", AT_NIGHT, STAGED))
    response = await teams.change(source("1", "3", AT_NIGHT, STAGED), replace=True)
    assert restarts_at(response, "north") == [("change", "stage", [])]


async def test_a_move_does_not_call_a_server_that_has_joined_not_installed():
    teams = await teams_with()
    await teams.world.enroll(teams.mic, "south-b")
    moved = {"sites": {"south": {"servers": {"b": "10.7.2.2"}, "structure": {"a": ["shop"], "b": ["signs"]}}}}
    response = await teams.change(source("1", "1", moved), 0, at_once=True, dry_run=True)
    (note,) = (one["message"] for one in response["forecast"]["notes"] if one["kind"] == "last_replica")
    assert note.endswith("south-signs on south-b (not started yet)")


# --- results and lists ------------------------------------------------------------------------------------------------


async def test_the_closing_line_counts_the_servers_of_a_staged_rollout():
    teams = await teams_with(STAGED)
    await teams.change(source("2", "1", STAGED))
    pin = settings(shop={"sites": {"south": {"variables": {"shop": "pinned"}}}})
    applied = await teams.change(source("2", "1", STAGED, pin), application="shop")
    view = await teams.answer(Verb.ROLLOUT, {"rollout": applied["rollout"]})
    line = rollouts.closing_line(msgspec.convert(view, base.RolloutView))
    assert "3 sites, 3 servers" in line
    assert "(2/2 servers ready, 1 more in a staged rollout)" in line


async def test_the_history_tells_a_replaced_release_from_an_aborted_one():
    teams = await teams_with(STAGED)
    await teams.change(source("1", "2", STAGED))
    await teams.change(source("1", "3", STAGED), replace=True)
    assert (await teams.steer("abort", application="signs"))[0] == ""
    listed = msgspec.convert(await teams.answer(Verb.HISTORY, base.History()), base.HistoryView).revisions
    assert [(one.outcome, releases.format_outcome(one)) for one in listed[:2]] == [
        ("aborted", "aborted"),
        ("aborted", "replaced"),
    ]


async def test_a_removed_role_is_listed_until_its_window_stops_it():
    teams = await teams_with(AT_NIGHT)
    without = {"site_templates": {"branch": {"roles": {"signs": None}, "structure": {"a": ["shop"]}}}}
    await teams.change(source("1", "1", AT_NIGHT, without, {"applications": {"signs": None}}))

    async def removed(**selector):
        view = await teams.answer(Verb.ROLES, views.Roles(**selector))
        return [(one["role"], one["health"], one["progress"]) for one in view["removed"]]

    both = [(f"{site}-signs", "healthy", "scheduled") for site in ("north", "south")]
    assert (await removed(), await removed(application="signs")) == (both, both)
    assert (await removed(application="shop"), await removed(site="south")) == ([], both[1:])
    await teams.open_windows("signs", servers=("north-a",))
    assert await removed() == both[1:]


@pytest.mark.parametrize("is_removed", [False, True])
async def test_the_search_for_removed_roles_decodes_a_running_revision_once(monkeypatch, is_removed):
    teams = await teams_with(AT_NIGHT)
    without = {"site_templates": {"branch": {"roles": {"signs": None}, "structure": {"a": ["shop"]}}}}
    removal = (without, {"applications": {"signs": None}}) if is_removed else ()
    await teams.change(source("2", "1", AT_NIGHT, *removal))
    monkeypatch.setattr(health, "REVISIONS", 0)  # as if the waiting servers ran more revisions than are kept
    first = await teams.answer(Verb.ROLES, views.Roles())
    decoded, decode = [], teams.ctx.decode_document
    monkeypatch.setattr(teams.ctx, "decode_document", lambda body: decoded.append(body) or decode(body))
    second = await teams.answer(Verb.ROLES, views.Roles())
    assert (second["removed"], bool(first["removed"]), decoded) == (first["removed"], is_removed, [])


# --- events -----------------------------------------------------------------------------------------------------------


async def activations(teams, application):
    await last_seen.Watcher(teams.ctx).commit()
    view = await teams.answer(Verb.PAST_EVENTS, views.PastEvents(application=application))
    return [one["version"][1] for one in view["events"] if one["kind"] == "revision"]


async def test_a_release_that_passes_a_staged_release_is_no_event_of_the_staged_application():
    teams = await teams_with(settings(signs={"rollout": CANARY, **NIGHT}))
    before = await activations(teams, "signs")
    await teams.change(source("1", "2", settings(signs={"rollout": CANARY, **NIGHT})))
    for version in "23":
        shop = await teams.change(source(version), application="shop")
        assert (await activations(teams, "shop"))[-1] == shop["version"][1]
    assert await activations(teams, "signs") == before


@pytest.mark.parametrize("is_in_backup", [True, False])
async def test_a_recovered_revision_is_an_event_of_the_applications_that_it_has_changed(is_in_backup):
    teams = await teams_with()
    before = await activations(teams, "signs")
    revision = (await teams.change(source("2", "1")))["version"][1]
    state, replace = teams.ctx.state, msgspec.structs.replace
    entry = state.rollouts[state.rollout]
    entries = {entry.id: replace(entry, author=recovered_limits.AUTHOR, applications=())}
    if is_in_backup:  # of the generation before
        earlier = {key: one for key, one in state.rollouts.items() if key != entry.id} | {"backup": entry}
        entries |= {
            key: replace(one, id=key, version=names.Version(0, one.version.revision)) for key, one in earlier.items()
        }
    teams.ctx.state = replace(state, rollouts={**state.rollouts, **entries})
    assert (await activations(teams, "shop"))[-1] == revision
    assert await activations(teams, "signs") == before


@pytest.mark.parametrize(
    ("pinned", "also_changed", "is_taken_along"),
    [("0", {}, False), ("2", {}, True), ("0", {"variables": {"region": "us"}}, True)],
    ids=["overridden", "pinned_to_the_release", "partly_overridden"],
)
async def test_a_pin_takes_along_only_a_staged_release_that_its_site_still_gets(pinned, also_changed, is_taken_along):
    teams, release = await teams_with(AT_NIGHT, STAGED), settings(shop=also_changed)
    await teams.change(source("2", "1", AT_NIGHT, STAGED, release))
    pin = settings(shop={"sites": {"north": {"variables": {"shop": pinned}}}})
    response = await teams.change(source("2", "1", AT_NIGHT, STAGED, release, pin), dry_run=True)
    (line,) = (one for one in response["plan_text"].splitlines() if one.startswith("    restart north-shop"))
    assert ("waiting revision" in line or "already scheduled" in line) == is_taken_along, line
