"""A reference keeps its role when one change renames that role and another change adds or restores the reference."""

import json

import msgspec
import pytest
import yaml

from coordinator.mic.old_data import migrations as old_migrations
from coordinator.request import context
from coordinator.state import keys, rollout_store
from coordinator.store import commands
from tests.support import granted_teams, two_teams
from tests.support.two_teams import NIGHT, settings
from tests.unit.coordinator.releases.referring_chain import NEW_ADDRESS, STAGED, command_of, source
from tiercast.api import base, migration, stages
from tiercast_core.document import expansion

pytestmark = pytest.mark.anyio
NORTH = "10.7.1.1"


async def delete_source(teams, after=0):
    deletions = (commands.delete_prefix(keys.document(one)) for one in teams.ctx.state.records if one > after)
    await teams.world.store.commit(commands.Txn((), tuple(deletions)))


async def assert_ends_with(teams, database):
    await teams.open_windows(*two_teams.PROGRAMS, seconds=120)
    assert await teams.releases() == []
    assert database in teams.ctx.state.document.roles
    assert command_of(teams.ctx.state.document) == ["signs", "1", NORTH]


@pytest.mark.parametrize("options", [{}, STAGED], ids=["at once", "staged"])
async def test_the_prepared_revision_combines_a_new_reference_with_a_staged_rename(options):
    teams = await two_teams.Teams().open(source())
    await teams.change(source("store"), 2, **STAGED)
    await teams.change(source("db", "db"), 2, application="signs", **options)
    prepared = await teams.ctx.document(teams.ctx.state.prepared.record.revision)
    assert "north-store" in prepared.roles
    assert command_of(prepared) == ["signs", "1", NORTH]
    assert (await teams.steer("abort", application="shop"))[0] == ""
    await assert_ends_with(teams, "north-db")
    assert await teams.text() == source("db", "db")


async def test_a_staged_reference_follows_a_rename_without_source_files():
    teams = await two_teams.Teams().open(source())
    await teams.change(source("db", "db"), 2, **STAGED)
    await delete_source(teams)
    await teams.change(source("store"), 2)
    await assert_ends_with(teams, "north-store")


async def test_an_abort_restores_a_reference_to_a_role_that_another_section_has_renamed():
    def with_cache(name, reference):
        cache = {"type": "process", "runs_with": "shop", "params": {"command": ["cache"]}}
        return source("db", reference, "1", settings(shop={"templates": {name: cache}}, signs=NIGHT))

    teams = await two_teams.Teams().open(with_cache("cache", "north-shop--cache"))
    await teams.change(with_cache("cache", ""))
    await teams.change(with_cache("memory", ""))
    assert (await teams.steer("abort", application="signs"))[0] == ""
    await assert_ends_with(teams, "north-shop--memory")


async def test_a_section_that_is_compiled_with_an_outdated_source_follows_a_rename():
    teams = await two_teams.Teams().open(source())
    backed_up = teams.ctx.state.version.revision
    await teams.change(source("store"))
    await delete_source(teams, backed_up)
    section = {"applications": {"signs": yaml.safe_load(source("db", "db"))["applications"]["signs"]}}
    await teams.change(json.dumps(section), application="signs")
    await assert_ends_with(teams, "north-store")


@pytest.mark.parametrize(("application", "database"), [("signs", "north-store"), ("shop", "north-db")])
async def test_a_rollback_without_source_files_keeps_a_reference_to_a_renamed_role(application, database):
    teams = await two_teams.Teams().open(source("db", "db"))
    earlier = teams.ctx.state.version.revision
    await teams.change(source("store", "store", "2" if application == "signs" else "1"))
    await delete_source(teams)
    await teams.answer(base.Verb.ROLLBACK, base.Rollback(application=application, to=earlier))
    await assert_ends_with(teams, database)


async def test_a_reference_works_before_the_staged_rename_that_its_file_contains():
    teams = await two_teams.Teams().open(source())
    await teams.change(source("store"), 2, **STAGED)
    await delete_source(teams)
    await teams.change(source("store", "store"), 2)
    assert "north-db" in teams.ctx.state.document.roles
    assert command_of(teams.ctx.state.document) == ["signs", "1", NORTH]


@pytest.mark.parametrize("is_aborted", [False, True])
@pytest.mark.parametrize(
    ("start", "goal"),
    [(("db", ""), ("store", "")), (("db", "db"), ("db", ""))],
    ids=["the migration renames", "the change renames"],
)
async def test_a_change_during_a_migration_keeps_a_reference_to_a_renamed_role(start, goal, is_aborted):
    teams = await two_teams.Teams().open(source(*start))
    await teams.change(source(*goal, "1", NEW_ADDRESS), 0, steps=-1)
    await teams.change(source("store", "" if start[1] else "store", "1", NEW_ADDRESS), 0)
    if is_aborted:
        await teams.answer(base.Verb.MIGRATE, migration.Act(act="cancel"))
    await teams.run(60)
    assert teams.ctx.state.latest_rollout.in_progress is None
    assert expansion.unresolved_programs(teams.ctx.state.document) == []
    if is_aborted:
        assert command_of(teams.ctx.state.document) == ["signs", "1", NORTH]


@pytest.mark.parametrize(("reference", "is_stopped"), [("db", True), ("", False)])
async def test_a_new_reference_warns_that_it_stops_the_staged_rename_of_its_role(reference, is_stopped):
    teams = await two_teams.Teams().open(source())
    await teams.change(source("store"), 2, **STAGED)
    response = await teams.change(source("db", reference, "2"), 2, application="signs")
    await teams.open_windows(*two_teams.PROGRAMS, seconds=120)
    assert await teams.releases() == [("shop", "stopped")] * is_stopped
    assert [warning.partition(":")[0] for warning in response["warnings"]].count("rename") == is_stopped
    await teams.change(source("store", "store"), replace=True)
    await assert_ends_with(teams, "north-store")


async def test_a_migration_follows_a_rename_when_it_adopts_the_change_of_an_older_coordinator():
    teams = await two_teams.Teams().open(source())
    await teams.change(source("store", "", "1", NEW_ADDRESS), 0, steps=-1)
    ctx, documents = teams.ctx, teams.ctx.state.latest_rollout.documents
    await teams.change(source("store", "store", "1", NEW_ADDRESS), 0)
    # Release 0.1.0 neither stores a trace nor updates the documents of the migration.
    merged = ctx.state.latest_rollout
    unmerged = merged.with_record(documents.update_record(merged.in_progress), documents)
    writes = (
        *rollout_store.writes(merged, unmerged),
        commands.delete(keys.trace(ctx.state.version.revision)),
    )
    async with ctx.write_lock:
        await ctx.commit(context.Change(writes, msgspec.structs.replace(ctx.state, latest_rollout=unmerged)))
    await old_migrations.adopt_older_changes(ctx)
    adopted = ctx.state.latest_rollout.documents
    assert command_of(adopted.base) == command_of(adopted.goal) == ["signs", "1", NORTH]


def granted_source(database, reference):
    user = settings(shop={"templates": {"database": {"params": {"user": "shop"}}}}, signs=NIGHT)
    return source(database, reference, "1", granted_teams.GRANTS, user)


@pytest.mark.parametrize("options", [{}, {"urgent": True}, STAGED], ids=str)
async def test_a_team_cannot_add_a_reference_that_stops_a_staged_rename(options):
    teams = await granted_teams.Teams().open(granted_source("db", ""))
    await teams.change(granted_source("store", ""), 2, **STAGED)
    change = {"source": two_teams.files(granted_source("db", "db")), "application": "signs", **options}
    assert "adds a reference to north-db" in await teams.refuse(base.Verb.APPLY, base.Apply(**change))
    assert (await teams.send(base.Verb.PLAN, base.Plan(**change)))[0] == "not_allowed"
    await teams.open_windows(*two_teams.PROGRAMS, seconds=120)
    change["source"] = two_teams.files(granted_source("store", "store"))
    await teams.succeed(base.Verb.APPLY, base.Apply(**change))
    await teams.open_windows(*two_teams.PROGRAMS, seconds=120)
    await assert_ends_with(teams, "north-store")


@pytest.mark.parametrize(
    ("verb", "undo"),
    [
        (base.Verb.ROLLBACK, base.Rollback(application="signs")),
        (base.Verb.STEER, stages.Steer(action="abort", application="signs", any_kind=True)),
    ],
    ids=["rollback", "abort"],
)
async def test_the_undo_of_a_team_warns_that_it_restores_a_reference_that_stops_a_rename(verb, undo):
    teams = await granted_teams.Teams().open(granted_source("db", "db"))
    await teams.change(granted_source("db", ""), application="signs")
    await teams.change(granted_source("store", ""), 2, **STAGED)
    assert "adds a reference to north-db" in json.dumps(await teams.succeed(verb, undo))
    assert command_of(teams.ctx.state.document) == ["signs", "1", NORTH]
