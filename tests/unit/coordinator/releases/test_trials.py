"""A change of running programs for which nobody has chosen stages is tried on one server, and goes back by itself."""

import json

import msgspec
import pytest

from tests.support import branches, people_world, two_teams
from tests.support.branches import BROKEN, SERVERS, document
from tiercast.api import base
from tiercast_core.document import model
from tiercast_core.host import role_types

pytestmark = pytest.mark.anyio
ALL_OLD, ALL_NEW = (" ".join([version] * 6) for version in ("v1", "v2"))


class World(people_world.World):
    @property
    def means(self):
        return msgspec.structs.replace(super().means, is_quick=False)


class RealTypes(World):
    @property
    def means(self):
        return msgspec.structs.replace(super().means, catalogues=role_types.load)


async def open_chain(first=None, world=World):
    chain = branches.Chain()
    chain.world = world()
    return await chain.open(first)


def running(chain, version):
    return [name for name in SERVERS if chain.agents[name].shop[0] == version]


async def reached_by(chain, version, seconds):
    """Let time pass, and return the servers that have run a version in that time."""
    seen = set()
    for _ in range(seconds // 2):
        await chain.run(2)
        seen.update(running(chain, version))
    return seen


def with_params(**params):
    return lambda plain: plain["templates"]["shop"]["params"].update(params)


async def test_one_server_tries_the_release_for_a_minute_and_the_others_only_become_ready():
    chain = await open_chain()
    await chain.change(document("v2"))
    assert len(await reached_by(chain, "v2", 60)) == 1
    assert await chain.dark_sites(30) == set()
    assert (chain.versions(), chain.record.state) == (ALL_NEW, "done")


async def test_a_failing_release_reaches_one_server_and_goes_back():
    chain = await open_chain()
    await chain.change(document(BROKEN))
    assert len(await reached_by(chain, BROKEN, 30)) == 1
    assert (chain.versions(), chain.record.state, chain.record.reverted_automatically) == (ALL_OLD, "aborted", True)


@pytest.mark.parametrize("params", [{"stateful": True}, {"restart": "never"}], ids=str)
async def test_the_release_of_a_program_that_may_convert_data_stops_instead(params):
    chain = await open_chain(document(change=with_params(**params)), RealTypes)
    await chain.change(document(BROKEN, change=with_params(**params)), 30)
    assert (len(running(chain, BROKEN)), chain.record.state) == (1, "stopped")


async def test_a_document_can_decline_the_revert_and_keep_the_stages():
    chain = await open_chain()
    plain = json.loads(model.canonical(document(BROKEN))) | {"rollout": {"auto_revert": False}}
    source = base.Source(files=(base.File("system.json", json.dumps(plain)),))
    assert (await chain.ask(base.Verb.APPLY, base.Apply(source=source)))[0] == ""
    await chain.run(30)
    assert (len(running(chain, BROKEN)), chain.record.state) == (1, "stopped")


async def test_without_stages_a_failing_release_still_goes_back():
    chain = await open_chain()
    await chain.change(document(BROKEN), stages=("none",))
    assert len(await reached_by(chain, BROKEN, 40)) > 1
    assert chain.versions() == ALL_OLD


@pytest.mark.parametrize("options", [{"urgent": True}, {"stages": ("none",)}, {"at_once": True}], ids=str)
@pytest.mark.parametrize("is_on_trial", [False, True])
async def test_options_skip_the_default_stages(options, is_on_trial):
    chain = await open_chain()
    if is_on_trial:
        await chain.change(document("v2"), 10)
    await chain.change(document("v2"), 20, **options)
    assert chain.versions() == ALL_NEW


async def test_chosen_stages_keep_their_meaning():
    chain = await open_chain()
    await chain.change(document(BROKEN, rollout={"stages": ["site:a", "rest"]}), 30)
    assert (chain.record.state, chain.record.policy.healthy_s) == ("stopped", 30)


async def test_a_change_that_alters_no_running_program_is_active_at_once():
    chain = await open_chain()

    def add_printer(plain):
        plain["roles"]["printer"] = {"type": "process", "params": {"command": ["/bin/printer"]}}
        plain["structure"]["a"]["a1"].append("printer")

    assert not (await chain.change(document(change=add_printer)))["staged"]


async def test_a_second_apply_replaces_the_trial_and_a_repeated_one_joins_it():
    chain = await open_chain()
    first = await chain.change(document("v2"), 20)
    assert (await chain.change(document("v2")))["version"] == first["version"]
    await chain.change(document("v3"))
    assert len(await reached_by(chain, "v2", 120)) <= 1
    assert running(chain, "v3") == list(SERVERS)


async def test_a_rollback_withdraws_the_trial_and_keeps_the_active_release():
    chain = await open_chain()
    await chain.change(document("v2"), 100)
    await chain.change(document("v3"), 20)
    assert (await chain.ask(base.Verb.ROLLBACK, base.Rollback()))[0] == ""
    await chain.run(20)
    assert (chain.versions(), chain.record.state) == (ALL_NEW, "aborted")


async def test_the_trial_of_another_account_is_replaced_only_by_a_file_that_contains_it_or_with_overwrite():
    chain = await open_chain()
    await chain.world.add(chain.mic, "bob", "administrator")
    await chain.change(document("v2"), 10, token=await chain.world.new_token(chain.mic, "bob"))
    other = with_params(environment={"TAX": "7"})
    assert (await chain.apply(document(change=other)))[0] == "conflict"
    assert (await chain.apply(document(change=other), overwrite=True, dry_run=True))[0] == ""
    assert (await chain.apply(document("v2", change=other)))[0] == ""


@pytest.mark.parametrize("offline", ["a", "ab", "abd"])
async def test_offline_sites_never_prevent_the_change_and_catch_up(offline):
    chain = await open_chain()
    for site in offline:
        await chain.set_line(site, is_up=False)
    await chain.change(document("v2"), 100)
    assert chain.record.state == "done"
    for site in offline:
        await chain.set_line(site, is_up=True)
    await chain.run(60)
    assert chain.versions() == ALL_NEW


async def test_a_pilot_that_goes_offline_before_it_gets_the_change_is_replaced():
    chain = await open_chain()
    await chain.change(document("v2"))
    pilot = next(one for one in chain.agents.values() if one.id in chain.record.steps[0].servers)
    await chain.set_line(pilot.site, is_up=False)
    await chain.run(140)
    assert (len(running(chain, "v2")), chain.record.state) == (4, "done")


async def test_the_change_never_moves_on_from_a_pilot_that_falls_silent():
    chain = await open_chain()
    await chain.change(document("v2"), 20)
    (pilot,) = running(chain, "v2")
    await chain.set_line(chain.agents[pilot].site, is_up=False)
    assert (await reached_by(chain, "v2", 40), chain.record.state) == ({pilot}, "aborted")


async def test_a_site_that_falls_silent_after_the_pilot_has_passed_does_not_hold_the_change_up():
    chain = await open_chain()
    await chain.change(document("v2"), 50)
    (pilot,) = running(chain, "v2")
    chain.start_s = (20.0, 20.0)
    while len(running(chain, "v2")) == 1:
        await chain.run(2)
    await chain.set_line(next(name[0] for name in running(chain, "v2") if name[0] != pilot[0]), is_up=False)
    await chain.run(80)
    assert chain.record.state == "done"


async def test_a_server_whose_program_is_failing_is_not_the_pilot():
    chain = await open_chain()
    for name in ("a1", "b2"):
        chain.agents[name].failing_roles = (f"shop{name}",)
    await chain.run(4)
    await chain.change(document("v2"), 20)
    assert running(chain, "v2") in (["d1"], ["d2"])


async def test_the_site_whose_window_opens_first_is_the_pilot_and_the_others_follow_in_the_same_night():
    window = {"window": "22:00-05:00"}
    chain = await open_chain(document(rollout=window))
    await chain.at_utc(9, 0)
    await chain.change(document("v2", rollout=window), 100)
    assert chain.versions() == ALL_OLD
    await chain.at_utc(13, 150)
    assert running(chain, "v2") == ["d1", "d2"]
    await chain.at_utc(21)
    assert chain.versions() == ALL_NEW


@pytest.mark.parametrize("application", ["", "shop"])
@pytest.mark.parametrize(
    ("version", "options", "seconds"), [("3", {}, 90), ("2", {"urgent": True}, 14), ("2", {"stages": ("none",)}, 14)]
)
async def test_the_trial_of_an_application_is_replaced_or_hurried_and_that_of_another_continues(
    application, version, options, seconds
):
    teams = await two_teams.Teams(World()).open(two_teams.source("1", "1"))
    await teams.change(two_teams.source("2", "1"))
    await teams.change(two_teams.source("2", "2"))
    await teams.change(two_teams.source(version, "2"), seconds, application=application, **options)
    assert teams.versions("shop") == f"{version} {version}"
    await teams.run(90)
    assert teams.versions("signs") == "2 2"
