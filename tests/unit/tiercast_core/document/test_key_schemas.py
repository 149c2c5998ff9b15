"""The checks of keys against the schemas that pydantic and msgspec generate, and the limits of schemas."""

import datetime as dt
import decimal
import enum
import ipaddress
import uuid
from typing import Annotated, Literal

import msgspec
import pydantic
import pytest

from tiercast.common import key_tree
from tiercast_core.document.key_schemas import checking, preparation
from tiercast_core.document.reading import key_settings, section_index


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


class Database(pydantic.BaseModel, extra="forbid"):
    host: str = pydantic.Field(pattern="^[a-z.]+$")
    port: int = pydantic.Field(5432, ge=1, le=65535)


class Disk(pydantic.BaseModel, extra="forbid"):
    kind: Literal["disk"]
    path: str


class Memory(pydantic.BaseModel, extra="forbid"):
    kind: Literal["memory"]
    size: int


class Shop(pydantic.BaseModel, extra="forbid"):
    db: Database
    replica: Database | None = None
    mirrors: list[Database] = []
    level: Level = Level.LOW
    mode: Literal["on", "off"] | None = None
    debug: bool = False
    price: decimal.Decimal = pydantic.Field(decimal.Decimal(0), ge=0)
    starts: dt.datetime | None = None
    opens: dt.time = dt.time(9)
    delay: dt.timedelta = dt.timedelta()
    id: uuid.UUID | None = None
    network: ipaddress.IPv4Network | None = None
    limits: dict[Literal["a", "b"], int] = {}
    pool_size: int = pydantic.Field(1, alias="pool-size")
    cache: Annotated[Disk | Memory, pydantic.Field(discriminator="kind")] | None = None


class Till(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    tax_rate: decimal.Decimal
    retries: Annotated[int, msgspec.Meta(ge=0)] | None = None
    pair: tuple[int, str] = (0, "")
    names: dict[Annotated[str, msgspec.Meta(pattern="^[a-z]+$")], float] = {}


SHOP, TILL = Shop.model_json_schema(), msgspec.json.schema(Till)


def problem(schema, name, value, lease=0):
    data = value if isinstance(value, bytes) else value.encode()
    found = checking.Checker(b"/kv/shop/", schema).problem(b"/kv/shop/" + name.encode(), data, lease)
    return found and str(found)


def folder_of(**properties):
    return {"type": "object", "properties": properties}


@pytest.mark.parametrize(
    ("schema", "name", "valid", "invalid", "expected"),
    [
        (SHOP, "db/port", "8080", "808O", "an integer (rule `type`)"),
        (SHOP, "db/port", "65535", "65536", "at most 65535 (rule `maximum`)"),
        (SHOP, "db/host", "a.b", "HUNTER", "matches ^[a-z.]+$ (rule `pattern`)"),
        (SHOP, "replica/port", "1", "-7", "at least 1 (rule `minimum`)"),
        (SHOP, "replica", "null", '{"port": 77}', 'a value for "host" (rule `required`)'),
        (SHOP, "mirrors", '[{"host": "a"}]', '[{"host": "a", "port": "x"}]', "at [0].port, expected an integer"),
        (SHOP, "level", "2", "HIGH", "rule `"),
        (SHOP, "mode", "null", "offf", 'one of "on", "off" or null (rule `enum`)'),
        (SHOP, "debug", "true", "yes", "true or false"),
        (SHOP, "price", "1.10", "-1.10", "at least 0"),
        (SHOP, "starts", "2027-01-05T09:00:00", "2027-13-05T09:00:00Z", "the format date-time"),
        (SHOP, "opens", "09:30", "25:00", "the format time"),
        (SHOP, "delay", "PT1.5S", "90 s", "the format duration"),
        (SHOP, "id", str(uuid.UUID(int=0)), "1234", "the format uuid"),
        (SHOP, "network", "10.0.0.0/8", "10.0.0.0/33", "the format ipv4network"),
        (SHOP, "limits/a", "3", "many", "an integer"),
        (SHOP, "pool-size", "3", "3.5", "an integer"),
        (SHOP, "cache/kind", "memory", "tape", '"disk" or "memory"'),
        (SHOP, "cache/size", "3", "big", "an integer"),
        (TILL, "taxRate", "0.190", "0,19", "the format decimal"),
        (TILL, "retries", "null", "-1", "at least 0"),
        (TILL, "pair", '[1, "a"]', "[11]", "2 or more items"),
        (TILL, "names/abc", "1.5", "NaN", "a number"),
    ],
)
def test_an_error_names_the_key_and_the_expectation_but_not_the_value(schema, name, valid, invalid, expected):
    assert problem(schema, name, valid) is None
    message = problem(schema, name, invalid)
    assert message.startswith(f"shop/{name}: ")
    assert expected in message
    assert invalid not in message


@pytest.mark.parametrize(
    ("schema", "name", "expected"),
    [
        (SHOP, "db/prot", "did you mean 'port'?"),
        (SHOP, "pool_size", "did you mean 'pool-size'?"),
        (SHOP, "bd/port", "unknown name 'bd'"),
        (SHOP, "debug/x", "not a folder"),
        (SHOP, "limits/c", "does not allow the name 'c'"),
        (SHOP, "db//port", "none of which is empty"),
        (TILL, "names/ABC", "does not allow the name 'ABC'"),
    ],
)
def test_a_name_that_the_schema_forbids_is_rejected(schema, name, expected):
    assert expected in problem(schema, name, "1")


def test_only_keys_without_rules_may_be_binary():
    assert problem(folder_of(a={"type": "string"}), "other", b"\xff") is None
    assert "UTF-8" in problem(folder_of(a={"type": "string"}), "a", b"\xff")


def test_keys_of_locks_and_markers_of_folders_are_exempt():
    assert problem(SHOP, "lock/ff", "", lease=255) is None
    assert problem(SHOP, "db/", "") is None
    assert problem(SHOP, "lock/ff", "", lease=254)


def across(prefix, values):
    keys = {prefix + name.encode(): text.encode() for name, text in values.items()}
    return list(map(str, checking.Checker(b"/kv/shop/", SHOP).problems_across_keys(prefix, keys)))


def test_a_whole_folder_is_checked_as_the_model_would_check_it():
    values = {"db/host": "a", "cache/kind": "disk", "cache/path": "/x", "price": "1.10"}
    assert across(b"/kv/shop/", values) == []
    assert Shop.model_validate(key_tree.decode_folder(values, SHOP)).price == decimal.Decimal("1.10")
    assert across(b"/kv/shop/", {}) == ['shop/: expected a value for "db" (rule `required`)']
    assert across(b"/kv/shop/db/", {"port": "1"}) == ['shop/db/: expected a value for "host" (rule `required`)']
    assert across(b"/kv/shop/", values | {"cache/size": "1"})[0].startswith("shop/cache/: ")
    assert "both a key and a folder" in across(b"/kv/shop/", values | {"cache": "null"})[0]


@pytest.mark.parametrize(
    ("schema", "note"),
    [
        ({"required": ["a"], "dependentRequired": {"a": ["b"]}}, "(`dependentRequired`, `required`)"),
        (folder_of(db={"if": {"required": ["a"]}, "then": {"required": ["b"]}}), "(`if`)"),
        (SHOP, "`oneOf`"),
        (SHOP, "any text is accepted for price"),
        (folder_of(a={"type": "integer", "maximun": 3}), "'maximun' is not enforced (properties.a)"),
        (folder_of(a={"type": "string", "format": "colour"}), "'colour' is not enforced"),
        ({"unevaluatedProperties": False}, "'unevaluatedProperties' is not enforced"),
        ({"$dynamicRef": "other.json"}, "'$dynamicRef' is not enforced"),
        (folder_of(a={"pattern": r"^(?!^[-+.]*$)[+-]?0*\d{0,3}$"}), "digits of a Decimal"),
    ],
)
def test_a_rule_that_a_write_cannot_enforce_has_a_note(schema, note):
    assert note in "\n".join(preparation.prepare(schema).notes)


def test_rules_within_one_value_need_no_note():
    schema = folder_of(a={"type": "array", "items": {"required": ["b"]}}, b={"type": "string", "not": {"const": "x"}})
    assert preparation.prepare(schema).notes == ()


def test_the_decimal_of_older_pydantic_is_checked_despite_its_look_ahead():
    text = {"type": "string", "pattern": r"^(?!^[-+.]*$)[+-]?0*\d*\.?\d*$"}
    schema = folder_of(a={"anyOf": [{"type": "number"}, text]})
    assert (problem(schema, "a", "1.10"), preparation.prepare(schema).notes) == (None, ())
    assert "decimal" in problem(schema, "a", "1.1O")


DOUBLING = {f"d{n}": {"allOf": [{"$ref": f"#/$defs/d{n + 1}"}] * 2} for n in range(20)} | {"d20": {}}


@pytest.mark.parametrize(
    ("schema", "cause"),
    [
        ({"$ref": "other.json"}, "does not name a part"),
        ({"$ref": "#/$defs/missing"}, "does not name a part"),
        ({"$ref": "#"}, "recursive"),
        (folder_of(child={"$ref": "#"}), "recursive"),
        ({"$ref": "#/$defs/d0", "$defs": DOUBLING}, "too large with its references"),
        ({"$ref": "#/default", "default": {"allOf": 3}}, "not a valid JSON Schema"),
        ({"description": "x" * 70_000}, "too large"),
        (folder_of(a={"type": "int"}), "not a valid JSON Schema"),
        (folder_of(a={"pattern": "^(?=a)b"}), "linear time"),
        ({"patternProperties": {"(": {}}}, "invalid"),
        (folder_of(a={"pattern": "(a{1000}){1000}"}), "too complex"),
        ({"type": "integer"}, "must describe a folder"),
    ],
)
def test_an_unusable_schema_is_rejected_with_the_cause(schema, cause):
    with pytest.raises(preparation.InvalidSchemaError, match=cause):
        preparation.prepare(schema)


def test_expensive_rules_limit_the_size_of_a_value():
    schema = folder_of(
        nested={"pattern": "^(a+)+$"}, wide={"pattern": "[ab]*a[ab]{900}c"}, text={"type": "string"}, list={"items": {}}
    )
    assert "rule `pattern`" in problem(schema, "nested", "a" * 50_000 + "b")
    assert "too large for its rules" in problem(schema, "wide", "ab" * 30_000)
    assert problem(schema, "text", "a" * 1_500_000) is None
    assert "too deeply" in problem(schema, "list", "[" * 400 + "]" * 400)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("schema: tiercast/2 # a", "schema: tiercast/2 # a\nkeys:\n  history: [b/]"),
        ("schema: tiercast/2\nkeys:\n# end\n", "schema: tiercast/2\nkeys:\n  history: [b/]\n# end\n"),
        (
            "keys:\n    # a\n    history:\n    - a/\n    publish: [c/] # b\n",
            "keys:\n    # a\n    history: [b/]\n    publish: [c/] # b\n",
        ),
        ("# a\nkeys: {publish: [c/]}\nx: 1.10\n", "# a\nkeys:\n  publish: [c/]\n  history: [b/]\nx: 1.10\n"),
        ("x: 1\n---\nkeys:\n  history: [a/]\n---\ny: 1\n", "x: 1\n---\nkeys:\n  history: [b/]\n---\ny: 1\n"),
        ("{x: 1.10}", "x: 1.10\nkeys:\n  history: [b/]"),
    ],
)
def test_an_entry_of_keys_is_changed_without_touching_other_lines(before, after):
    files = (("other.yaml", "z: 1\n"), ("system.yaml", before))[:: 1 if "schema" in before or "keys" in before else -1]
    changed = key_settings.with_entry(files, ("keys", "history"), ["b/"])
    assert dict(changed) == {"other.yaml": "z: 1\n", "system.yaml": after}


def test_a_json_document_stays_json_and_loses_its_last_schema():
    files = (("system.json", '{"x": 1.10}'),)
    added = key_settings.with_entry(files, ("keys", "schemas", "a/"), {})
    assert msgspec.json.decode(added[0][1]) == {"x": 1.1, "keys": {"schemas": {"a/": {}}}}
    removed = key_settings.with_entry(added, ("keys", "schemas", "a/"), None)
    assert section_index.content(removed) == section_index.content(files)
