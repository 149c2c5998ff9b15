"""A team's token changes only its application. Every refusal here is audited, and leaves the store as it was."""

import anyio
import msgspec
import pytest

from coordinator.auth import sso
from coordinator.programs import switchover
from coordinator.programs.jobs import run_queue, servers
from coordinator.releases.artifacts import catalogue
from coordinator.store import commands
from tests.security.team_changes import (
    HURRIED,
    ONLY_SIGNS,
    OTHER_FONT,
    OTHER_REGION,
    USES_SHARED_VALUE,
    apply,
    steer,
    teams_with,
)
from tests.support import artifact_trees, granted_teams, mic_world, two_teams
from tests.support.granted_teams import section, source, template
from tests.support.two_teams import CANARY, NIGHT, files, settings
from tiercast.api import artifacts, base, jobs, people, programs, secrets
from tiercast.common import limits
from tiercast_core.artifacts import pack, sources, store
from tiercast_core.hop.artifacts import artifact_cache, download

pytestmark = pytest.mark.anyio
Verb = base.Verb
AT_NIGHT, STAGED = {"rollout": NIGHT}, {"rollout": CANARY}
NO_GRANT = {"grants": {"signs": None}}


def both(teams):
    return teams.versions("shop"), teams.versions("signs")


def companion(name):
    job = {"type": "job", "runs_with": name, "params": {"command": ["true"], "user": name}}
    return {"templates": {f"{name}-job": job}}


# --- tokens -----------------------------------------------------------------------------------------------------------


async def test_a_token_for_a_team_brings_its_account_and_the_right_to_read_the_document():
    teams = await teams_with()
    issued = await teams.answer(Verb.TOKEN_CREATE, people.CreateToken(name="shop-ci", scopes=("deploy:shop",)))
    assert (issued["role"], issued["scopes"], issued["account_added"]) == (
        "viewer",
        ["cfg:r", "deploy:shop"],
        True,
    )
    again = await teams.answer(Verb.TOKEN_CREATE, people.CreateToken(name="shop-ci", scopes=("deploy:shop",)))
    assert "account_added" not in again
    assert (await teams.ask(Verb.TOKEN_CREATE, people.CreateToken(name="typo", scopes=("cfg:r",))))[0] == "not_found"
    assert (await teams.succeed(Verb.WHOAMI, None))["deploys"] == ["signs"]


async def test_the_scope_of_an_administrator_account_gives_no_more_than_that_of_a_viewer():
    teams = await teams_with()
    await teams.answer(Verb.PERSON_ADD, people.AddPerson(name="root", role="administrator"))
    teams.token = await teams.create_token("root", "cfg:r", "deploy:signs")
    await teams.refuse(*apply(section(name="shop"), "shop"))
    await teams.refuse(Verb.LOG, programs.ReadLog(role="mic1"))
    await teams.succeed(*apply(section()))


async def test_the_scope_needs_a_grant_at_the_time_of_each_request():
    teams = await teams_with()
    await teams.succeed(*apply(section("2")))
    await teams.change(source("1", "2", NO_GRANT))
    for request in (
        apply(section("3")),
        (Verb.RESTART, programs.Restart("north-signs")),
        (Verb.SECRETS, None),
    ):
        assert "no grant for signs" in await teams.refuse(*request)
    assert "deploys" not in await teams.succeed(Verb.WHOAMI, None)


async def test_a_grant_that_waits_for_a_window_is_named_with_the_command_that_starts_it():
    waits = settings(signs={"rollout": CANARY, **NIGHT})
    teams = await teams_with(waits, NO_GRANT)
    revision = (await teams.change(source("1", "1", waits), application="default"))["version"][1]
    await teams.change(source("2", "1", waits), application="shop")
    problem = await teams.refuse(*apply(section("2", {"rollout": CANARY, **NIGHT})))
    assert f"the grant for signs is in revision {revision}, which has not become active yet" in problem
    assert "`tiercast rollout resume --app signs --now`" in problem
    await teams.answer(*steer("resume", now=True))
    await teams.run(60)
    await teams.succeed(*apply(section("2", {"rollout": CANARY, **NIGHT})))


async def test_a_grant_that_is_only_prepared_is_named_with_the_command_that_activates_it():
    teams = await teams_with(NO_GRANT)
    await teams.answer(Verb.PREPARE, {"source": msgspec.to_builtins(files(source()))})
    assert "`tiercast apply --prepared`" in await teams.refuse(Verb.SECRETS, None)


async def test_a_grant_can_be_removed_during_the_rollout_of_another_team():
    teams = await teams_with(STAGED)
    await teams.change(source("2", "1", STAGED))
    await teams.change(source("2", "1", STAGED, NO_GRANT), 80)
    await teams.refuse(*apply(section()))


async def test_a_request_that_waits_for_the_lock_is_checked_against_the_state_that_it_would_change():
    teams, results = await teams_with(), []
    before = teams.ctx.state.audit_next

    async def restart():
        results.append(await teams.send(Verb.RESTART, programs.Restart("north-signs")))

    async with anyio.create_task_group() as tasks, teams.ctx.write_lock:
        for waiting, request in enumerate((lambda: teams.apply(source("1", "1", NO_GRANT)), restart), 1):
            tasks.start_soon(request)
            await mic_world.until(lambda number=waiting: teams.ctx.queues["changes"] == number)
    assert (results[0][0], teams.ctx.state.audit_next) == ("not_allowed", before + 2)


async def test_a_token_of_a_team_cannot_obtain_a_wider_one():
    teams = await teams_with()
    await teams.answer(Verb.PERSON_ADD, people.AddPerson(name="root", role="administrator"))
    for name in ("signs-ci", "root"):
        teams.token = await teams.create_token(name, "deploy:signs")
        for scopes in ((), ("deploy:signs",), ("deploy:shop",)):
            await teams.refuse(Verb.TOKEN_CREATE, people.CreateToken(name=name, scopes=scopes))
        await teams.refuse(Verb.PERSON_PASSWORD, people.SetPassword(password="correct horse battery"))


async def test_a_name_does_not_include_longer_names():
    teams = await teams_with({"grants": {"sign": {"users": ["sign"]}}})
    teams.token = await teams.create_token("sign-ci", "deploy:sign")
    await teams.refuse(*apply(section()))
    await teams.refuse(Verb.SECRET_PUT, secrets.Put(name="signs/key", value=b"x"))
    await teams.refuse(Verb.LOG, programs.ReadLog(role="north-signs"))


# --- releases ---------------------------------------------------------------------------------------------------------


async def test_a_team_validates_plans_applies_steers_and_rolls_back_its_application():
    teams = await teams_with()
    validate = base.Validate(files(section()).files, "signs")
    assert (await teams.succeed(Verb.VALIDATE, validate))["valid"]
    planned = await teams.succeed(Verb.PLAN, base.Plan(source=files(section()), application="signs"))
    await teams.succeed(*apply(section(), if_digest=planned["digest"], if_revision=planned["base"][1]))
    await teams.succeed(*apply(section("3", STAGED)))
    await teams.succeed(*steer("pause"))
    assert (both(teams), await teams.releases()) == (("1 1", "3 2"), [("signs", "paused")])
    await teams.succeed(*steer("resume"))
    await teams.succeed(*steer("abort", "", revision=teams.ctx.state.prepared.record.revision))
    assert both(teams) == ("1 1", "2 2")
    await teams.succeed(*apply(section("4", STAGED)))
    kept = (await teams.answer(Verb.HISTORY, base.History(application="signs")))["back_from_staged"]
    await teams.succeed(Verb.ROLLBACK, base.Rollback(application="signs", to=kept, withdraw_staged=True))
    assert (both(teams), await teams.releases()) == (("1 1", "2 2"), [])
    await teams.succeed(Verb.ROLLBACK, base.Rollback(application="signs"))
    assert both(teams) == ("1 1", "1 1")


async def test_a_team_adds_the_first_section_to_a_new_system():
    teams = granted_teams.Teams()
    teams.mic, teams.tree = await teams.world.open()
    await teams.change("schema: tiercast/2\ngrants: {signs: {users: [signs]}}\n", 0)
    teams.token = await teams.create_token("signs-ci", "cfg:r", "deploy:signs")
    own = section("1", {"variables": {"region": "eu"}})
    await teams.succeed(Verb.PLAN, base.Plan(source=files(own), application="signs"), 0)
    await teams.succeed(*apply(own), 0)
    assert list(teams.ctx.state.document.applications) == ["signs"]


async def test_a_team_pins_a_branch_and_replaces_its_own_staged_release():
    teams, staged = await teams_with(), {"rollout": {**CANARY, "replace": True}}
    await teams.succeed(*apply(section("2", staged)))
    pin = {"sites": {"south": {"variables": {"signs": "0"}}}}
    await teams.succeed(*apply(section("2", staged, pin)))
    await teams.succeed(*apply(section("3", staged, pin)), 80)
    assert both(teams) == ("1 1", "3 0")


@pytest.mark.parametrize("others", [True, False])
async def test_a_team_adds_its_first_section(others):
    teams = await granted_teams.Teams().open(source("1", "1") if others else two_teams.source(is_declared=False))
    grant = {"grants": {"till": {"users": ["till"]}}}
    await teams.change(source("1", "1", grant) if others else two_teams.source("1", "1", grant, is_declared=False))
    teams.token = await teams.create_token("till-ci", "deploy:till")
    till = "applications: {till: {templates: {till: {type: process, params: {command: [till], user: till}}}}}"
    await teams.succeed(*apply(till, "till"))
    assert "till" in teams.ctx.state.document.applications


async def test_only_the_section_of_a_whole_document_is_applied():
    teams = await teams_with()
    await teams.succeed(*apply(source("2", "2", OTHER_REGION, {"grants": {"signs": {"users": ["root"]}}})))
    assert await teams.text() == source("1", "2")


async def test_further_files_and_yaml_documents_of_a_team_bring_only_its_section():
    teams = await teams_with()
    wider = "grants: {signs: {users: [root]}}\nvariables: {region: us}\n"
    several = (base.File("a.yaml", f"{section()}---\n{wider}"), base.File("b.yaml", section(name="shop")))
    await teams.succeed(Verb.APPLY, base.Apply(source=base.Source(files=several), application="signs"))
    assert await teams.text() == source("1", "2")


async def test_neither_an_anchor_nor_a_variable_of_a_team_reaches_beyond_its_section():
    teams = await teams_with()
    await teams.refuse(*apply(section().replace("  signs:\n", "  signs: &own\n", 1) + "  shop: *own\n"), "usage")
    await teams.succeed(*apply(section("2", {"variables": {"region": "us", "shop": "9"}})))
    assert (both(teams), teams.versions("shop", 2)) == (("1 1", "2 2"), "eu eu")


async def test_a_change_that_needs_a_migration_is_left_to_an_administrator():
    """Both sections give the database the same role name, so the team's change moves it to the other branch."""
    program = {"type": "process", "params": {"command": ["true"], "user": "signs"}}
    copying = {key: ["true"] for key in ("standby", "synced", "promote")} | {"stateful": True}

    def database(name, anchor):
        own = program | {"runs_with": anchor, "params": program["params"] | copying}
        return {"templates": {"left": program, "right": program, name: own}}

    sites = {
        site: {"roles": {"own": {"like": like, "name": name}}, "structure": {"a": ["shop", "signs", "own"]}}
        for site, like, name in (("north", "left", "wall"), ("south", "right", "wall--x"))
    }
    teams = await teams_with({"sites": sites}, settings(signs=database("x--db", "left")))
    moved = section("1", database("db", "right"))
    assert "needs a migration" in await teams.refuse(*apply(moved))
    assert "needs a migration" in await teams.refuse(Verb.PLAN, base.Plan(source=files(moved), application="signs"))
    await teams.refuse(*apply(moved, steps=-1))
    assert (await teams.change(moved, 0, application="signs", steps=-1))["migration"]


async def test_a_team_cannot_take_the_name_of_a_template_or_a_role_of_another_application():
    taken = {
        "sites": {
            "north": {
                "roles": {"signs--job": {"like": "shop"}},
                "structure": {"a": ["shop", "signs", "signs--job"]},
            }
        }
    }
    teams, job = await teams_with(taken), companion("signs")["templates"]["signs-job"]
    for name in ("shop", "job"):
        await teams.refuse(*apply(section("1", {"templates": {name: job}})), "invalid")


async def test_a_rollback_to_a_revision_from_before_the_grant_is_refused():
    teams = await granted_teams.Teams().open(two_teams.source())
    first = teams.ctx.state.version.revision
    await teams.change(source("1", "2"))
    await teams.refuse(Verb.ROLLBACK, base.Rollback(application="signs", to=first), "invalid")
    await teams.refuse(Verb.APPLY, base.Apply(source=base.Source(revision=first), application="signs"), "invalid")
    await teams.refuse(*steer("abort", revision=teams.ctx.state.version.revision), "conflict")


async def test_requests_for_the_whole_system_or_another_application_are_refused():
    teams, text = await teams_with(), source("2", "2")
    await teams.change(source("3", "1"), window=NIGHT["window"])
    for name in ("", "default", "shop", "signs2"):
        await teams.refuse(*apply(text, name))
        await teams.refuse(Verb.VALIDATE, base.Validate(files(text).files, name))
        await teams.refuse(Verb.PLAN, base.Plan(source=files(text), application=name))
        await teams.refuse(Verb.ROLLBACK, base.Rollback(application=name))
        await teams.refuse(*steer("pause", name))
    await teams.refuse(*steer("abort", "", revision=teams.ctx.state.version.revision))
    assert "read the logs of its programs" in await teams.refuse(Verb.UPLOAD, base.Upload(files(text).files))


async def test_the_options_that_override_the_platform_are_refused():
    teams = await teams_with()
    for options in ({"confirm_s": 60.0}, {"skip_frozen": True}, {"steps": -1}, {"strand": ("north-a",)}):
        await teams.refuse(*apply(section(), **options))
        await teams.refuse(Verb.ROLLBACK, base.Rollback(application="signs", **options))
    await teams.refuse(Verb.PREPARE, apply(section())[1])
    await teams.refuse(Verb.APPLY, base.Apply(source=base.Source(draft="d-1"), application="signs"))
    await teams.succeed(*apply(section("2", STAGED)))
    await teams.refuse(*steer("skip"))
    await teams.refuse(*steer("resume", server="north-a"))


@pytest.mark.parametrize(
    "change",
    [
        template(params={"user": "root"}),
        template(params={"user": "0"}),
        template(params={"user": None}),
        template(params={"group": "docker"}),
        template(params={"files": {"a": {"text": "", "owner": "root"}}}),
        template(type="greeter"),
        {"variables": {"who": "shop"}} | template(params={"user": "{var:who}"}),
        {"templates": {"copy": {"like": "shop", "runs_with": "signs"}}},
        {"templates": {"copy": {"like": "signs", "runs_with": "shop"}}},
        template(params={"directory": "/etc"}),
        template(params={"data_directory": "{state}/../shop"}),
        template(params={"identity": "north-shop"}),
        template(params={"standby_on": ["c1"]}),
        template(interface="lan"),
        template(params={"nice": -5}),
        template(params={"secrets": {"key": {"from": "sso/client", "generate": True}}}),
        template(params={"artifacts": {"app": "shop/1"}}),
        template(params={"artifacts": {"app": "signs/../shop/1"}}),
        template(params={"secrets": {"key": {"from": "signs2/key", "generate": True}}}),
        template(params={"secrets": {"key": "shop/key"}}),
        template(params={"keys": ["shop/"]}),
        template(params={"keys": ["signs2/"]}),
        template(params={"start_after": ["shop"]}),
    ],
    ids=str,
)
async def test_a_section_that_exceeds_the_grant_is_refused(change):
    await (await teams_with()).refuse(*apply(section("2", change)), "invalid")


async def test_a_rollback_is_compiled_under_the_current_grant():
    wider = {"grants": {"signs": {"users": ["signs", "kiosk"]}}}
    teams = await teams_with(wider, settings(signs=template(params={"user": "kiosk"})))
    first = teams.ctx.state.version.revision
    await teams.change(source("1", "2"))
    await teams.refuse(Verb.ROLLBACK, base.Rollback(application="signs", to=first), "invalid")


async def test_a_change_that_alters_a_role_of_another_application_is_refused():
    def listening(port):
        return template(params={"ready": {"tcp": port}})

    client = {"templates": {"shop": {"params": {"environment": {"SIGNS": "{port:signs}"}}}}}
    teams = await teams_with(settings(signs=listening(9000), shop=client))
    for options in ({}, {"dry_run": True}, {"replace": True}):
        await teams.refuse(*apply(section("1", listening(9001)), **options))
    await teams.refuse(Verb.PLAN, base.Plan(source=files(section("1", listening(9001))), application="signs"))


async def test_a_section_cannot_fill_the_document_with_comments(monkeypatch):
    teams = await teams_with()
    monkeypatch.setattr(limits, "DOCUMENT_BYTES", 100_000)
    padded = section().replace("    templates:", f"    # {'x' * 10_000}\n    templates:")
    await teams.refuse(*apply(padded))


# --- the waiting changes of others ------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", ["1", "2"])
@pytest.mark.parametrize("options", HURRIED, ids=str)
async def test_hurrying_the_signs_leaves_the_waiting_release_of_the_shop_alone(options, version):
    teams = await teams_with(AT_NIGHT)
    await teams.change(source("2", "1", AT_NIGHT))
    await teams.succeed(*apply(section(version), **options))
    await teams.succeed(*steer("resume", now=True))
    assert both(teams) == ("1 1", f"{version} {version}")
    assert ("shop", "running") in await teams.releases()


@pytest.mark.parametrize("waiting", [OTHER_REGION, OTHER_FONT], ids=["joint", "own track"])
async def test_a_team_cannot_hurry_pause_or_undo_a_waiting_change_of_the_platform(waiting):
    teams = await teams_with(*ONLY_SIGNS)
    await teams.succeed(*apply(section("2", USES_SHARED_VALUE)))
    await teams.change(source("1", "2", *ONLY_SIGNS, waiting), window=NIGHT["window"])
    revision = teams.ctx.state.version.revision
    for options in ({}, {"dry_run": True}, {"stages": ("1", "rest")}, *HURRIED):
        await teams.refuse(*apply(section("3", USES_SHARED_VALUE), **options))
    await teams.refuse(*apply(section("2", USES_SHARED_VALUE), at_once=True))
    await teams.refuse(Verb.ROLLBACK, base.Rollback(application="signs", to=revision - 2))
    for action in ("pause", "abort"):
        await teams.refuse(*steer(action, "", revision=revision))
        await teams.refuse(*steer(action))
    await teams.refuse(*steer("resume", now=True))

    await teams.succeed(*apply(section("3", USES_SHARED_VALUE), window=NIGHT["window"]))
    await teams.refuse(*steer("resume", now=True))
    await teams.succeed(*steer("pause"))
    assert [state for _, state in await teams.releases()] == ["running", "paused"]
    await teams.succeed(*steer("abort"))
    assert (teams.versions("signs"), teams.versions("signs", 2)) == ("2 2", "eu eu")

    await teams.open_windows("shop", "signs", seconds=40)
    await teams.succeed(*apply(section("4", USES_SHARED_VALUE), at_once=True))
    assert teams.versions("signs") == "4 4"


@pytest.mark.parametrize("waiting", [OTHER_REGION, OTHER_FONT], ids=["joint", "own track"])
@pytest.mark.parametrize("options", [{"stages": ("site:north",)}, {"window": NIGHT["window"]}], ids=str)
async def test_a_team_cannot_pass_resume_or_replace_a_paused_change_of_the_platform(waiting, options):
    teams = await teams_with(*ONLY_SIGNS)
    await teams.change(source("1", "1", *ONLY_SIGNS, waiting), **options)
    assert (await teams.steer("pause"))[0] == ""
    for hurried in ({"urgent": True}, {"replace": True}, {"replace": True, "window": NIGHT["window"]}):
        await teams.refuse(*apply(section("2", USES_SHARED_VALUE), **hurried))
    newest_wins = {"rollout": {"replace": True, "stages": ["site:north", "rest"], **NIGHT}}
    await teams.refuse(*apply(section("2", USES_SHARED_VALUE, newest_wins)))
    await teams.send(*apply(section("1", USES_SHARED_VALUE), replace=True))
    await teams.refuse(*steer("resume"))
    assert [state for _, state in await teams.releases()] == ["paused"]


@pytest.mark.parametrize("waiting", [OTHER_REGION, OTHER_FONT], ids=["joint", "own track"])
async def test_a_team_cannot_open_the_window_of_a_staged_change_of_the_platform(waiting):
    teams = await teams_with(*ONLY_SIGNS)
    await teams.change(source("1", "1", *ONLY_SIGNS, waiting), stages=("site:north", "rest"), **NIGHT)
    before = teams.ctx.state.content.target
    await teams.send(*apply(section("1", USES_SHARED_VALUE), at_once=True))
    await teams.refuse(*steer("resume", now=True))
    assert teams.ctx.state.content.target == before


async def test_a_team_releases_in_the_window_that_a_change_of_the_platform_waits_for():
    teams = await teams_with(AT_NIGHT)
    await teams.change(source("1", "1", AT_NIGHT, OTHER_REGION))
    for window in ("00:00-23:59", "12:00-13:00"):
        await teams.refuse(*apply(section("1", {"window": window})))
    await teams.succeed(*apply(section("2")))
    assert teams.versions("signs") == "1 1"
    await teams.open_windows("signs")
    assert (teams.versions("signs"), teams.versions("signs", 2), teams.versions("shop", 2)) == (
        "2 2",
        "us us",
        "eu eu",
    )


async def test_a_team_cannot_bring_back_a_call_to_make_the_shop_follow_it_to_a_waiting_port():
    def shop(port):
        return settings(shop={"templates": {"shop": {"params": {"ready": {"tcp": port}}}}})

    caller = template(params={"environment": {"SHOP": "{port:shop}"}})
    teams = await teams_with(shop(9000), settings(signs=caller))
    await teams.change(source("2", "1", shop(9000), settings(signs=caller)), **NIGHT)
    await teams.succeed(*apply(section("1")))
    await teams.change(source("2", "1", shop(9001)), **NIGHT)
    assert "{port:" in await teams.refuse(*apply(section("1", caller)))
    await teams.succeed(*apply(section("2")))

    await teams.open_windows("shop", seconds=40)
    await teams.succeed(*apply(section("2", caller)))


async def test_a_team_cannot_undo_a_change_of_its_grant_that_an_offline_branch_owes():
    teams = await teams_with({"grants": {"signs": {"users": ["signs", "kiosk"]}}})
    teams.servers["south-a"].is_online = False
    await teams.change(source("1", "2"), 60, stages=("site:north", "rest"), stage_s=5.0)
    await teams.refuse(*steer("abort", revision=teams.ctx.state.version.revision))


async def test_the_dry_run_of_an_abort_is_refused_like_the_abort():
    teams = await teams_with()
    teams.servers["south-a"].is_online = False
    await teams.succeed(*apply(section("2"), stages=("site:north", "rest"), stage_s=5.0), 60)
    abort = {"revision": teams.ctx.state.version.revision}
    await teams.succeed(*steer("abort", dry_run=True, **abort))
    await teams.answer(Verb.PREPARE, base.Apply(source=files(source("2", "2"))))
    assert "has prepared" in await teams.refuse(*steer("abort", **abort))
    code, problem = await teams.send(*steer("abort", dry_run=True, **abort))
    assert code == "not_allowed", problem


@pytest.mark.parametrize(("verb", "options"), [(Verb.PREPARE, {}), (Verb.APPLY, {"confirm_s": 600.0})])
async def test_a_team_cannot_drop_a_prepared_or_unconfirmed_revision(verb, options):
    teams = await teams_with()
    await teams.answer(verb, base.Apply(source=files(source("2", "1")), **options))
    for own in ({}, {"replace": True}, {"stages": ("1", "rest")}):
        await teams.refuse(*apply(section(), **own))


async def test_a_team_releases_during_the_staged_release_of_another_team():
    teams = await teams_with(STAGED)
    await teams.change(source("2", "1", STAGED))
    await teams.succeed(*apply(section("2")))
    await teams.succeed(*apply(section("3"), at_once=True, replace=True))
    assert both(teams) == ("2 1", "3 3")


# --- secrets, artifacts and programs ----------------------------------------------------------------------------------


async def test_a_team_sets_rotates_and_lists_only_its_own_secrets():
    teams = await teams_with()
    await teams.answer(Verb.SECRET_PUT, secrets.Put(name="shop/key", value=b"theirs"))
    await teams.succeed(Verb.SECRET_PUT, secrets.Put(name="signs/key", value=b"first"))
    await teams.succeed(*apply(section("1", template(params={"secrets": {"key": {"from": "signs/key"}}}))))
    stored = await teams.succeed(Verb.SECRET_PUT, secrets.Put(name="signs/key", value=b"second", urgent=True))
    assert stored["applied"]["applications"] == ["signs"]
    await teams.succeed(Verb.SECRET_ROTATE, secrets.Rotate(patterns=("signs/*",)))
    listed = (await teams.succeed(Verb.SECRETS, None))["secrets"]
    assert [(one["name"], one["version"]) for one in listed] == [("signs/key", 3)]
    for name in ("shop/key", "signs", "signs2/key", "signs/../shop/key"):
        await teams.refuse(Verb.SECRET_PUT, secrets.Put(name=name, value=b"mine"))
    await teams.refuse(Verb.SECRET_PUT, secrets.Put(name="signs/key", value=b"third", confirm_s=60.0))
    await teams.refuse(Verb.SECRET_ROTATE, secrets.Rotate(patterns=("*",)))
    await teams.refuse(Verb.SECRET_REVEAL, secrets.Reveal(name="signs/key"))


async def test_a_team_generates_its_secret_and_cannot_pin_it_to_the_value_of_another_team():
    def using(name, **entry):
        return {
            "templates": {name: {"params": {"secrets": {"key": {"from": f"{name}/key", "generate": True, **entry}}}}}
        }

    def pin_of(name):
        return teams.ctx.state.expanded.roles[f"north-{name}"].params["secrets"]["key"]["pin"]

    teams = await teams_with(settings(shop=using("shop")))
    await teams.succeed(*apply(section("1", using("signs", pin=pin_of("shop")))))
    assert pin_of("signs") != pin_of("shop")


async def test_a_team_can_neither_set_nor_use_the_client_secret_of_single_sign_on_under_its_own_prefix():
    teams = await teams_with()
    await teams.answer(Verb.SECRET_PUT, secrets.Put(name="signs/client", value=b"theirs"))
    stored = msgspec.msgpack.encode(sso.Settings(secret_name="signs/client"))
    await teams.world.store.commit(commands.Txn((), (commands.put(sso.SETTINGS, stored),)))
    await teams.refuse(Verb.SECRET_PUT, secrets.Put(name="signs/client", value=b"mine"))
    await teams.refuse(*apply(section("1", template(params={"secrets": {"key": {"from": "signs/client"}}}))))


async def test_an_operator_keeps_the_rights_of_other_scopes():
    teams = await teams_with()
    await teams.answer(Verb.PERSON_ADD, people.AddPerson(name="olga", role="operator"))
    teams.token = await teams.create_token("olga", "secrets:db/:rw", "deploy:signs")
    for name in ("db/key", "signs/key"):
        await teams.succeed(Verb.SECRET_PUT, secrets.Put(name=name, value=b"mine"))
    assert len((await teams.succeed(Verb.SECRETS, None))["secrets"]) == 2
    await teams.refuse(Verb.SECRET_PUT, secrets.Put(name="shop/key", value=b"mine"))


async def test_a_team_uploads_and_downloads_only_its_own_artifacts(tmp_path):
    teams, tree = await teams_with(), sources.read(artifact_trees.write_tree(tmp_path / "tree", {"v": b"1"}))
    path = artifact_trees.write_pack(tmp_path / "pack", tree)
    data, pack_id, digest = path.read_bytes(), pack.read_pack_id(path), artifact_trees.digest_of(tree)
    async with anyio.create_task_group() as tasks:
        uplink = download.DownloadEnv(None, None, lambda: download.ArtifactSources(b"", ()), teams.world.clock)
        cache = artifact_cache.ArtifactCache(
            store.Store(tmp_path / "store"), uplink, tasks.start_soon, artifact_trees.in_this_process
        )
        await catalogue.load_records(teams.ctx, cache)
        await teams.succeed(Verb.ARTIFACT_UPLOAD, artifacts.UploadPart(pack=pack_id, size=len(data), data=data), 0)
        await teams.succeed(Verb.ARTIFACT_PUT, artifacts.Put(name="signs/1", digest=digest, pack=pack_id), 0)
        await teams.answer(Verb.ARTIFACT_PUT, artifacts.Put(name="shop/1", digest=digest))
        assert (await teams.succeed(Verb.ARTIFACT_DOWNLOAD, artifacts.Download(name="signs/1"), 0))["data"]
        for name in ("shop/2", "signs-2", "signs/../shop/2", "tiercast/9.0.0"):
            await teams.refuse(Verb.ARTIFACT_PUT, artifacts.Put(name=name, digest=digest))
        await teams.refuse(Verb.ARTIFACT_DOWNLOAD, artifacts.Download(name="shop/1"))
        await teams.refuse(Verb.ARTIFACT_REMOVE, artifacts.Named(name="signs/1"))
        tasks.cancel_scope.cancel()


async def test_a_team_reads_restarts_and_runs_only_its_own_programs():
    teams = await teams_with(settings(signs=companion("signs"), shop=companion("shop")))
    own, other = "north-signs--signs-job", "north-shop--shop-job"
    for role in ("north-shop", "mic1"):
        await teams.refuse(Verb.LOG, programs.ReadLog(role=role, on="north-a"))
        await teams.refuse(Verb.RESTART, programs.Restart(role))
    assert (await teams.send(Verb.LOG, programs.ReadLog(role="removed", on="north-a")))[0] == "not_found"
    await teams.refuse(Verb.JOB_START, jobs.StartRuns(roles=(own, other)))
    await teams.refuse(Verb.JOB_RESULTS, jobs.ReadRuns(runs={other: "0123456789abcdef"}))
    await teams.refuse(Verb.JOB_CANCEL, jobs.CancelRuns(roles=(other,)))
    before = len(teams.tree.sent)
    await teams.send(Verb.LOG, programs.ReadLog(role="north-signs"))
    await teams.send(Verb.RESTART, programs.Restart("north-signs"))
    await teams.send(Verb.JOB_START, jobs.StartRuns(roles=(own,)))
    assert len(teams.tree.sent) == before + 3


async def test_a_team_switches_over_only_its_own_standby_groups():
    def standbys(name):
        params = {key: ["true"] for key in ("standby", "synced", "promote")}
        roles = {
            f"{name}{order}": {"like": name, "group": f"{name}-db", "order": order, "params": params}
            for order in (1, 2)
        }
        return {"roles": roles}

    machines = {f"w{order}": {"interfaces": {"lan": f"10.8.0.{order}"}} for order in (1, 2)}
    placed = {f"w{order}": [f"shop{order}", f"signs{order}"] for order in (1, 2)}
    teams = await teams_with(
        standbys("shop"), standbys("signs"), {"servers": machines, "structure": {"central": placed}}
    )
    await teams.refuse(Verb.SWITCHOVER, programs.Switchover("shop-db", force=True))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(switchover, "SYNCED_WITHIN_S", 0.0)
        assert (await teams.send(Verb.SWITCHOVER, programs.Switchover("signs-db")))[0] == "conflict"


@pytest.mark.parametrize(("change", "is_sent"), [({}, True), (NO_GRANT, False)])
async def test_a_queued_run_starts_only_while_the_grant_exists(change, is_sent):
    with_job = settings(signs=companion("signs"))
    teams = await teams_with(with_job)
    teams.servers["north-a"].is_online = False
    await teams.run(2)
    await teams.succeed(Verb.JOB_START, jobs.StartRuns(roles=("north-signs--signs-job",), when_back_s=3600.0))
    teams.servers["north-a"].is_online = True
    await teams.change(source("1", "1", with_job, change), 28)
    before = len(teams.tree.sent)
    async with anyio.create_task_group() as tasks:
        run_queue.deliver(teams.ctx, servers.placed_jobs(teams.ctx), tasks)
    assert len(teams.tree.sent) - before == is_sent
