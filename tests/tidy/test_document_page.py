"""The reference pages of the document: their tables of fields match the code, and every example does what its page
says.

After an intended change of fields, run `TIERCAST_REWRITE_GOLDEN=1 pytest tests/tidy/test_document_page.py`.
"""

import collections
import datetime as dt
import json
import os
import re
from typing import Any

import pytest

from tests.support import source_documents
from tests.tidy import tree
from tiercast_core import names
from tiercast_core.document import document_pair, expansion, model, reading, schema
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, mic, steps
from tiercast_core.formats import yaml_text
from tiercast_core.host import role_types

FOLDER = tree.ROOT / "docs" / "reference"
PAGES = {
    name: (FOLDER / f"{name}.md").read_text(encoding="utf-8")
    for name in (
        "document",
        "document-fields",
        "document-rules",
        "site-templates",
    )
}
TEXT = "\n".join(PAGES.values())
SOURCE_PAGES = ("site-templates", "private-networks")
TABLES = re.compile(r"(<!-- fields: ([\w ]+) -->\n)(.*?)(<!-- end -->)", re.DOTALL)
BLOCKS = re.compile(r"^```yaml\n(.*?)^```", re.MULTILINE | re.DOTALL)
STATIC = re.compile(r"^\| (S\d\d) \|.*\| `([^|]+)` \| `([^|]+)` \|$", re.MULTILINE)
CHANGES = re.compile(r"^\| (D\d+) \|[^|]*\| `([^|]+)` \|[^|]*\| ([^|]+) \|$", re.MULTILINE)
FLAT = {
    "SourceDocument": "Document",
    "SourceRole": "Role",
    "SourceTemplate": "Template",
    "SourceServer": "Server",
    "SiteServer": "SourceServer",
    "ApplicationRollout": "Rollout",
}
"""The table of each of these parts links to the part that it extends, and omits that part's fields unless they are in
`REDEFINED`.
"""
REDEFINED = {("SiteServer", "interfaces"), ("ApplicationRollout", "window")}
PATHS = {
    "SourceDocument": "Top level of tiercast/2",
    "SourceDomain": "`domains.NAME`",
    "SiteTemplate": "`site_templates.NAME` and `sites.NAME`",
    "Names": "`sites.NAME.names`",
    "Exec": "`exec`",
    "Receiver": "`notify.NAME`",
    "SecretUrl": "`notify.NAME.url`",
    "SiteServer": "`sites.NAME.servers.NAME`",
    "SourceServer": "`servers.NAME`",
    "PublicAddress": "`servers.NAME.public`",
    "PublicPorts": "`servers.NAME.public.ports`",
    "SourceRole": "`roles.NAME`",
    "SourceTemplate": "`templates.NAME`",
    "Selection": "`roles.NAME.run_on`",
    "SourceApplication": "`applications.NAME`",
    "ApplicationSite": "`applications.NAME.sites.NAME`",
    "ApplicationRollout": "`applications.NAME.rollout`",
    "Grant": "`grants.NAME`",
}
"""The headings of the parts that only tiercast/2 has."""
RESERVED = {"Transition"}
"""Only Tiercast writes these parts, so they have no table."""
IN_STEPS = "The same, as a migration"
LONG = re.compile(r"<(\d+) bytes>")
CATALOGUE = role_types.load()
TODAY = dt.date(2026, 12, 15)
THERE = frozenset(names.ServerName(name) for name in ("c1", "c2", "n1", "n2"))


def plain(text: str) -> Any:
    """The data of an example; `<9 bytes>` stands for a text of that length."""
    read = yaml_text.parse(yaml_text.Text("example", text))
    assert read is not None, text
    return json.loads(LONG.sub(lambda found: "x" * int(found[1]), json.dumps(read[0])))


SHORT_FORM, LONG_FORM = BLOCKS.findall(TEXT)[:2]
BASE = plain(LONG_FORM)
OVERRIDES = next(found for block in BLOCKS.findall(TEXT) if set(found := plain(block)) == {"overrides"})


def check(*changes: Any) -> reading.Reading:
    """Validate the page's document after the changes."""
    whole: Any = BASE
    for change in changes:
        whole = expansion.merge_params(whole, change)
    return reading.check([reading.Source("example", json.dumps(whole).encode())], CATALOGUE)


def document(*changes: Any) -> model.Document:
    read = check(*changes)
    assert read.document is not None, read.findings
    return read.document


@pytest.mark.parametrize("example", [SHORT_FORM, LONG_FORM], ids=["short", "long"])
def test_the_document_of_the_page_is_valid_without_a_warning(example: str) -> None:
    read = reading.check([reading.Source("page", example.encode())], CATALOGUE)
    assert read.findings == ()


def test_every_rule_stands_in_the_page_once() -> None:
    assert [rule for rule, _, _ in STATIC.findall(TEXT)] == [f"S{number:02}" for number in range(21)]
    assert [rule for rule, _, _ in CHANGES.findall(TEXT)] == [f"D{number}" for number in range(1, 13)]


@pytest.mark.parametrize(("rule", "wrong", "right"), STATIC.findall(TEXT))
def test_an_example_of_a_rule_breaks_that_rule_and_the_next_one_none(rule: str, wrong: str, right: str) -> None:
    assert rule in {found.rule for found in check(plain(wrong)).findings}
    assert check(plain(right)).findings == ()


INSIDE = {"inhabited": {"branch": "1 person"}}
ATTACHED = {"attached": {names.RoleName("web1"): ("users",)}}
BY_WS1 = document_pair.RequestOrigin(document_pair.EntryRole(names.ServerName("c1"), names.RoleName("ws1")))
BEFORE: dict[str, dict[str, Any]] = {"D7": ATTACHED, "D11": INSIDE}
"""What holds of the active document while the change is refused; the step before the change ends it."""
WORLD: dict[str, dict[str, Any]] = {"D10": {"absent": frozenset({names.ServerName("n1")})}}


def plan(change: Any, live: dict[str, Any], **world: Any) -> transition.Plan:
    before = transition.DocumentInUse(names.Version(1, 1), document(), THERE, **live)
    return transition.plan([before], document(change), CATALOGUE, today=TODAY, entry=BY_WS1, **world)


@pytest.mark.parametrize(("rule", "refused", "passes"), CHANGES.findall(TEXT))
def test_a_change_of_the_page_is_rejected_and_passes_with_the_documented_steps(
    rule: str, refused: str, passes: str
) -> None:
    world = WORLD.get(rule, {})
    made = plan(plain(refused), BEFORE.get(rule, {}), **world)
    assert rule in {refusal.rule for refusal in made.refusals}
    if passes == IN_STEPS:
        goal = document(plain(refused))
        live = (transition.DocumentInUse(names.Version(1, 1), document(), THERE),)
        facts = {mic.FACT: "c1=10.1.0.11"}
        observed = kinds.ObservedState(
            CATALOGUE,
            live,
            members=frozenset({names.ServerName("c1")}),
            facts=facts,
            today=TODAY,
            entry=BY_WS1,
        )
        migration_plan = steps.plan_migration(document(), goal, observed)
        assert not migration_plan.refusals, migration_plan.refusals
        assert migration_plan.steps[-1].document == goal
        return
    made = plan(plain(passes.strip("`")), {}, **world)
    assert made.verdict == "direct", made.refusals


def test_the_overrides_of_the_page_let_a_program_leave_a_lost_server() -> None:
    """Rules D4 and D10 forbid it."""
    there: Any = {"roles": {"web1": {"params": {"stateful": True}}}}
    moved = {**there, "structure": {"north": {"n1": ["icn1"], "n2": ["web1", "web2"]}}}
    before = transition.DocumentInUse(names.Version(1, 1), document(there), THERE)
    for overrides, refused in ({}, ["D4", "D10"]), (OVERRIDES, []):
        target = document(moved, overrides)
        made = transition.plan([before], target, CATALOGUE, today=TODAY, absent=frozenset({names.ServerName("n1")}))
        assert [refusal.rule for refusal in made.refusals] == refused


def table(name: str) -> str:
    """The fields of one part of the document, or the parameters of one role type."""
    made = schema.json_schema(CATALOGUE)["$defs"]
    kind = CATALOGUE.get(names.RoleTypeName(name))
    part = made[kind.params.__name__ if kind else name]
    inherited = made.get(FLAT.get(name), {}).get("properties", {})
    fields_by_text = collections.defaultdict(list)  # fields with the same value and description share a row
    for field, reported in part["properties"].items():
        if field not in inherited or (name, field) in REDEFINED:
            needed = "" if field in part.get("required", ()) else _default(reported)
            fields_by_text[f"{_value(reported)}{needed} | {reported['description']}"].append(f"`{field}`")
    description = part["description"]
    if flat := FLAT.get(name):
        description += f" It also has the fields of {_link(flat)}."
    rows = [
        f"### {PATHS.get(name, name)}\n",
        description + "\n",
        "| Field | Value | Description |",
        "| --- | --- | --- |",
    ]
    rows += [f"| {', '.join(fields)} | {text} |" for text, fields in fields_by_text.items()]
    return "\n" + "\n".join(rows) + "\n"


def _link(name: str) -> str:
    heading = PATHS.get(name, name)
    anchor = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")
    return f"[{heading.partition(' and ')[0]}](#{anchor})"


def _default(reported: dict[str, Any]) -> str:
    default = reported.get("default")
    return f", `{json.dumps(default)}`" if isinstance(default, str | int) and default != "" else ", optional"


def _value(reported: Any) -> str:
    """In words; a part of the document by its name."""
    if "$ref" in reported:
        name = reported["$ref"].rpartition("/")[2]
        return "map" if name in RESERVED else _link(name)
    if "anyOf" in reported:
        return " or ".join(_value(one) for one in reported["anyOf"] if one.get("type") != "null")
    if "enum" in reported:
        return ", ".join(f"`{one}`" for one in reported["enum"])
    if reported.get("type") == "array":
        return f"list of {_value(reported['items'])}"
    if reported.get("type") == "object":
        below = reported.get("additionalProperties")
        return f"map of {_value(below)}" if below else "map"
    if reported.get("format") == "date":
        return "date"
    return {"string": "text", "integer": "number", "boolean": "true or false"}.get(reported.get("type"), "any")


def test_the_tables_of_fields_are_what_the_code_says() -> None:
    def made(found: re.Match[str]) -> str:
        return found[1] + "".join(table(name) for name in found[2].split()) + "\n" + found[4]

    for name, text in PAGES.items():
        expected = TABLES.sub(made, text)
        if os.environ.get("TIERCAST_REWRITE_GOLDEN"):
            (FOLDER / f"{name}.md").write_text(expected, encoding="utf-8")
        else:
            assert expected == text, "rewrite it: see the top of this file"


@pytest.mark.parametrize("page", SOURCE_PAGES)
def test_every_example_of_a_source_document_is_valid(page: str) -> None:
    for block in BLOCKS.findall((FOLDER / f"{page}.md").read_text(encoding="utf-8")):
        assert source_documents.check(block).findings == ()


def test_every_part_of_the_document_has_its_table() -> None:
    parts = {
        name
        for name, value in vars(model).items()
        if isinstance(value, type) and issubclass(value, model.Struct) and not name.startswith("_")
    }
    listed = {name for _, names_, _, _ in TABLES.findall(TEXT) for name in names_.split()}
    assert parts - {"Struct"} - RESERVED <= listed
