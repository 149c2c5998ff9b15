"""The files of `kv apply --sites` become sections, and `kv export --sites` writes them back."""

from typing import Any, Literal

import pydantic
import pytest

from tests.support import settings_folders as folders
from tiercast import errors
from tiercast.common import key_tree, limits
from tiercast_cli.console.output import findings
from tiercast_cli.keys.settings import kv_sites_file


class Disk(pydantic.BaseModel):
    kind: Literal["disk"]
    sync: bool = False
    path: str = ""


class Bucket(pydantic.BaseModel):
    kind: Literal["bucket"]
    sync: str = ""


class Till(pydantic.BaseModel):
    tax: int = 0
    banner: str | None = None
    storage: Disk | Bucket
    extra: dict[str, Any] = {}
    routes: dict[str, int] = {}


SCHEMAS = folders.listed(Till.model_json_schema())
BASE = folders.to_keys(
    Till.model_json_schema(), "storage: {kind: disk, path: a}\nextra: {a: 1, b: {c: 2}}\nroutes: {/a: 1}"
).texts


def convert(*texts):
    layers = kv_sites_file.read([(f"{number}.yaml", text) for number, text in enumerate(texts)])
    return kv_sites_file.to_sections(layers, folders.PREFIX, SCHEMAS, BASE)


def contents(*texts):
    return [one[:4] for one in convert(*texts).sections]


SECTIONS = [
    ("tax: 1_000", {"tax": "1000"}, ()),
    ("banner: null", {"banner": "null"}, ()),
    ("banner: '!reset'", {"banner": "!reset"}, ()),
    ("banner: !reset", {}, ("banner",)),
    ('banner: !override "a\\nb\\n"', {"banner": "a\nb\n"}, ("banner",)),
    ("storage: {sync: yes}", {"storage/sync": "true"}, ()),
    ("storage: {}", {}, ()),
    ("storage: {path: !reset}", {}, ("storage/path",)),
    ("storage: !override {}", {"storage": "{}"}, ("storage",)),
    ("storage: !override {kind: bucket, sync: yes}", {"storage/kind": "bucket", "storage/sync": "yes"}, ("storage",)),
    ("extra: !override {z: 1}", {"extra": '{"z":1}'}, ("extra",)),
    ("extra: {a: 2, b: !override {}}", {"extra": '{"a":2,"b":{}}'}, ()),
    ("", {}, ()),
]


@pytest.mark.parametrize(("line", "texts", "removed"), SECTIONS)
def test_a_section_is_converted_like_a_layer_over_the_base_and_can_be_exported(line, texts, removed):
    found = convert(f"site:b017:\n  {line}\n")
    assert [one[:4] for one in found.sections] == [("site:b017", False, texts, removed)]
    exported = kv_sites_file.format_file(found.sections, "yaml", folders.PREFIX, SCHEMAS, BASE)
    assert (contents(exported), found.warnings) == ([found.sections[0][:4]], [])


def test_an_export_keeps_the_order_and_the_usual_layout():
    text = "site:b:\n  $optional: true\n  banner: !reset\nlabel:country=de:\n  storage: !override\n    kind: bucket\n"
    sections = convert(text).sections
    assert kv_sites_file.format_file(sections, "yaml", folders.PREFIX, SCHEMAS, BASE) == text
    assert (str(sections[1].position), str(sections[1].key_positions["storage/kind"])) == ("0.yaml:4:1", "0.yaml:6:5")
    with pytest.raises(key_tree.ShapeError, match="JSON cannot"):
        kv_sites_file.format_file(sections, "json", folders.PREFIX, SCHEMAS, BASE)


def test_sections_without_tags_can_be_exported_as_json():
    sections = convert("x-de: &de {tax: 19}\nlabel:city=Bad Ems: {$optional: true, <<: *de}").sections
    exported = kv_sites_file.format_file(sections, "json", folders.PREFIX, SCHEMAS, BASE)
    assert contents(exported) == [("label:city=Bad Ems", True, {"tax": "19"}, ())]


def test_a_selector_in_two_files_is_one_section():
    first = "label:a=1: {tax: 1, storage: !reset}\nlabel:a=2: {tax: 2}\nlabel:b=1: {banner: x}"
    assert contents(first, "label:a=1: {storage: {kind: bucket}}")[2:] == [
        ("label:a=1", False, {"tax": "1", "storage/kind": "bucket"}, ("storage",))
    ]


@pytest.mark.parametrize(
    ("texts", "line", "cause"),
    [
        (["tax: 1"], 1, "invalid selector"),
        (["\nsite: b017"], 2, "invalid selector"),
        (["label:country: {}"], 1, "invalid selector"),
        (["site:a: [1]"], 1, "must be a map"),
        (["site:a: !reset"], 1, "whole section"),
        (["site:a:\n  $optional: maybe"], 2, "true or false"),
        (["site:a:\n  tax:"], 2, "not optional"),
        (["site:a:\n  extra:\n    a: !reset"], 3, "cannot remove a part"),
        (["label:a=1: {tax: 1}\nlabel:b=1: {tax: 2}", "label:a=1: {banner: x}"], 1, "appears again"),
    ],
)
def test_an_error_names_its_line(texts, line, cause):
    with pytest.raises(findings.InvalidError) as caught:
        convert(*texts)
    assert [(one.line, cause in one.message) for one in caught.value.findings] == [(line, True)]


LONG = "x" * 60
LARGE = {
    "a.yaml": "".join(f"site:s{number}:\n  banner: {LONG}\n" for number in range(100)),
    "a.json": "// all\n{"
    + "".join(f'\t"site:s{number}": {{"banner": "\\ud83d\\ude00{LONG}"}},' for number in range(100)),
    "a.toml": "".join(f'["site:s{number}"]\nbanner = "{LONG}"\n' for number in range(100)),
    "dotted.toml": "".join(f'"site:s{number}".banner = [\n"{LONG}"]\n' for number in range(100)),
}
FITTING = {
    "comments": [("a.yaml", f"# {LONG}\n" * 100 + "site:a: {tax: 1}")],
    "spaces": [("a.json", '{"site:a":' + " " * 6000 + '{"tax": 1}}')],
    "anchors": [("a.yaml", f"x-all: [{', '.join([LONG] * 100)}]\nsite:a: {{tax: 1}}")],
    "toml": [("a.toml", f"[x-all]\nlist = {[LONG] * 100}\n['site:a']\ntax = 1\n" + f"# {LONG}\n" * 100)],
    "replaced": [("a.yaml", f"site:a: {{tax: {LONG * 100}}}"), ("b.yaml", "site:a: {tax: 1}")],
}


@pytest.mark.parametrize("name", LARGE)
def test_a_file_far_above_the_limit_is_rejected_before_the_parser_sees_its_broken_end(name, monkeypatch):
    monkeypatch.setattr(limits, "KV_SECTIONS_BYTES", 1000)
    with pytest.raises(errors.TooLargeError, match=name):
        kv_sites_file.read([(name, LARGE[name] + "]]")])


@pytest.mark.parametrize("case", FITTING)
def test_a_large_file_with_small_sections_is_accepted(case, monkeypatch):
    monkeypatch.setattr(limits, "KV_SECTIONS_BYTES", 1000)
    found = kv_sites_file.to_sections(kv_sites_file.read(FITTING[case]), folders.PREFIX, SCHEMAS, BASE)
    assert [(one.selector, one.texts) for one in found.sections] == [("site:a", {"tax": "1"})]
