"""An apply neither undoes the change of another account nor replaces its prepared revision, unless it says so."""

import json

import msgspec
import pytest
import yaml

from coordinator.releases.rollout.planning import overwrites
from coordinator.state import state
from tests.support import mic_world, people_world, two_teams
from tiercast import errors, operations
from tiercast.api import base
from tiercast.connection import api_client
from tiercast_core.propagation.protocol import objects

pytestmark = pytest.mark.anyio
V = base.Verb


class Company(two_teams.Teams):
    """The two teams' system, with a second administrator."""

    async def begin(self, is_declared):
        self.is_declared = is_declared
        await self.open(self.source("1", "1"))
        await self.world.add(self.mic, "bob", "administrator")
        self.bob = await self.world.new_token(self.mic, "bob")
        return self

    def source(self, shop, signs):
        return two_teams.source(shop, signs, is_declared=self.is_declared)

    async def send(self, shop, signs, verb=V.APPLY, *, by_bob=False, **fields):
        request = base.Apply(source=two_teams.files(self.source(shop, signs)), **fields)
        code, self.response = await self.world.ask(self.mic, verb, request, **({"token": self.bob} if by_bob else {}))
        await self.run(4)
        return code

    async def planned_overwrites(self, shop, signs):
        planned = await self.answer(V.PLAN, base.Plan(source=two_teams.files(self.source(shop, signs))))
        assert ("add --overwrite" in planned["text"]) == bool(planned["overwrites"])
        return [(one["author"], one["is_prepared"]) for one in planned["overwrites"]]

    async def revision(self, number):
        history = await self.answer(V.HISTORY, base.History())
        return next(one for one in history["revisions"] if one["version"][1] == number)


@pytest.fixture(params=[False, True], ids=["one release", "applications"])
async def company(request):
    return await Company(people_world.World()).begin(request.param)


async def test_an_outdated_file_is_rejected_unless_it_may_overwrite(company):
    assert await company.send("2", "1", by_bob=True) == ""
    version = company.ctx.state.version
    assert await company.planned_overwrites("1", "2") == [("bob", False)]
    for verb, fields in ((V.APPLY, {}), (V.APPLY, {"dry_run": True}), (V.APPLY, {"replace": True}), (V.PREPARE, {})):
        assert await company.send("1", "2", verb, **fields) == "conflict"
    assert (company.ctx.state.version, company.ctx.state.prepared) == (version, None)
    assert await company.send("1", "2", overwrite=True) == ""
    assert (company.versions("shop"), company.versions("signs")) == ("1 1", "2 2")


async def test_a_new_value_an_own_change_and_a_rollback_are_no_conflict(company):
    assert await company.send("2", "1", by_bob=True) == ""
    assert await company.send("3", "1") == ""
    assert await company.send("2", "1") == ""
    assert await company.send("4", "1", by_bob=True) == ""
    await company.answer(V.ROLLBACK, base.Rollback())


SPARE = {"roles": {"spare": {"type": "process", "params": {"command": ["/bin/spare"]}}}, "structure": {"a": ["spare"]}}
HIDDEN_EDITS = {
    "template": ({"site_templates": {"spare": SPARE}}, "", "/bin/spare"),
    "variable": ({"variables": {"spare": "unused"}}, "", "spare: unused"),
    "comment": ({}, "# Ask Bob before you remove a site.\n", "Ask Bob"),
}


async def edit(company, text, *, by_bob=False, **fields):
    request = base.Apply(source=two_teams.files(text), **fields)
    code, response = await company.world.ask(
        company.mic, V.APPLY, request, **({"token": company.bob} if by_bob else {})
    )
    await company.run(4)
    return code, response


@pytest.mark.parametrize("kind", HIDDEN_EDITS)
@pytest.mark.parametrize(
    ("bobs_shop", "own_shop"),
    [("1", "1"), ("1", "2"), ("2", "3"), ("2", "2")],
    ids=["same", "other", "replaced", "merged"],
)
async def test_an_outdated_file_does_not_drop_an_edit_that_alters_no_role(company, kind, bobs_shop, own_shop):
    change, comment, line = HIDDEN_EDITS[kind]
    text = comment + two_teams.source(bobs_shop, "1", change, is_declared=company.is_declared)
    assert (await edit(company, text, by_bob=True))[0] == ""
    planned = await company.answer(V.PLAN, base.Plan(source=two_teams.files(company.source(own_shop, "1"))))
    assert [one["author"] for one in planned["overwrites"]] == ["bob"]
    assert any(one.strip().startswith("-") and line in one for one in planned["text"].splitlines())
    assert any(line in one for text in planned["plan"]["difference"]["texts"] for one in text["lines"])
    assert await company.send(own_shop, "1") == "conflict"
    assert await company.send(own_shop, "1", overwrite=True) == ""


async def test_a_current_file_may_reformat_rename_and_later_remove_the_template_of_another_account(company):
    def with_template(shop, name):
        return two_teams.source(shop, "1", {"site_templates": {name: SPARE}}, is_declared=company.is_declared)

    assert (await edit(company, with_template("1", "spare"), by_bob=True))[0] == ""
    as_json = json.dumps(yaml.safe_load(with_template("2", "spare")))
    assert (await edit(company, as_json, dry_run=True))[0] == ""
    assert (await edit(company, with_template("2", "reserve")))[0] == ""
    assert await company.send("2", "1") == ""


async def test_a_plan_shows_the_text_only_if_it_has_an_edit_that_no_role_shows(company):
    for change, is_shown in (({}, False), ({"site_templates": {"spare": SPARE}}, True)):
        text = two_teams.source("2", "1", change, is_declared=company.is_declared)
        planned = await company.answer(V.PLAN, base.Plan(source=two_teams.files(text)))
        assert ("source" in [one["path"] for one in planned["plan"]["difference"]["texts"]]) == is_shown


async def test_own_later_changes_do_not_hide_that_of_another_account(company):
    assert await company.send("2", "1", by_bob=True) == ""
    for number in range(6):
        labels = {"sites": {"north": {"labels": {f"l{one}": "x" for one in range(number + 1)}}}}
        await company.change(two_teams.source("2", "1", labels, is_declared=company.is_declared), 2)
    assert await company.send("1", "1") == "conflict"


@pytest.mark.parametrize("verb", [V.APPLY, V.PREPARE])
async def test_a_prepared_revision_is_replaced_only_on_purpose_and_can_still_be_applied(company, verb):
    assert await company.send("2", "1", V.PREPARE, by_bob=True) == ""
    number, active = company.response["version"][1], company.ctx.state.version.revision
    assert await company.planned_overwrites("1", "2") == [("bob", True)]
    assert await company.send("1", "2", verb) == "conflict"
    assert (await company.revision(number))["state"] == "prepared"
    assert await company.send("1", "2", verb, overwrite=True) == ""
    assert await company.send("1", "2") == ""
    kept = await company.revision(number)
    assert [kept[one] for one in ("author", "state", "outcome", "replaced")] == ["bob", "withdrawn", "aborted", True]
    assert number in (await state.load(company.world.store, mic_world.CLUSTER)).records
    assert (await company.answer(V.HISTORY, base.History()))["back"] == active
    again = base.Apply(source=base.Source(revision=number))
    assert (await company.world.ask(company.mic, V.APPLY, again, token=company.bob))[0] == "conflict"
    await company.answer(V.APPLY, again)
    await company.run(6)
    assert company.versions("shop") == "2 2"


@pytest.mark.parametrize("by_number", [False, True])
async def test_anybody_may_activate_a_prepared_revision(company, by_number):
    assert await company.send("2", "2", V.PREPARE, by_bob=True) == ""
    named = base.Source(revision=company.response["version"][1])
    assert await company.send("2", "2", V.PREPARE) == ""
    await company.answer(V.APPLY, base.Apply(source=named if by_number else two_teams.files(company.source("2", "2"))))
    await company.run(6)
    assert (company.versions("shop"), company.versions("signs")) == ("2 2", "2 2")


async def test_a_rollback_says_that_it_replaces_a_prepared_revision_and_keeps_that(company):
    assert await company.send("2", "1") == ""
    assert await company.send("2", "2", V.PREPARE, by_bob=True) == ""
    number = company.response["version"][1]
    assert any(
        f"revision {number} by bob" in one for one in (await company.answer(V.ROLLBACK, base.Rollback()))["warnings"]
    )
    assert (await company.revision(number))["replaced"]


@pytest.mark.parametrize(
    ("author", "message", "account"),
    [
        ("MIC", "step 2 of 3: new address (urgent) (bob)", "bob"),
        ("MIC", "step 1 of 2 back to revision 4: new address (bob)", ""),
        ("MIC", "reverted: till failed (exit code 1)", ""),
        ("store recover", "", ""),
        ("sso:Bob Smith", "", "sso:Bob Smith"),
    ],
)
def test_a_revision_belongs_to_the_account_that_requested_it(author, message, account):
    assert overwrites.account_of(objects.Record(1, 5, "", "", 0, author, message, 0.0)) == account


def test_the_account_of_a_step_does_not_depend_on_its_message():
    assert overwrites.account_of(objects.Record(1, 5, "", "", 0, "MIC", "reworded (eve)", 0.0, "bob")) == "bob"


async def test_the_python_client_passes_the_confirmation(company, tmp_path):
    class Transport:
        async def submit(self, _path, request):
            code, answer = await company.ask(
                V.APPLY, msgspec.json.decode(msgspec.json.encode(request), type=base.Apply)
            )
            if code == errors.ConflictError.code:
                raise errors.ConflictError(answer["detail"])
            return api_client.Answer(202, json.dumps(answer).encode())

    assert await company.send("2", "1", by_bob=True) == ""
    (file := tmp_path / "old.yaml").write_text(company.source("1", "2"))
    with pytest.raises(errors.ConflictError):
        await operations.apply(Transport(), file)
    assert not (await operations.apply(Transport(), file, overwrite=True)).unchanged
