"""Public addresses, the address `auto`, and address changes that concern only one site."""

import types

import pytest

from coordinator.servers import https_terms
from tests.support.source_documents import CATALOGUE, check, compiled, only_finding, roles, shop
from tiercast_core.document import admin_access, expansion, initial_document, topology, validation
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, steps

NAT = """
site_templates: {branch: {network: private, servers: {a: 192.168.1.11, b: 192.168.1.12}}}
sites: {b001: {servers: null}, b002: {servers: null}}
servers: {hq1: {public: hq.acme.example}, hq2: {interfaces: {lan: 10.0.0.12}}}
structure: {hq: {hq2: []}}
"""
KIOSK = "sites: {b001: {servers: {c: auto}, structure: {c: [shop2]}}}"


def public(value):
    return {"servers": {"hq1": {"public": value}}}


def dialled(server, *changes):
    """Return the addresses at which a server connects to hq1."""
    parents = topology.parents(expansion.expand(compiled(NAT, *changes)), server)
    return [(parent.address, parent.port) for parent in parents if parent.server == "hq1"]


@pytest.mark.parametrize(
    ("value", "host", "ports"),
    [
        ("hq.acme.example", "hq.acme.example", [7401, 7400]),
        ("203.0.113.7:17401", "203.0.113.7", [17401, 7400]),
        ("2001:db8::7", "2001:db8::7", [7401, 7400]),
        ("[2001:db8::7]:17401", "2001:db8::7", [17401, 7400]),
        ({"address": "HQ.acme.example", "ports": {"mic": 1, "agent": 2}}, "hq.acme.example", [1, 2]),
    ],
)
def test_only_other_sites_use_the_public_address(value, host, ports):
    assert dialled("b001-b", public(value)) == [(host, port) for port in ports]
    assert dialled("hq2", public(value)) == [("10.0.0.11", port) for port in (7402, 7401, 7400)]


@pytest.mark.parametrize("value", ["", "hq acme", "10.0.0.256", "0.0.0.0", "auto", "hq:0", "../x", "https://hq"])
def test_an_invalid_public_address_is_reported_where_it_is_written(value):
    finding = only_finding(public(value))
    assert (finding.rule, finding.path) == ("S14", ("servers", "hq1", "public"))


def test_two_coordinators_need_separate_outside_ports():
    second = "{roles: {mic2: {type: mic, order: 2}}, structure: {hq: {hq2: [mic2]}}}"

    def rules(value):
        return {one.rule for one in check(NAT, second, {"servers": {"hq2": {"public": value}}}).findings}

    assert "S14" in rules("hq.acme.example")
    assert "S14" not in rules("hq.acme.example:7411")


def test_a_reference_from_another_site_is_the_public_address():
    result = roles(
        NAT,
        public({"address": "hq.acme.example", "ports": {"ws": 443}}),
        shop(environment={"API": "{address:ws1}:{port:ws1}"}),
    )
    assert result["b001-shop1"].running_params["environment"] == {"API": "hq.acme.example:443"}


def test_the_web_certificate_covers_the_public_name_or_address():
    assert https_terms.public_names(compiled(NAT), "hq1") == ("hq.acme.example",)
    assert https_terms.addresses(compiled(public("203.0.113.7")), "hq1") == ("10.0.0.11", "203.0.113.7")


def test_nobody_dials_a_server_with_an_automatic_address():
    document = compiled(NAT, KIOSK, "sites: {b001: {servers: {d: auto}, structure: {d: []}}}")
    assert "b001-c" not in {one.server for one in topology.parents(expansion.expand(document), "b001-b")}
    assert topology.parents(expansion.expand(document), "b001-c")[0].address == "192.168.1.11"


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ("servers: {hq2: {interfaces: {lan: auto}}}", "it is not on a private site"),
        ("sites: {b001: {servers: {a: auto}}}", "b001-b connects to its site relay b001-ic"),
        ("sites: {b001: {servers: {b: auto}}}", "b001-shop1 on b001-a connects to its role b001-pg"),
    ],
)
def test_validation_says_why_a_server_needs_a_fixed_address(change, reason):
    assert only_finding(NAT, change).message.endswith(f"cannot have the address `auto`, because {reason}")


def test_a_branch_of_one_server_can_be_automatic():
    result = roles("""
site_templates:
  small:
    type: communication
    domains: [branch]
    network: private
    servers: {a: auto}
    roles: {ic: {type: ic}, pg: {like: pg}, shop: {like: shop}}
    structure: {a: [ic, pg, shop]}
sites: {b003: {like: small}}
""")
    assert result["b003-shop"].references == {"address:b003-pg": "127.0.0.1"}
    assert result["b003-pg"].address == "0.0.0.0"


@pytest.mark.parametrize(
    ("change", "waits_for"),
    [
        ("sites: {b001: {servers: {a: 192.168.1.21}}}", {"b001-b"}),
        ("servers: {hq1: {interfaces: {lan: 10.0.0.21}}}", {"hq2"}),
    ],
)
def test_an_address_change_waits_only_for_servers_that_dial_the_address(change, waits_for):
    old, new, offline = compiled(NAT), compiled(NAT, change), frozenset({"b001-b", "b002-a", "b002-b", "hq2"})
    first = (
        steps.plan_migration(old, new, kinds.ObservedState(CATALOGUE, (transition.DocumentInUse(None, old),)))
        .steps[0]
        .document
    )
    lives = [transition.DocumentInUse(None, first), transition.DocumentInUse(None, old, servers=offline)]
    plan = transition.plan(lives, new, CATALOGUE, absent=offline)
    assert {server for obstacle in plan.refusals for server in obstacle.held_by} == waits_for


def only_server(address):
    return initial_document.basic_document(server="c1", address=address, site="hq", master_domain="a", fqdn="a.example")


def test_only_a_coordinator_without_other_servers_can_be_automatic():
    assert not validation.validate(only_server("auto"), CATALOGUE)
    finding = only_finding("servers: {hq1: {interfaces: {lan: auto}}}")
    assert (finding.rule, finding.path[:2]) == ("S14", ("servers", "hq1"))


@pytest.mark.parametrize(
    ("before", "after", "is_lockout"),
    [("auto", "10.0.0.11", False), ("10.0.0.11", "auto", False), ("10.0.0.11", "10.0.0.12", True)],
)
def test_the_only_server_changes_between_a_fixed_and_an_automatic_address_in_one_step(before, after, is_lockout):
    old, new = (expansion.expand(only_server(address)) for address in (before, after))
    change = types.SimpleNamespace(old=old, new=new, away=frozenset(), entry=types.SimpleNamespace(through=None))
    assert (admin_access.find_lockout(change) is not None) == is_lockout
