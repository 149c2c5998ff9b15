"""Input that has no effect, or an effect that its author did not write, is reported."""

import pytest

from tests.support.source_documents import TEXT, check, check_text, compiled, shop

B001 = "b001: {like: branch, servers: {a: 10.1.1.11, b: 10.1.1.12}}"


def with_site(fields):
    return check_text(TEXT.replace(B001, f"b001: {{like: branch, {fields}}}"))


@pytest.mark.parametrize("name", ["txa", "Tax"])
def test_a_misspelt_variable_causes_a_warning_with_a_suggestion(name):
    (finding,) = check({"sites": {"b001": {"variables": {name: 7}}}}).findings
    assert (finding.severity, finding.path) == ("warning", ("sites", "b001", "variables", name))
    assert "'tax'" in finding.hint


def test_a_variable_that_only_roles_of_another_scope_use_causes_a_warning():
    (finding,) = check({"sites": {"hq": {"variables": {"tax": 7}}}}).findings
    assert finding.path == ("sites", "hq", "variables", "tax")


@pytest.mark.parametrize(
    "change",
    [
        shop(files={"f": {"template": "{% if false %}{{ vars.x }}{% endif %}"}}),
        shop(files={"f": {"template": "{% if false %}{var:x}{% endif %}"}}),
        shop(files={"f": {"template": "{{ vars['X' | lower] }}"}}),
        {"variables": {"tax": "{var:x}"}, "sites": {"b001": {"variables": {"tax": 1}}}},
        {"servers": {"hq1": {"interfaces": {"lan": "10.0.0.{var:x}"}}}},
        {"roles": {"off": {"type": "process", "enabled": False, "params": {"command": ["a", "{var:x}"]}}}},
    ],
)
def test_a_variable_that_may_be_used_causes_no_warning(change):
    assert not [item for item in check({"variables": {"x": 11}}, change).findings if "variables" in item.path]


@pytest.mark.parametrize(("value", "warnings"), [("", 1), ("null", 0), ("~", 0)])
def test_a_removal_causes_a_warning_unless_null_is_written(value, warnings):
    result = with_site(f"servers: {{a: 10.1.1.11, b: 10.1.1.12}}, roles: {{shop2: {value} }}")
    assert "b001-shop2" not in result.document.roles
    assert [finding.severity for finding in result.findings] == ["warning"] * warnings


def test_null_removes_an_inherited_server():
    text = TEXT.replace("    domains: [branch]\n", "    domains: [branch]\n    servers: {b: {labels: {x: y}}}\n")
    site = "b001: {like: branch, servers: {a: 10.1.1.11, b: null}, structure: {a: [pg, shop2]}}"
    result = check_text(text.replace(B001, site))
    assert result.findings == ()
    assert compiled().servers.keys() - result.document.servers.keys() == {"b001-b"}


@pytest.mark.parametrize(("servers", "rule"), [("b: null", "S05"), ("b: 10.1.1.12, c: null", "S08")])
def test_a_removed_server_must_be_inherited_and_have_no_roles(servers, rule):
    (finding,) = with_site(f"servers: {{a: 10.1.1.11, {servers}}}").findings
    assert (finding.rule, finding.path[:3]) == (rule, ("sites", "b001", "servers"))


@pytest.mark.parametrize("schedule", ["*/5 * * * *", "* * * * *"])
def test_an_unquoted_schedule_gets_a_hint_about_quotes(schedule):
    (finding,) = check_text(f"schedule: {schedule}\n").findings
    assert (finding.column, "quotes" in finding.hint) == (11, True)
