"""Layers, anchors and types of settings files, and the rules of an owned folder."""

import datetime as dt
import json
from typing import Any, Literal

import msgspec
import pydantic
import pytest

from tests.support import settings_folders as folders
from tiercast import errors
from tiercast.common import key_tree
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file
from tiercast_core.document.key_schemas import checking
from tiercast_core.formats import document_stream, merge

STRING, INTEGER, SECRET = {"type": "string"}, {"type": "integer"}, {"type": "string", "writeOnly": True}


def of(required=(), **properties):
    return {"type": "object", "properties": properties, "required": list(required)}


class Pool(pydantic.BaseModel):
    size: int = 1
    idle: int = 0


class Redis(pydantic.BaseModel):
    kind: Literal["redis"]
    port: int = pydantic.Field(6379, ge=1000)
    hosts: list[str] = []


class Memory(pydantic.BaseModel):
    kind: Literal["memory"]


class Serial(pydantic.BaseModel):
    kind: Literal["serial"]
    port: str


class Shop(pydantic.BaseModel):
    name: str = ""
    note: str | None = "x"
    workers: int = 1
    debug: bool = False
    timeout: dt.timedelta = dt.timedelta()
    url: pydantic.AnyUrl | None = None
    versions: list[str] = []
    options: dict[str, Any] = {}
    routes: dict[str, int] = {}
    anything: Any = None
    either: int | str = 0
    pool: Pool = Pool(idle=5)
    cache: Redis | Memory | None = None


SHOP = Shop.model_json_schema()


def test_later_files_override_earlier_ones_and_only_mappings_are_merged():
    base = "db: {host: a, port: 1}\nhosts: [a, b]\ncache: {size: 1}\nnote: x\nlimits: {a: 1}\n"
    layers = kv_file.read(
        [
            ("base", base),
            ("empty", "# later\n"),
            ("top", '{"db": {"port": 2}, "hosts": ["c"], "cache": "off", "note": null, "limits": {}}'),
        ]
    )
    texts = {"db/host": "a", "db/port": "2", "hosts": '["c"]', "cache": "off", "note": "null", "limits/a": "1"}
    assert (kv_file.to_keys(layers).texts, layers.blank) == (texts, ["empty"])


@pytest.mark.parametrize(
    ("layers", "texts"),
    [
        (["db: {host: !reset null}"], {"db/port": "1"}),
        (["db: {host: !reset}\nnote: '!reset}'"], {"db/port": "1", "note": "!reset}"}),
        (["db:\n  host: !reset\n  port: !reset []"], {"db": "{}"}),
        (["db: !reset"], {}),
        (["db: !reset {host: b}", "db: {user: c}"], {"db/user": "c"}),
        (["db: !override {user: c, host: !reset }", "db: {port: !override 010}"], {"db/user": "c", "db/port": "010"}),
        (["db: !override {}"], {"db": "{}"}),
        (["a: &a {host: !reset , user: c}\ndb: {<<: *a}"], {"a/user": "c", "db/port": "1", "db/user": "c"}),
    ],
)
def test_tags_remove_or_replace_what_earlier_files_have(layers, texts):
    files = [(str(number), text) for number, text in enumerate(["db: {host: a, port: 1}", *layers])]
    assert kv_file.to_keys(kv_file.read(files)).texts == texts


@pytest.mark.parametrize("text", ["a: [!reset]", "a: [{b: !override 1}]", "!reset a: 1", "!override\na: 1", "a: !rest"])
def test_a_misplaced_or_unknown_tag_is_rejected(text):
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.parse("file", text)
    assert "tag" in caught.value.findings[0].message


def test_an_error_names_the_layer_that_has_the_value():
    with pytest.raises(findings.InvalidError) as caught:
        folders.to_keys(SHOP, "name: a\nworkers:\n", "\n\nname: null\n")
    assert {(one.file, one.line) for one in caught.value.findings} == {("0.yaml", 2), ("1.yaml", 3)}


def test_anchors_and_merge_keys_mean_what_yaml_says():
    text = "a: &a {x: 010, y: 1}\nb: &b {y: 2, z: &z [1]}\nc: {x: 3, <<: [*a, *b]}\nd: *z\ne: {'<<': 1}\n"
    texts = kv_file.parse("file", text)
    assert [texts[name] for name in ("c/x", "c/y", "c/z", "d", "e/<<", "a/x")] == ["3", "1", "[1]", "[1]", "1", "010"]


def test_a_layer_that_changes_an_anchored_mapping_leaves_its_aliases_alone():
    layers = kv_file.read([("base", "a: &a {x: 1}\nb: *a\n"), ("top", "a: {x: 2}\n")])
    assert kv_file.to_keys(layers).texts == {"a/x": "2", "b/x": "1"}


def doubling(first, levels):
    return f"a0: &a0 {first}\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(levels))


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("a: &a [*a]\n", "has no anchor"),
        ("a: &a 1\nb: &a {<<: *a}\n", "has no anchor"),
        ("a: &a 1\nb: {<<: *a}\n", "needs a mapping"),
        ("a: &a {x: 1}\nb: {<<: *a, <<: *a}\n", "a second time"),
        ("a: &a {x: 1}\n*a : 1\n", "must be text"),
        (doubling("[]", 25), "expand to too much"),
        (doubling("x" * 100_000, 8), "expand to too much"),
        ("a0: &a0 1\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}]\n" for n in range(40)), "expand to too much"),
    ],
    ids=lambda value: value[:24],
)
def test_cycles_and_large_expansions_are_rejected(text, cause):
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.parse("file", text)
    assert cause in caught.value.findings[0].message


def test_a_document_still_has_no_anchors():
    text = document_stream.Text("file", "a: &a {x: 1}\nb: {<<: *a}\n")
    merge.read(text)
    assert [one.message.split()[1] for one in text.findings.result()] == ["anchors", "merge", "aliases"]


@pytest.mark.parametrize(
    ("line", "stored", "value"),
    [
        ("timeout: 30", "PT30S", dt.timedelta(seconds=30)),
        ("note:", "null", None),
        ('note: ""', "", ""),
        ("name: 1.10", "1.10", "1.10"),
        ('name: "null"', "null", "null"),
        ("debug: yes", "true", True),
        ("workers: 1_000_000", "1000000", 1_000_000),
        ("url: https://h.example/?a[]=1", "https://h.example/?a[]=1", pydantic.AnyUrl("https://h.example/?a[]=1")),
        ("versions: [1.10, no]", '["1.10","no"]', ["1.10", "no"]),
        ("options: {a/b: false, c: [.5]}", '{"a/b":false,"c":[0.5]}', {"a/b": False, "c": [0.5]}),
        ("routes: {/health: 1}", '{"/health":1}', {"/health": 1}),
    ],
)
def test_an_owned_folder_stores_what_every_client_reads_correctly(line, stored, value):
    name, keys = line.partition(":")[0], folders.to_keys(SHOP, line)
    assert keys[:2] == ({name: stored}, [])
    assert folders.problems(SHOP, keys.texts) == []
    assert getattr(folders.load(Shop, keys.texts)[0], name) == value
    assert getattr(Shop.model_validate(key_tree.decode_folder(keys.texts, SHOP)), name) == value


@pytest.mark.parametrize(
    "line", ["name: null", "name:", "name: ~", 'note: "null"', "workers: 010", "versions: [~]", "pool:"]
)
def test_a_value_that_would_change_its_meaning_is_rejected_only_in_an_owned_folder(line):
    with pytest.raises(findings.InvalidError):
        folders.to_keys(SHOP, line)
    assert folders.to_keys(SHOP, line, owned=False).texts == kv_file.parse("file", line)


@pytest.mark.parametrize(
    ("line", "owned", "name"),
    [
        ("anything: 0x1F", True, "anything"),
        ("options: {debug: no}", True, "options/debug"),
        ("options: {limit: .inf}", True, "options/limit"),
        ("options: {steps: {1: 10, '2': 20, three: 30}}", True, "options/steps/1;"),
        ("options: {limit: 1e3, same: 1.0e+3, text: '1e3'}", True, "options/limit;"),
        ('either: "5"', True, "either"),
        ("pool: {size: 2}", True, "pool/idle"),
        ("pool: {size: 2}", False, "pool/idle"),
        ("name: null", False, "name"),
        ("note:", False, "note"),
    ],
)
def test_a_lost_type_or_default_draws_a_warning(line, owned, name):
    (warning,) = folders.to_keys(SHOP, line, owned=owned).warnings
    assert f": {name}" in warning


@pytest.mark.parametrize("number", [".inf", ".nan", "+1e999", "0x" + "f" * 30])
def test_a_number_that_json_lacks_never_becomes_zero(number):
    schema = of(a={"type": "number"}, b={"items": {"type": "number"}})
    assert len(folders.problems(schema, folders.to_keys(schema, f"a: {number}\nb: [{number}]").texts)) == 2


def test_a_file_for_a_parent_or_a_subfolder_follows_the_owned_folder():
    assert folders.to_keys(SHOP, "shop: {debug: yes}\nother: {debug: yes}", folder="/kv/").texts == {
        "shop/debug": "true",
        "other/debug": "yes",
    }
    assert folders.to_keys(SHOP, "size: 1_000\nidle: 0", folder="/kv/shop/pool/").texts == {"size": "1000", "idle": "0"}


@pytest.mark.parametrize("form", ["yaml", "json"])
def test_keys_that_were_put_by_hand_are_exported_with_their_types(form):
    texts = {"name": "null", "note": "null", "debug": "True", "versions": '["a", "b"]', "options": '{"a": 1e3}'}
    texts |= {"pool": '{"size":2}', "anything": "", "either": "+5", "routes/a": "1.0", "url": "~"}
    exported = kv_file.format_file(texts, form, folders.PREFIX, folders.listed(SHOP))
    respelled = {"url": "null", "versions": '["a","b"]', "options": '{"a":1e3}'}
    assert folders.to_keys(SHOP, exported).texts == texts | respelled | ({"debug": "true"} if form == "json" else {})


@pytest.mark.parametrize("owned", [True, False])
def test_a_union_is_read_by_the_alternative_that_its_tag_selects(owned):
    assert (
        folders.problems(SHOP, {"cache/kind": "redis", "cache/port": "6380", "cache/hosts": '["a"]'}, owned=owned) == []
    )
    assert folders.problems(SHOP, {"cache/kind": "redis", "cache/port": "80"}, owned=owned)
    schema = pydantic.create_model("Till", link=(Redis | Serial, ...)).model_json_schema()
    assert folders.problems(schema, {"link/kind": "serial", "link/port": "80"}, owned=owned) == []


def test_a_number_stays_a_number_if_another_alternative_wants_a_text():
    schema = {
        "anyOf": [of(kind={"const": "a"}, x={"type": "number"}), of(kind={"const": "b"}, x=STRING | {"format": "date"})]
    }
    assert folders.problems(schema, {"kind": "a", "x": "1.10"}) == []
    assert folders.problems(schema, {"kind": "b", "x": "1.10"})


def put(schema, name, text, *, owned=True):
    found = checking.Checker(b"/kv/", schema, owned=owned).problem(b"/kv/" + name.encode(), text.encode())
    return found.message if found else ""


COMBINED = {
    "$defs": {"base": of(a=INTEGER)},
    "allOf": [{"$ref": "#/$defs/base"}, of(b=INTEGER)],
    "oneOf": [of(c=INTEGER), of(d=INTEGER)],
}


@pytest.mark.parametrize(
    ("schema", "known", "unknown"),
    [
        (SHOP, ("pool/size", "1"), ("pool/sise", "1")),
        (SHOP, ("pool", '{"size": 1}'), ("pool", '{"sise": 1}')),
        (SHOP, ("cache/port", "6380"), ("cache/prot", "6380")),
        (SHOP, ("cache/port", "6380"), ("cache/port", "many")),
        (SHOP, ("options", '{"a": {"b": 1}}'), ("options/a", "1")),
        *((COMBINED, (name, "1"), ("e", "1")) for name in "abcd"),
        (of(a={"items": of(b=INTEGER)}), ("a", '[{"b": 1}]'), ("a", '[{"b": 1}, {"c": 1}]')),
        (of(a=INTEGER) | {"patternProperties": {"^x-": {}}}, ("x-b", "1"), ("b", "1")),
        (of(a=of(b=INTEGER) | {"additionalProperties": True}), ("a/c", "1"), ("c", "1")),
        (of(a=of(b=INTEGER) | {"unevaluatedProperties": True}), ("a/c", "1"), ("c", "1")),
        (of(a=INTEGER) | {"if": of(a={"const": 1}), "then": of(b=INTEGER)}, ("b", "1"), ("c", "1")),
    ],
)
def test_only_an_owned_folder_rejects_names_that_no_part_of_the_schema_lists(schema, known, unknown):
    assert (put(schema, *known), put(schema, *unknown, owned=False)) == ("", "")
    assert put(schema, *unknown)


def test_nothing_under_not_or_if_is_closed():
    forbidden = of(a=INTEGER, b=INTEGER) | {"not": of(["a"], a={"const": 1})}
    conditional = of(a=INTEGER, b=INTEGER, c=INTEGER) | {"if": of(a={"const": 1}), "then": {"required": ["c"]}}
    for schema in (forbidden, conditional):
        assert folders.problems(schema, {"a": "1", "b": "1"})
        assert folders.problems(schema, {"a": "2", "b": "1"}) == []


LOGIN = of(["password"], user=STRING, password=SECRET)
SECRETS = of(
    ["name", "db", "token", "tokens"],
    name=STRING,
    db=LOGIN,
    token={"anyOf": [SECRET, {"type": "null"}]},
    tokens={"type": "object", "additionalProperties": SECRET},
    mirrors={"type": "array", "items": LOGIN},
    vault=of(key=STRING) | {"writeOnly": True},
)


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("db/password", "hunter2"),
        ("db", '{"password": "hunter2"}'),
        ("token", "hunter2"),
        ("tokens/a", "hunter2"),
        ("mirrors", '[{"user": "a"}, {"password": "hunter2"}]'),
        ("vault/key", "hunter2"),
    ],
)
def test_a_write_only_field_is_never_a_key_of_an_owned_folder_and_is_masked_elsewhere(name, text):
    assert "writeOnly" in put(SECRETS, name, text)
    assert "hunter2" not in put(SECRETS, name, text)
    assert checking.Checker(b"/kv/", SECRETS).holds_secret(b"/kv/" + name.encode(), text.encode())


def test_required_skips_what_secrets_alone_can_give():
    assert folders.problems(SECRETS, {"name": "a", "mirrors": '[{"user": "a"}]'}) == []
    assert folders.problems(SECRETS, {}) == ['shop/: expected a value for "name" (rule `required`)']
    assert folders.problems(of(["db"], db=LOGIN | {"required": ["user", "password"]}), {})
    either = of(a=SECRET, b=SECRET) | {"oneOf": [{"required": ["a"]}, {"required": ["b"]}]}
    assert folders.problems(either, {}) == []
    assert len(folders.problems(SECRETS, {"name": "a"}, owned=False)) == 3
    assert not checking.Checker(b"/kv/", SECRETS).holds_secret(b"/kv/mirrors", b'[{"user": "a"}]')


def test_an_error_in_a_file_shows_no_line_if_the_schema_has_a_secret():
    with pytest.raises(findings.InvalidError) as caught:
        folders.to_keys(SECRETS, "db: {user: null, password: hunter2}")
    assert "hunter2" not in findings.lines(caught.value.findings, caught.value.texts)


@pytest.mark.parametrize(
    "text",
    ["", "[]", "true", '{"type": "int"}', '{"$ref": "#"}', '{"a":' * 5000, '{"not":' * 200 + "{}" + "}" * 200],
    ids=lambda text: text[:16],
)
def test_an_unusable_schema_is_a_usage_error(text):
    with pytest.raises(errors.UsageError):
        checking.parse_schema(text)


def test_added_and_removed_fields_are_listed_at_every_level():
    old, new = of(a=INTEGER, db=of(host=STRING)), of(db=of(host=STRING, port=INTEGER), b={"items": of(c=STRING)})
    assert checking.changed_fields(old, checking.parse_schema(json.dumps(new))) == (["b", "b/*/c", "db/port"], ["a"])


def test_the_work_for_empty_mappings_grows_with_their_number():
    class Counting(dict):
        passes = 0

        def __iter__(self):
            self.passes += 1
            return super().__iter__()

    keys = Counting({f"tenants/{number}": "{}" for number in range(500)} | {"tenants/7/quota": "1"})
    assert keys.keys() - key_tree.drop_placeholders(keys).keys() == {"tenants/7"}
    assert keys.passes <= 2


def test_a_free_form_mapping_of_msgspec_stays_open_in_a_union_with_a_closed_alternative():
    one = msgspec.defstruct("One", [("options", dict[str, Any])], tag=True)
    other = msgspec.defstruct("Other", [("options", msgspec.defstruct("Options", [("a", int)]))], tag=True)
    schema = msgspec.json.schema(msgspec.defstruct("Root", [("link", one | other)]))
    keys = folders.to_keys(schema, "link: {type: One, options: {b: false}}")
    assert keys.texts["link/options"] == '{"b":false}'
    assert folders.problems(schema, keys.texts) == []


ANNOTATED = "$schema: shop.json\nx-db: &db {/a: ~}\nx-port: &port 80\nworkers: *port\n"
WORKERS = {"properties": {"workers": {"type": "integer"}}}


@pytest.mark.parametrize(
    ("schema", "owned", "kept", "warnings"),
    [
        (WORKERS, True, set(), 0),
        (WORKERS | {"additionalProperties": False}, False, set(), 0),
        ({"properties": WORKERS["properties"] | {"x-port": {"type": "boolean"}}}, True, {"x-port"}, 0),
        ({"additionalProperties": {"type": "integer"}}, True, {"x-port"}, 1),
    ],
)
def test_names_for_anchors_and_editors_are_skipped_where_the_schema_rejects_them(schema, owned, kept, warnings):
    found = folders.to_keys(schema, ANNOTATED, owned=owned)
    assert (found.texts.keys(), len(found.warnings)) == ({"workers", *kept}, warnings)


@pytest.mark.parametrize(("schema", "owned"), [(WORKERS, False), (WORKERS | {"additionalProperties": True}, True)])
def test_names_for_anchors_and_editors_stay_keys_where_the_schema_allows_them(schema, owned):
    text = "$schema: a\nx-db: {b: c}"
    assert (
        folders.to_keys(schema, text, owned=owned).texts == kv_file.parse("", text) == {"$schema": "a", "x-db/b": "c"}
    )


@pytest.mark.parametrize(
    ("layer", "warning"),
    [
        ("server.port: 2", "server/port and server.port"),
        ("server: {prot: !reset}", "!reset removes nothing at top:1:10"),
        ("server: {port: }", None),
        ("server: null", None),
        ("server: !reset\nserver.port: 2", None),
    ],
)
def test_a_layer_that_probably_does_something_else_than_intended_draws_a_warning(layer, warning):
    found = kv_file.to_keys(kv_file.read([("base", "server: {port: 1}"), ("top", layer)])).warnings
    assert [warning in one for one in found] == ([True] if warning else [])


def test_errors_say_how_to_remove_a_value_or_to_allow_a_name():
    with pytest.raises(findings.InvalidError) as caught:
        folders.to_keys(SHOP, "routes: {mock: 1}", "routes: {mock: null}")
    assert "!reset" in caught.value.findings[0].hint
    assert "`additionalProperties: true`" in folders.problems(WORKERS, {"other": "1"})[0]


@pytest.mark.parametrize(
    "text",
    [
        "db_password: *hunter2\n",
        "password: !hunter2\n",
        "password:hunter2\nport: 1\n",
        "url: postgres://u:hunter2@h: x\n",
        "DATABASE_URL=redis://:a/b@hunter2@h/0\n",
    ],
)
def test_a_syntax_error_shows_no_password(text):
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.read([("a.yaml", text)])
    shown = findings.lines(caught.value.findings, caught.value.texts)
    assert "*******" in shown
    assert "hunter2" not in shown


def cache_schema(**config):
    members = [pydantic.create_model(one.__name__, __base__=one, __cls_kwargs__=config) for one in (Memory, Serial)]
    cache = (members[0] | members[1], pydantic.Field(discriminator="kind"))
    return pydantic.create_model("Till", cache=cache).model_json_schema()


def test_a_field_of_another_alternative_draws_a_warning():
    base = "cache: {kind: serial, port: a}"
    (warning,) = folders.to_keys(cache_schema(), base, "cache: {kind: memory}").warnings
    assert "another alternative of their union: cache/port;" in warning
    assert "!override" in warning
    assert folders.to_keys(cache_schema(), base, "cache: !override {kind: memory}").warnings == []


@pytest.mark.parametrize(
    ("texts", "expected"),
    [({"cache/kind": "serial"}, 'a value for "port"'), ({"cache/kind": "memory", "cache/port": "a"}, 'found "port"')],
)
def test_a_union_is_explained_by_the_alternative_that_its_tag_selects(texts, expected):
    (problem,) = folders.problems(cache_schema(extra="forbid"), texts)
    assert expected in problem


def test_indentation_with_no_break_spaces_draws_a_warning():
    (warning,) = kv_file.read([("a.yaml", "db:\n\xa0\xa0host: a\n")]).warnings
    assert warning.startswith("a.yaml:2: the line begins with a no-break space")
