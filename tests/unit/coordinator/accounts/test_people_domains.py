"""Domains: what is attached to roles keeps them in place, who is in a domain keeps it, and both travel as a file."""

from typing import Any

import msgspec
import pytest

from coordinator.accounts import domain_export
from coordinator.auth import accounts
from coordinator.mic import service
from coordinator.request import visibility
from coordinator.store import commands
from tests.support import builders, mic_world, people_world
from tiercast.api import base, views
from tiercast.api import people as api_people
from tiercast_core import names

pytestmark = pytest.mark.anyio

Verb = base.Verb
BRANCH = people_world.BRANCH


async def begun() -> tuple[people_world.World, service.Mic, mic_world.Tree]:
    world = people_world.World()
    served, tree = await world.begun()
    return world, served, tree


async def attach(world: people_world.World, served: service.Mic, role: str, **how: Any) -> Any:
    request = api_people.Attach(name="users", domain=BRANCH, role=role)
    return await world.ask(served, Verb.ATTACH, request, **how)


# --- sites of other domains -------------------------------------------------------------------------------------------


def test_a_site_serves_what_it_lists_and_what_is_below_where_nobody_lists_that() -> None:
    document = builders.document()
    assert visibility.sites_serving(document, BRANCH) == {"north"}
    assert visibility.sites_serving(document, "acme") == {"central"}
    assert visibility.sites_serving(document, "nowhere") == frozenset()

    def unlisted(plain: Any) -> None:
        plain["sites"]["north"]["domains"] = []

    assert visibility.sites_serving(builders.modify(unlisted), BRANCH) == {"central"}


async def test_people_of_another_domain_see_the_sites_that_serve_it_and_nothing_of_the_rest() -> None:
    world, served, _ = await begun()
    bea = await world.entered(served, "bea", BRANCH, accounts.Rank.ADMINISTRATOR)
    await world.enroll(served, "spare")
    code, seen = await world.ask(served, Verb.STATUS, base.Status(details=True), token=bea)
    assert code == ""
    assert [site["site"] for site in seen["sites"]] == ["north"]
    assert (seen["rollout"], seen["parked"]) == (None, [])
    for request, wanted in (("north", ""), ("central", "not_found"), ("nowhere", "not_found")):
        assert (await world.ask(served, Verb.STATUS, base.Status(site=request), token=bea))[0] == wanted
    for server, wanted in (("n1", ""), ("c1", "not_found"), ("spare", "not_found")):
        assert (await world.ask(served, Verb.DESCRIBE, base.Describe(server), token=bea))[0] == wanted
    _, servers = await world.ask(served, Verb.SERVERS, views.Servers(), token=bea)
    assert [one["server"] for one in servers["servers"]] == ["n1"]
    _, roles = await world.ask(served, Verb.ROLES, views.Roles(), token=bea)
    assert ({one["role"] for one in roles["roles"]}, roles["total"]) == ({"icn1", "web1"}, 2)
    _, nodes = await world.ask(served, Verb.NODES, views.Nodes(site="central"), token=bea)
    assert (nodes["nodes"], nodes["total"]) == ([], 0)
    code, listed = await world.ask(served, Verb.DOMAINS, api_people.ListDomains(), token=bea)
    assert [one["domain"] for one in listed["domains"]] == [BRANCH]
    _, listed = await world.ask(served, Verb.DOMAINS, api_people.ListDomains())
    assert [(one["domain"], one["people"], one["sites"]) for one in listed["domains"]] == [
        ("acme", 0, ["central"]),
        (BRANCH, 1, ["north"]),
    ]


# --- D7 and D11 -------------------------------------------------------------------------------------------------------


async def test_a_role_to_which_something_is_attached_stays_where_it_is_until_that_is_attached_elsewhere() -> None:
    world, served, _ = await begun()
    assert (await attach(world, served, "web1"))[0] == ""
    away = people_world.moved("web1", "central", "c1")
    code, answer = await world.apply(served, away)
    assert code == "refused"
    assert "D7" in answer["detail"]
    assert "users@branch is attached to it" in answer["detail"]
    assert (await attach(world, served, "icn1"))[1]["detail"] == (
        "attached users of domain branch to icn1 (previously attached to web1)"
    )
    code, answer = await world.apply(served, away)
    assert "D7" not in answer.get("detail", "")


async def test_something_is_attached_to_a_role_that_runs_and_that_one_sees() -> None:
    world, served, _ = await begun()
    bea = await world.entered(served, "bea", BRANCH, accounts.Rank.ADMINISTRATOR)
    for role, code in (("web1", ""), ("web9", "not_found"), ("dc1", "not_found"), ("", "not_found")):
        assert (await attach(world, served, role, token=bea))[0] == code, role
    assert (await attach(world, served, "dc1"))[0] == ""
    _, listed = await world.ask(served, Verb.DOMAINS, api_people.ListDomains(), token=bea)
    assert [(one["name"], one["role"], one["server"]) for one in listed["domains"][0]["entities"]] == [
        ("users", "dc1", "c1")
    ]
    gone = api_people.Detach("users", BRANCH)
    assert (await world.ask(served, Verb.DETACH, gone, token=bea))[0] == ""
    assert (await world.ask(served, Verb.DETACH, gone, token=bea))[0] == "not_found"


async def test_a_domain_with_people_in_it_stays_in_the_document() -> None:
    world, served, _ = await begun()
    for name in ("bea", "ben"):
        await world.add(served, name, domain=BRANCH)
    await attach(world, served, "web1")
    await world.store.commit(commands.Txn((), (commands.put(b"/kv/@branch/leader", b"n1"),)))
    code, answer = await world.apply(served, people_world.without_branch())
    assert code == "refused"
    assert "D11" in answer["detail"]
    assert (
        "the domain branch would be removed although it contains 2 accounts and 1 entity and keys under /kv/@branch/"
        in answer["detail"]
    )
    assert "tiercast domains export branch" in answer["hint"]
    for name in ("bea", "ben"):
        await world.ask(served, Verb.PERSON_REMOVE, api_people.RemovePerson(name, BRANCH))
    await world.ask(served, Verb.DETACH, api_people.Detach("users", BRANCH))
    code, answer = await world.apply(served, people_world.without_branch())
    assert (code, "contains keys under /kv/@branch/;" in answer["detail"]) == ("refused", True)
    await world.store.commit(commands.Txn((), (commands.delete_prefix(b"/kv/@branch/"),)))
    code, answer = await world.apply(served, people_world.without_branch())
    assert code == "", answer


async def test_the_master_tidies_up_in_a_domain_that_is_gone() -> None:
    world, served, _ = await begun()
    await world.add(served, "bea", domain=BRANCH)
    gone = msgspec.structs.replace(people_world.without_branch(), overrides={"D11": people_world.override()})
    assert (await world.apply(served, gone))[0] == ""
    _, listed = await world.ask(served, Verb.DOMAINS, api_people.ListDomains())
    assert ("branch", False) in [(one["domain"], one["configured"]) for one in listed["domains"]]
    code, _ = await world.ask(served, Verb.PERSON_ADD, api_people.AddPerson(name="eve", domain=BRANCH))
    assert code == "not_found"
    code, file = await world.ask(served, Verb.DOMAIN_EXPORT, api_people.ExportDomain(BRANCH))
    assert (code, len(file["people"])) == ("", 1)
    assert (await world.ask(served, Verb.PERSON_REMOVE, api_people.RemovePerson("bea", BRANCH)))[0] == ""


# --- export and import ------------------------------------------------------------------------------------------------


async def exported(world: people_world.World, served: service.Mic) -> api_people.Carried:
    code, file = await world.ask(served, Verb.DOMAIN_EXPORT, api_people.ExportDomain(BRANCH))
    assert code == ""
    return msgspec.convert(file, api_people.Carried)


async def take(world: people_world.World, served: service.Mic, file: api_people.Carried, **more: Any) -> Any:
    how = {key: more.pop(key) for key in ("token",) if key in more}
    return await world.ask(served, Verb.DOMAIN_IMPORT, api_people.ImportDomain(file=file, **more), **how)


async def test_a_domain_travels_with_its_passwords_and_without_its_tokens() -> None:
    world, served, _ = await begun()
    bea = await world.entered(served, "bea", BRANCH, accounts.Rank.ADMINISTRATOR)
    await attach(world, served, "web1")
    file = await exported(world, served)
    assert bea.rpartition("_")[2] not in msgspec.json.encode(file).decode()

    other = people_world.World()
    there, _ = await other.begun()
    code, rehearsed = await take(other, there, file, dry_run=True)
    assert (code, rehearsed["added"], rehearsed["dry_run"]) == ("", ["bea", "entity users"], True)
    assert await accounts.list_accounts(there.ctx.store) == ()
    code, done = await take(other, there, file)
    assert (code, done["added"], done["conflicts"]) == ("", ["bea", "entity users"], [])
    code, entered = await other.login(there, "bea", BRANCH)
    assert (code, entered["role"]) == ("", "administrator")
    assert await other.who(there, bea) == "unauthenticated"
    code, again = await take(other, there, file)
    assert (code, again["added"], again["unchanged"]) == ("", [], 2)


async def test_who_is_there_already_and_different_is_named_and_nothing_is_imported() -> None:
    world, served, _ = await begun()
    for name in ("bea", "ben"):
        await world.add(served, name, domain=BRANCH)
    file = await exported(world, served)
    await world.ask(served, Verb.PERSON_ROLE, api_people.SetRole(name="bea", domain=BRANCH, role="operator"))
    bea = await world.new_token(served, "bea", BRANCH)
    await world.ask(served, Verb.PERSON_REMOVE, api_people.RemovePerson("ben", BRANCH))
    code, answer = await take(world, served, file)
    assert (code, answer["detail"]) == (
        "conflict",
        "these entries already exist in domain branch and differ from the file: bea",
    )
    assert await accounts.find(served.ctx.store, BRANCH, "ben") is None
    code, rehearsed = await take(world, served, file, dry_run=True)
    assert (code, rehearsed["conflicts"], rehearsed["added"]) == ("", ["bea"], ["ben"])
    code, done = await take(world, served, file, replace=True)
    assert (code, done["replaced"], done["added"]) == ("", ["bea"], ["ben"])
    assert (await world.who(served, bea))["role"] == "viewer"


async def test_an_import_grants_no_access_elsewhere_and_locks_nobody_out() -> None:
    world, served, _ = await begun()
    bea = await world.entered(served, "bea", BRANCH, accounts.Rank.ADMINISTRATOR)
    file = await exported(world, served)
    assert (await take(world, served, file, domain="acme", token=bea))[0] == "not_allowed"
    _, answer = await world.ask(served, Verb.CLAIM, api_people.Claim(name="bea", password=people_world.WORDS))
    lesser = msgspec.structs.replace(file.people[0], role="viewer")
    modified = msgspec.structs.replace(file, people=(lesser,))
    modified = msgspec.structs.replace(modified, digest=domain_export.digest(modified))
    code, response = await take(world, served, modified, domain="acme", replace=True, token=answer["token"])
    assert (code, "no administrator could log in" in response["detail"]) == ("refused", True)


async def test_an_import_cannot_take_a_domain_over_its_limit_of_accounts(monkeypatch):
    world, served, _ = await begun()
    await world.add(served, "bea", domain=BRANCH)
    file = await exported(world, served)
    await world.ask(served, Verb.PERSON_REMOVE, api_people.RemovePerson("bea", BRANCH))
    await world.add(served, "ben", domain=BRANCH)
    monkeypatch.setattr(domain_export.limits, "PEOPLE_PER_DOMAIN", 1)
    assert (await take(world, served, file))[0] == "no_space"


BAD_FILES: dict[str, dict[str, Any]] = {
    "another kind": {"format": "tiercast-domain/9"},
    "a changed file": {"digest": "0" * 64},
    "no digest": {"digest": ""},
    "a name twice": {"people": (api_people.CarriedPerson("a", "viewer"),) * 2},
    "a name that is none": {"people": (api_people.CarriedPerson("a/b", "viewer"),)},
    "a role that is none": {"people": (api_people.CarriedPerson("a", "root"),)},
    "a hash that would take all memory": {
        "people": (api_people.CarriedPerson("a", "viewer",
        "$argon2id$v=19$m=9999999,t=9,p=1$" + "A" * 22 + "$" + "A" * 43),)
    },
    "a role that is not here": {"entities": (api_people.CarriedEntity("users", "web9"),)},
    "too many": {"people": tuple(api_people.CarriedPerson(f"a{n}", "viewer") for n in range(1001))},
}  # fmt: skip


@pytest.mark.parametrize("wrong", BAD_FILES.values(), ids=BAD_FILES)
async def test_a_file_that_cannot_be_used_changes_nothing(wrong: dict[str, Any]) -> None:
    world, served, _ = await begun()
    file = msgspec.structs.replace(await exported(world, served), **wrong)
    if "digest" not in wrong:
        file = msgspec.structs.replace(file, digest=domain_export.digest(file))
    code, _ = await take(world, served, file)
    assert code in {"usage", "not_found"}
    assert await accounts.list_accounts(served.ctx.store) == ()
    assert names.RoleName("web1") in served.ctx.state.expanded.roles
