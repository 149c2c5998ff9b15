"""The steps of every kind of change."""

from typing import Any

import msgspec
import pytest

from tests.support import builders, document_changes
from tests.unit.tiercast_core.document.observed_state import N1, seen
from tiercast_core import names
from tiercast_core.document.migration import admin_endpoints, mic, steps
from tiercast_core.document.rules import change_rules


def plan_migration(change: document_changes.Change, **rest: Any) -> steps.MigrationPlan:
    return steps.plan_migration(
        document_changes.base(), document_changes.base(change), seen(document_changes.base(), **rest)
    )


CHANGES = {
    "address": document_changes.other_address,
    "interface of control": document_changes.other_control,
    "ic": document_changes.move("icn1", "north.n1", "north.n2"),
    "dc": document_changes.move("dc1", "central.c1", "central.c2"),
    "site name": document_changes.renamed_site,
    "server to another site": document_changes.server_to_other_site,
    "several": document_changes.both(
        document_changes.other_address,
        document_changes.move("icn1", "north.n1", "north.n2"),
        document_changes.renamed_site,
    ),
}


def other_port(plain: Any) -> None:
    plain["roles"]["ws1"]["params"] = {"port": 9443}


def off_the_master_site(plain: Any) -> None:
    plain["roles"]["ws1"]["params"] = {"admin": True}
    document_changes.move("ws1", "central.c1", "north.n2")(plain)


def under_another_name(plain: Any) -> None:
    plain["roles"]["web"] = plain["roles"].pop("ws1")
    document_changes.move("ws1", "central.c1", "central.c2")(plain)
    plain["structure"]["central"]["c2"] = ["web"]


ADMIN_ENDPOINTS = {
    "way in": (document_changes.move("ws1", "central.c1", "central.c2"), "10.1.0.12:8443"),
    "port of the way in": (other_port, "10.1.0.11:9443"),
    "way in on another site": (off_the_master_site, "10.2.0.12:8443"),
    "way in under another name": (under_another_name, "10.1.0.12:8443"),
}
"""With the place where an administrator must have been answered; servers that hold an older document are not waited
for.
"""
ALL = CHANGES | {name: change for name, (change, _) in ADMIN_ENDPOINTS.items()}


@pytest.mark.parametrize("change", ALL.values(), ids=ALL)
def test_a_rejected_change_has_a_migration_plan(change: document_changes.Change) -> None:
    made = plan_migration(change)
    assert not made.refusals, made.refusals
    assert all(change_rules.IN_STEPS[0] in refusal.steps for refusal in document_changes.plan(change).refusals)
    assert len(made.steps) == 2
    assert made.steps[-1].document == document_changes.base(change)


@pytest.mark.parametrize("change", ALL.values(), ids=ALL)
def test_a_migration_that_goes_on_from_any_prefix_ends_at_the_goal(change: document_changes.Change) -> None:
    """Each document on the way is all that is remembered."""
    goal = document_changes.base(change)
    for step in plan_migration(change).steps:
        rest = steps.plan_migration(step.document, goal, seen(step.document))
        assert not rest.refusals, rest.refusals
        assert (rest.steps[-1].document if rest.steps else step.document) == goal


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_the_second_step_waits_for_who_holds_the_document_before_the_first(
    change: document_changes.Change,
) -> None:
    goal, first = document_changes.base(change), plan_migration(change).steps[0].document
    waiting = steps.next_step(
        first, goal, seen(first, document_changes.base(), holders=frozenset({N1, document_changes.C1}))
    )
    assert isinstance(waiting, steps.Wait)
    assert N1 in {server for gate in waiting.gates for server in gate.servers}
    assert isinstance(steps.next_step(first, goal, seen(first)), steps.Step)


@pytest.mark.parametrize("change", ALL.values(), ids=ALL)
def test_a_migration_can_go_back_from_its_first_step(change: document_changes.Change) -> None:
    first = plan_migration(change).steps[0].document
    back = steps.plan_migration(first, document_changes.base(), seen(first, document_changes.base()))
    assert not back.refusals
    assert back.steps[-1].document == document_changes.base()


def test_many_servers_change_their_addresses_a_few_at_a_time() -> None:
    """Their nodes restart, so no step has more than a tenth of them, spread over the sites."""
    before = builders.large(sites=3, servers=20, roles=1)

    def moved(plain: Any) -> None:
        for server in plain["servers"].values():
            server["interfaces"]["lan"] = server["interfaces"]["lan"].replace("10.", "172.", 1)

    after = builders.modify(moved, before)
    made = steps.plan_migration(before, after, seen(before))
    assert not made.refusals
    assert made.steps[-1].document == after
    restarted = []
    for step in made.steps:
        assert step.plan is not None
        restarted.append({change.new.server for change in step.plan.difference.roles if change.new})
    assert max(map(len, restarted)) == 6
    assert len(set().union(*restarted)) == 60
    sites = [{server.partition("-")[0] for server in servers} for servers in restarted[:3]]
    assert all(len(some) == 3 for some in sites)


def test_an_old_address_stays_while_a_member_of_the_store_has_no_other() -> None:
    def three(plain: Any) -> None:
        document_changes.another_mic(plain)

    def moved(plain: Any) -> None:
        three(plain)
        plain["servers"]["c2"]["interfaces"]["lan"] = "10.1.0.99"

    before, goal = document_changes.base(three), document_changes.base(moved)
    members = {name: before.servers[names.ServerName(name)].interfaces["lan"] for name in ("c1", "c2", "c3")}
    facts = {mic.FACT: mic.format_members({names.ServerName(name): at for name, at in members.items()})}
    there = frozenset(names.ServerName(name) for name in members)
    made = steps.plan_migration(before, goal, seen(before, facts=facts, members=there))
    assert not made.refusals, made.refusals
    assert [step.action and step.action.name for step in made.steps] == [None, mic.ACTION, None]
    assert made.steps[1].document.servers[document_changes.C2].former == {"lan": ("10.1.0.12",)}
    assert made.steps[-1].document == goal


@pytest.mark.parametrize(("change", "place"), ADMIN_ENDPOINTS.values(), ids=ADMIN_ENDPOINTS)
def test_the_old_admin_endpoint_stays_until_an_administrator_has_used_the_new_one(
    change: document_changes.Change, place: str
) -> None:
    goal, first = document_changes.base(change), plan_migration(change).steps[0].document
    older = seen(first, document_changes.base(), holders=frozenset({N1}))
    waiting = steps.next_step(first, goal, older)
    assert isinstance(waiting, steps.Wait)
    assert [gate.asks for gate in waiting.gates] == [(f"https://{place}",)]
    address, port = place.split(":")
    answered = {admin_endpoints.reached_fact_key((address, int(port))): admin_endpoints.ANSWERED}
    last = steps.next_step(first, goal, msgspec.structs.replace(older, facts=answered))
    assert isinstance(last, steps.Step)
    assert last.document == goal


def test_an_admin_endpoint_on_a_disconnected_server_waits_for_that_server() -> None:
    made = plan_migration(ADMIN_ENDPOINTS["way in"][0], absent=frozenset({document_changes.C2}))
    assert document_changes.C2 in {server for gate in made.steps[1].gates for server in gate.servers}


def test_a_document_without_an_admin_endpoint_has_no_steps() -> None:
    made = plan_migration(lambda plain: plain["roles"]["ws1"].update(enabled=False))
    assert [refusal.rule for refusal in made.refusals] == ["D12"]
