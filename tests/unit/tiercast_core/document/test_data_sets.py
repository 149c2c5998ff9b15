"""Which data each role of a new document gets, and which changes are rejected because they would lose data."""

import json

import pytest

from tests.support import source_documents
from tests.support.standby_documents import GROUP
from tiercast_core import names
from tiercast_core.document import expansion, identities, model, reading, standby
from tiercast_core.document.changes import data_sets, excerpt, rendering, transition
from tiercast_core.document.compiler import running
from tiercast_core.document.migration import kinds, listed_steps, steps
from tiercast_core.propagation.failover import naming

SHOP_ALONE = "templates: {shop: {params: {command: [shop]}}}"
ONLY_SECOND = "site_templates: {branch: {roles: {pg: null}, structure: {b: [shop2]}}}"
ONE_SITE = "sites: {b002: null}"


def site(old, new, number=1, **settings):
    servers = {"a": f"10.1.{number}.11", "b": f"10.1.{number}.12"}
    return {"sites": {old: None, new: {"like": "branch", "servers": servers, **settings}}}


def role(name="sales", server="b", **params):
    structure = {"a": ["ic", "shop1"], "b": ["shop2"]}
    structure[server].append(name)
    roles = {"pg": None, name: {"like": "pg", "params": params}}
    return {"site_templates": {"branch": {"roles": roles, "structure": structure}}}


def after(active, *changes):
    """Compile a document for the running system, and give it the identities that the coordinator would."""
    text = json.dumps(source_documents.data(*changes)).encode()
    system = running.RunningSystem(model.canonical(active)) if active else running.NONE
    result = reading.check([reading.Source("system.yaml", text)], source_documents.CATALOGUE, system)
    assert result.valid, result.findings
    if active is None:
        return result.document
    return identities.carry_over_identities(expansion.expand(active), expansion.expand(result.document))


def plan(active, target, *held, instances=None):
    live = [transition.DocumentInUse(None, active, instances=instances or {})]
    live += [transition.DocumentInUse(None, one, frozenset({"b001-a", "b001-b"})) for one in held]
    return transition.plan(live, target, source_documents.CATALOGUE)


def rules(*arguments, **options):
    return sorted({one.rule for one in plan(*arguments, **options).refusals})


def identity(document, name):
    return expansion.expand(document).roles[name].identity


def test_a_renamed_site_keeps_its_servers_its_data_and_its_votes_through_further_renames():
    first = document = after(None, GROUP)
    for name in ("harbour", "port", "b001"):
        previous, document = document, after(document, GROUP, site("b001", name))
        assert set(document.structure[name]) == {"b001-a", "b001-b"}
        assert identity(document, f"{name}-pg") == "b001-pg"
        assert standby.groups_by_identity(expansion.expand(document))["group:b001-db"].instances == (
            standby.groups_by_identity(expansion.expand(first))["group:b001-db"].instances
        )
        assert set(rules(previous, document)) <= {"D5"}
        assert after(document, GROUP, site("b001", name)) == document
    assert document == first


def test_sites_that_share_their_addresses_must_state_their_former_names():
    private = "site_templates: {branch: {network: private}}"
    active = after(None, private, site("", "b002"))
    renamed = (private, site("b001", "east"), site("b002", "west"))
    (refusal, *_) = [one for one in plan(active, after(active, *renamed)).refusals if one.rule == "D15"]
    assert "former: [b001]" in refusal.steps[0]
    stated = after(active, private, site("b001", "east", former=["b002"]), site("b002", "west", former=["b001"]))
    assert (identity(stated, "east-pg"), rules(active, stated)) == ("b002-pg", [])


def test_the_plan_of_a_rename_neither_removes_nor_stops_anything():
    active = after(None, GROUP)
    result = plan(active, after(active, GROUP, site("b001", "harbour")))
    lines = rendering.render_plan_with_omissions(result).text.splitlines()
    assert lines[0].startswith("site renamed: b001 to harbour; the data and the generated secrets")
    assert {line.split()[0] for line in lines[1:-1]} == {"restart"}
    assert lines[-1].startswith("0 to start, 0 to stop")
    data = json.loads(bytes(excerpt.plan(result, full=False).data))["difference"]
    assert {row["action"] for row in data["groups"]} == {"renamed", "restart"}
    assert {item["action"] for item in data["sites"]} == {"added", "removed"}, "scripts read these"


def test_a_removed_instance_and_its_group_are_still_shown_under_their_last_names():
    active = after(None, GROUP)
    renamed = after(active, GROUP, site("b001", "harbour"))
    alone = after(renamed, GROUP, site("b001", "harbour", roles={"pg2": None}, structure={"a": ["ic", "shop1"]}))
    assert naming.Names.from_revision(expansion.expand(alone)).set("group:b001-db") == "group:harbour-db"
    known = naming.Names.from_revision(expansion.expand(alone), naming.Names.from_revision(expansion.expand(renamed)))
    assert known.roles["b001-pg2"] == "harbour-pg2"
    assert naming.Names.from_revision(expansion.expand(active), known) == naming.Names()


def test_a_branch_can_be_closed_while_another_one_opens():
    active = after(None)
    target = after(active, site("b001", "b003", number=3))
    assert (identity(target, "b003-pg"), rules(active, target)) == ("b003-pg", [])


def test_a_role_that_only_changes_its_name_keeps_its_data_and_its_old_name_is_free_for_other_data():
    active = after(None, SHOP_ALONE)
    renamed = after(active, SHOP_ALONE, role())
    assert (identity(renamed, "b001-sales"), rules(active, renamed)) == ("b001-pg", [])
    assert rules(renamed, active) == []
    text = rendering.render_plan_with_omissions(plan(active, renamed), full=True).text
    assert "renamed from b001-pg; it keeps its data in state/b001-pg/" in text
    both = {
        "site_templates": {
            "branch": {
                "roles": {"sales": {"like": "pg"}},
                "structure": {"a": ["ic", "shop1", "pg"], "b": ["shop2", "sales"]},
            }
        }
    }
    target = after(renamed, SHOP_ALONE, both)
    assert (identity(target, "b001-sales"), identity(target, "b001-pg")) == ("b001-pg", "b001-pg-2")


def test_a_role_that_stops_being_stateful_gets_a_warning_and_keeps_its_data_in_a_later_rename():
    undeclared = "templates: {pg: {params: {stateful: null}}}"
    first = after(None, SHOP_ALONE)
    active = after(first, SHOP_ALONE, undeclared)
    (warning,) = plan(first, active).warnings
    assert warning.message.startswith("b001-pg on b001-b, b002-pg on b002-b will no longer be stateful")
    renamed = after(active, SHOP_ALONE, undeclared, role())
    assert identity(renamed, "b001-sales") == "b001-pg"
    assert not plan(active, renamed).warnings


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (role(environment={"A": "1"}), ["D15"]),
        (role(environment={"A": "1"}, identity="{site}-pg"), []),
        (role(environment={"A": "1"}, identity="{role}"), []),
        (role(server="a"), ["D15"]),
        (role(server="a", identity="{site}-pg"), ["D15"]),
        (role(identity="b001-shop1"), ["D15"]),
        (ONLY_SECOND, []),
    ],
    ids=["ambiguous", "stated", "given up", "elsewhere", "renamed and moved", "shared", "removed"],
)
def test_a_role_takes_the_place_of_another_only_if_the_document_says_what_becomes_of_the_data(change, expected):
    active = after(None, SHOP_ALONE)
    assert rules(active, after(active, SHOP_ALONE, change)) == expected


@pytest.mark.parametrize("params", [{"directory": "/srv/{site}"}, {"command": ["postgres", "-D", "{state}/{role}"]}])
def test_a_rename_is_rejected_if_it_changes_a_path(params):
    path = {"templates": {"pg": {"params": params}}}
    active = after(None, path)
    assert rules(active, after(active, path, site("b001", "harbour"))) == ["D15"]


def test_an_identity_that_a_site_template_repeats_is_rejected_with_the_placeholder_to_use():
    active = after(None, SHOP_ALONE)
    refusals = plan(active, after(active, SHOP_ALONE, role(identity="sales"))).refusals
    (refusal,) = [one for one in refusals if "would both have the identity sales" in one.message]
    assert 'identity: "{role}"' in refusal.steps[0]
    assert not rules(active, after(active, SHOP_ALONE, role(identity="{role}")))


@pytest.mark.parametrize(
    "change", ["templates: {pg: {group: null}}", "templates: {pg: {params: {standby: null, synced: null}}}"]
)
def test_a_group_cannot_be_split_into_instances_that_all_accept_writes(change):
    active = after(None, GROUP)
    assert rules(active, after(active, GROUP, change)) == ["D14"]


def test_a_group_that_no_program_follows_can_be_dissolved_with_a_warning():
    dissolve = "templates: {pg: {group: null, params: {standby: null, synced: null}}}"
    followed, unused = after(None, GROUP), after(None, SHOP_ALONE, GROUP)
    assert rules(followed, after(followed, GROUP, dissolve)) == ["D14"]
    result = plan(unused, after(unused, SHOP_ALONE, GROUP, dissolve))
    assert not result.refusals
    assert any("will no longer form a group" in str(one) for one in result.warnings)


def test_an_instance_is_not_removed_while_a_branch_has_yet_to_start_its_standby():
    alone, group = after(None, SHOP_ALONE), after(None, SHOP_ALONE, GROUP)
    second = after(group, SHOP_ALONE, GROUP, ONLY_SECOND)
    assert rules(group, second) == []
    (refusal,) = plan(group, second, alone).refusals
    assert (refusal.rule, refusal.held_by) == ("D15", ("b001-a", "b001-b"))
    assert rules(second, alone) == ["D15"]


@pytest.mark.parametrize("change", [role(server="a"), role("pg", server="a")], ids=["replaced", "moved"])
def test_both_servers_see_the_risk_in_a_restored_revision_that_has_the_database_elsewhere(change):
    now, restored = (expansion.expand(after(None, ONE_SITE, SHOP_ALONE, *one)) for one in ([change], []))
    at_risk = [
        server for server in now.by_server if data_sets.describe_data_risk_on(names.ServerName(server), now, restored)
    ]
    assert sorted(at_risk) == ["b001-a", "b001-b"]


def test_only_the_secrets_that_are_named_after_the_site_follow_its_rename():
    def secrets(other):
        return {"templates": {"pg": {"params": {"secrets": {"a": {"from": "db/{site}"}, "b": {"from": other}}}}}}

    active = after(None, secrets("old"))
    target = after(active, secrets("new"), site("b001", "harbour"))
    assert list(identities.renamed_secrets(*map(expansion.expand, (active, target)))) == [("db/b001", "db/harbour")]


@pytest.mark.parametrize(
    "params", [{"artifacts": {"app": "coupons/1"}}, {"stateful": None}], ids=["artifact", "stateful"]
)
def test_a_role_that_differs_in_more_than_its_name_inherits_no_data(params):
    loyalty = "templates: {pg: {params: {artifacts: {app: loyalty/1}}}}"
    active = after(None, SHOP_ALONE, loyalty)
    changed = {"templates": {"pg": {"params": params}}}
    assert identity(after(active, SHOP_ALONE, loyalty, changed, role()), "b001-sales") == "b001-sales"


def test_a_rename_counts_as_no_removal():
    active = after(None, SHOP_ALONE)
    assert plan(active, after(active, SHOP_ALONE, role())).removals.count == 0
    assert plan(active, after(active, SHOP_ALONE, site("b001", "harbour"))).removals.count == 0


@pytest.mark.parametrize(("script", "expected"), [("camera.py", []), ("loyalty.py", ["D15"])])
def test_programs_that_share_only_their_interpreter_replace_each_other_with_a_warning(script, expected):
    def program(name, *command):
        change = role(name)
        params = {"command": ["python3", *command], "stateful": True, "environment": {"NAME": name}}
        change["site_templates"]["branch"]["roles"][name] = {"type": "process", "params": params}
        return change

    active = after(None, SHOP_ALONE, ONE_SITE, program("loyalty", "loyalty.py"))
    result = plan(active, after(active, SHOP_ALONE, ONE_SITE, program("camera", script)))
    assert [one.rule for one in result.refusals] == expected
    assert [one.rule for one in result.warnings] == ([] if expected else ["D15"])


@pytest.mark.parametrize(
    ("params", "expected"),
    [
        ({"command": ["postgres", "/var/log/{role}.log"]}, []),
        ({"command": ["postgres", "{state}/{role}.log"]}, []),
        ({"command": ["postgres", "{state}/{role}"], "data_directory": "/srv/data"}, []),
        ({"command": ["postgres", "/log/{role}.log"], "data_directory": "/srv/{role}"}, ["D15"]),
    ],
)
def test_a_rename_that_changes_a_path_without_declared_data_gets_a_warning(params, expected):
    path = {"templates": {"pg": {"params": params}}}
    active = after(None, SHOP_ALONE, path)
    result = plan(active, after(active, SHOP_ALONE, path, role()))
    assert {one.rule for one in result.warnings} == {"D15"}
    assert sorted({one.rule for one in result.refusals}) == expected


def test_skipping_a_server_does_not_lift_the_wait_for_its_standby():
    alone, group = after(None, SHOP_ALONE), after(None, SHOP_ALONE, GROUP)
    skipped = (transition.DocumentInUse(None, alone, frozenset({"b001-b"})),)
    observed = kinds.ObservedState(
        source_documents.CATALOGUE,
        (transition.DocumentInUse(None, group),),
        stranded=frozenset({"b001-b"}),
        skipped=skipped,
    )
    second = after(group, SHOP_ALONE, GROUP, ONLY_SECOND)
    (gate,) = steps.next_step(group, second, observed).gates
    assert (gate.servers, gate.protects_data) == (("b001-b",), True)
    (step,) = listed_steps.to_api_steps(steps.plan_migration(group, second, observed), full=False)
    assert step.needs == step.waits_for == ("b001-b",)


@pytest.mark.parametrize(("server", "role"), [("b001-a", "b001-pg2"), ("b001-b", "b001-pg")])
def test_a_standby_can_be_undone_whichever_instance_is_active(server, role):
    assert rules(after(None, ONE_SITE, GROUP), after(None, ONE_SITE), instances={(server, role): "active"}) == []
