"""A team's section exists before an administrator places its roles. Meanwhile, no team is blocked and no
edit is lost.
"""

import pytest

from tests.support import granted_teams
from tests.support.granted_teams import section, source
from tests.support.source_documents import check
from tests.support.two_teams import CANARY, files, settings
from tiercast.api import base, secrets
from tiercast_core.document import artifact_references, secret_references

pytestmark = pytest.mark.anyio
Verb = base.Verb
SECRET = settings(shop={"templates": {"shop": {"params": {"secrets": {"db": {"from": "shop/db"}}}}}})
STAGED = {"rollout": CANARY}


def without(name):
    other = "shop" if name == "signs" else "signs"
    return {"site_templates": {"branch": {"roles": {name: None}, "structure": {"a": [other]}}}}


def signs_release(version, *changes):
    return Verb.APPLY, base.Apply(source=files(section(version, *changes)), application="signs")


@pytest.mark.parametrize(
    "idle", [without("shop"), {"site_templates": {"branch": {"roles": {"shop": {"enabled": False}}}}}]
)
async def test_a_secret_of_an_application_that_runs_nowhere_does_not_block_another_team(idle):
    teams = await granted_teams.Teams().open(source("1", "1", idle))
    await teams.answer(Verb.SECRET_PUT, secrets.Put(name="shop/db", value=b"first"))
    await teams.change(source("1", "1", idle, SECRET))
    await teams.succeed(*signs_release("2"))
    await teams.answer(Verb.SECRET_PUT, secrets.Put(name="shop/db", value=b"second"))
    assert (await teams.succeed(*signs_release("3")))["applications"] == ["signs"]
    await teams.change(source("1", "3", SECRET))
    assert secret_references.newest_versions(teams.ctx.state.expanded)["shop/db"].version == 2
    await teams.change(source("1", "3", idle, SECRET))
    await teams.answer(Verb.SECRET_PUT, secrets.Put(name="shop/db", value=b"third"))
    assert (await teams.succeed(*signs_release("4")))["applications"] == ["signs"]


async def test_the_edit_of_a_template_that_no_role_uses_does_not_block_another_team():
    teams = await granted_teams.Teams().open(source("1", "1", without("shop")))
    await teams.change(section("1", {"templates": {"shop": {"params": {"nice": 5}}}}, name="shop"), application="shop")
    assert (await teams.succeed(*signs_release("2")))["applications"] == ["signs"]


def test_the_upload_or_removal_of_an_artifact_that_no_role_uses_changes_no_document():
    template = "templates: {idle: {type: process, params: {command: [x], artifacts: {app: idle/1}}}}"
    document, stored = check(template).document, {"idle/1": "a" * 64}
    pinned = artifact_references.pin_digests(document, stored)
    assert artifact_references.pin_digests(document, stored, document) == document != pinned
    assert artifact_references.pin_digests(document, {}, pinned) == pinned


@pytest.mark.parametrize("rollout", [CANARY, CANARY | {"replace": True}])
async def test_a_release_is_not_dropped_while_the_placement_of_its_roles_is_staged(rollout):
    staged = {"rollout": rollout}
    teams = await granted_teams.Teams().open(source("1", "1", without("signs"), settings(signs=staged)))
    await teams.change(source("1", "1", settings(signs=staged)))
    assert "alters roles that the staged rollout" in await teams.refuse(*signs_release("2", staged), "conflict")
    await teams.run(80)
    await teams.succeed(*signs_release("2", staged), 80)
    assert teams.versions("signs") == "2 2"


async def test_an_edit_that_alters_no_staged_role_is_still_no_change():
    teams = await granted_teams.Teams().open(source("1", "1", without("signs"), settings(signs=STAGED)))
    await teams.change(source("1", "1", settings(signs=STAGED)))
    response = await teams.succeed(*signs_release("1", STAGED, {"variables": {"spare": "x"}}))
    assert response["unchanged"]
