"""Variables, references and other placeholders."""

import msgspec
import pytest

from nodeagent.roles import placeholders as server_placeholders
from tests.support.source_documents import (
    CATALOGUE,
    TEXT,
    check,
    check_text,
    compiled,
    only_finding,
    roles,
    shop,
)
from tiercast_core.document import equivalence, expansion, model, reading, references, second_schema
from tiercast_core.document.compiler import placeholders, upgrade
from tiercast_core.document.reading import explanation

LEVELS = [
    "variables: {x: system}",
    "site_templates: {branch: {variables: {x: template}}}",
    "sites: {b001: {variables: {x: site}}}",
    "site_templates: {branch: {servers: {a: {variables: {x: server}}}}}",
    "site_templates: {branch: {roles: {shop1: {variables: {x: role}}}}}",
]


def filled(text, *changes):
    return roles(shop(environment={"X": text}), *changes)["b001-shop1"].running_params["environment"]["X"]


@pytest.mark.parametrize(("depth", "winner"), list(enumerate(["system", "template", "site", "server", "role"], 1)))
def test_the_nearest_variable_wins(depth, winner):
    assert filled("{var:x}", *LEVELS[:depth]) == winner


@pytest.mark.parametrize(
    ("text", "result"),
    [
        ("{address:{site}-pg}:{port:pg}", "10.1.1.12:5432"),
        ("{address:{var:db}}", "10.1.1.12"),
        ("{var:url}", "pg://10.1.1.12/{site}"),
        ("{address:ws1}", "10.0.0.11"),
        ("{var:count}", "3"),
        ('{"tax":{var:tax}}', '{"tax":19}'),
        ("${var:-x} %{host} {{var:tax}} {} {A}", "${var:-x} %{host} {{var:tax}} {} {A}"),
        ("awk {literal:print} {literal:port:d}", "awk {print} {port:d}"),
    ],
)
def test_placeholders_are_filled_in_and_other_braces_stay(text, result):
    variables = {"db": "pg", "count": 3, "url": "pg://{address:pg}/{site}"}
    used = {name: value for name, value in variables.items() if f"{{var:{name}}}" in text}
    assert filled(text, {"variables": used}) == result


def test_a_restart_check_accepts_the_servers_placeholders_and_keeps_literal_text():
    check = {"exec": ["idle", "{state}/busy", "{files}", "{address}", "{secret:db}", "{literal:port:pg}"]}
    placed = roles(shop(restart_when=check, secrets={"db": {"from": "db"}}))["b001-shop1"]
    assert list(placed.running_params["restart_when"]["exec"]) == [*check["exec"][:-1], "{port:pg}"]


WORDS = ["x", "{address:pg}:{port:pg}", "{var:url}", "{var:tax}", "{literal:print}", "{literal:(}", "{secret:db}"]


@pytest.mark.parametrize("name", [*references.COMMANDS[1:], *references.PROBES, "restart_when"])
def test_every_hook_probe_and_check_accepts_the_placeholders_of_command(name):
    own = {"standby": ["x"], "synced": ["x"], name: WORDS if name in references.COMMANDS else {"exec": WORDS}}
    variables = {"variables": {"url": "{state}/{address:pg}"}}
    changes = (shop(command=WORDS, secrets={"db": {"from": "db"}}, **own), variables)
    params = roles(*changes)["b001-shop1"].running_params
    words = params[name] if name in references.COMMANDS else params[name]["exec"]
    assert list(words) == list(params["command"])
    assert list(words[1:5]) == ["10.1.1.12:5432", "{state}/10.1.1.12", "19", "{print}"]


def test_the_references_of_a_restart_check_survive_printing_the_compiled_document():
    document = compiled(shop(restart_when={"exec": ["idle", "{state}", "{port:ws1}"]}))
    again = check_text(msgspec.json.encode(upgrade.to_source(document)).decode()).document
    placed = expansion.expand(again).roles["b001-shop1"]
    assert list(placed.running_params["restart_when"]["exec"]) == ["idle", "{state}", "8443"]


def test_a_literal_in_a_restart_check_stays_literal_although_it_names_a_role():
    placed = roles(shop(restart_when={"exec": ["idle", "{literal:port:b001-pg}"]}))["b001-shop1"]
    assert dict(placed.running_params["restart_when"]).keys() == {"exec"}
    assert placed.running_params["restart_when"]["exec"][1] == "{port:b001-pg}"


def test_a_variable_keeps_its_type_outside_commands():
    result = roles("templates: {pg: {params: {ready: {tcp: '{var:port}'}}}}", "variables: {port: 6432}")
    assert result["b001-pg"].params["ready"] == {"tcp": 6432}


@pytest.mark.parametrize("number", ["1.10", "007", "1e3", "7.5"])
def test_a_number_keeps_its_spelling(number):
    document = check_text(TEXT.replace('"7"', number)).document
    assert document.roles["b002-shop1"].params["command"][-1] == number


def test_a_value_that_most_roles_share_is_stored_once():
    document = compiled(shop(files={"a.conf": "{var:v}" + "x" * 1000}), {"variables": {"v": "1"}})
    assert model.canonical(document).count(b"x" * 1000) == 1


@pytest.mark.parametrize(
    "word",
    ["{var:taxx}", "{address:pgg}", "{address:pg-{site}}", "{adress}", "{secret:db}", "{var: tax}", "{var:}"],
)
def test_an_unknown_word_is_one_error_at_that_word(word):
    text = TEXT.replace(
        "  shop: {type",
        f"""  shop:
    type: process
    params:
      command: [shop]
      files:
        a.conf: |
          fine {{address:pg}}
          wrong {word}
  unused: {{type""",
    )
    (error,) = check_text(text).findings
    assert text.split("\n")[error.line - 1][error.column - 1 :] == word
    assert error.message.endswith("(affects 4 roles on 2 sites)")


def test_a_cycle_of_variables_is_an_error():
    finding = only_finding({"variables": {"tax": "{var:a}", "a": "{var:tax}"}})
    assert (finding.rule, finding.path) == ("S08", ("variables", "a"))


def test_variables_that_multiply_are_rejected_before_the_text_is_built():
    chain = {f"v{level}": f"{{var:v{level + 1}}}" * 10 for level in range(30)}
    assert only_finding({"variables": {"tax": "{var:v0}", **chain, "v30": "x"}}).rule == "S19"


def test_a_reference_to_the_same_role_of_another_site_is_a_warning():
    finding = only_finding("sites: {b002: {roles: {shop1: {params: {environment: {DB: '{address:b001-pg}'}}}}}}")
    assert (finding.rule, finding.severity) == ("S08", "warning")


def test_the_compiler_knows_the_placeholders_of_the_server():
    assert set(server_placeholders.NAMES) <= set(placeholders.OF_THE_SERVER)


def test_a_registered_placeholder_is_checked_and_passed_on(monkeypatch):
    monkeypatch.setattr(placeholders, "PASSED_ON", {"limit": "limits"})
    assert filled("{limit:memory}", shop(limits={"memory": "1G"})) == "{limit:memory}"
    assert only_finding(shop(limits={"memory": "1G"}, environment={"X": "{limit:cpu}"})).rule == "S08"


@pytest.mark.parametrize(
    ("table", "entry", "change"),
    [
        ("PARAMETERS", {"process": ("nice",)}, shop(nice=1)),
        ("SECTIONS", ("rollout",), {"rollout": {"keep": 2}}),
    ],
)
def test_a_registered_feature_requires_tiercast_2(table, entry, change, monkeypatch):
    monkeypatch.setattr(second_schema, table, entry)
    assert compiled().schema == "tiercast/1"
    flat = model.canonical(compiled(change)).decode()
    assert "tiercast/2" in flat
    assert [finding.rule for finding in check_text(flat.replace("tiercast/2", "tiercast/1")).findings] == ["S01"]


@pytest.mark.parametrize(
    "text",
    ["{print}", "{var:x} {port:d}", "{literal:x}", "{var: x}", "{foo:{site}}", "{address:ws1}", "{var:{var:"],
)
def test_an_upgrade_keeps_the_meaning_of_braces(text):
    flat = compiled()
    flat.roles["b001-shop1"].params["environment"] = {"X": text}
    escaped = upgrade.to_source(flat)
    result = check_text(model.canonical(escaped).decode())
    assert result.valid, result.findings
    assert equivalence.same_system(flat, result.document)


def test_a_file_with_only_comments_adds_nothing():
    files = [reading.Source("a.yaml", TEXT.encode()), reading.Source("closed.yaml", b"# b003: closed\n---\n")]
    assert reading.check(files, CATALOGUE).document == check().document
    assert not reading.check(files[1:], CATALOGUE).valid


def test_explain_gives_the_line_of_every_value():
    result = explanation.explain_role(reading.read_traced([reading.Source("a.yaml", TEXT.encode())]), "b002-shop1")
    lines = {item.name: (item.value, item.line) for item in (*result.values, *result.variables, *result.references)}
    assert lines == {
        "site": ("b002", 17),
        "server": ("b002-a", 13),
        "address": ("10.1.2.11", 17),
        "type": ("process", 7),
        "like": ("shop", 12),
        "params.command": (["shop", "--db", "10.1.2.12", "--tax", "7"], 7),
        "tax": ("7", 17),
        "address:b002-pg": ("10.1.2.12", 17),
    }


@pytest.mark.parametrize("mistyped", ["PROCESS", "proces"])
def test_a_mistyped_role_type_is_named_as_the_cause_of_a_rejected_placeholder(mistyped):
    finding = only_finding({"templates": {"pg": {"type": mistyped}}})
    assert repr(mistyped) in finding.message
    assert "'process'" in finding.hint
