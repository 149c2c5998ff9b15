"""A settings file is read in the format that its name and content have, or is rejected with the line."""

import tomllib

import pytest

from tests.support import settings_folders as folders
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file, toml_text

COMMENTED = """{
  "admins": [
    "ann",
    // "bob",
    "cy"
  ],
  "proxy": null // was proxy.example
}
"""


def read(name, text):
    return kv_file.to_keys(kv_file.read([(name, text)]))


@pytest.mark.parametrize("name", ["a.json", "A.JSONC"])
@pytest.mark.parametrize(
    ("text", "keys"),
    [
        (COMMENTED, {"admins": '["ann","cy"]', "proxy": "null"}),
        ('// it\'s "new\n/* a\nb */ {/**/"a": /* 1, */ 1.10/***/, }// end', {"a": "1.10"}),
        ('{"a": "http://x/*", // */\n"b": "\\"//*/"}', {"a": "http://x/*", "b": '"//*/'}),
        ("{\n// nothing\n}", {}),
    ],
)
def test_comments_in_a_json_file_are_skipped(name, text, keys):
    assert read(name, text)[:2] == (keys, [])


def test_json_with_comments_that_is_not_yaml_needs_no_name():
    assert read("<stdin>", '{\n// port: 1\n"a": 2}')[:2] == ({"a": "2"}, [])


@pytest.mark.parametrize(
    ("name", "text", "keys", "warning"),
    [
        ("a.json", "a: 1\n", {"a": "1"}, "not valid JSON"),
        ("a.json", '{"a": http://x/y, "b": 2} # z', {"a": "http://x/y", "b": "2"}, "a.json:1:7: the file is read as"),
        ("a.json", '{"a": //host/share, "b": /*.log}', {"a": "//host/share", "b": "/*.log"}, "not valid JSON"),
        ("a.json", "{a: , b: undefined}", {"a": "", "b": "undefined"}, "not valid JSON"),
        ("a.yaml", '{"a": [\n//host/share,\nb]}', {"a": '["//host/share","b"]'}, None),
        ("a.yaml", '{"a": [\n//host/share\n]}', {"a": '["//host/share"]'}, "a.yaml:2:1: the file is read as YAML"),
        ("<stdin>", '{"a": 7 // 2\n}', {"a": "7 // 2"}, "not a comment"),
        ("<stdin>", '{"a": , "b": undefined}', {"a": "", "b": "undefined"}, None),
        ("a.yaml", '{\n// port: 1\n"a": 2}', {"a": "2"}, "not valid YAML"),
        ("a.toml", "a: b=c\n", {"a": "b=c"}, "not as TOML"),
        ("a.properties", "a: 1 # one\nb: 'x #y'\n", {"a": "1", "b": "x #y"}, "not as .properties"),
        (".env", "a=b:\n  c: 1\n", {"a=b/c": "1"}, "not as .env"),
        ("a.ini", "a:\n  b: 1 #one\n", {"a/b": "1"}, "not as .ini"),
        (".env.yaml", "a: 1\n", {"a": "1"}, None),
        ("<stdin>", "dc=example: 1\n", {"dc=example": "1"}, "contains `=`"),
    ],
)
def test_yaml_keeps_its_meaning_under_any_name(name, text, keys, warning):
    found = read(name, text)
    assert (found.texts, [warning in one for one in found.warnings]) == (keys, [True] if warning else [])


@pytest.mark.parametrize(
    ("name", "text", "line", "cause"),
    [
        ("a.json", '{"é": 1,\n"b": ,\n"c": 2}', 2, "a value is missing"),
        ("a.json", '{"a": 1,\n"b"}', 2, "a value is missing"),
        ("a.json", '{"a": [\nundefined]}', 2, "`undefined`"),
        ("a.json", '{"a": [\n1\n2]}', 2, "a comma is missing"),
        ("a.json", '{"a": x,\n"b": 1// c\n}', 2, "comment"),
        ("a.json", '{"a": 1,\n"b": // 2\n}', 2, "comment"),
        ("a.json", '{"a": 1, /* b\n*/ "a": 2}', 2, "a second time"),
        ("a.json", '{"a": 1}\n/* b', 2, "more text"),
        ("<stdin>", "# a\nA=1\n", 2, ".env"),
        ("a.ini", "; a\n[db]\nport: 1\n", 2, ".ini"),
        ("a.conf", "[db]\nport = 1\n", 1, ".ini or TOML"),
        ("a.toml", "a = 1\nb = hunter2\n", 2, "invalid TOML"),
        ("a.toml", "[hunter2]\n[hunter2]\n", 2, "cannot declare twice"),
        ("a.toml", "a =\u00a01\n", 1, "no-break space"),
        ("a.toml", "a = {hunter2 = 1, hunter2 = 2}", 1, "duplicate inline table key"),
        ("a.toml", "hunter2 = {}\nhunter2.a = 1\n", 2, "immutable namespace"),
        ("a.toml", "[a.hunter2]\n[a]\nhunter2.b = 1\n", 3, "redefine namespace"),
        ("a.toml", "a = b: c\n", 1, "invalid TOML"),
        ("a.toml", "a = 1\nb = [\n", 2, "invalid TOML"),
        ("a.toml", "a = 1\n'' = 1\n", 2, "invalid name"),
        ("a.toml", "\n" + "a." * 200 + "a = 1", 2, "too deeply"),
        ("a.toml", "\na = " + "[" * 5000, 2, "too deeply"),
    ],
    ids=lambda value: str(value)[:24],
)
def test_a_faulty_or_unsupported_file_is_rejected_with_its_line(name, text, line, cause):
    with pytest.raises(findings.InvalidError) as caught:
        read(name, text)
    first = caught.value.findings[0]
    assert (first.line, cause in first.message, "hunter2" in first.message) == (line, True, False), first


TOML = """# shop
title = "a: b # c"
big = 1_000
mask = 0xff
price = +1_0.10
far = -inf
opens = 1979-05-27 07:32:00Z
db . "a.b" = { port = 1, tls.on = true }
note = '''
it's ''two'''''
[empty]
[[tills]]
ids = [ 1, # one
  2, ]
[tills.drawer]
size = \"\"\"\\\"\"\"\"\"
[[tills]]
[[tills.keys]]
name = ''
"""


def test_toml_becomes_keys_like_yaml():
    assert read("a.toml", TOML)[:2] == (
        {
            "title": "a: b # c",
            "big": "1000",
            "mask": "255",
            "price": "10.10",
            "far": "-inf",
            "opens": "1979-05-27 07:32:00Z",
            "db/a.b/port": "1",
            "db/a.b/tls/on": "true",
            "note": tomllib.loads(TOML)["note"],
            "empty": "{}",
            "tills": '[{"ids":[1,2],"drawer":{"size":"\\"\\""}},{"keys":[{"name":""}]}]',
        },
        [],
    )
    name = toml_text.parse("a.toml", TOML).value["tills"].value[1].value["keys"].value[0].value["name"]
    assert (name.mark.line, name.mark.column) == (19, 8)


def test_toml_follows_the_schema_and_can_be_a_layer():
    schema = {"properties": {"wait": {"type": "string", "format": "duration"}, "tags": {"items": {"type": "string"}}}}
    layers = kv_file.read([("a.yaml", "wait: 1"), ("b.toml", "wait = 30\ntags = [1.10]")])
    found = kv_file.to_keys(layers, folders.PREFIX, folders.listed(schema))
    assert found[:2] == ({"wait": "PT30S", "tags": '["1.10"]'}, [])
