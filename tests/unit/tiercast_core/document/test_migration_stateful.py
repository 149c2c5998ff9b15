"""The steps in which a program with a standby moves to another server."""

from typing import Any

import msgspec
import pytest

from tests.support import builders, document_changes
from tests.support.standby_documents import PARAMS, document
from tiercast_core import names
from tiercast_core.document import expansion, model, standby, topology, validation
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, stateful, steps
from tiercast_core.host import role_types

N1, N2 = names.ServerName("n1"), names.ServerName("n2")


def seen(*documents: model.Document, facts: dict[str, str] | None = None) -> kinds.ObservedState:
    live = [transition.DocumentInUse(names.Version(1, 9 - n), one, frozenset()) for n, one in enumerate(documents)]
    return kinds.ObservedState(role_types.load(), tuple(live), today=document_changes.TODAY, facts=facts or {})


def places(made: model.Document) -> tuple[str | None, str | None]:
    """Where redis1 is meant to be active, and where it stands by."""
    placed = expansion.expand(made).roles[names.RoleName("redis1")]
    return placed.server, placed.params.get("standby_on")


def test_a_program_with_a_standby_moves_in_three_steps() -> None:
    old, goal = document("n1"), document("n2")
    migration_plan = steps.plan_migration(old, goal, seen(old))
    assert not migration_plan.refusals, migration_plan.refusals
    assert [places(step.document) for step in migration_plan.steps] == [
        ("n1", "n2"),
        ("n2", "n1"),
        ("n2", None),
    ]
    assert migration_plan.steps[-1].document == goal
    assert [gate.text for step in migration_plan.steps for gate in step.gates if "redis1" in gate.text] == [
        "redis1 on n2 is synced",
        "redis1 on n2 is active",
    ]
    for step in migration_plan.steps:
        rest = steps.plan_migration(step.document, goal, seen(step.document))
        assert (rest.steps[-1].document if rest.steps else step.document) == goal
        back = steps.plan_migration(step.document, old, seen(step.document))
        assert not back.refusals
        assert back.steps[-1].document == old


def test_each_step_waits_for_what_the_instance_says() -> None:
    old, goal = document("n1"), document("n2")
    first, second, _ = (step.document for step in steps.plan_migration(old, goal, seen(old)).steps)
    for made, good in ((first, "synced"), (second, "active")):
        closed = steps.next_step(made, goal, seen(made, facts={"stateful.redis1@n2": "standby"}))
        assert isinstance(closed, steps.Wait)
        assert [gate.closed for gate in closed.gates] == ["its state is standby"]
        unheard = steps.next_step(made, goal, seen(made))
        assert isinstance(unheard, steps.Wait)
        assert unheard.gates[0].closed == "not yet"
        assert isinstance(steps.next_step(made, goal, seen(made, facts={"stateful.redis1@n2": good})), steps.Step)


def test_a_step_that_waits_for_a_dead_server_says_what_to_do() -> None:
    old, goal = document("n1"), document("n2")
    _, second, _ = (step.document for step in steps.plan_migration(old, goal, seen(old)).steps)
    away = "n1 is away, and redis1 may still be active there"
    observed = seen(second, facts={"stateful.redis1@n2": "standby", "stateful.redis1": away})
    for absent, more in (
        ((), ""),
        (
            (N1,),
            (
                ". If n1 is permanently down, make sure that it is switched off, then run "
                "`tiercast switchover redis1 --to n2 --force`"
            ),
        ),
    ):
        waits = steps.next_step(second, goal, msgspec.structs.replace(observed, absent=frozenset(absent)))
        assert isinstance(waits, steps.Wait)
        assert waits.gates[0].closed == f"its state is standby; {away}{more}"
        assert waits.gates[0].servers == absent, "a plan names it beforehand"


def test_a_program_does_not_begin_anew_in_steps_where_its_server_is_lost_with_the_only_data() -> None:
    old, goal = document("n1"), document("n2")
    lost = msgspec.structs.replace(seen(old), absent=frozenset({N1}), stranded=frozenset({N1}))
    (refusal,) = steps.plan_migration(old, goal, lost).refusals
    assert refusal.rule == "D4"
    assert refusal.steps[1].startswith("or override D4 and D10")
    with_standby = steps.plan_migration(old, goal, seen(old)).steps[0].document
    assert not steps.plan_migration(
        with_standby, goal, msgspec.structs.replace(lost, live=seen(with_standby).live)
    ).refusals


def test_stranding_the_old_server_does_not_let_an_unsynced_standby_take_over() -> None:
    old, goal = document("n1"), document("n2")
    first = steps.plan_migration(old, goal, seen(old)).steps[0].document
    observed = seen(first, facts={"stateful.redis1@n2": "standby"})
    stranded = msgspec.structs.replace(observed, absent=frozenset({N1}), stranded=frozenset({N1}))
    assert isinstance(steps.next_step(first, goal, stranded), steps.Wait)


def group(**servers: str) -> model.Document:
    """With the roles of the group `cache` on these servers."""
    plain = builders.written(builders.document())
    north: dict[str, list[str]] = {"n1": ["icn1", "web1"], "n2": [], "n3": [], "n4": []}
    plain["servers"] |= {f"n{n}": {"interfaces": {"lan": f"10.2.0.1{n}"}} for n in (2, 3, 4)}
    for order, (name, server) in enumerate(servers.items(), 1):
        plain["roles"][name] = {"type": "process", "group": "cache", "order": order, "params": PARAMS}
        north[server].append(name)
    plain["structure"]["north"] = north
    return builders.document(**plain)


@pytest.mark.parametrize("goal", [{"r1": "n1", "r2": "n3"}, {"r1": "n3", "r2": "n2"}, {"r1": "n3", "r2": "n4"}])
def test_a_group_stays_one_set_while_its_roles_move(goal: dict[str, str]) -> None:
    old = group(r1="n1", r2="n2")
    migration_plan = steps.plan_migration(old, group(**goal), seen(old))
    assert not migration_plan.refusals, migration_plan.refusals
    for step in migration_plan.steps:
        (standby_group,) = standby.groups(expansion.expand(step.document)).values()
        assert (standby_group.name, standby_group.lease_s) == ("group:cache", 30.0)


def test_a_standby_leaves_its_old_server_once_it_is_synced_and_the_plan_names_the_active_instance() -> None:
    old, goal = group(r1="n1", r2="n2"), group(r1="n1", r2="n3")
    facts = {"stateful.r1@n1": "active", "stateful.r2@n3": "synced"}
    second = steps.plan_migration(old, goal, seen(old, facts=facts)).steps[1]
    assert second.notes == ("r2 stays a standby on n3, and r1 on n1 stays active",)
    assert isinstance(steps.next_step(second.document, goal, seen(second.document, facts=facts)), steps.Step)
    facts = {"stateful.r2@n2": "active", "stateful.r2@n3": "synced"}
    waits = steps.next_step(second.document, goal, seen(second.document, facts=facts))
    assert isinstance(waits, steps.Wait)
    assert waits.gates[0].closed == "it is still a standby, and no other role of its group is active"


@pytest.mark.parametrize(
    ("before", "after", "named"),
    [
        ({"r1": "n1", "r2": "n2"}, {"r2": "n2"}, ("r1 on n1", "r2 on n2")),
        ({"r1": "n1", "r2": "n2"}, {"r1": "n1", "r2": "n2", "r3": "n3"}, ()),
    ],
)
def test_a_plan_names_the_instances_that_may_change_between_active_and_standby(
    before: dict[str, str], after: dict[str, str], named: tuple[str, ...]
) -> None:
    plan = transition.plan(seen(group(**before)).live, group(**after), role_types.load(), today=document_changes.TODAY)
    warnings = [one.message for one in plan.warnings if one.rule == "D15"]
    assert len(warnings) == bool(named)
    assert all(name in warnings[0] for name in named)


def test_roles_that_have_run_independently_cannot_form_a_group_until_one_is_disabled() -> None:
    goal = group(r1="n1", r2="n2")
    plain = builders.written(goal)
    del plain["roles"]["r2"]["group"]
    refusals = transition.plan(seen(builders.document(**plain)).live, goal, role_types.load()).refusals
    assert [one.rule for one in refusals] == ["D14"]
    plain["roles"]["r2"]["enabled"] = False
    assert not transition.plan(seen(builders.document(**plain)).live, goal, role_types.load()).refusals


def test_the_old_server_may_leave_with_the_role() -> None:
    old, goal = document("n1"), document("n2")
    plain = builders.written(goal)
    del (
        plain["structure"]["north"]["n1"],
        plain["servers"]["n1"],
        plain["roles"]["web1"],
        plain["roles"]["icn1"],
    )
    gone = builders.document(**plain)
    migration_plan = steps.plan_migration(old, gone, seen(old))
    assert not migration_plan.refusals, migration_plan.refusals
    assert [places(step.document) for step in migration_plan.steps] == [
        ("n1", "n2"),
        ("n2", "n1"),
        ("n2", None),
    ]
    assert all(N1 in topology.site_by_server(step.document) for step in migration_plan.steps[:2])
    assert migration_plan.steps[-1].document == gone


def test_without_a_standby_the_refusal_names_the_parameters_that_it_lacks() -> None:
    live = [
        transition.DocumentInUse(
            names.Version(1, 1),
            document("n1", standby=None, synced=None, promote=None, stateful=True),
            frozenset(),
        )
    ]
    target = document("n2", standby=None, synced=None, promote=None, stateful=True)
    (refusal,) = transition.plan(live, target, role_types.load(), today=document_changes.TODAY).refusals
    assert refusal.rule == "D4"
    assert "`standby`, `synced` and `promote`" in refusal.steps[0]


@pytest.mark.parametrize(("on", "first"), [("n1", "n1"), ("n2", "n2")])
def test_the_instance_of_the_structure_is_preferred(on: str, first: str) -> None:
    other = "n2" if on == "n1" else "n1"
    (group,) = standby.groups(expansion.expand(document(on, standby_on=other))).values()
    assert [one.server for one in group.instances] == [first, other]
    assert group.lease_s == 0
    assert sorted(group.addresses.values()) == ["10.2.0.11", "10.2.0.12"]


@pytest.mark.parametrize(
    ("params", "rule", "message"),
    [
        ({"standby_on": "n9"}, "S05", "names 'n9', but there is no server with that name"),
        ({"standby_on": "n1"}, "S05", "redis1 already runs on n1"),
        ({"standby_on": "c1", "ready": {"tcp": 8443}}, "S15", "port 8443 on c1 is already used by ws1"),
        ({"standby": None, "standby_on": "n2"}, "S18", "requires standby"),
        ({"lease": "15s"}, "S18", "lease is too short: 15s (minimum 20s"),
        ({"pre_start": ["a", "{active}"]}, "S18", "pre_start contains {active}"),
    ],
)
def test_a_standby_that_cannot_be_is_refused(params: dict[str, Any], rule: str, message: str) -> None:
    found = validation.validate(document("n1", **params), role_types.load())
    (fault,) = (one for one in found if one.severity == "error")
    assert fault.rule == rule
    assert message in fault.message


def test_an_abandoned_handover_halts_the_move() -> None:
    old, goal = document("n1"), document("n2")
    second = steps.plan_migration(old, goal, seen(old)).steps[1].document
    facts = {"stateful.redis1@n2": "synced", stateful.handover_failure_key("redis1"): "it is behind"}
    waits = steps.next_step(second, goal, seen(second, facts=facts))
    assert isinstance(waits, steps.Wait)
    assert [(gate.halts, gate.closed) for gate in waits.gates] == [(True, "it is behind")]
