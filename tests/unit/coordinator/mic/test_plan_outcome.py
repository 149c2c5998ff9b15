"""The plan says what will really happen to the programs, whatever the policy asks for."""

import pytest

from coordinator.apitypes import base
from tests.support import branches, two_teams
from tests.support.two_teams import NIGHT, settings, source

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


async def test_copies_that_share_a_node_cause_no_warning_without_keep():
    teams = await two_teams.Teams().open(source("1", "1"))
    planned = await plan_of(teams, source("1", "1", shops(count=2, node="one")))
    assert [one for one in planned["findings"] if one["rule"] == "S19"] == []


@pytest.mark.parametrize(("keep_per", "interrupted"), [("", []), ("site", []), ("system", ["shop"])])
async def test_the_replicas_of_a_site_may_stop_together_if_keep_counts_the_whole_system(
    keep_per, interrupted
):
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
