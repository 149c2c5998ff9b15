"""The plan says what will really happen to the programs, whatever the policy asks for."""

import pytest

from tests.support import branches, two_teams
from tests.support.two_teams import NIGHT, settings, source
from tiercast.api import base

pytestmark = pytest.mark.anyio
NOON_S, DAY_S = 43200, 86400
KEEP = {"rollout": {"keep": 1}}


def shops(**definition):
    return {"site_templates": {"branch": {"roles": {"shop": definition}}}}


async def plan_of(teams, text, **options):
    return await teams.answer(base.Verb.PLAN, base.Plan(source=two_teams.files(text), **options))


@pytest.mark.parametrize(
    ("definition", "options", "takes_turns", "interrupted", "text"),
    [
        ({"count": 3}, {}, True, [], "; in turn\n"),
        ({"count": 3, "node": "one"}, {}, True, ["shop"], "no replica of shop stays up at its site"),
        ({"count": 3, "node": "one"}, {"keep_per": "site"}, False, ["shop"], "; together, because"),
        ({}, {}, True, ["shop"], "no replica of shop stays up at its site"),
        ({}, {"keep_per": "site"}, False, ["shop"], "; together, because"),
    ],
    ids=["copies", "shared node", "shared node per site", "one for each site", "one for each site per site"],
)
async def test_the_plan_promises_turns_only_where_a_replica_stays_up(
    definition, options, takes_turns, interrupted, text
):
    teams = await two_teams.Teams().open(source("1", "1", KEEP, shops(**definition)))
    planned = await plan_of(teams, source("2", "1", KEEP, shops(**definition)), **options)
    (group,) = planned["forecast"]["restarts"]
    assert (group["takes_turns"], group["interrupted"], text in planned["text"]) == (
        takes_turns,
        interrupted,
        True,
    )
    warned = [one["path"][-1] for one in planned["findings"] if one["rule"] == "S19"]
    assert warned == ["node"] * ("node" in definition)


async def test_copies_that_share_a_node_cause_no_warning_with_keep_0():
    teams = await two_teams.Teams().open(source("1", "1"))
    planned = await plan_of(teams, source("1", "1", {"rollout": {"keep": 0}}, shops(count=2, node="one")))
    assert [one for one in planned["findings"] if one["rule"] == "S19"] == []


@pytest.mark.parametrize(("keep_per", "interrupted"), [("", []), ("site", []), ("system", ["shop"])])
async def test_the_replicas_of_a_site_may_stop_together_if_keep_counts_the_whole_system(keep_per, interrupted):
    chain = await branches.Chain().open()
    response = await chain.change(branches.document("v2"), 0, keep=1, keep_per=keep_per, dry_run=True)
    assert [group["interrupted"] for group in response["forecast"]["restarts"]] == [interrupted]


async def test_pinning_a_branch_to_the_version_that_it_runs_plans_no_restart():
    nightly, pin = {"rollout": NIGHT}, settings(shop={"sites": {"south": {"variables": {"shop": "1"}}}})
    teams = await two_teams.Teams().open(source("1", "1", nightly))
    teams.world.clock.now += (NOON_S - teams.world.clock.wall()) % DAY_S
    await teams.change(source("2", "1", nightly), 40)
    text = source("2", "1", nightly, pin)
    for page in (
        (await plan_of(teams, text))["text"],
        (await teams.change(text, 0, dry_run=True))["plan_text"],
    ):
        assert "leave   south-shop" in page
        assert " 0 to restart" in page
        assert "restart south-shop" not in page
    await teams.open_windows("shop")
    assert "restart south-shop" in (await plan_of(teams, text))["text"]


async def test_the_forecast_of_a_moved_server_names_the_site_at_which_its_programs_start():
    def move(plain):
        plain["structure"]["b"]["a2"] = plain["structure"]["a"].pop("a2")

    chain = await branches.Chain().open()
    response = await chain.change(branches.document(change=move), 0, steps=-1, dry_run=True)
    assert [(one["step"], one["sites"]) for one in response["forecast"]["restarts"]] == [
        (1, ["a"]),
        (2, ["b"]),
    ]


def timings(response):
    groups = response["forecast"]["restarts"]
    return {
        (one["application"], site, one["window"], one["at"], one["stage"], one["keep"])
        for one in groups
        for site in one["sites"]
    }


EARLY = {"window": "05:00-07:00"}


@pytest.mark.parametrize(
    ("before", "after", "windows"),
    [
        (settings(signs=NIGHT), settings(signs=EARLY), {"05:00-07:00"}),
        (settings(signs=NIGHT), {}, {""}),
        ({"rollout": NIGHT}, {"rollout": NIGHT} | settings(signs=EARLY), {"05:00-07:00"}),
        ({"rollout": NIGHT}, {"rollout": EARLY}, {"05:00-07:00"}),
        ({}, {"rollout": NIGHT}, {"22:00-05:00"}),
        ({}, {"sites": {"north": NIGHT}}, {"22:00-05:00", ""}),
        (
            settings(signs=NIGHT),
            settings(signs=NIGHT) | {"sites": {"north": {"timezone": "Asia/Tokyo"}}},
            {"22:00-05:00"},
        ),
        ({}, {"rollout": two_teams.CANARY}, {""}),
    ],
    ids=["own", "own removed", "own added", "shared", "shared added", "site", "time zone", "stages"],
)
async def test_the_plan_of_a_release_follows_the_settings_that_its_file_edits(before, after, windows):
    teams = await two_teams.Teams().open(source("1", "1", before))
    teams.world.clock.now += (NOON_S - teams.world.clock.wall()) % DAY_S
    planned = timings(await plan_of(teams, source("2", "2", after)))
    assert planned == timings(await teams.change(source("2", "2", after), 0))
    assert {one[2] for one in planned if one[0] == "signs"} == windows


async def test_a_release_with_its_own_window_stays_apart_from_an_edit_of_the_shared_window():
    own = settings(signs=EARLY)
    teams = await two_teams.Teams().open(source("1", "1", own))
    planned = await plan_of(teams, source("2", "2", own, {"rollout": NIGHT}))
    assert [one["applications"] for one in planned["parts"]] == [["shop"], ["signs"]]


def copies(count, port="800{index}"):
    """Return a change that gives each branch copies of a program of the shop's team."""
    template = {"type": "process", "params": {"command": ["work"], "ready": {"tcp": port}}}
    branch = {
        "roles": {"worker": {"like": "worker", "count": count}},
        "structure": {"a": ["shop", "signs", "worker"]},
    }
    return settings(shop={"templates": {"worker": template}}) | {"site_templates": {"branch": branch}}


def with_ports(*ports):
    roles = {
        f"worker-{index}": {"like": "worker", "params": {"ready": {"tcp": port}}} for index, port in enumerate(ports, 1)
    }
    branch = {"roles": roles, "structure": {"a": ["shop", "signs", *roles]}}
    return copies(0, 8000) | {"site_templates": {"branch": branch}}


@pytest.mark.parametrize(
    ("ports", "takes_turns"),
    [((8002, 8001), False), ((8002, 8003), False), ((8003, 8004), True)],
    ids=["swapped", "shifted", "unused"],
)
async def test_the_plan_promises_no_turns_if_a_copy_takes_over_the_port_of_another(ports, takes_turns):
    teams = await two_teams.Teams().open(source("1", "1", KEEP, with_ports(8001, 8002)))
    planned = await plan_of(teams, source("1", "1", KEEP, with_ports(*ports)), keep_per="site")
    (group,) = planned["forecast"]["restarts"]
    assert (group["takes_turns"], group["interrupted"]) == (takes_turns, [] if takes_turns else ["worker"])


@pytest.mark.parametrize("after", [{"count": 3, "node": "one"}, {"count": 1}], ids=["new node", "one copy"])
async def test_the_plan_promises_no_turns_if_the_change_leaves_only_one_worker_process(after):
    teams = await two_teams.Teams().open(source("1", "1", KEEP, shops(count=3)))
    planned = await plan_of(teams, source("2", "1", KEEP, shops(**after)), keep_per="site")
    (group,) = planned["forecast"]["restarts"]
    assert (group["takes_turns"], group["interrupted"]) == (False, ["shop"])


@pytest.mark.parametrize(("old", "new"), [(3, 0), (0, 3)])
async def test_a_count_of_zero_is_shown_as_a_count_and_not_as_a_change_of_templates(old, new):
    teams = await two_teams.Teams().open(source("1", "1", copies(old)))
    text = source("1", "1", copies(new))
    planned = await plan_of(teams, text)
    for page in (planned["text"], (await teams.change(text, 0, dry_run=True, allow_removals=99))["plan_text"]):
        assert f": count {old} -> {new}" in page
        assert "template" not in page
    assert [one["kind"] for one in planned["plan"]["difference"]["groups"]] == ["role"]


async def test_a_template_that_is_deleted_with_its_copies_is_shown_as_removed():
    teams = await two_teams.Teams().open(source("1", "1", copies(3)))
    page = (await plan_of(teams, source("1", "1")))["text"]
    assert "applications.shop.templates" in page
    assert "count" not in page


async def test_the_plan_does_not_show_the_schema_that_the_compiler_has_chosen():
    teams = await two_teams.Teams().open(source(is_declared=False))
    page = (await plan_of(teams, source()))["text"]
    assert "applications.shop" in page
    assert "schema" not in page


async def test_the_plan_promises_no_turns_to_a_site_that_it_closes():
    def close(plain):
        del plain["sites"]["a"]
        for server, roles in plain["structure"].pop("a").items():
            del plain["servers"][server]
            for role in roles:
                del plain["roles"][role]

    chain = await branches.Chain().open()
    response = await chain.change(branches.document(change=close), 0, keep=1, dry_run=True, allow_removals=9)
    assert [group["takes_turns"] for group in response["forecast"]["restarts"]] == [False]
