"""Roles with a `count`, and role templates that extend another template."""

import json

import pytest

from tests.support.source_documents import check, check_text, compiled, data, only_finding, roles, shop

WORKER = "{type: process, count: 2, params: {command: [work, '{index}'], ready: {tcp: '80{index}'}}}"


@pytest.mark.parametrize(
    ("change", "name"),
    [
        (f"site_templates: {{branch: {{roles: {{w: {WORKER}}}, structure: {{a: [ic, shop1, w]}}}}}}", "b001-w"),
        (f"{{roles: {{w: {WORKER}}}, structure: {{hq: {{hq1: [mic1, dc1, ws1, ic1, w]}}}}}}", "w"),
        (f"{{roles: {{w: {WORKER}}}, sites: {{b001: {{servers: {{a: {{address: 10.1.1.11, roles: [w]}}}}}}}}}}", "w"),
        (f"roles: {{w: {WORKER.replace('count', 'run_on: all, count')}}}", "b001-a-w"),
    ],
)  # fmt: skip
def test_a_count_puts_numbered_copies_on_the_server_however_the_role_is_placed(change, name):
    placed = roles(change)
    first, second = placed[f"{name}-1"], placed[f"{name}-2"]
    assert first.server == second.server is not None
    assert (second.params["command"], second.params["ready"]) == (["work", "2"], {"tcp": 802})
    assert placed.keys().isdisjoint({name, f"{name}-3"})


def test_a_site_changes_the_count_and_start_after_names_all_copies():
    placed = roles(
        "site_templates: {branch: {roles: {shop2: {count: 2}, pg: {params: {start_after: [shop2]}}}}}",
        "sites: {b002: {roles: {shop2: {count: 1}}}}",
    )
    assert placed["b001-pg"].params["start_after"] == ["b001-shop2-1", "b001-shop2-2"]
    assert placed["b002-pg"].params["start_after"] == ["b002-shop2-1"]


def test_an_index_without_a_count_and_a_taken_name_are_errors():
    assert only_finding(shop(command=["shop", "{index}"])).path[:2] == ("templates", "shop")
    taken = "site_templates: {branch: {roles: {shop1: {count: 2}, shop1-2: {like: shop}}}}"
    assert {(one.rule, one.path[-1]) for one in check(taken).findings} == {("S03", "count")}


EXTENDED = """
templates:
  base: {type: process, separate: true, params: {user: shop, nice: 5, environment: {A: a}, files: {f: {template: "{{ 1 + 1 }}", mode: "0644"}}}}
  middle: {like: base, params: {environment: {B: "{var:tax}"}, files: {g: {text: g}}}}
  shop: {type: null, like: middle, params: {files: {g: {template: "{{ 2 + 1 }}"}}}}
"""  # noqa: E501 verbatim text


def test_a_template_inherits_through_a_chain_and_only_used_templates_reach_the_servers():
    role = roles(EXTENDED)["b002-shop1"]
    assert (role.type, role.separate, role.params["user"]) == ("process", True, "shop")
    assert role.params["environment"] == {"A": "a", "B": "7"}
    assert role.params["files"] == {"f": {"text": "2", "mode": "0644"}, "g": "3"}
    assert sorted(compiled(EXTENDED).templates) == ["pg", "shop"]


def test_null_removes_an_inherited_parameter():
    document = data(EXTENDED)
    document["templates"]["middle"]["params"]["nice"] = None
    assert "nice" not in check_text(json.dumps(document)).document.templates["shop"].params


@pytest.mark.parametrize(
    ("change", "path"),
    [
        ("templates: {base: {params: {nice: 99}}}", ("templates", "base", "params", "nice")),
        (
            "templates: {base: {params: {environment: {A: '{var:no}'}}}}",
            ("templates", "base", "params", "environment", "A"),
        ),
        ("templates: {middle: {like: bsae}}", ("templates", "middle", "like")),
        ("templates: {base: {like: base}}", ("templates", "base", "like")),
        ("templates: {base: {type: null}}", ("templates", "base")),
    ],
)
def test_an_error_points_to_the_template_that_has_it(change, path):
    assert only_finding(EXTENDED, change).path == path


def test_a_count_in_a_template_points_to_the_role():
    assert "set `count` on the role" in only_finding("templates: {shop: {count: 2}}").hint
