"""The scopes `schema:PREFIX` and `reveal:PREFIX`, and the read of a folder's secrets."""

import anyio
import msgspec
import pytest

from coordinator.auth import scopes, sso
from coordinator.secrets import reading, records
from coordinator.store import commands
from tests.support import secret_world
from tiercast import errors
from tiercast.api import base, people, secrets

pytestmark = pytest.mark.anyio
Verb = base.Verb


@pytest.fixture
async def system():
    async with secret_world.running() as running:
        for name, value in {"shop/db/password": b"one", "shop/key": b"two", "shopping/key": b"other"}.items():
            assert (await running.put(value, name))[0] == ""
        yield running


async def create_token(system, name, *texts, how=None, **fields):
    request = people.CreateToken(name=name, scopes=texts, **fields)
    code, issued = await system.ask(Verb.TOKEN_CREATE, request, **(how or {}))
    return code or issued


async def login(system, name, *texts, **fields):
    return {"token": (await create_token(system, name, *texts, **fields))["token"]}


async def read(system, prefix="shop/", known="", **how):
    code, answer = await system.ask(Verb.REVEAL_FOLDER, secrets.ReadFolder(prefix=prefix, known=known), **how)
    return code or msgspec.convert(answer, secrets.Folder)


def values(folder):
    return {one.name: one.value for one in folder.values}


async def audited(system):
    entries = (await system.ask(Verb.AUDIT, people.ListAudit()))[1]["entries"]
    return sorted(one["detail"] for one in entries if (one["verb"], one["outcome"]) == (Verb.REVEAL_FOLDER, "ok"))


@pytest.mark.parametrize("area", ["schema", "reveal"])
@pytest.mark.parametrize("rest", ["", ":", ":r", ":rw", ":shop", ":shop/:r", ":shop/:rw", ":/", ":/private/", ":a\n/"])
def test_a_folder_scope_needs_a_prefix_with_a_final_slash(area, rest):
    with pytest.raises(errors.UsageError):
        scopes.parse(area + rest)


async def test_a_token_for_a_new_account_gets_the_lowest_role_that_its_scopes_need(system):
    ci = await create_token(system, "ci", "schema:shop/")
    assert (ci["role"], ci["scopes"]) == ("operator", ["schema:/kv/shop/", "kv:/kv/shop/:rw"])
    shop = await create_token(system, "shop", "kv:shop/:r", "reveal:shop/")
    assert (shop["role"], shop["scopes"]) == ("viewer", ["kv:/kv/shop/:r", "reveal:shop/"])
    assert await create_token(system, "shop", "schema:shop/") == "usage"


async def test_only_an_administrator_or_the_named_scope_reads_a_folder(system):
    expected = {"shop/db/password": b"one", "shop/key": b"two"}
    program = await login(system, "shop", "reveal:shop/")
    assert values(await read(system)) == values(await read(system, **program)) == expected
    assert values(await read(system, "shop/db/", **program)) == {"shop/db/password": b"one"}
    assert await read(system, "shopping/", **program) == "not_allowed"
    assert [await read(system, prefix, **program) for prefix in ("shop", "", "/")] == ["usage"] * 3
    assert await system.get("shop/key", **program) == "not_allowed"
    await system.world.add(system.at, "eve", "administrator")
    for role, *texts in (
        ("viewer",),
        ("operator",),
        ("operator", "secrets:shop/:rw", "schema:shop/"),
        ("operator", "reveal:shop/db/"),
        ("administrator", "kv"),
    ):
        assert await read(system, **await login(system, "eve", *texts, role=role)) == "not_allowed", texts


async def test_the_added_rights_are_neither_inherited_nor_widened_nor_kept_after_a_demotion(system):
    await system.world.add(system.at, "eve", "administrator")
    await system.world.add(system.at, "olga", "operator")
    limited = await login(system, "eve", "people:operator", "reveal:shop/", "schema:shop/")
    assert (await create_token(system, "olga", how=limited))["scopes"] == ["people:operator", "kv:/kv/shop/:rw"]
    for text in ("reveal:shopping/", "schema:shopping/"):
        assert await create_token(system, "olga", text, how=limited) == "not_allowed"
    program = await login(system, "olga", "reveal:shop/")
    assert (await system.ask(Verb.PERSON_ROLE, people.SetRole(name="olga", role="viewer")))[0] == ""
    assert await read(system, **program) == "not_allowed"


async def test_each_version_is_audited_once_for_a_token_and_a_poll_returns_only_changes(system):
    program = await login(system, "shop", "reveal:shop/")
    async with anyio.create_task_group() as workers:
        for _ in range(5):
            workers.start_soon(lambda: read(system, **program))
    first = await read(system, **program)
    assert await audited(system) == ["secret shop/db/password: version 1", "secret shop/key: version 1"]
    assert (await read(system, known=first.state, **program)).values is None
    await system.put(b"three", "shop/key")
    rotated = await read(system, known=first.state, **program)
    assert values(rotated) == {"shop/db/password": b"one", "shop/key": b"three"}
    assert (await audited(system))[2:] == ["secret shop/key: version 2"]
    await system.ask(Verb.SECRET_REMOVE, secrets.Remove(name="shop/key"))
    assert values(await read(system, known=rotated.state, **program)) == {"shop/db/password": b"one"}


async def test_the_secrets_of_single_sign_on_and_of_receivers_are_withheld(system):
    await system.put(b"https://hooks.example/x", "shop/hook")
    plain = msgspec.to_builtins(secret_world.document(users=()))
    plain["notify"] = {"ops": {"url": {"secret": "shop/hook"}}}
    file = base.File(name="system.json", text=msgspec.json.encode(plain).decode())
    code, answer = await system.ask(Verb.APPLY, base.Apply(source=base.Source(files=(file,))))
    assert code == "", answer
    stored = msgspec.msgpack.encode(sso.Settings(secret_name="shop/key"))
    await system.world.store.commit(commands.Txn((), (commands.put(sso.SETTINGS, stored),)))
    folder = await read(system)
    assert (values(folder), folder.withheld) == ({"shop/db/password": b"one"}, ("shop/hook", "shop/key"))


async def test_a_program_gets_the_version_that_the_roles_use_and_a_lost_one_is_an_error():
    async with secret_world.running(b"one") as system:
        await system.put(b"two")
        assert values(await read(system, "db/")) == {secret_world.NAME: b"two"}
        secret = await records.get(system.at.ctx, secret_world.NAME)
        await system.world.store.commit(commands.Txn((), records.delete(secret)))
        assert await read(system, "db/") == "not_found"


async def test_a_folder_with_too_many_secrets_is_rejected(system, monkeypatch):
    monkeypatch.setattr(reading, "FOLDER_SECRETS", 1)
    assert await read(system) == "too_large"
    assert await audited(system) == []
