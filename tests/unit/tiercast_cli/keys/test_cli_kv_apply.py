"""`kv apply` makes a folder match a file in one transaction, and `kv export -o yaml` prints such a file."""

import json

import anyio
import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support import history_world
from tiercast.api import base, kv
from tiercast.common import key_types, limits
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_file
from tiercast_core.document import model

pytestmark = pytest.mark.anyio


@pytest.fixture
def world():
    return history_world.World()


async def apply(world, text, *words, prefix="flags/", **how):
    return await world.tiercast("kv", "apply", "-", prefix, *words, stdin=text.encode(), **how)


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        ("db: {port: 5432}\n", {"db/port": "5432"}),
        ("a: on\nb: 010\nc: 1.10\n", {"a": "on", "b": "010", "c": "1.10"}),
        ("d: True\ne: ~\nf:\n", {"d": "True", "e": "~", "f": ""}),
        (f"a: {'9' * 40}\nb: .inf\nc: 1e999\n", {"a": "9" * 40, "b": ".inf", "c": "1e999"}),
        ("404: x\n1.10: y\ntrue: z\n", {"404": "x", "1.10": "y", "true": "z"}),
        ("a: [x, '1', 1.10, 010, True, ~, {b: 2}]\nb: {}", {"a": '["x","1",1.10,"010",true,null,{"b":2}]', "b": "{}"}),
        ('{\n\t"a": {"b": 1.10, "c": "\\ud83d\\ude00"}, "d": null}', {"a/b": "1.10", "a/c": "😀", "d": "null"}),
        (f'{{"a": [{"9" * 40}, 1E5]}}', {"a": f"[{'9' * 40},1E5]"}),
        ("# comment\n---\na: |\n  x\n  y\n---\n", {"a": "x\ny\n"}),
        ("# nothing\n", {}),
    ],
)  # fmt: skip
def test_a_scalar_keeps_its_spelling_and_a_list_is_json(text, keys):
    assert kv_file.parse("file", text) == keys


@pytest.mark.parametrize(
    ("text", "line"),
    [
        ("a: 1\na: 2\n", 2),
        ('{"a": 1,\n"a": 2}', 2),
        ("a: 1\n'': 2\n", 2),
        ("a: 1\n---\nb: 2\n", 2),
        ("a: 1\nb: *x\n", 2),
        ("a: !!binary eA==\n", 1),
        ("- a\n", 1),
        ("a: " + "[" * 100_000, 1),
    ],
    ids=lambda value: str(value)[:20],
)
def test_an_ambiguous_file_is_rejected_with_the_line(text, line):
    with pytest.raises(findings.InvalidError) as caught:
        kv_file.parse("file", text)
    assert caught.value.findings[0].line == line


PIECES = st.sampled_from([*"a1 \t\n\r#:-'\"[]{},|>&*!~\\é\x85\u2028\0\ufeff😀", "null", "1.10", "<<", "---", '["a"]'])
TEXTS = st.lists(PIECES, max_size=6).map("".join)


@settings(max_examples=100, deadline=None)
@given(st.dictionaries(TEXTS.filter(bool), TEXTS, max_size=3), st.sampled_from(["yaml", "json"]))
def test_a_printed_file_reads_back_unchanged(values, form):
    keys = {f"{folder}{name}": text for name, text in values.items() for folder in ("", "x/y/")}
    keys |= (markers := dict.fromkeys(key_types.to_markers("", dict.fromkeys(keys, key_types.STRING)), ""))
    assert kv_file.parse("file", kv_file.format_file(keys, form)) | markers == keys


async def test_only_the_differences_are_shown_and_written_at_one_revision(world):
    async with world.leader():
        first = await world.put("flags/same", "1")
        for key in ("flags/changed", "flags/old", "flagship"):
            await world.put(key, "1")
        await world.put("flags/alive", "1", ttl_s=600)
        text = "same: 1\nchanged: 2\ndb: {port: 5432}\n"
        planned = await apply(world, text, "--prune", "--dry-run", "--detailed-exitcode", prefix="flags")
        assert (planned.exit, planned.out.splitlines()) == (
            2,
            [
                "~ flags/changed: 1 -> 2",
                "+ flags/db/port: 5432",
                "- flags/old: 1",
                "1 to create, 1 to update, 1 to delete",
            ],
        )
        assert (await apply(world, text, "--prune")).exit == 64
        revision = (await apply(world, text, "--prune", "--yes", "-o", "json")).json()["revision"]
        assert await world.values() == {"alive": "1", "changed": "2", "db/port": "5432", "same": "1"}
        assert [one.revision for one in (await world.read("flags/", prefix=True)).entries[:3]] == [revision] * 3
        assert (await world.read("flags/same")).mod_revision == first
        again = await apply(world, text, "--prune", "--detailed-exitcode")
        assert (again.exit, again.out) == (0, "no changes\n")


async def test_without_prune_other_keys_stay_and_an_empty_file_prunes_nothing(world):
    async with world.leader():
        await world.put("flags/old", "1")
        done = await apply(world, "new: 1", "--yes")
        assert (done.exit, "flags/old" in done.stderr) == (0, True)
        assert [(await apply(world, text, "--prune", "--yes")).exit for text in ("", "{}", "---\n")] == [4] * 3
        assert (await apply(world, "new: 1", "--prune", "--yes", prefix="")).exit == 64
        assert await world.values() == {"old": "1", "new": "1"}


@pytest.mark.parametrize("key", ["flags/changed", "flags/new", "flags/old"])
async def test_a_key_that_changes_after_the_confirmation_stops_the_apply_unless_it_has_yes(world, key, tmp_path):
    await anyio.Path(file := tmp_path / "flags.yaml").write_text("changed: 2\nnew: 2")
    words, values = ("kv", "apply", str(file), "flags/", "--prune"), ["3", "4"]

    async def write_once(value):
        if value in values:
            values.remove(value)
            await world.put(key, value)

    async with world.leader():
        await world.put("flags/changed", "1")
        await world.put("flags/old", "1")
        done = await world.tiercast(*words, typed="y\n", before_write=lambda: write_once("3"))
        assert (done.exit, key in done.stderr, "2" in (await world.values()).values()) == (4, True, False)
        done = await world.tiercast(*words, "--yes", before_write=lambda: write_once("4"))
        assert (done.exit, f"{key}: 4" in done.out, await world.values()) == (0, True, {"changed": "2", "new": "2"})


@pytest.mark.parametrize("words", [("--yes",), ("--dry-run",)])
async def test_a_change_that_needs_two_transactions_is_rejected(world, words):
    many = dict.fromkeys(map(str, range(limits.KV_TXN_CONDITIONS + 1)), 1)
    async with world.leader():
        for document in (many, dict.fromkeys("ab", "x" * 800_000), {"k" * 1024: 1}):
            assert (await apply(world, json.dumps(document), *words)).exit == 3
        assert await world.values() == {}


@pytest.mark.parametrize("form", ["yaml", "json"])
async def test_applying_an_export_changes_nothing(world, form):
    values = {"": "", "db/": "", "db": "{}", "db/port": "010", "list": '["a", 1]', "text": " a\n\nb", "empty": "{}"}
    async with world.leader():
        for name, value in values.items():
            await world.put(f"flags/{name}", value)
        await world.put("flags/alive", "1", ttl_s=600)
        exported = await world.tiercast("kv", "export", "flags/", "-o", form)
        assert ("alive" in exported.out, "flags/alive" in exported.stderr) == (False, True)
        assert (await apply(world, exported.out, "--prune")).out == "no changes\n"


@pytest.mark.parametrize(
    "put", [kv.Put(key="flags/a/b", value="1"), kv.Put(key="ZmxhZ3MvYg==", value="/w==", encoding="base64")]
)
async def test_keys_that_no_file_can_hold_are_not_left_out_in_silence(world, put):
    async with world.leader():
        await world.put("flags/a", "1")
        await world.call(base.Verb.KV_PUT, put)
        done = await world.tiercast("kv", "export", "flags/", "-o", "yaml")
        assert (done.exit, done.out) == (4, "")


SCHEMA = {"properties": {"port": {"type": "integer"}, "name": {}}, "required": ["port"], "additionalProperties": False}


async def test_schema_violations_are_reported_before_the_question(world):
    async with world.leader():
        revision = await world.put("flags/port", "808O")
        await world.put("flags/port", "1")
        keys = model.Keys(history=("flags/",), schemas={"flags/": SCHEMA})
        assert (await world.apply(world.served, msgspec.structs.replace(history_world.document(), keys=keys)))[0] == ""
        for text, name in (("port: 808O", "flags/port"), ("port: 1\nprot: 2", "flags/prot"), ("name: a", "port")):
            for words in ((), ("--dry-run",)):
                done = await apply(world, text, "--prune", *words)
                assert (done.exit, name in done.stderr) == (3, True)
        assert (await apply(world, "flags: {prot: 1}", prefix="/kv/")).exit == 3
        assert (await world.tiercast("kv", "revert", "flags/", "--prefix", "--to", str(revision))).exit == 3
        assert (await world.tiercast("kv", "import", stdin=b'{"key": "flags/port", "value": "x"}')).exit == 3
        assert (await world.tiercast("kv", "import", stdin=b'{"key": "flags/name", "value": "b"}')).exit == 0
        assert (await apply(world, "name: a", "--yes")).exit == 0
        assert await world.values() == {"name": "a", "port": "1"}


@pytest.mark.parametrize("others", [0, 20])
async def test_an_import_finds_its_existing_keys_among_any_number_of_others(world, monkeypatch, tmp_path, others):
    monkeypatch.setattr(limits, "KV_TXN_CONDITIONS", 2)
    lines = [json.dumps({"key": f"flags/{name}", "value": "1"}) for name in "zayb"]
    (file := tmp_path / "keys").write_text("\n".join(lines))
    async with world.leader():
        for name, value in {"a": "1", "b": "0", "y": "1", "z": "0", **{f"m{n}": "" for n in range(others)}}.items():
            await world.put(f"flags/{name}", value)
        done = await world.tiercast("kv", "import", str(file), typed="y\n")
        assert ("0 new, 2 to be overwritten, 2 unchanged" in done.stderr, "\r0 of 2 keys" in done.stderr) == (
            True,
            True,
        )
        assert [(await world.values())[name] for name in "abyz"] == ["1"] * 4
