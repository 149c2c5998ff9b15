"""Site templates, selection and private networks: which servers and roles a source document generates."""

import json

import pytest

from tests.support.source_documents import check, check_text, compiled, data, only_finding, roles, shop
from tiercast.common import limits
from tiercast_core.document import expansion, model, standby
from tiercast_core.document.compiler import values

AGENT = "roles: {agent: {type: process, params: {command: [agent]}, run_on: %s}}"
NAT = """
site_templates: {branch: {network: private, servers: {a: 192.168.1.11, b: 192.168.1.12}}}
sites: {b001: {servers: null}, b002: {servers: null}}
"""


def test_a_site_template_generates_a_document_that_released_servers_read():
    document = compiled()
    assert document.schema == "tiercast/1"
    assert document.structure["b001"] == {
        "b001-a": ("b001-ic", "b001-shop1"),
        "b001-b": ("b001-pg", "b001-shop2"),
    }
    assert roles()["b002-shop1"].running_params == {"command": ["shop", "--db", "10.1.2.12", "--tax", "7"]}
    assert check_text(model.canonical(document).decode()).document == document


def test_the_order_of_keys_does_not_change_the_result():
    def reversed_keys(value):
        return {key: reversed_keys(value[key]) for key in reversed(value)} if isinstance(value, dict) else value

    source = data(AGENT % "all")
    assert check_text(json.dumps(reversed_keys(source))).document == compiled(AGENT % "all")


def test_one_site_adds_overrides_moves_and_disables_roles():
    result = roles("""
sites:
  b001:
    roles: {cam: {type: process, params: {command: [cam]}}, shop1: {params: {nice: 5}}, shop2: {enabled: false}}
    structure: {a: [pg], b: [cam]}
""")
    assert (result["b001-cam"].server, result["b001-pg"].server) == ("b001-b", "b001-a")
    assert result["b001-shop1"].running_params == {
        "command": ["shop", "--db", "10.1.1.11", "--tax", "19"],
        "nice": 5,
    }
    assert not result["b001-shop2"].running
    assert result["b002-shop2"].running
    assert "nice" not in result["b002-shop1"].params


def test_null_removes_an_inherited_role_or_parameter():
    source = data(shop(environment={"A": "{var:tax}"}))
    source["sites"]["b001"]["roles"] = {"shop2": None, "shop1": {"params": {"environment": {"A": None}}}}
    result = check_text(json.dumps(source))
    assert result.findings == ()
    assert "b001-shop2" not in result.document.roles
    assert expansion.expand(result.document).roles["b001-shop1"].params["environment"] == {}


def test_naming_patterns_apply_to_names_and_references():
    result = roles('site_templates: {branch: {names: {role: "{role}-{site}", server: "{site}_{server}"}}}')
    assert result["shop1-b001"].server == "b001_a"
    assert result["shop1-b001"].references == {"address:pg-b001": "10.1.1.12"}


def test_each_site_has_its_own_standby_group():
    document = compiled("""
templates: {pg: {group: db, params: {standby: [follow, "{active}"], synced: [synced]}}}
site_templates: {branch: {roles: {pg2: {like: pg}}, structure: {a: [ic, shop1, pg2]}}}
""")
    groups = standby.groups(expansion.expand(document))
    assert {name: len(group.instances) for name, group in groups.items()} == {
        "group:b001-db": 2,
        "group:b002-db": 2,
    }


def test_start_after_and_standby_on_take_short_names():
    result = roles("""
templates: {pg: {params: {standby: [follow], synced: [synced], standby_on: a}}}
site_templates: {branch: {roles: {shop2: {params: {start_after: [pg]}}}}}
""")
    assert result["b002-pg"].params["standby_on"] == "b002-a"
    assert result["b002-shop2"].params["start_after"] == ["b002-pg"]


@pytest.mark.parametrize(
    ("run_on", "servers"),
    [
        ("all", {"hq1", "b001-a", "b001-b", "b002-a", "b002-b"}),
        ("{site_labels: {ring: pilot}}", {"b002-a", "b002-b"}),
        ("{server_labels: {disk: ssd}}", {"b001-b", "b002-b"}),
        ("{site_labels: {ring: pilot}, server_labels: {disk: ssd}}", {"b002-b"}),
    ],
)
def test_run_on_selects_servers(run_on, servers):
    result = roles(AGENT % run_on, "site_templates: {branch: {servers: {b: {labels: {disk: ssd}}}}}")
    assert {name for name, role in result.items() if role.params.get("command") == ["agent"]} == {
        f"{server}-agent" for server in servers
    }


def test_a_reference_to_a_selected_role_means_the_copy_on_the_same_server():
    result = roles(AGENT % "all", shop(environment={"AGENT": "{address:agent}"}))
    assert result["b002-shop2"].running_params["environment"] == {"AGENT": "10.1.2.12"}


def test_private_sites_may_use_the_same_addresses():
    assert roles(NAT)["b002-shop1"].references == {"address:b002-pg": "192.168.1.12"}
    assert {finding.rule for finding in check(NAT, "site_templates: {branch: {network: routed}}").findings} == {"S14"}


@pytest.mark.parametrize(
    ("changes", "rule", "path"),
    [
        (["sites: {b001: {like: brunch}}"], "S08", ("sites", "b001", "like")),
        (
            ["site_templates: {branch: {like: other}, other: {like: branch}}"],
            "S08",
            ("site_templates", "other", "like"),
        ),
        (["sites: {b001: {servers: {b: null}}}"], "S05", ("sites", "b001", "servers")),
        (["sites: {b001: {roles: {shop3: {enabled: false}}}}"], "S08", ("sites", "b001", "roles", "shop3")),
        (
            ["site_templates: {branch: {structure: {b: [pgg]}}}"],
            "S05",
            ("site_templates", "branch", "structure", "b", 0),
        ),
        (["roles: {b001-pg: {like: pg}}"], "S03", ("site_templates", "branch", "roles", "pg")),
        (
            ["site_templates: {branch: {names: {role: '{rol}'}}}"],
            "S03",
            ("site_templates", "branch", "names", "role"),
        ),
        (["sites: {b002: {servers: {a: 10.1.1.11}}}"], "S14", ("sites", "b002", "servers", "a")),
        (["sites: {b002: {servers: {a: {adress: x}}}}"], "S00", ("sites", "b002", "servers", "a", "adress")),
        (
            ["roles: {db: {like: pg, params: {ready: {tcp: 1}}, run_on: {site_labels: {ring: pilot}}}}"],
            "S05",
            ("roles", "db", "run_on"),
        ),
        (
            [AGENT % "all", "structure: {hq: {hq1: [mic1, dc1, ws1, ic1, agent]}}"],
            "S05",
            ("structure", "hq", "hq1", 4),
        ),
        ([NAT, "sites: {b001: {servers: {b: 192.168.1.11}}}"], "S14", ("sites", "b001", "servers", "b")),
        ([NAT, "sites: {b001: {servers: {b: 10.0.0.11}}}"], "S14", ("sites", "b001", "servers", "b")),
        (["sites: {hq: {network: private}}"], "S14", ("sites", "hq", "network")),
        (
            [
                NAT,
                "roles: {bi: {type: process, params: {command: [bi, '{address:b001-pg}']}}}",
                "structure: {hq: {hq1: [mic1, dc1, ws1, ic1, bi]}}",
            ],
            "S08",
            ("roles", "bi", "params", "command", 1),
        ),
    ],
)
def test_a_mistake_is_one_error_at_its_place_in_the_source(changes, rule, path):
    (error,) = [finding for finding in check(*changes).findings if finding.severity == "error"]
    assert (error.rule, error.path) == (rule, path)


def test_a_static_rule_is_reported_once_with_the_number_of_sites():
    finding = only_finding("site_templates: {branch: {roles: {ic: {enabled: false}}}}")
    assert (finding.rule, finding.path) == ("S10", ("site_templates", "branch"))
    assert finding.message.endswith("(affects 2 sites)")


@pytest.mark.parametrize("placement", [{}, {"run_on": "all"}])
def test_too_many_roles_are_rejected_before_they_are_generated(placement, monkeypatch):
    monkeypatch.setattr(limits, "ROLES", 50)
    many = {f"r{number}": {"like": "pg", **placement} for number in range(30)}
    assert only_finding({"site_templates": {"branch": {"roles": many}}}).rule == "S19"


def test_tiercast_1_rejects_the_new_keys_and_names_the_schema():
    result = check({"schema": "tiercast/1"})
    assert result.document is None
    assert "tiercast/2" in next(finding.message for finding in result.findings if finding.path == ("variables",))


@pytest.mark.parametrize(
    "change",
    [
        {"site_templates": {"branch": {"description": "x" * 3000}}},
        {"site_templates": {"branch": {"names": {"role": "{site}{role}" + "x" * 200}}}},
        {"site_templates": {"branch": {"roles": {"shop1": {"params": {"environment": {"A": "x" * 3000}}}}}}},
        shop(command=["{var:tax}", *["x"] * 50]),
    ],
)
def test_what_every_site_copies_counts_against_the_limits(change, monkeypatch):
    monkeypatch.setattr(limits, "DOCUMENT_BYTES", 5000)
    monkeypatch.setattr(values, "VALUES", 100)
    result = check_text(json.dumps(data(change)))
    assert result.document is None
    assert [finding.rule for finding in result.findings] == ["S19"]
