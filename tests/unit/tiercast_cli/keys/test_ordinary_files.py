"""The files that teams already have become keys, and a file that is certainly wrong changes nothing."""

import json
import pathlib

import pydantic
import pytest

from tests.support import history_world
from tests.support import settings_folders as folders
from tiercast import errors
from tiercast.common import decoding
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file, settings_size
from tiercast_core.settings import settings_variables


def keys(name, text, *profiles):
    return kv_file.to_keys(kv_file.read([(name, text)], profiles)).texts


@pytest.mark.parametrize("name", [".env", "deploy/.env.production", "prod.env", "A.ENV"])
def test_each_entry_of_an_env_file_is_a_key(name):
    text = "# till\n\nexport A=1\nb = x y # note\nC=\"1\\n2 # 3\"\nD='a\nb'\nE=\nF=Hello: a=b#c\n"
    assert keys(name, text) == {"A": "1", "b": "x y", "C": "1\n2 # 3", "D": "a\nb", "E": "", "F": "Hello: a=b#c"}
    assert keys(name, "UNSET\n") == {"UNSET": "null"}


@pytest.mark.parametrize(
    ("name", "line", "value"),
    [
        (".env", "B", None),
        (".env", "B=2\nB=2", "2"),
        (".env", "B=\u201cx\u201d", "\u201cx\u201d"),
        ("a.properties", 'B="x"', '"x"'),
        ("a.properties", "B=x ", "x "),
        ("a.properties", "B x", "x"),
    ],
)
def test_a_line_that_may_be_meant_otherwise_draws_a_warning(name, line, value):
    layers = kv_file.read([(name, f"A=1\n{line}\n")])
    assert (layers.root.value["B"].value, len(layers.warnings)) == (value, 1)


def test_a_reference_cannot_copy_a_secret_into_a_visible_key():
    schema = folders.listed({"properties": {"PASSWORD": {"writeOnly": True}}}, owned=False)
    layers = kv_file.read([(".env", "PASSWORD=hunter2\nURL=db://u:${PASSWORD}@h\n")])
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.to_keys(layers, folders.PREFIX, schema)
    assert [one.line for one in caught.value.findings] == [2]


def test_each_entry_of_a_properties_file_is_a_key():
    text = "! till\na.b=1\na.b.c : x\\\n   y\ncolor: #ff0000\nname=K\\u00f6ln ${a.b}\nl[0]='q'\nk\\ 1=\n"
    expected = {"a.b": "1", "a.b.c": "xy", "color": "#ff0000", "name": "Köln ${a.b}", "l[0]": "'q'", "k 1": ""}
    assert keys("env.properties", text) == expected
    assert kv_file.to_keys(kv_file.read([("a.properties", "a.b: 1\nc: C:\\\\d\n")])).warnings == []


@pytest.mark.parametrize(
    ("name", "text", "line"),
    [
        (".env", "A=1\n\n\nhunter2\nB=2\n", 4),
        (".env", 'A=1\nB="hunter2\nC=3\n', 2),
        (".env", "A=1\nset B=hunter2\n", 2),
        (".env", "A=1\n;B=hunter2\n", 2),
        (".env", "A=1\n# again\nA=hunter2\n", 3),
        (".env", "A0=hunter2\n" + "".join(f"A{n + 1}=${{A{n}}}${{A{n}}}\n" for n in range(40)), 20),
        ("a.properties", "a=1\\\n2\na=hunter2\n", 3),
        ("a.properties", "a=1\nb=C:\\users\\hunter2\n", 2),
        ("a.properties", "a=1\nb=\\ud83d\n", 2),
        ("a.properties", "[db]\na=hunter2\n", 1),
        ("a.properties", "a\xa0=hunter2\n", 1),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_faulty_line_is_reported_without_its_text(name, text, line):
    with pytest.raises(findings.InvalidError) as caught:
        keys(name, text)
    assert [one.line for one in caught.value.findings] == [line]
    assert "hunter2" not in findings.lines(caught.value.findings, caught.value.texts)


FORMATS = {
    "a.yaml": "# till\ncity: Köln\nport: 1\n",
    "a.json": '// till\n{"city": "Köln",\n"port": 1}\n',
    "a.toml": '# till\ncity = "Köln"\nport = 1\n',
    ".env": "# till\ncity=Köln\nport=1\n",
    "a.properties": "# till\ncity=Köln\nport=1\n",
}


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows_gives_the_same_keys(name, encoding):
    data = FORMATS[name].rstrip().replace("\n", "\r\n").encode(encoding)
    assert keys(name, decoding.document(data)) == {"city": "Köln", "port": "1"}


SPRING = """\
port: 1
spring.profiles.group.live: [prod, eu]
---
spring: {config: {activate: {on-profile: prod}}}
port: 2
--- # the older spelling
spring.profiles: test, ci
port: 3
---
spring.config.activate.on-profile: "!prod & !(test | ci)"
mock: true
---
spring.config: {activate.on-cloud-platform: kubernetes}
port: 4
---
last: x
"""


@pytest.mark.parametrize(
    ("profiles", "expected"),
    [
        ((), {"port": "1", "mock": "true"}),
        (("prod",), {"port": "2"}),
        (("live",), {"port": "2"}),
        (("ci", "prod"), {"port": "3"}),
    ],
)
def test_profiles_select_the_documents_of_a_spring_file(profiles, expected):
    assert keys("a.yml", SPRING, *profiles) == expected | {"spring.profiles.group.live": '["prod","eu"]', "last": "x"}


def test_a_properties_file_can_have_profiles_too():
    text = "port=1\n#---\nspring.config.activate.on-profile=prod\nport=2\n"
    assert (keys("a.properties", text), keys("a.properties", text, "prod")) == ({"port": "1"}, {"port": "2"})


def test_a_misspelt_profile_is_rejected():
    with pytest.raises(errors.UsageError) as caught:
        keys("a.yml", SPRING, "prd")
    assert "ci, live, prod, test" in caught.value.hint


@pytest.mark.parametrize("condition", ["a b", "a & b | c", "(a", "a)", "!", "(" * 5000], ids=lambda text: text[:12])
def test_an_invalid_condition_is_reported_with_its_line(condition):
    with pytest.raises(findings.InvalidError) as caught:
        keys("a.yml", f"a: 1\n---\nspring.profiles: '{condition}'\n")
    assert caught.value.findings[0].line == 3


@pytest.mark.parametrize(
    ("name", "write"),
    [
        ("a.yaml", lambda names: "# a, b\ntop:\n" + "".join(f"  {one}:\n    x: 'a,b'\n" for one in names)),
        ("a.yaml", lambda names: "top:\n" + "- {}\n" * len(names)),
        ("a.json", lambda names: "// a, b\n" + json.dumps({one: {"x": 'a,"'} for one in names})),
        ("a.toml", lambda names: "# a=b\n" + "".join(f"[{one}]\nx = 'a=b'\n" for one in names)),
        (".env", lambda names: "".join(f"# a\n{one}=a,b\n" for one in names)),
        ("a.properties", lambda names: "".join(f"# a\n{one}=a,b\n" for one in names)),
    ],
)
def test_the_number_of_values_is_limited(monkeypatch, name, write):
    monkeypatch.setattr(settings_size, "VALUES", 4)
    assert keys(name, write("abcd"))
    with pytest.raises(errors.TooLargeError):
        keys(name, write("abcde"))


@pytest.fixture
async def world(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with (made := history_world.World()).leader():
        yield made


def save(files):
    for name, text in files.items():
        pathlib.Path(name).write_text(text, encoding="utf-8")
    return list(files)


async def apply(world, files, *words, prefix="flags/"):
    return await world.tiercast("kv", "apply", *save(files), prefix, "--yes", *words)


@pytest.mark.anyio
async def test_the_command_names_the_profiles_that_it_skips(world):
    done = await apply(world, {"a.yml": SPRING}, "--profile", "prod")
    assert ((await world.values())["port"], "test, ci" in done.stderr) == ("2", True)


@pytest.mark.anyio
async def test_an_export_gives_names_with_a_slash_back(world):
    document = {"port": 1, "limits": {"/api/pay": 5, "a": {"b": 1}}, "node": {"selector": {"example.org/os": "linux"}}}
    document |= {"/health": {"open": True}, "cors.[/**].origins": "*"}
    assert (await apply(world, {"a.json": json.dumps(document)})).exit == 0
    assert (await world.tiercast("kv", "export", "flags/", "-o", "json")).json() == document
    exported = await world.tiercast("kv", "export", "flags/", "-o", "yaml")
    assert (await apply(world, {"a.yaml": exported.out}, "--prune")).out == "no changes\n"


def test_a_slash_at_the_top_of_a_file_reaches_a_program_unchanged():
    texts = keys("a.properties", "cors.[/**].origins=*\n/pay=open\n")
    expected = {"cors.[/**].origins": "*", "/pay": "open"}
    assert json.loads(settings_variables.JsonVariable("A").convert(texts)["A"]) == expected
    assert folders.load(pydantic.RootModel[dict[str, str]], texts)[0].root == expected


def test_the_entries_of_an_env_file_can_keep_their_names():
    entries = {"DB_HOST": "a", "http_proxy": "b", "HTTP_PROXY": "c", "Logging__Level": "d", "my.name": "e"}
    entries |= dict.fromkeys(("PYTHONUNBUFFERED", "GIT_COMMIT", "LD_SDK_KEY", "NPM_CONFIG_LOGLEVEL", "path"), "1")
    texts = keys(".env", "".join(f"{name}={value}\n" for name, value in entries.items()))
    converter = settings_variables.choose_for_role("shop/", None, keeps_names=True)
    assert converter.convert(texts) == entries
    loaders = ("PYTHONPATH", "PYTHONWARNINGS", "GIT_SSH_COMMAND", "GIT_CONFIG_KEY_0", "LUA_INIT_5_4", "LD_AUDIT")
    for name in (*loaders, "LD_PRELOAD", "npm_config_script-shell", "a=b", "BASH_FUNC_ls%%"):
        with pytest.raises(errors.UsageError):
            converter.convert({name: "x"})


@pytest.mark.anyio
async def test_a_mapping_that_gains_or_loses_a_slash_needs_prune(world):
    await apply(world, {"a.yaml": "limits: {a: 1}"})
    for text in ("limits: {a: 1, /b: 2}", "limits: {a: 1}"):
        assert [(await apply(world, {"a.yaml": text}, *words)).exit for words in ((), ("--prune",))] == [3, 0]


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("layer", "stored", "remedy"),
    [("db:\n#  port: 2\n", {"db": ""}, "!reset"), ("site:b1:\n  tax: 7\n", {"site:b1/tax": "7"}, "--sites")],
)
async def test_a_mistake_in_a_layer_is_an_error_unless_it_is_stored(world, layer, stored, remedy):
    files = {"base.yaml": "db: {host: a}\nsize: 3\n", "top.yaml": layer}
    done = await apply(world, files, "--prune")
    assert (done.exit, remedy in done.stderr, await world.values()) == (3, True, {})
    for name, value in stored.items():
        await world.put(f"flags/{name}", value)
    for size in "45":
        done = await apply(world, files | {"size.yaml": f"size: {size}"}, "--prune")
        assert (done.exit, remedy in done.stderr, (await world.values())["size"]) == (0, True, size)


def test_a_list_in_a_text_field_is_an_error_unless_it_is_stored_or_quoted():
    schema = {"properties": {"hosts": {"type": "string"}}}
    with pytest.raises(findings.InvalidError):
        folders.to_keys(schema, "hosts: [a]")
    texts = folders.to_keys(schema, """hosts: '["a"]'""").texts
    layers = kv_file.read([("a.yaml", "hosts: [a]")])
    assert kv_file.to_keys(layers, folders.PREFIX, folders.listed(schema), texts).texts == texts
    exported = kv_file.format_file(texts, "yaml", folders.PREFIX, folders.listed(schema))
    assert folders.to_keys(schema, exported).texts == texts


@pytest.mark.anyio
async def test_the_name_of_a_file_is_no_prefix_unless_that_folder_exists(world):
    save({"flags": "a program"})
    for prefix, code in (("production.yaml", 64), ("flags", 64), ("flags/", 0), ("flags", 0)):
        assert (await apply(world, {"base.yaml": "a: 1"}, prefix=prefix)).exit == code
