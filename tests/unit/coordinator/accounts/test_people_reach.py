"""Whom a narrowed token may keep: every verb that lets somebody in, or takes somebody away, by the rank that its scope
names.
"""

import msgspec
import pytest

from coordinator.auth import accounts
from coordinator.mic import service
from tests.support import people_world
from tiercast.api import base
from tiercast.api import people as api_people

pytestmark = pytest.mark.anyio
V, R = base.Verb, accounts.Rank
SCOPES = {"people:r": 0, "people:viewer": 1, "people:operator": 2, "people:administrator": 3}
NEW_WORDS = "another long password"


class World(people_world.World):
    """With one person of every rank, each with a password and a token."""

    async def filled(self) -> service.Mic:
        served, _tree = await self.begun()
        for rank in R:
            await self.add(served, f"a-{rank.label}", rank.label)
            await self.new_token(served, f"a-{rank.label}")
        await self.add(served, "boss", "administrator")
        return served


@pytest.mark.parametrize(("scope", "most"), SCOPES.items())
async def test_whoever_lets_somebody_in_can_let_in_nobody_of_a_higher_rank(scope: str, most: int) -> None:
    world = World()
    served = await world.filled()
    await world.add(served, "base")
    token = await world.new_token(served, "boss", scopes=(scope,))
    for rank in R:
        name = f"a-{rank.label}"
        for verb, request in (
            (V.PERSON_ADD, api_people.AddPerson(name=f"new-{rank.label}", role=rank.label)),
            (V.PERSON_ROLE, api_people.SetRole(name="base", role=rank.label)),
            (V.PERSON_PASSWORD, api_people.SetPassword(name=name, password=NEW_WORDS)),
            (V.TOKEN_CREATE, api_people.CreateToken(name=name, scopes=(scope,))),
            (V.PERSON_REMOVE, api_people.RemovePerson(name)),
        ):
            code, answer = await world.ask(served, verb, request, token=token)
            assert code == ("" if rank <= most else "not_allowed"), (verb, rank, answer)


async def test_lowering_and_revoking_are_for_those_who_could_give_it_back() -> None:
    world = World()
    served = await world.filled()
    token = await world.new_token(served, "boss", scopes=("people:operator",))
    lower = api_people.SetRole(name="a-administrator", role="viewer")
    code, problem = await world.ask(served, V.PERSON_ROLE, lower, token=token)
    assert (code, problem["hint"]) == (
        "not_allowed",
        "use a token with the scope people:administrator, or a token without scopes",
    )
    _, listed = await world.ask(served, V.TOKENS, api_people.ListTokens(), token=token)
    ids = {one["name"]: one["id"] for one in listed["tokens"]}
    for name, wanted in (("a-administrator", "not_allowed"), ("a-operator", ""), ("boss", "")):
        code, answer = await world.ask(served, V.TOKEN_REVOKE, api_people.RevokeToken(ids[name]), token=token)
        assert code == wanted, (name, answer)


async def test_a_program_that_is_an_administrator_sets_itself_no_password_by_a_narrowed_token() -> None:
    world = World()
    served = await world.filled()
    await world.add(served, "ci", "administrator", password="")
    request = api_people.SetPassword(password=NEW_WORDS)
    narrow = await world.new_token(served, "ci", scopes=("people:operator",))
    assert (await world.ask(served, V.PERSON_PASSWORD, request, token=narrow))[0] == "not_allowed"
    wide = await world.new_token(served, "ci")
    assert (await world.ask(served, V.PERSON_PASSWORD, request, token=wide))[0] == ""
    mine = api_people.SetPassword(password=people_world.OTHER_WORDS, present=NEW_WORDS)
    assert (await world.ask(served, V.PERSON_PASSWORD, mine, token=narrow))[0] == "", "whoever knows it may change it"


async def test_a_file_of_a_domain_is_taken_in_and_out_by_those_who_keep_its_people() -> None:
    world = World()
    served = await world.filled()
    _, file = await world.ask(served, V.DOMAIN_EXPORT, api_people.ExportDomain())
    carried = msgspec.convert(file, api_people.Carried)
    for scopes, wanted in (
        (("domains",), "not_allowed"),
        (("domains", "people:operator"), "not_allowed"),
        (("domains", "people:administrator"), ""),
    ):
        token = await world.new_token(served, "boss", scopes=scopes)
        code, answer = await world.ask(served, V.DOMAIN_EXPORT, api_people.ExportDomain(), token=token)
        assert code == wanted, answer
        request = api_people.ImportDomain(file=carried, domain=people_world.BRANCH)
        code, answer = await world.ask(served, V.DOMAIN_IMPORT, request, token=token)
        assert code == wanted, answer


async def test_a_scope_that_would_change_people_names_a_role() -> None:
    world = World()
    served = await world.filled()
    code, problem = await world.ask(served, V.TOKEN_CREATE, api_people.CreateToken(name="boss", scopes=("people",)))
    assert (code, problem["hint"]) == (
        "usage",
        "use people:viewer, people:operator, people:administrator; or use people:r for read-only access",
    )
