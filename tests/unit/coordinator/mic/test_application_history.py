"""An application can be released and rolled back on its own, whatever has happened to the rest of the document."""

import json

import pytest
import yaml

from coordinator.apitypes import base
from coordinator.mic.state import keys
from coordinator.store import commands
from tests.support import two_teams
from tests.support.two_teams import source

pytestmark = pytest.mark.anyio
Verb = base.Verb
NEW_BRANCH = {"sites": {"west": two_teams.site(3)}}
OTHER_REGION = {"variables": {"region": "us"}}


def both(teams):
    return teams.versions("shop"), teams.versions("signs")


def section(application, version):
    whole = yaml.safe_load(source(version, version))
    return json.dumps({"applications": {application: whole["applications"][application]}})


async def teams_without_source(*changes):
    """Release version 2 of the shop, and delete the source files, which a revision from a site lacks too."""
    teams = await two_teams.Teams().open(source("1", "1"))
    backed_up = teams.ctx.state.version.revision
    await teams.change(source("2", "1", *changes))
    deletions = (
        commands.delete_prefix(keys.document(one)) for one in teams.ctx.state.records if one > backed_up
    )
    await teams.world.store.txn(commands.Txn((), tuple(deletions)))
    return teams


async def test_each_team_releases_its_section_although_the_active_revision_has_no_source():
    teams = await teams_without_source()
    response = await teams.change(section("signs", "2"), application="signs")
    assert (both(teams), response["applications"]) == (("2 2", "2 2"), ["signs"])
    assert any("no source files" in warning for warning in response["warnings"])
    await teams.change(section("shop", "3"), application="shop")
    assert both(teams) == ("3 3", "2 2")


@pytest.mark.parametrize(
    ("application", "text", "changes"),
    [
        ("shop", section("shop", "3"), ("3", "1")),
        ("signs", source("2", "2"), ("2", "2")),
        ("default", source("2", "1", NEW_BRANCH), ("2", "1", NEW_BRANCH)),
    ],
    ids=["outdated section", "whole document", "shared part"],
)
async def test_the_source_returns_as_soon_as_the_files_describe_the_whole_revision(
    application, text, changes
):
    teams = await teams_without_source()
    await teams.change(text, application=application)
    assert yaml.safe_load(await teams.text()) == yaml.safe_load(source(*changes))


async def test_an_outdated_source_neither_closes_a_branch_nor_undoes_a_release():
    teams = await teams_without_source(NEW_BRANCH)
    assert (await teams.apply(section("signs", "2"), application="signs"))[0] == "refused"
    assert (await teams.apply(source("1", "1", NEW_BRANCH), application="default"))[0] == "refused"
    await teams.change(source("1", "2", NEW_BRANCH), application="signs")
    assert both(teams) == ("2 2", "2 2")
    assert teams.ctx.state.expanded.roles["west-signs"].params["command"][1] == "2"
