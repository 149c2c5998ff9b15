"""Plans and errors for a chain of branches: identical changes are one line, and rare ones stay visible."""

import msgspec
import pytest

from bench import chain_document
from tests.support import plans
from tests.support.source_documents import CATALOGUE, check, check_text, compiled, shop
from tiercast_core.document import expansion, old_addresses, taken_addresses, topology
from tiercast_core.document.changes import rendering, transition
from tiercast_core.document.migration import kinds, steps

BRANCHES = {
    "site_templates": {"branch": {"network": "private", "servers": {"a": "192.168.1.11", "b": "192.168.1.12"}}},
    "sites": {f"b{number:03}": {"like": "branch", "servers": None} for number in range(1, 21)},
}
OLD = compiled(BRANCHES)


def plan(*changes, **state):
    return transition.plan([transition.DocumentInUse(None, OLD)], compiled(BRANCHES, *changes), CATALOGUE, **state)


def test_stops_and_rare_changes_come_before_one_line_for_the_rest():
    result = plan(
        {"variables": {"tax": "20"}},
        "sites: {b017: {roles: {shop2: {enabled: false}}}, b009: {roles: {shop1: {variables: {tax: '0'}}}}}",
    )
    page = rendering.render_plan_with_omissions(result)
    assert [line.partition(": params")[0] for line in page.text.splitlines()[:3]] == [
        "stop    b017-shop2 on b017-b (b017); its data stays in state/b017-shop2/ on b017-b",
        "restart b009-shop1 on b009-a (b009)",
        "restart shop: 36 roles on 19 sites",
    ]
    assert page.left_out == 36
    assert plans.render_plan(result, full=True).count("restart b0") == 37


@pytest.mark.parametrize("value", ["7fb003c1b017", "for b003 and b017", "{site}@7fb003c1b017"])
def test_a_value_that_happens_to_contain_the_name_of_a_site_does_not_single_the_site_out(value):
    old, new = (compiled(BRANCHES, shop(environment={"RELEASE": one})) for one in ("none", value))
    text = plans.render_plan(transition.plan([transition.DocumentInUse(None, old)], new, CATALOGUE))
    assert [line.partition(": params")[0] for line in text.splitlines()[:-1]] == ["restart shop: 40 roles on 20 sites"]


def test_a_change_of_a_file_is_shown_once_although_the_file_differs_by_site():
    old, new = (compiled(BRANCHES, shop(files={"a.conf": f"db {{address:pg}}\nsize {size}\n"})) for size in (1, 2))
    text = plans.render_plan(transition.plan([transition.DocumentInUse(None, old)], new, CATALOGUE))
    assert text.count("+size 2") == 1
    assert "shop: 40 roles on 20 sites: params.files.a.conf +1 -1" in text


def test_a_wrong_parameter_of_a_template_is_one_error_at_that_parameter():
    (finding,) = check(BRANCHES, shop(reload="HUP")).findings
    assert finding.path == ("templates", "shop", "params", "reload")
    assert finding.message.endswith("(affects 40 roles on 20 sites)")


def test_no_server_connects_to_another_private_site():
    parents = topology.parents(expansion.expand(OLD), "b001-b")
    assert {parent.server for parent in parents} == {"b001-a", "hq1"}


def test_the_same_address_on_another_private_site_does_not_hold_up_a_change():
    new = compiled(BRANCHES, "sites: {b001: {servers: {b: 192.168.1.13}}}")
    assert taken_addresses.takeover_dependencies(OLD, new) == {}
    migration_plan = steps.plan_migration(
        OLD, new, kinds.ObservedState(CATALOGUE, (transition.DocumentInUse(None, OLD),))
    )
    assert [step.document.servers["b001-b"].former for step in migration_plan.steps] == [
        {"lan": ("192.168.1.12",)},
        {},
    ]


def test_an_outdated_address_is_reported_only_on_its_own_private_site():
    literal = shop(environment={"DB": "192.168.1.12:5432"})
    old, new = (
        compiled(BRANCHES, literal),
        compiled(BRANCHES, literal, "sites: {b001: {servers: {b: 192.168.1.13}}}"),
    )
    left = old_addresses.find_stale(expansion.expand(old), expansion.expand(new))
    assert {item.role for item in left} == {"b001-shop1", "b001-shop2"}


def test_an_offline_server_is_not_saved_by_the_relay_of_another_private_site():
    moved = "{servers: {hq1: {interfaces: {lan: 10.0.0.12}}}, sites: {b001: {servers: {a: 192.168.1.21}}}}"
    (server,) = plan(moved, absent=frozenset({"b001-b"})).absent
    assert server.outcome == "would be stranded"


def test_the_number_of_steps_for_new_addresses_does_not_grow_with_the_servers():
    def count(servers):
        document = check_text(chain_document.text(servers)).document
        roles = {name: role for name, role in document.roles.items() if role.type}
        structure = {
            site: {server: tuple(name for name in listed if name in roles) for server, listed in places.items()}
            for site, places in document.structure.items()
        }
        bare = msgspec.structs.replace(document, roles=roles, structure=structure)
        observed = kinds.ObservedState(CATALOGUE, (transition.DocumentInUse(None, bare),))
        return len(steps.plan_migration(bare, chain_document.renumbered(bare), observed).steps)

    assert count(60) == count(210) == 11


def test_tiercast_1_warns_of_a_placeholder_inside_a_reference():
    flat = msgspec.json.encode(OLD).decode().replace("{address:b001-pg}", "{address:{site}-pg}")
    assert {(finding.rule, finding.severity) for finding in check_text(flat).findings} == {("S08", "warning")}
