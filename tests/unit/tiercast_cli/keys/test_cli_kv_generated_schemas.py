"""Schemas as a program's classes generate them."""

import json
from typing import Annotated, Literal

import anyio
import pydantic
import pytest

from coordinator.keyspace.sites import validation
from coordinator.store import commands
from tests.support import owned_world
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import limits
from tiercast_core.document.key_schemas import checking

pytestmark = pytest.mark.anyio


class World(owned_world.World):
    async def kv_apply(self, text, *words, schema=None):
        if schema is not None:
            await anyio.Path("schema.json").write_text(json.dumps(schema))
            words += ("--schema", "schema.json")
        return await self.tiercast("kv", "apply", "-", "shop/", *words, stdin=text.encode())


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with (running := World()).leader():
        yield running


def documented(description_bytes):
    fields = {
        f"f{number}": (int, pydantic.Field(0, description="x" * description_bytes, examples=[1]))
        for number in range(300)
    }
    short = pydantic.Field({"title": "kept"}, description="Short.")
    return pydantic.create_model("Shop", title=(dict[str, str], short), **fields).model_json_schema()


async def test_a_large_schema_loses_annotations_and_keeps_its_rules(world):
    done = await world.kv_apply("f1: 1", "--yes", "-o", "json", schema=documented(250))
    stored = done.json()["schema"]["new"]
    assert "without 302 titles, 300 examples, " in done.stderr
    assert limits.KV_SCHEMA_BYTES - 300 < len(json.dumps(stored, separators=(",", ":"))) <= limits.KV_SCHEMA_BYTES
    assert (stored["properties"]["title"]["default"], stored["properties"]["title"]["description"]) == (
        {"title": "kept"},
        "Short.",
    )
    assert (await world.kv_apply("f1: 1", schema=documented(250))).out == "no changes\n"
    assert (await world.kv_apply("f1: x", "--yes")).exit == 3


async def test_a_schema_is_shortened_only_if_that_is_needed_and_enough(world):
    done = await world.kv_apply("f1: 1", "--yes", "-o", "json", schema=documented(10))
    assert (done.json()["schema"]["new"], "warning" in done.stderr) == (documented(10), False)
    done = await world.kv_apply("a: x", "--yes", schema={"title": "a", "properties": {"a": {"const": "x" * 70_000}}})
    assert (done.exit, "too large" in done.stderr) == (3, True)


class Disk(pydantic.BaseModel):
    kind: Literal["disk"] = "disk"
    path: str


class Bucket(pydantic.BaseModel):
    kind: Literal["bucket"] = "bucket"
    name: str


Storage = Annotated[Disk | Bucket, pydantic.Field(discriminator="kind")]


class Shop(pydantic.BaseModel):
    port: int = 1
    storage: Storage | None = None
    mirrors: list[Storage] = []
    tenants: dict[str, Storage] = {}
    untagged: Disk | Bucket | None = None
    either: Storage | dict[str, int] = {}


SHOP = Shop.model_json_schema()


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("storage: {path: /a}", "shop/storage/: "),
        ("mirrors: [{kind: disk, path: /a}, {name: b}]", "shop/mirrors: at [1], "),
        ("tenants: {a: {name: b}}", "shop/tenants/a/: "),
    ],
)
async def test_a_union_without_its_discriminator_is_rejected(world, text, place):
    for schema in (SHOP, None):
        done = await world.kv_apply(text, "--dry-run", schema=schema)
        assert (done.exit, f"{place}expected a value for 'kind'" in done.stderr) == (3, True), done
        assert (await world.kv_apply("port: 2", "--yes", schema=SHOP)).exit == 0


async def test_a_union_that_needs_no_discriminator_is_accepted(world):
    done = await world.kv_apply("storage: null\nuntagged: {path: /a}\neither: {a: 1}", "--yes", schema=SHOP)
    assert (done.exit, "warning" in done.stderr) == (0, False), done


async def test_a_folder_that_already_lacks_a_discriminator_draws_a_warning(world, monkeypatch):
    with monkeypatch.context() as older_version:
        older_version.setattr(checking, "DISCRIMINATOR", b"nothing")
        await world.own(SHOP, {"storage/path": "/a"})
    world.served.ctx.kv.owned.schemas[b"/kv/shop/"].prepared = None  # as after the upgrade
    for schema in (None, SHOP | {"title": "Changed"}):
        done = await world.kv_apply("port: 2\nstorage: {path: /b}", "--yes", schema=schema)
        assert (done.exit, "unable to start with the stored keys: shop/storage/: " in done.stderr) == (0, True), done
    assert (await world.kv_apply("tenants: {a: {name: b}}", "--yes")).exit == 3
    assert "warning" not in (await world.kv_apply("storage: {kind: disk}", "--yes")).stderr


async def test_no_put_can_leave_a_union_without_its_discriminator(world):
    async def put(name, value, code=""):
        await world.call(base.Verb.KV_PUT, kv.Put(key=f"shop/{name}", value=value), code)

    await world.own(SHOP, {"storage/path": "/a"}, "usage")
    await world.own(SHOP, {"port": "2"})
    await put("storage/path", "/a", "usage")
    await put("mirrors", '[{"path": "/a"}]', "usage")
    with pytest.raises(errors.BusyError):
        world.served.ctx.kv._check_put(commands.put(b"/kv/shop/storage/path", b"/a"))
    await put("storage/kind", "disk")
    await put("storage/path", "/a")
    assert (await world.kv_apply("storage: {path: /a}", "--yes", "--prune")).exit == 3


async def test_a_union_can_be_deleted_but_not_its_required_key_alone(world):
    await world.own(SHOP, {"storage/kind": "disk", "storage/path": "/a"})
    assert (await world.tiercast("kv", "del", "shop/storage/path")).exit == 64
    done = await world.tiercast("kv", "del", "shop/storage/", "--prefix", "--yes")
    assert done.exit == 0, done
    assert "storage" not in (await world.tiercast("kv", "get", "shop/", "--prefix")).out


def test_the_values_of_a_site_need_the_discriminator_too():
    validator = validation.Validator(b"/kv/shop/", [checking.Checker(b"/kv/shop/", SHOP, owned=True)])
    assert validator.of_site({b"storage/kind": b"bucket", b"storage/name": b"a"}) == ()
    assert [one.key for one in validator.of_site({b"storage/name": b"a"})] == ["shop/storage/"]
