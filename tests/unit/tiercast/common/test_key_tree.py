"""The mapping between a folder of keys and a document."""

import datetime as dt
import decimal
import enum
from typing import Any, Literal

import msgspec
import pydantic
import pytest

from tests.support import settings_folders
from tiercast.common import key_shapes, key_tree
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file


class Level(enum.Enum):
    LOW = "1"
    HIGH = "high"


class Database(pydantic.BaseModel, extra="forbid"):
    port: int = 5432


class Shop(pydantic.BaseModel, extra="forbid"):
    name: str = ""
    note: str | None = None
    size: int | str = 0
    workers: float | Literal["auto"] = "auto"
    debug: bool = False
    level: Level | None = None
    price: decimal.Decimal = decimal.Decimal(0)
    opens: dt.datetime | None = None
    hosts: list[str] | str = ""
    db: Database | None = None
    limits: dict[str, int] = {}
    anything: Any = None
    pool_size: int = pydantic.Field(1, alias="pool-size")


class Node(msgspec.Struct):
    weight: int = 0
    child: Node | None = None


SCHEMA = Shop.model_json_schema()


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        ("name", "010", "010"),
        ("name", "null", "null"),
        ("name", '"a"', '"a"'),
        ("note", "null", None),
        ("note", "5", "5"),
        ("note", "", ""),
        ("size", "5", 5),
        ("size", "010", "010"),
        ("size", "5.0", "5.0"),
        ("size", "true", "true"),
        ("workers", "1.50", 1.5),
        ("workers", "auto", "auto"),
        ("debug", "true", True),
        ("debug", "False", False),
        ("debug", "TRUE", True),
        ("name", "False", "False"),
        ("name", "~", "~"),
        ("note", "False", "False"),
        ("note", "~", None),
        ("db", "NULL", None),
        ("debug", "on", "on"),
        ("debug", "1", "1"),
        ("level", "1", "1"),
        ("level", "null", None),
        ("price", "1.10", "1.10"),
        ("price", "0.1234567890123456789012", "0.1234567890123456789012"),
        ("opens", "2027-01-05T09:00:00Z", "2027-01-05T09:00:00Z"),
        ("hosts", '["a"]', ["a"]),
        ("hosts", "[::1]", "[::1]"),
        ("db", "null", None),
        ("db", '{"port": 1}', {"port": 1}),
        ("db/port", "8080\n", 8080),
        ("db/port", "8080.0", 8080),
        ("db/port", "808O", "808O"),
        ("db/port", '"80"', '"80"'),
        pytest.param("db/port", "[" * 100_000, "[" * 100_000, id="deep"),
        ("limits/any", "3", 3),
        ("anything", "3", "3"),
        ("anything/below", "3", "3"),
        ("pool-size", "3", 3),
    ],
)
def test_a_text_is_decoded_by_the_type_of_its_property(name, text, value):
    decoded = key_tree.decode(text, key_tree.subschema(SCHEMA, name.split("/")), SCHEMA)
    assert (decoded, type(decoded)) == (value, type(value))


@pytest.mark.parametrize("name", ["nmae", "db/prot", "name/below", "limits/a/b", "pool_size", "level/x"])
def test_a_forbidden_name_has_no_subschema(name):
    assert key_tree.subschema(SCHEMA, name.split("/")) is False


def test_a_recursive_struct_is_decoded_at_any_depth():
    document = key_tree.decode_folder({"weight": "1", "child/child/weight": "3"}, msgspec.json.schema(Node))
    assert msgspec.convert(document, Node) == Node(1, Node(0, Node(3)))


def test_a_document_survives_the_round_trip():
    document = {"name": "on", "note": None, "hosts": ["ä"], "db": {"port": 1}, "limits": {}, "debug": True}
    keys = kv_file.parse("file", msgspec.json.encode(document).decode())
    assert keys == {"name": "on", "note": "null", "hosts": '["ä"]', "db/port": "1", "limits": "{}", "debug": "true"}
    assert key_tree.decode_folder(keys, SCHEMA) == document
    assert kv_file.parse("file", msgspec.json.encode(key_tree.nest(keys)).decode()) == keys


def test_placeholders_of_folders_are_not_settings():
    keys = {"": "", "db/": "", "limits": "{}", "limits/a": "1"}
    assert key_tree.decode_folder(keys, SCHEMA) == {"limits": {"a": 1}}


@pytest.mark.parametrize("names", [["a", "a-b", "a/b/c"], ["a//b"], ["a/"], [""], ["a/" * 64 + "a"]])
def test_keys_without_a_document_are_rejected(names):
    with pytest.raises(key_tree.ShapeError) as raised:
        key_tree.nest(dict.fromkeys(names, "hunter2"))
    assert repr(names[0]) in str(raised.value)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("name", ["", "a/b"])
def test_a_mapping_with_a_name_that_is_no_part_of_a_key_is_one_key(name):
    assert kv_file.parse("file", f"db: {{{name!r}: x}}") == {"db": f'{{"{name}":"x"}}'}
    with pytest.raises(findings.InvalidError) as raised:
        settings_folders.to_keys({"type": "object"}, f"{name!r}: x")
    assert "invalid name" in raised.value.findings[0].message


@pytest.mark.parametrize("reference", ["other.json", "#/$defs/Missing", "#anchor"])
def test_a_reference_must_stay_inside_the_schema(reference):
    with pytest.raises(key_tree.ShapeError):
        key_tree.subschema({"$ref": reference}, ["a"])


def test_folder_has_a_second_reading_only_within_a_union():
    disk = {"type": "object", "properties": {"size": {"type": "integer"}}}
    bucket = {"type": "object", "properties": {"name": {"type": "string"}}}
    for store, sizes in ((disk, [10]), ({"anyOf": [disk, bucket]}, [10, "10"])):
        schema = {"properties": {"store": store}}
        found = key_shapes.readings({"store/size": "10"}, key_shapes.Shape(schema), schema)
        assert [one["store"]["size"] for one in found] == sizes
