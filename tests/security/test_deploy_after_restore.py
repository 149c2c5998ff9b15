"""Teams keep their grants, and get no more, while a recovered revision has no source files."""

import pytest
import yaml

from coordinator.releases.backup import losses
from coordinator.releases.rollout.actions import history_entries
from coordinator.releases.rollout.reports import running_versions
from tests.support.granted_teams import section, source, template
from tests.support.restored_teams import apply, restored
from tests.support.two_teams import BROKEN, CANARY, files, settings, site
from tiercast.api import base, stages
from tiercast.common import limits

pytestmark = pytest.mark.anyio
Verb = base.Verb
STAGED = {"rollout": CANARY}
TWO_USERS = {"grants": {"signs": {"users": ["signs", "spare"]}}}


def both(teams):
    return teams.versions("shop"), teams.versions("signs")


ABORT = Verb.STEER, stages.Steer(action="abort", any_kind=True, application="signs")
ROLLBACK = Verb.ROLLBACK, base.Rollback(application="signs")


@pytest.mark.parametrize(("shop", "signs"), [("2", "1"), ("1", "2"), ("2", "2")])
async def test_a_team_plans_releases_aborts_and_rolls_back(shop, signs):
    teams, shops = await restored(source(shop, signs)), f"{shop} {shop}"
    assert (await teams.succeed(Verb.WHOAMI, None))["deploys"] == ["signs"]
    await teams.succeed(Verb.PLAN, base.Plan(source=files(section("3")), application="signs"))
    await teams.succeed(*apply(section("3", STAGED)))
    assert both(teams) == (shops, f"3 {signs}")
    await teams.succeed(*ABORT)
    assert both(teams) == (shops, f"{signs} {signs}")
    await teams.succeed(*apply(section("4"), urgent=True))
    assert both(teams) == (shops, "4 4")
    await teams.succeed(*ROLLBACK)
    assert both(teams) == (shops, f"{signs} {signs}")
    await teams.succeed(*apply(section("5")))
    assert both(teams) == (shops, "5 5")


@pytest.mark.parametrize(("shop", "signs"), [("2", "1"), ("1", "2")])
async def test_a_failed_release_is_reverted_to_the_recovered_revision(shop, signs):
    teams = await restored(source(shop, signs))
    await teams.succeed(*apply(section(BROKEN, {"rollout": {"auto_revert": True}})), 60)
    assert both(teams) == (f"{shop} {shop}", f"{signs} {signs}")


@pytest.mark.parametrize(("shop", "signs"), [("2", "1"), ("1", "2")])
async def test_a_team_works_during_a_staged_release(shop, signs):
    teams, staged = await restored(source(shop, signs)), settings(shop=STAGED)
    await teams.change(section("3", STAGED, name="shop"), application="shop")
    await teams.change(source("3", signs, staged), 2)
    await teams.succeed(*apply(section(signs)), 2)
    await teams.succeed(*apply(section("4"), urgent=True))
    assert both(teams) == (f"3 {shop}", "4 4")
    await teams.run(80)
    await teams.succeed(*apply(section("5")))
    assert both(teams) == ("3 3", "5 5")


async def test_the_unchanged_file_of_a_team_brings_the_source_back():
    teams = await restored(source("1", "2"))
    platform = yaml.safe_load(source())
    del platform["applications"]
    code, problem = await teams.apply(yaml.safe_dump(platform), application="default")
    assert (code, "lacks the sections" in str(problem)) == ("refused", True)
    await teams.succeed(*apply(section("2")))
    assert yaml.safe_load(await teams.text()) == yaml.safe_load(source("1", "2"))


@pytest.mark.parametrize("signs", ["1", "2"])
async def test_a_team_cannot_bring_its_own_grant_or_shared_part(signs):
    teams = await restored(source("2", signs))
    as_spare = settings(signs=template(params={"user": "spare"}))
    for text in (source("2", "3", TWO_USERS, as_spare), section("3", template(params={"user": "root"}))):
        assert (await teams.send(*apply(text)))[0] in {"invalid", "not_allowed"}
    await teams.send(*apply(source("2", "3", TWO_USERS, {"variables": {"region": "us"}})))
    assert ("spare" in await teams.text(), teams.versions("signs", 2)) == (False, "eu eu")


@pytest.mark.parametrize(
    "change",
    [
        [{"grants": {"signs": None}}],
        [{"grants": {"signs": {"users": ["new"]}}}, settings(signs=template(params={"user": "new"}))],
        [
            {"grants": {"shop": {"users": ["spare"]}}},
            settings(shop={"templates": {"shop": {"params": {"user": "spare"}}}}),
        ],
    ],
    ids=["removed", "other user", "user given to the shop"],
)
async def test_a_grant_ends_if_the_recovered_revision_shows_that_it_has_changed(change):
    teams = await restored(source("1", "1", *change), backup=source("1", "1", TWO_USERS))
    assert "no earlier grant for signs fits" in await teams.refuse(*apply(section("3")))


async def test_a_rollback_cannot_bring_back_a_user_that_the_grant_has_lost():
    as_spare = TWO_USERS, settings(signs=template(params={"user": "spare"}))
    teams = await restored(source("2", "1", *as_spare), backup=source("1", "0", *as_spare))
    recovered = teams.ctx.state.version.revision
    await teams.succeed(*apply(section("2")))
    await teams.change(source("2", "2"))
    problem = await teams.refuse(Verb.ROLLBACK, base.Rollback(application="signs", to=recovered))
    assert "does not allow the `user`" in problem


async def test_a_team_cannot_undo_what_the_platform_has_placed_since_the_backup():
    second = {"roles": {"extra": {"like": "signs"}}, "structure": {"a": ["shop", "signs", "extra"]}}
    teams = await restored(source("1", "1", {"site_templates": {"branch": second}}))
    assert "add, move or remove a role" in await teams.refuse(*apply(section("3")))
    teams = await restored(source("1", "1", {"sites": {"west": site(3)}}))
    assert "no stored source has its servers" in await teams.refuse(*apply(section("3")))


async def test_an_administrator_is_warned_if_a_narrower_grant_cannot_be_stored():
    teams = await restored(source("2", "1", TWO_USERS), backup=source("1", "1", TWO_USERS))
    await teams.succeed(*apply(section("3", STAGED)))
    response = await teams.change(source("2", "3", settings(signs=STAGED)), 2)
    assert any("grants in your files do not take effect" in one for one in response["warnings"])


async def test_a_pin_is_still_shown_if_its_application_has_not_changed_since_the_backup():
    pin = settings(signs={"sites": {"south": {"variables": {"signs": "0"}}}})
    teams = await restored(source("2", "1", pin), backup=source("1", "1", pin))
    version = teams.ctx.state.version
    assert await running_versions.pins_of_site(teams.ctx, "signs", "south", [version]) == {"signs": "0"}
    teams = await restored(source(), backup=source("1", "1", pin))
    assert not await running_versions.pins_of_site(teams.ctx, "signs", "south", [teams.ctx.state.version])


async def test_pinned_secrets_and_rendered_files_fit_the_grant():
    params = {
        "secrets": {"key": {"from": "signs/key", "generate": True, "environment": "KEY"}},
        "files": {"signs.conf": {"template": "{{ 1 + 1 }}"}},
        "keys": ["signs/"],
        "ready": {"tcp": 8090},
    }
    own = template(params=params)
    teams = await restored(source("2", "1", settings(signs=own)), backup=source("1", "1", settings(signs=own)))
    await teams.succeed(*apply(section("2", own)))
    assert both(teams) == ("2 2", "2 2")


US = {"variables": {"region": "us"}}
NORTH_IN_US = {"sites": {"north": {"variables": {"region": "us"}}}}
OWN_REGION = settings(shop={"variables": {"region": "eu"}})
"""With this change, the shared variable concerns only the signs."""


@pytest.mark.parametrize(
    "change", [US, NORTH_IN_US, {"sites": {"north": {"roles": {"signs": {"params": {"nice": 5}}}}}}]
)
async def test_a_team_cannot_undo_a_shared_value_that_is_newer_than_the_backup(change):
    teams = await restored(source("1", "2", change))
    assert "may be the platform's" in await teams.refuse(*apply(section("3")))
    assert "may be the platform's" in await teams.refuse(*ROLLBACK)


async def test_a_team_cannot_undo_a_shared_value_in_a_text_that_also_has_its_version():
    own = template(params={"environment": {"URL": "https://{var:region}.example/{var:signs}"}})
    own["templates"]["signs"]["params"]["command"] = ["signs", "serve"]
    backup = source("1", "1", settings(signs=own))
    teams = await restored(source("1", "2", US, settings(signs=own)), backup=backup)
    assert "`environment`" in await teams.refuse(*apply(section("3", own)))


@pytest.mark.parametrize("signs", ["1", "2"])
async def test_a_rollback_to_the_recovered_revision_cannot_undo_a_later_shared_value(signs):
    teams = await restored(source("2", signs))
    recovered = teams.ctx.state.version.revision
    await teams.change(source("2", "3", US), at_once=True)
    problem = await teams.refuse(Verb.ROLLBACK, base.Rollback(application="signs", to=recovered))
    assert "may be the platform's" in problem


@pytest.mark.parametrize("options", [{"window": "22:00-05:00"}, {"stages": ("site:north", "rest")}])
async def test_a_team_cannot_hurry_or_abort_a_shared_value_that_an_administrator_releases(options):
    teams = await restored(source("2", "1", OWN_REGION), backup=source("1", "1", OWN_REGION))
    await teams.change(source("2", "1", OWN_REGION, US), **options)
    await teams.refuse(Verb.STEER, stages.Steer(action="resume", now=True, any_kind=True, application="signs"))
    await teams.refuse(*ABORT)


async def test_a_team_hurries_its_own_release_that_has_no_source():
    teams = await restored(source("2", "1"))
    await teams.succeed(*apply(section("3"), window="22:00-05:00", stages=("site:north", "rest")))
    await teams.open_windows("signs", servers=("north-a",), seconds=80)
    assert (teams.ctx.state.prepared, both(teams)) == (None, ("2 2", "3 1"))
    await teams.succeed(*apply(section("4"), urgent=True))
    assert both(teams) == ("2 2", "4 4")


async def test_a_rollback_to_the_document_of_an_old_source_does_not_bring_back_its_grant():
    teams = await restored(source("2", "1", TWO_USERS), backup=source("1", "1", TWO_USERS))
    recovered = teams.ctx.state.version.revision
    await teams.succeed(*apply(section("3")))
    await teams.change(source("1", "3"), at_once=True)
    await teams.succeed(Verb.ROLLBACK, base.Rollback(application="signs", to=recovered))
    code, _ = await teams.send(*apply(section("4", template(params={"user": "spare"}))))
    assert code in {"invalid", "not_allowed"}
    await teams.succeed(*apply(section("4")))
    assert both(teams) == ("1 1", "4 4")


async def test_the_last_source_stays_in_the_history_while_it_holds_the_grants(monkeypatch):
    monkeypatch.setattr(limits, "REVISIONS_KEPT", 1)
    monkeypatch.setattr(history_entries, "APPLICATION_REVISIONS", 0)
    teams = await restored(source("2", "1"))
    for version in "2345":
        await teams.succeed(*apply(section(version)))
    assert both(teams) == ("2 2", "5 5")


async def test_the_status_reports_the_missing_source_until_it_is_stored_again():
    teams = await restored(source("2", "1"))

    async def status():
        await losses.find(teams.ctx)
        return await teams.answer(Verb.STATUS, base.Status())

    assert (await status())["lacks_source"]
    await teams.change(source("2", "1"))
    assert not (await status()).get("lacks_source")
