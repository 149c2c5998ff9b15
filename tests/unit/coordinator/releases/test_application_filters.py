"""A request for one application sees only that application, and its messages point into the team's own file."""

import pytest

from coordinator.status import last_seen
from tests.support import two_teams
from tests.support.two_teams import BROKEN, CANARY, settings, source
from tiercast.api import base, views

pytestmark = pytest.mark.anyio
Verb = base.Verb
SECTION = """\
# The signs team owns this file.
applications:
  signs:
    variables:
      signs: "2"
      {variable}
    templates:
      signs:
        type: process
        params:
          command: [signs, "{{var:signs}}", "{{var:region}}"]
          {parameter}
"""
UNUSED = SECTION.format(variable="colour: red", parameter="")
INVALID = SECTION.format(variable="", parameter='environment: {A: "{var:missing}"}')


def team_file(text):
    return (base.File("signs.yaml", text),)


def positions(reported):
    return [(one["severity"], one["file"], one["line"]) for one in reported]


async def validate(teams, text, application="signs"):
    return await teams.ask(Verb.VALIDATE, base.Validate(team_file(text), application))


@pytest.mark.parametrize(
    ("text", "severity", "line"),
    [(UNUSED, "warning", 6), (INVALID, "error", 12), ("applications:\n  signs: a: b\n", "error", 2)],
)
async def test_a_section_is_validated_with_the_active_document(text, severity, line):
    teams = await two_teams.Teams().open(source())
    _, response = await validate(teams, text)
    assert (response["valid"], response["application"]) == (severity == "warning", "signs")
    assert positions(response["findings"]) == [(severity, "signs.yaml", line)]
    assert response["findings"][0]["text"] == text.splitlines()[line - 1]


async def test_a_file_without_the_section_is_named_with_the_closest_application():
    teams = await two_teams.Teams().open(source())
    code, problem = await validate(teams, UNUSED, "sings")
    assert (code, "signs.yaml" in problem["detail"], "'signs'" in problem["hint"]) == ("usage", True, True)


@pytest.mark.parametrize("is_shop_staged", [False, True])
async def test_the_warnings_of_a_plan_and_an_apply_point_into_the_teams_file(is_shop_staged):
    own = settings(shop={"rollout": CANARY, "variables": {"spare": "1"}})
    teams = await two_teams.Teams().open(source("1", "1", own))
    if is_shop_staged:
        await teams.change(source("2", "1", own))
    fields = {"source": base.Source(files=team_file(UNUSED)), "application": "signs"}
    planned = await teams.answer(Verb.PLAN, base.Plan(**fields))
    of_shop, of_signs = positions(planned["findings"])
    assert (of_shop[1], of_signs) == ("chain.yaml (active document)", ("warning", "signs.yaml", 6))
    applied = await teams.answer(Verb.APPLY, base.Apply(**fields))
    assert sum(warning.endswith("(signs.yaml:6)") for warning in applied["warnings"]) == 1


async def test_a_warning_keeps_its_line_if_the_change_is_divided_into_releases():
    teams = await two_teams.Teams().open(source())
    text = "\n\n\n" + source("2", "2", settings(signs={"variables": {"colour": "red"}}))
    planned = await teams.answer(Verb.PLAN, base.Plan(source=two_teams.files(text)))
    assert positions(planned["findings"]) == [("warning", "chain.yaml", text.partition("colour")[0].count("\n") + 1)]


async def test_an_error_in_the_shared_part_keeps_its_line_although_the_file_has_outdated_sections():
    teams = await two_teams.Teams().open(source())
    text = source("1", "1", settings(shop={"variables": {"a": "1", "b": "2"}}), {"general": {"colour": "red"}})
    _, response = await validate(teams, text, "default")
    assert positions(response["findings"]) == [("error", "signs.yaml", text.partition("colour")[0].count("\n") + 1)]


@pytest.mark.parametrize(("verb", "kind"), [(Verb.PLAN, base.Plan), (Verb.APPLY, base.Apply)])
async def test_a_missing_secret_is_reported_at_its_line(verb, kind):
    teams = await two_teams.Teams().open(source())
    files = team_file(SECTION.format(variable="", parameter="secrets: {key: {name: signs/key}}"))
    code, problem = await teams.ask(verb, kind(source=base.Source(files=files), application="signs"))
    assert (code, positions(problem["findings"])) == ("invalid", [("error", "signs.yaml", 12)])


async def test_the_list_of_roles_is_limited_to_the_application():
    teams = await two_teams.Teams().open(source())
    view = await teams.answer(Verb.ROLES, views.Roles(application="signs"))
    assert ([one["role"] for one in view["roles"]], view["total"]) == (["north-signs", "south-signs"], 2)
    view = await teams.answer(Verb.ROLES, views.Roles(application="default"))
    assert view["roles"]
    assert {one["template"] for one in view["roles"]}.isdisjoint(two_teams.PROGRAMS)
    assert (await teams.ask(Verb.ROLES, views.Roles(application="signs", like="shop")))[0] == "not_found"


@pytest.mark.parametrize(("verb", "kind"), [(Verb.ROLES, views.Roles), (Verb.PAST_EVENTS, views.PastEvents)])
async def test_an_unknown_application_is_an_error_that_names_the_closest_one(verb, kind):
    teams = await two_teams.Teams().open(source())
    code, problem = await teams.ask(verb, kind(application="sings"))
    assert (code, "'signs'" in problem["hint"]) == ("not_found", True)


async def test_the_events_of_an_application_omit_the_releases_and_failures_of_others():
    teams = await two_teams.Teams().open(source())
    watcher = last_seen.Watcher(teams.ctx)
    await watcher.commit()
    since = teams.ctx.clock.wall() + 1
    await teams.run(2)
    for shop, signs in ((BROKEN, "1"), ("2", "1"), ("2", "2")):
        await teams.change(source(shop, signs), at_once=True)
        await watcher.commit()

    async def events(application):
        view = await teams.answer(Verb.PAST_EVENTS, views.PastEvents(since=since, application=application))
        return [
            (one["kind"], one.get("now", ""))
            for one in view["events"]
            if one["kind"] == "revision" or one.get("site") == "north"
        ]

    revision = ("revision", "")
    assert await events("shop") == [revision, ("server", "failed"), revision, ("server", "converged")]
    assert await events("signs") == [revision]
