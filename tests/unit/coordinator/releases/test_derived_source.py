"""A merged document keeps source files that compile to it, even if the edits of those files conflict."""

import pytest
import yaml

from coordinator.releases.revisions import document_source
from tests.support import two_teams
from tests.support.two_teams import NIGHT, settings
from tests.unit.coordinator.releases.referring_chain import NEW_ADDRESS, STAGED, command_of, source
from tiercast.api import base, migration
from tiercast_core.document import equivalence

pytestmark = pytest.mark.anyio


def taxed(version, tax, *changes, command=("shop", "{var:shop}", "{var:tax}", "{var:region}")):
    section = {"variables": {"tax": tax}, "templates": {"shop": {"params": {"command": list(command)}}}}
    return two_teams.source(version, "1", settings(shop=section | NIGHT), *changes)


def with_cache(name, reference):
    cache = {"type": "process", "runs_with": "shop", "params": {"command": ["cache"]}}
    return source("db", reference, "1", settings(shop={"templates": {name: cache}}, signs=NIGHT))


async def checked_source(teams, revision=0):
    """Return the text of a revision's source, which must compile to the revision's document."""
    stored = await document_source.load_stored_revision(teams.ctx, revision or teams.ctx.state.version.revision)
    [file] = stored.texts
    compiled = await document_source.prepare_document(teams.ctx, two_teams.files(file.text))
    assert equivalence.same_system(compiled.document, stored.document)
    assert file.text.startswith("# Two teams share this file.")
    return file.text


async def abort(teams, **options):
    """Abort a release, and return the notes about source files."""
    code, view = await teams.steer("abort", **options)
    assert code == "", view
    return [note["message"] for note in view["forecast"]["notes"] if note["kind"] == "source"]


async def abort_after_fix(first, release, fix):
    teams = await two_teams.Teams().open(first)
    revision = (await teams.change(release, window=NIGHT["window"]))["version"][1]
    await teams.change(fix, 0, urgent=True)
    return teams, await abort(teams, revision=revision)


def environment(value):
    return settings(shop={"templates": {"shop": {"params": {"environment": {"MODE": value}}}}})


async def test_an_abort_keeps_the_source_if_a_fix_has_edited_the_same_variable():
    texts = (taxed(version, "7", environment(mode)) for version, mode in ("1a", "2b", "3b"))
    teams, notes = await abort_after_fix(*texts)
    assert (await checked_source(teams), notes) == (taxed("3", "7", environment("a")), [])


@pytest.mark.parametrize("is_pinned", [False, True])
async def test_a_value_that_no_merge_of_the_files_produces_is_written_into_the_section(is_pinned):
    pin = settings(shop={"sites": {"south": {"variables": {"tax": "0"}}}}) if is_pinned else {}
    steps = ("17a", "28b", "38b")
    texts = [taxed(version, tax, environment(mode), pin) for version, tax, mode in steps]
    teams, notes = await abort_after_fix(*texts)
    assert command_of(teams.ctx.state.document, "north-shop") == ["shop", "3", "8", "eu"]
    assert ["fixed values" in note for note in notes] == [True]
    derived = yaml.safe_load(await checked_source(teams))
    assert derived["applications"]["shop"]["templates"]["shop"]["params"]["command"][1] == "{var:shop}"
    await teams.open_windows("shop")
    await teams.change(taxed("4", "9"), application="shop")
    await teams.open_windows("shop")
    assert teams.versions("shop", 2) == "9 9"
    assert yaml.safe_load(await checked_source(teams)) == yaml.safe_load(taxed("4", "9"))


async def test_an_abort_does_not_restore_a_grant_that_a_fix_has_narrowed():
    def granted(version, mode, users):
        return taxed(version, "7", environment(mode), {"grants": {"tills": {"users": users}}})

    teams, _ = await abort_after_fix(
        granted("1", "a", ["till", "a"]), granted("2", "b", ["till", "b"]), granted("3", "b", ["till"])
    )
    assert yaml.safe_load(await checked_source(teams))["grants"] == {"tills": {"users": ["till"]}}


async def test_an_abort_writes_the_new_name_of_a_role_into_the_restored_section():
    night = settings(signs=NIGHT)
    teams, notes = await abort_after_fix(
        source("db", "db", "1", night), source("db", "", "1", night), source("store", "", "1", night)
    )
    assert yaml.safe_load(await checked_source(teams)) == yaml.safe_load(source("store", "store", "1", night))
    assert notes == []


async def test_an_abort_writes_the_new_name_of_a_companion_into_the_restored_section():
    teams = await two_teams.Teams().open(with_cache("cache", "north-shop--cache"))
    await teams.change(with_cache("cache", ""))
    await teams.change(with_cache("memory", ""))
    await abort(teams, application="signs")
    assert await checked_source(teams) == with_cache("memory", "north-shop--memory")


async def test_a_staged_reference_and_its_source_follow_the_rename_that_is_activated_first():
    teams = await two_teams.Teams().open(source())
    await teams.change(source("store"), 2, **STAGED)
    await teams.change(source("db", "db"), 2, application="signs", **STAGED)
    assert "{address:store}" in await checked_source(teams, teams.ctx.state.prepared.record.revision)


async def test_an_urgent_edit_that_conflicts_with_the_staged_files_leaves_both_revisions_a_source():
    teams = await two_teams.Teams().open(taxed("1", "7"))
    await teams.change(taxed("2", "7"), 2, **STAGED)
    inlined = yaml.safe_load(taxed("2", "7", environment("a"), command=("shop", "2", "7", "{var:region}")))
    del inlined["applications"]["shop"]["variables"]
    response = await teams.change("# Two teams share this file.\n" + yaml.safe_dump(inlined), 0, urgent=True)
    assert command_of(teams.ctx.state.document, "north-shop") == ["shop", "1", "7", "eu"]
    await checked_source(teams)
    await checked_source(teams, teams.ctx.state.prepared.record.revision)
    assert any("fixed values" in warning for warning in response["warnings"])


async def test_an_aborted_migration_keeps_a_source_with_a_reference_to_the_role_that_it_renamed():
    teams = await two_teams.Teams().open(source())
    await teams.change(source("store", "", "1", NEW_ADDRESS), 0, steps=-1)
    await teams.change(source("store", "store", "1", NEW_ADDRESS), 0)
    await teams.answer(base.Verb.MIGRATE, migration.Act(act="cancel"))
    await teams.run(60)
    await checked_source(teams)


@pytest.mark.parametrize("has_reference", [False, True])
async def test_a_role_that_a_fix_has_renamed_again_keeps_that_name_after_an_abort(has_reference):
    def named(name, mode):
        return source(name, name * has_reference, "1", environment(mode), settings(shop=NIGHT, signs=NIGHT))

    teams, notes = await abort_after_fix(named("db", "1"), named("store", "2"), named("vault", "2"))
    assert "north-db" not in teams.ctx.state.document.roles
    assert yaml.safe_load(await checked_source(teams)) == yaml.safe_load(named("vault", "1"))
    assert notes == []


async def test_a_fix_cannot_give_a_third_name_to_a_role_whose_rename_is_staged():
    teams = await two_teams.Teams().open(source())
    await teams.change(source("store"), 2, **STAGED)
    assert (await teams.apply(source("vault"), urgent=True))[0] == "conflict"


@pytest.mark.parametrize("is_aborted", [False, True])
async def test_a_file_that_lacks_the_change_of_a_migration_leaves_both_ends_a_source(is_aborted):
    teams = await two_teams.Teams().open(source())
    await teams.change(source("db", "", "1", NEW_ADDRESS), 0, steps=-1)
    step = yaml.safe_load(source("db", "", "2"))
    server = teams.ctx.state.document.servers["south-a"]
    step["sites"]["south"]["servers"]["a"] = {
        "interfaces": dict(server.interfaces),
        "former": {name: list(addresses) for name, addresses in server.former.items()},
    }
    await teams.change("# Two teams share this file.\n" + yaml.safe_dump(step), 0)
    if is_aborted:
        await teams.answer(base.Verb.MIGRATE, migration.Act(act="cancel"))
    await teams.run(60)
    assert teams.ctx.state.latest_rollout.in_progress is None
    await checked_source(teams)
    assert teams.versions("signs") == "2 2"


async def test_an_abort_of_a_rename_leaves_a_staged_rename_of_the_same_role_running():
    def named(name, mode):
        return source(name, "", "1", environment(mode), settings(shop=NIGHT))

    teams = await two_teams.Teams().open(named("db", "1"))
    revision = (await teams.change(named("store", "2"), 60))["version"][1]
    await teams.change(named("vault", "2"), 0, **STAGED)
    assert await abort(teams, revision=revision) == []
    assert await checked_source(teams) == named("db", "1")
    await teams.open_windows("shop", seconds=120)
    assert await teams.releases() == []
    assert yaml.safe_load(await checked_source(teams)) == yaml.safe_load(named("vault", "1"))


def with_grant(users, shop="1", signs="1", mode="a"):
    grant = {"grants": {"tills": {"users": list(users)}}}
    return two_teams.source(shop, signs, environment(mode), grant)


@pytest.mark.parametrize("fix", [{"mode": "b"}, {"signs": "2"}, {}], ids=["same track", "other track", "no role"])
@pytest.mark.parametrize(
    ("staged", "urgent", "expected"),
    [("abd", "abce", ("abce", "abde")), ("a", "ab", ("ab", "a")), ("ab", "cab", ("abc", "ab"))],
    ids=["replaced", "narrowed twice", "reordered"],
)
async def test_a_grant_stays_narrowed_if_a_staged_release_and_a_fix_edit_it(staged, urgent, expected, fix):
    async def users():
        return "".join(sorted(yaml.safe_load(await teams.text())["grants"]["tills"]["users"]))

    teams = await two_teams.Teams().open(with_grant("abc"))
    await teams.change(with_grant(staged, "2"), 2, **STAGED)
    response = await teams.change(with_grant(urgent, **fix), 0, urgent=True)
    now = await users()
    await teams.run(120)
    assert (teams.versions("shop"), now, await users()) == ("2 2", *expected)
    assert any("both edit the grant of tills" in one for one in response["warnings"])


async def test_a_fix_warns_if_it_edits_a_grant_that_a_staged_release_removes():
    teams = await two_teams.Teams().open(with_grant("ab"))
    await teams.change(two_teams.source("2", "1", environment("a")), 2, **STAGED)
    for users, is_edited in (("ab", False), ("a", True)):
        response = await teams.change(with_grant(users, mode="b"), 0, urgent=True, dry_run=True)
        assert any("both edit the grant of tills" in one for one in response["warnings"]) == is_edited
