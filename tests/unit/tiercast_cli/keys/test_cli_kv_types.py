"""A value keeps the type and the place that it has in the applied file."""

import functools
import json
import random
from typing import Any

import msgspec
import pytest
import yaml

from tests.support import history_world, staged_world
from tiercast.api import base, kv, staged_changes
from tiercast.common import key_names, key_secrets, key_shapes, key_types, limits
from tiercast.settings import models
from tiercast_cli.console.output import key_lines
from tiercast_cli.keys.settings import kv_changes, kv_file, kv_schemas, kv_sites_file, kv_types
from tiercast_core.settings import settings_variables

pytestmark = pytest.mark.anyio

FILE = 'zip: "10115"\nprice: 2.50\nroutes: {payments: a, default: b}\nproxy: null\nword: "null"\ncountry: no\n'
WHOLE = '{"zip":"10115","price":2.50,"routes":{"payments":"a","default":"b"},"proxy":null,"word":"null","country":"no"}'


@pytest.fixture
async def world():
    async with (made := history_world.World()).leader():
        yield made


async def run(world, *words, stdin=""):
    result = await world.tiercast("kv", *words, stdin=stdin.encode())
    assert result.exit == 0, result
    return result.out


async def apply(world, text, *words, prefix="shop/"):
    return await run(world, "apply", "-", prefix, "--yes", *words, stdin=text)


async def read(world, prefix="shop/"):
    """Return the keys that a reader of settings gets."""
    items = (await world.store.scan(f"/kv/{prefix}".encode())).items
    return {item.key.decode().removeprefix(f"/kv/{prefix}"): item.value.decode() for item in items}


def to_json(texts):
    return settings_variables.JsonVariable("CONFIG").convert(texts)["CONFIG"]


def write_schema(tmp_path, schema):
    (path := tmp_path / "schema.json").write_text(json.dumps(schema))
    return str(path)


async def put_as_transaction(world, key, text):
    await world.call(base.Verb.KV_TXN, kv.Txn(success=(kv.Operation(op="put", key=key, value=text),)))


async def test_a_file_arrives_with_its_types_and_its_order(world):
    await apply(world, FILE)
    assert to_json(await read(world)) == WHOLE
    assert to_json(await read(world, "shop/routes/")) == '{"payments":"a","default":"b"}'
    assert msgspec.json.format(await run(world, "export", "shop/", "-o", "json"), indent=-1) == WHOLE
    assert "no changes" in await apply(world, await run(world, "export", "shop/", "-o", "yaml"), "--prune")


async def test_a_null_sets_no_variable(world):
    await apply(world, FILE)
    found = settings_variables.Variables("").convert(await read(world))
    assert list(found) == ["COUNTRY", "PRICE", "ROUTES_DEFAULT", "ROUTES_PAYMENTS", "WORD", "ZIP"]


async def test_a_put_keeps_the_type_and_a_text_that_does_not_fit_is_named(world):
    await apply(world, "name: a\nprice: 1\ncount: 2\n")
    for name, text in {"name": "7", "price": "1.10", "other": "7"}.items():
        await run(world, "put", f"shop/{name}", text)
    await put_as_transaction(world, "shop/count", "many")
    converter, texts = settings_variables.JsonVariable("CONFIG"), await read(world)
    assert converter.convert(texts)["CONFIG"] == '{"name":"7","price":1.10,"count":"many","other":7}'
    (warning,) = converter.warnings(texts, None)
    assert warning.endswith("arrive as text: count (number)")


@pytest.mark.parametrize(("text", "code"), [("many", "usage"), ("2.50", ""), ("null", "")])
async def test_every_request_but_a_transaction_must_fit_the_type(world, text, code):
    await apply(world, "db: {port: 1}\n")
    plain = staged_changes.Write(key="shop/db/port", value=text)
    conditional = msgspec.structs.replace(plain, revision=(await world.store.get(b"/kv/shop/db/port")).mod_revision)
    for writes in ((conditional,), (staged_changes.Write(key="other/key", value="x"), plain)):
        await world.call(base.Verb.KV_STAGE, staged_changes.NewChange(writes=writes, urgent=True), code)
    await world.call(base.Verb.KV_PUT, kv.Put(key="shop/db/port", value=text), code)
    assert await world.values("shop/") == {"db/port": "1" if code else text}


async def test_a_revert_restores_an_earlier_value_that_does_not_fit_with_a_warning(world):
    for text in ("port: auto\n", "port: 1\n"):
        await apply(world, text)
    done = await world.tiercast("kv", "revert", "shop/port", "--yes")
    assert (done.exit, await world.values("shop/")) == (0, {"port": "auto"})
    assert "shop/port (number)" in done.stderr


@pytest.mark.parametrize("has_types", [False, True])
@pytest.mark.parametrize("option", ["--yes", "--dry-run"])
async def test_an_import_with_a_value_that_does_not_fit_writes_nothing(world, tmp_path, has_types, option):
    await apply(world, "debug: true\n")
    line = (await run(world, "export", "shop/")) if has_types else '{"key": "shop/debug", "value": "true"}'
    others = (f'{{"key": "a/{number}", "value": "x"}}' for number in range(limits.KV_TXN_CONDITIONS))
    (path := tmp_path / "keys.jsonl").write_text("\n".join((*others, line.replace('"true"', '"off"'))))
    done = await world.tiercast("kv", "import", str(path), option)
    assert (done.exit, "shop/debug" in done.stderr) == (64, True), done
    assert await world.values("") == {"shop/debug": "true"}


async def test_an_export_with_a_value_that_does_not_fit_is_restored_with_a_warning(world, tmp_path):
    await apply(world, "debug: true\nport: 1\n")
    await put_as_transaction(world, "shop/debug", "off")
    before = await read(world)
    (path := tmp_path / "keys.jsonl").write_text((await run(world, "export", "shop/")).replace("shop/", "copy/"))
    done = await world.tiercast("kv", "import", str(path), "--yes")
    assert (done.exit, "copy/debug (boolean)" in done.stderr, await read(world, "copy/")) == (0, True, before), done


async def test_a_put_that_does_not_fit_its_key_changes_nothing(world):
    await apply(world, "debug: true\nport: 8080\nhosts: [a]\nname: a\n")
    before = await read(world)
    condition = ("--if-revision", str((await world.store.get(b"/kv/shop/port")).mod_revision))
    puts = [("debug", "off"), ("port", "8O80"), ("hosts", "a,b"), ("name", "null")]
    for name, text, *words in (*puts, ("port", "8O80", *condition), ("debug", "off", "--ttl", "1h")):
        done = await world.tiercast("kv", "put", f"shop/{name}", text, *words)
        assert (done.exit, f"shop/{name}" in done.stderr, await read(world)) == (64, True, before), done


async def test_a_put_at_a_site_must_fit_its_key_too(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with (world := staged_world.World(monkeypatch)).leader():
        await world.label(staged_world.COUNTRIES)
        assert (await world.kv_apply("id: 1\n", None, schema={})).exit == 0
        puts = [await world.tiercast("kv", "put", "till/id", text, "--site", "b1", "--urgent") for text in "x2"]
        assert [one.exit for one in puts] == [64, 0]


async def test_a_key_that_is_null_takes_any_value_and_can_become_null_again(world):
    await apply(world, "proxy: null\nport: 1\n")
    for name, text in (("proxy", "a"), ("proxy", "1"), ("proxy", "null"), ("port", "null"), ("port", "auto")):
        await run(world, "put", f"shop/{name}", text)
    assert to_json(await read(world)) == '{"proxy":null,"port":"auto"}'


@pytest.mark.parametrize("earlier", ["null", '"null"'])
async def test_the_revert_of_one_key_restores_a_null_as_a_null_and_a_text_as_a_text(world, earlier):
    for text in (earlier, "a"):
        await apply(world, f"proxy: {text}\nport: '1'\n")
    await run(world, "revert", "shop/proxy", "--yes")
    assert to_json(await read(world)) == f'{{"proxy":{earlier},"port":"1"}}'


async def test_a_token_for_one_key_can_revert_it_to_null(world, monkeypatch):
    await apply(world, "proxy: null\n")
    await run(world, "put", "shop/proxy", "a")
    monkeypatch.setattr(world, "ask", functools.partial(world.ask, token=await world.account("ci", "kv:shop/proxy:rw")))
    await run(world, "revert", "shop/proxy", "--yes")
    assert to_json(await read(world)) == '{"proxy":null}'


async def test_the_schema_types_keys_that_the_file_lacks(world, tmp_path):
    tenant = {"properties": {"zip": {"type": "string"}}}
    fields = {"id": {"type": "string"}, "pin": {"type": ["string", "null"]}, "at": {"additionalProperties": tenant}}
    await apply(world, "id: 12\n", "--schema", write_schema(tmp_path, {"properties": fields}))
    await run(world, "put", "shop/pin", "34")
    await run(world, "put", "shop/at/berlin/zip", "10115")
    assert to_json(await read(world)) == '{"id":"12","pin":"34","at":{"berlin":{"zip":"10115"}}}'
    await run(world, "put", "shop/pin", "null")
    assert json.loads(to_json(await read(world)))["pin"] is None


def test_the_current_schema_wins_over_an_earlier_file():
    shape = key_shapes.Shape({"properties": {"zip": {"type": "string"}, "rate": {"type": "number"}}})
    markers = [*key_types.to_markers("", {"zip": "n"}), *key_types.imply_markers("/kv/a/", [("/kv/a/", shape)])]
    assert to_json({"zip": "1", "rate": "1.10"} | dict.fromkeys(markers, "")) == '{"zip":"1","rate":1.10}'


async def test_a_change_of_only_types_or_order_is_shown_and_can_be_reverted(world, tmp_path):
    await apply(world, "a: 1\nb: 2\n", "--schema", write_schema(tmp_path, {}))
    revision = (await world.store.scan(b"/kv/")).revision
    shown = await apply(world, "b: 2\na: '1'\n")
    assert "~ type of shop/a: number -> string\n~ order of shop/: b, a\n" in shown
    assert to_json(await read(world)) == '{"b":2,"a":"1"}'
    await run(world, "revert", "shop/", "--prefix", "--to", str(revision), "--yes")
    assert to_json(await read(world)) == '{"a":1,"b":2}'


async def test_a_staged_change_takes_its_types_back(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with (world := staged_world.World(monkeypatch)).leader():
        await world.label(staged_world.COUNTRIES)
        assert (await world.kv_apply("id: 1\n", None, schema={})).exit == 0
        text = f"word: '{staged_world.WRONG}'\nid: '1'\n"
        assert (await world.kv_apply(text, None, "--auto-revert", "--stage-time", "0s", schema={})).exit == 5
        assert to_json(await read(world, "till/")) == '{"id":1}'


async def test_the_same_change_of_type_in_the_base_and_in_a_section_is_shown_once(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with (world := staged_world.World(monkeypatch)).leader():
        await world.label(staged_world.COUNTRIES)
        assert (await world.kv_apply("id: 1\n", "site:b1: {id: 2}\n", schema={})).exit == 0
        done = await world.kv_apply("id: '1'\n", "site:b1: {id: '2'}\n", "--dry-run", schema={})
        assert done.out.count("~ type of till/id: number -> string") == 1, done


async def test_two_files_for_one_folder_do_not_reorder_each_other(world):
    for text in ("z: 1\na: 1\n", "y: 1\nb: 1\n"):
        await apply(world, text)
    assert "no changes" in await apply(world, "z: 1\na: 1\n")
    await apply(world, "z: 1\nm: 1\na: 1\n")
    assert list(json.loads(to_json(await read(world)))) == ["z", "m", "a", "y", "b"]


async def test_an_import_restores_the_types(world):
    await apply(world, FILE)
    lines = await run(world, "export", "shop/")
    await apply(world, "price: '2.50'\nzip: 10115\n")
    await run(world, "import", "--yes", stdin=lines)
    await run(world, "import", stdin=lines.replace("shop/", "copy/"))
    assert to_json(await read(world)) == to_json(await read(world, "copy/")) == WHOLE


async def test_an_export_has_one_line_for_each_key(world):
    await apply(world, FILE)
    names = [json.loads(line)["key"] for line in (await run(world, "export", "shop/", "--base")).splitlines()]
    assert names == [f"/kv/shop/{name}" for name in await read(world) if not key_names.is_type_marker(name)]


def test_types_are_exported_although_their_page_has_no_key():
    first, second = (
        one.encode() for folder in ("/kv/a/", "/kv/b/") for one in key_types.to_markers(folder, {"x": "zs"})
    )
    text = "".join(key_lines.format_pages([([], [first]), ([(b"/kv/a/x", b"1")], []), ([], [second])]))
    assert json.loads(text)["types"] == {"/kv/a/": {"x": "null|string"}, "/kv/b/": {"x": "null|string"}}


async def test_an_import_restores_which_entries_are_secrets(world):
    await apply(world, FILE)
    for marker in key_secrets.to_markers({"/kv/shop/pin": "sx", "/kv/shop/routes/default": "sp"}):
        await world.put(marker, "")
    lines = await run(world, "export", "shop/")
    await run(world, "import", stdin=lines.replace("shop/", "copy/"))
    assert (key_names.TYPE_MARKER in lines, await read(world, "copy/")) == (False, await read(world))


async def test_an_export_in_which_the_types_are_keys_still_imports(world):
    lines = '{"key":"/kv/shop/zip","value":"10115"}\n{"key":"/kv/shop/.types-0-zip=s/","value":""}\n'
    await run(world, "import", stdin=lines)
    assert to_json(await read(world)) == '{"zip":"10115"}'


@pytest.mark.parametrize("types", [{"/kv/a/": {"x": "text"}}, {"/other/": {"x": "string"}}])
async def test_an_import_rejects_invalid_types(world, types):
    done = await world.tiercast("kv", "import", stdin=json.dumps({"key": "a/x", "value": "", "types": types}).encode())
    assert (bool(done.exit), "line 1" in done.stderr, await read(world, "a/")) == (True, True, {})


async def test_no_listing_shows_a_marker(world, tmp_path):
    await apply(world, FILE, "--schema", write_schema(tmp_path, {}))
    listings = [("get", "shop/", "--prefix"), ("history", "shop/", "--prefix")]
    listings += [(*words, "-o", "json") for words in listings]
    for words in (*listings, ("export", "shop/"), ("export", "shop/", "--base")):
        assert key_names.TYPE_MARKER not in await run(world, *words)
    for words in (("--dry-run",), ()):
        assert key_names.TYPE_MARKER not in await apply(world, "zip: 10115\n", "-o", "json", *words)
    page = msgspec.json.decode(
        await run(world, "get", "shop/", "--prefix", "--limit", "1", "-o", "json"), type=kv.Ranged
    )
    assert [item.key for item in page.items] == ["/kv/shop/country"]
    done = json.loads(await run(world, "del", "shop/", "--prefix", "--yes", "-o", "json"))
    assert done["responses"][0]["deleted"] == 7


async def test_markers_leave_room_for_the_most_keys(world):
    document = {f"f{number}": {"zip": str(number)} for number in range(400, 0, -1)}
    await apply(world, json.dumps(document))
    assert list(json.loads(to_json(await read(world))).items()) == list(document.items())


async def test_an_untyped_field_of_a_model_gets_the_type_of_the_file(world):
    model = msgspec.defstruct("Shop", [("zip", Any), ("price", Any), ("proxy", Any), ("routes", dict)])
    await apply(world, FILE)
    shop = models.Model(model, ignore_unknown=True).convert(await read(world))
    assert (shop.zip, shop.price, shop.proxy, list(shop.routes)) == ("10115", 2.5, None, ["payments", "default"])


def test_each_section_keeps_its_own_types():
    base = kv_file.to_keys(kv_file.read([("base", "id: 1\ndb: {port: 1}\n")]))
    text = "site:a: {id: '2', more: {z: '1', a: 2}}\nsite:b:\n  id: 3\n  db: !override {port: '5'}\n"
    sections = kv_sites_file.to_sections(kv_sites_file.read([("sites", text)]), "/kv/", [], base.texts).sections
    plan = kv_changes.Plan("/kv/", kv_schemas.Schemas())
    markers = kv_types.build_markers(kv_changes.Stored("/kv/", 1, {}), plan, base.codes, {}, sections)
    kept = {name.removeprefix("/kv/"): "" for name in markers if not name.startswith("/kv/db/")}
    assert [to_json(one.texts | kept) for one in sections] == [
        '{"id":"2","more":{"z":"1","a":2}}',
        '{"id":3,"db":{"port":"5"}}',
    ]


TEXTS = (
    "10115",
    "2.50",
    "true",
    "null",
    "~",
    "no",
    "01234",
    "22:00",
    "[1]",
    "{}",
    "",
    " 5",
    "1e3",
    "a: b",
    "ö🛒",
    "a\nb",
)
NAMES = ("z", "default", "a", "10", "2", "true", "a.b", "a=b,c", "100%", "Köln", "*", "a/b", "/api", ".types-0-a=s")


def generate(source, depth, *, has_null):
    kind = source.randrange(7 if depth else 5)
    if kind == 5:
        return [generate(source, depth - 1, has_null=has_null) for _ in range(source.randrange(3))]
    if kind == 6:
        return generate_mapping(source, depth - 1, source.randrange(4), has_null=has_null)
    others = (True, False, *[None] * has_null, 0, -7, 2**62, 2.5, -0.001, 1.5e300)
    return source.choice(TEXTS if kind < 3 else others)


def generate_mapping(source, depth, size, *, has_null):
    return {name: generate(source, depth, has_null=has_null) for name in source.sample(NAMES, size)}


def to_toml(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{to_toml(name)} = {to_toml(one)}" for name, one in value.items()) + "}"
    return f"[{', '.join(map(to_toml, value))}]" if isinstance(value, list) else json.dumps(value, ensure_ascii=False)


class Dumper(yaml.SafeDumper):
    """Also quotes the texts that only YAML 1.2 takes for numbers."""


Dumper.add_implicit_resolver("tag:yaml.org,2002:float", key_types.JSON_NUMBER, list("-0123456789"))
WRITERS = {
    "json": json.dumps,
    "yaml": lambda document: yaml.dump(document, Dumper=Dumper, sort_keys=False),
    "toml": lambda document: "".join(f"{to_toml(name)} = {to_toml(one)}\n" for name, one in document.items()),
}


@pytest.mark.parametrize("form", WRITERS)
async def test_any_json_value_arrives_unchanged(world, tmp_path, form):
    for seed in range(25):
        document = generate_mapping(random.Random(seed), 3, 6, has_null=form != "toml")
        document = {name.replace("/", "-"): value for name, value in document.items()}  # the folder is never one key
        (path := tmp_path / f"values.{form}").write_text(WRITERS[form](document))
        await run(world, "apply", str(path), "shop/", "--yes", "--prune")
        found = {
            "variable": json.loads(to_json(await read(world))),
            "json": json.loads(await run(world, "export", "shop/", "-o", "json")),
            "yaml": yaml.safe_load(await run(world, "export", "shop/", "-o", "yaml")),
        }
        assert {way: json.dumps(one) for way, one in found.items()} == dict.fromkeys(found, json.dumps(document)), seed
