"""The coordinator checks every write against `keys.schemas`, and a plan says what a change of the schemas means."""

import contextlib

import msgspec
import pytest

from coordinator.keyspace import required_keys
from coordinator.store import commands
from tests.support import mic_world, people_world
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits
from tiercast_core.document import model, validation

pytestmark = pytest.mark.anyio
V = base.Verb
SHOP = {"properties": {"port": {"type": "integer"}}, "required": ["port"], "additionalProperties": False}


def document(**keys):
    return msgspec.structs.replace(mic_world.basic(), schema=model.SOURCE_SCHEMA, keys=model.Keys(**keys))


class World(people_world.World):
    @contextlib.asynccontextmanager
    async def leader(self):
        async with self.running() as (self.served, _):
            yield self

    async def call(self, verb, request, code="", **how):
        actual, answer = await self.ask(self.served, verb, request, **how)
        assert actual == code, answer
        return answer

    async def warnings(self, target, **how):
        planned = await self.call(V.PLAN, base.Plan(source=base.Source(files=(mic_world.file(target),))), **how)
        return "\n".join(line for line in planned["text"].splitlines() if line.startswith("warning keys"))


def checked():
    return World(document=document(schemas={"shop/": SHOP}, history=("shop/",))).leader()


def put(key, value):
    return kv.Operation(op="put", key=key, value=value)


async def test_a_transaction_with_one_invalid_put_writes_nothing():
    async with checked() as world:
        await world.call(V.KV_PUT, kv.Put(key="shopping", value="808O"))
        await world.call(V.KV_PUT, kv.Put(key="shop/port", value="808O", ttl_s=60), "usage")
        await world.call(V.KV_TXN, kv.Txn(success=(put("a", ""), put("shop/port", "808O"))), "usage")
        await world.call(V.KV_TXN, kv.Txn(success=(put("a", ""),), failure=(put("shop/prot", "1"),)), "usage")
        assert [item.key for item in (await world.store.scan(b"/kv/")).items] == [b"/kv/shopping"]
        await world.call(V.KV_PUT, kv.Put(key="shop/port", value="8080"))


DB = {"type": "object", "properties": {"host": {"type": "string"}, "user": {"type": "string"}}, "required": ["host"]}
NESTED = {
    "properties": {"port": {}, "note": {}, "db": DB, "cache": {"anyOf": [DB, {"type": "null"}]}},
    "required": ["port", "db"],
}
STORED = ("port", "note", "db/host", "db/user", "cache/host", "cache/user")


def delete(key):
    return kv.Operation(op="delete", key=f"shop/{key}", prefix=key[-1:] in {"", "/", "o"})


@pytest.mark.parametrize(
    ("stored", "operations", "code"),
    [
        *((STORED, [delete(one)], "usage") for one in ("port", "po", "db/host", "db/", "cache/host")),
        *((STORED, [delete(one)], "") for one in ("note", "no", "db/user", "cache/", "")),
        (STORED, [delete("cache/host"), delete("cache/user")], ""),
        (STORED, [kv.Operation(op="put", key="shop/db/host", value="a", ttl_s=60)], "usage"),
        (STORED, [kv.Operation(op="put", key="shop/db/user", value="a", ttl_s=60)], ""),
        (("port",), [delete("port")], "usage"),
        (("note", "db/host", "db/user"), [delete("db/user")], ""),
        (("note", "db/host", "db/user"), [delete("db/host")], "usage"),
    ],
)
async def test_a_required_key_can_neither_be_deleted_nor_expire(stored, operations, code):
    async with World(document=document(schemas={"shop/": NESTED})).leader() as world:
        await world.call(V.KV_TXN, kv.Txn(success=tuple(put(f"shop/{one}", "a") for one in stored)))
        await world.call(V.KV_TXN, kv.Txn(success=tuple(operations)), code)


async def test_the_shortcut_for_single_puts_declines_an_invalid_value():
    async with checked() as world:
        space = world.served.ctx.kv
        await space.load_schemas()
        space._check_put(commands.put(b"/kv/shop/port", b"8080"))
        with pytest.raises(errors.TiercastError):
            space._check_put(commands.put(b"/kv/shop/port", b"808O"))
        assert not required_keys.is_harmless(
            space.schemas.folder(b"/kv/shop/"), commands.Put(b"/kv/shop/port", b"1", 7)
        )


async def test_a_whole_folder_is_checked_for_those_who_may_read_it():
    async with checked() as world:

        async def problems(prefix, values):
            answer = await world.call(V.KV_CHECK, kv.Check(prefix=prefix, values=values))
            return [one.key for one in msgspec.convert(answer, kv.Checked).problems]

        assert await problems("shop/", {"port": "1"}) == []
        assert await problems("shop/", {"port": "x", "prot": "1"}) == ["shop/port", "shop/prot"]
        assert await problems("shop/", {}) == ["shop/"]
        assert await problems("", {"shop/port": "x", "other": "x"}) == ["shop/port"]
        assert await problems("other/", {"port": "x"}) == []
        await world.add(world.served, "eve", "operator")
        token = await world.new_token(world.served, "eve", scopes=("kv:other/:rw",))
        await world.call(V.KV_CHECK, kv.Check(prefix="shop/"), "not_allowed", token=token)


async def test_a_plan_lists_broken_keys_without_their_values_and_only_for_their_readers(monkeypatch):
    async with World(document=document()).leader() as world:
        await world.call(V.KV_TXN, kv.Txn(success=(put("shop/port", "hunter2"), put("shop/prot", "1"))))
        target = document(schemas={"shop/": SHOP})
        text = await world.warnings(target)
        assert all(part in text for part in ("shop/port: expected an integer", "shop/prot: unknown name", "`required`"))
        assert "hunter2" not in text

        await world.add(world.served, "eve", "administrator")
        token = await world.new_token(world.served, "eve", scopes=("cfg:rw",))
        hidden = await world.warnings(target, token=token)
        assert ("were not checked" in hidden, "shop/p" in hidden) == (True, False)

        monkeypatch.setattr(limits, "KV_CHECKED_KEYS", 1)
        assert "only the first 1 stored keys" in await world.warnings(target)

        assert (await world.apply(world.served, target))[0] == ""
        await world.call(V.KV_PUT, kv.Put(key="shop/port", value="hunter2"), "usage")
        assert await world.warnings(target) == ""


async def test_a_plan_warns_if_it_removes_a_history_or_a_schema():
    async with checked() as world:
        text = await world.warnings(document())
        assert ("turns off the history of shop/" in text, "removes the schema of shop/" in text) == (True, True)
        assert await world.warnings(document(history=("/kv/",), schemas={"/kv/shop/": SHOP})) == ""


@pytest.mark.parametrize(
    "keys",
    [
        {"schemas": {"shop": {}}},
        {"schemas": {"/config/": {}}},
        {"schemas": {"shop/{site}/": {}}},
        {"schemas": {"shop/": {}, "shop/db/": {}}},
        {"schemas": {"shop/": {}, "/kv/shop/": {}}},
        {"schemas": {"status/n1/": {}}, "report": ("status/{server}/",)},
        {"schemas": {"/kv/": {}}, "outbox": ("sales/{server}/",)},
        {"schemas": {"shop/": {"$ref": "other.json"}}},
    ],
)
def test_a_document_with_an_unusable_schema_or_prefix_is_invalid(keys):
    found = validation.validate(document(**keys), mic_world.catalogue())
    assert [one.path[:2] for one in found if one.severity == "error"] == [("keys", "schemas")]
