"""The steps by which mic and the store move, over generated states of the store."""

from typing import Any

import pytest

from tests.support import builders, document_changes
from tests.unit.tiercast_core.document import observed_state
from tiercast_core import names
from tiercast_core.document import model, validation
from tiercast_core.document.migration import kinds, mic, steps

C1 = names.ServerName("c1")


def other_master(plain: Any) -> None:
    """The master site is north, with everything that only a master site has."""
    document_changes.other_master(plain)
    document_changes.move("dc1", "central.c1", "north.n1")(plain)
    plain["roles"]["ws1"].setdefault("params", {})["admin"] = True
    sites = plain["sites"]
    sites["central"]["domains"], sites["north"]["domains"] = (
        sites["north"]["domains"],
        sites["central"]["domains"],
    )


CHANGES = {
    "another server": document_changes.move("mic1", "central.c1", "central.c2"),
    "three members": document_changes.another_mic,
    "another site": other_master,
    "another server and an address": document_changes.both(
        document_changes.move("mic1", "central.c1", "central.c2"), document_changes.other_address
    ),
    "another server and a site's name": document_changes.both(
        document_changes.move("mic1", "central.c1", "central.c2"), document_changes.renamed_site
    ),
}


def seen(*documents: model.Document, members: str = "c1=10.1.0.11") -> kinds.ObservedState:
    servers = frozenset(names.ServerName(one.partition("=")[0]) for one in members.split(","))
    return observed_state.seen(*documents, members=servers, facts={mic.FACT: members})


def plan_migration(active: model.Document, goal: model.Document, members: str = "c1=10.1.0.11") -> steps.MigrationPlan:
    return steps.plan_migration(active, goal, seen(active, members=members))


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_the_store_is_copied_before_a_document_places_mic_anywhere_else(change: document_changes.Change) -> None:
    goal = document_changes.base(change)
    assert [item for item in validation.validate(goal, builders.CATALOGUE) if item.severity == "error"] == []
    made = plan_migration(document_changes.base(), goal)
    assert not made.refusals, made.refusals
    assert made.steps[-1].document == goal
    copied = next(index for index, step in enumerate(made.steps) if step.action is not None)
    for index, step in enumerate(made.steps):
        placed = {place.server for place in common_places(step.document)}
        assert placed == ({C1} if index <= copied else {place.server for place in common_places(goal)})


@pytest.mark.parametrize("first", ["mic1", "ws1"])
def test_no_step_only_sorts_the_roles_of_a_server(first: str) -> None:
    def sorted_so(plain: Any) -> None:
        plain["structure"]["central"]["c1"].sort(key=lambda role: role != first)

    active = document_changes.base(sorted_so)
    made = plan_migration(active, document_changes.base(document_changes.both(sorted_so, CHANGES["another server"])))
    assert [bool(step.action) for step in made.steps] == [True, False]


def common_places(document: model.Document) -> list[Any]:
    from tiercast_core.document import core_params, expansion, topology  # noqa: PLC0415 for this question alone

    return list(topology.roles_of_type(expansion.expand(document), core_params.MIC))


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_a_move_of_mic_goes_on_from_each_of_its_documents_and_back(change: document_changes.Change) -> None:
    goal = document_changes.base(change)
    for step in plan_migration(document_changes.base(), goal).steps[:-1]:
        rest = plan_migration(step.document, goal)
        assert not rest.refusals, rest.refusals
        assert rest.steps[-1].document == goal
    members = mic.format_members(mic.member_addresses(steps.expansion.expand(goal)))
    back = plan_migration(goal, document_changes.base(), members)
    assert not back.refusals, back.refusals
    assert back.steps[-1].document == document_changes.base()


def test_members_get_their_new_addresses_before_the_old_ones_go() -> None:
    active = document_changes.base(document_changes.another_mic)
    goal = document_changes.base(
        document_changes.both(
            document_changes.another_mic,
            lambda plain: plain["servers"]["c2"]["interfaces"].update(lan="10.1.0.99"),
        )
    )
    members = "c1=10.1.0.11,c2=10.1.0.12,c3=10.1.0.13"
    made = plan_migration(active, goal, members)
    assert not made.refusals, made.refusals
    overlapping, copied, last = made.steps
    assert overlapping.document.servers["c2"].former == {"lan": ("10.1.0.12",)}
    assert copied.action is not None
    assert copied.action.arguments["members"]["c2"] == "10.1.0.99"
    assert last.document == goal


def test_no_override_leaves_mic_without_the_store() -> None:
    override = {"author": "ada", "reason": "in a hurry", "expires": document_changes.TODAY.isoformat()}

    def overridden(plain: Any) -> None:
        document_changes.move("mic1", "central.c1", "central.c2")(plain)
        plain["overrides"] = {"D1": override, "D2": override}

    made = document_changes.plan(overridden, members=frozenset({C1}))
    assert [refusal.rule for refusal in made.refusals] == ["D1"]
    assert "an override does not allow this" in made.refusals[0].message
