"""Steps of changes in a system whose programs name other roles and servers."""

from collections.abc import Callable
from typing import Any

import pytest

from tests.support import document_changes
from tiercast_core import names
from tiercast_core.document import expansion, model, topology, validation
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, offline, steps
from tiercast_core.host import role_types

CATALOGUE = role_types.load()
SLEEPS = ["sleep", "9"]
Change = Callable[[Any], object]


def system(change: Change = document_changes.nothing) -> model.Document:
    """`app` refers to `db` on n2, which has its standby on n3, and starts after `early`."""

    def wider(plain: Any) -> None:
        standby = {"standby": SLEEPS, "synced": ["true"], "promote": ["true"], "standby_on": "n3"}
        after = {"start_after": ["early"], "environment": {"DB": "{address:db}", "OTHER": "{address:db}:1"}}
        plain["templates"] = {"app": {"type": "process", "params": {"command": SLEEPS, **after}}}
        plain["roles"] |= {
            "db": {"type": "process", "params": {"command": SLEEPS, **standby}},
            "early": {"type": "process", "params": {"command": SLEEPS}},
            "app": {"like": "app", "params": {"environment": {"OTHER": None}}},
        }
        plain["servers"]["n3"] = {"interfaces": {"lan": "10.2.0.13"}}
        plain["structure"]["north"] |= {"n2": ["g1", "db"], "n3": []}
        plain["structure"]["central"]["c2"] = ["app", "early"]
        change(plain)

    return document_changes.base(wider)


def plan_migration(goal: model.Document) -> steps.MigrationPlan:
    return offline.plan_migration(system(), goal, CATALOGUE, document_changes.TODAY)


def other_address(plain: Any) -> None:
    plain["servers"]["n1"]["interfaces"]["lan"] = "10.2.0.99"


def to_central(server: str) -> Change:
    def change(plain: Any) -> None:
        plain["structure"]["central"][server] = plain["structure"]["north"].pop(server)

    return change


@pytest.mark.parametrize("change", [other_address, to_central("n2"), to_central("n3")])
def test_every_step_is_valid_and_no_program_loses_the_address_that_it_knows(change: Change) -> None:
    goal = system(change)
    found = plan_migration(goal)
    assert not found.refusals, found.refusals
    assert found.steps[-1].document == goal
    for step in found.steps:
        assert not [one for one in validation.validate(step.document, CATALOGUE) if one.severity == "error"]
        app = expansion.expand(step.document).roles["app"]
        assert app.running_params["environment"] == {"DB": "10.2.0.12"}, "nothing restarts it"


def test_a_program_runs_without_its_standby_while_the_server_of_that_one_changes_its_site() -> None:
    made = [step.document for step in plan_migration(system(to_central("n3"))).steps]
    assert ["n3" in topology.site_by_server(document) for document in made] == [False, True]
    assert [len(expansion.expand(document).seconds) for document in made] == [0, 1]


def other_master(plain: Any) -> None:
    """mic runs on n3, and dc1 is called dc9."""
    for site, kind in (("central", "communication"), ("north", "master_communication")):
        plain["sites"][site]["type"] = kind
    plain["sites"]["central"]["domains"], plain["sites"]["north"]["domains"] = ["branch"], ["acme"]
    plain["roles"]["dc9"] = plain["roles"].pop("dc1") | {"order": 1}
    plain["roles"]["dc2"] = {"type": "dc"}
    plain["roles"]["ws1"].setdefault("params", {})["admin"] = True
    central, north = plain["structure"]["central"], plain["structure"]["north"]
    central["c1"] = [*(role for role in central["c1"] if role not in {"mic1", "dc1"}), "dc9"]
    north["n3"] += ["mic1", "dc2"]


def the_old_machine_too(plain: Any) -> None:
    """c1 belongs to the new master site then."""
    other_master(plain)
    plain["roles"]["dc1"] = plain["roles"].pop("dc9")
    central, north = plain["structure"]["central"], plain["structure"]["north"]
    central["c2"] += ["dc1", "icc1"]
    del central["c1"]
    north["c1"] = ["ws1"]


@pytest.mark.parametrize("change", [other_master, the_old_machine_too])
def test_the_master_site_moves_and_comes_back(change: Change) -> None:
    def add_admin_endpoint(plain: Any) -> None:
        plain["roles"]["ws2"] = {"type": "ws", "order": 2, "params": {"admin": True}}
        plain["structure"]["central"]["c2"].append("ws2")

    before, goal = system(add_admin_endpoint), system(document_changes.both(add_admin_endpoint, change))
    for old, new in ((before, goal), (goal, before)):
        found = offline.plan_migration(old, new, CATALOGUE, document_changes.TODAY)
        assert not found.refusals, found.refusals


def renamed(address: str) -> Change:
    """n2, which has a program with its data, is called n8 from now on."""

    def change(plain: Any) -> None:
        del plain["servers"]["n2"]
        plain["servers"]["n8"] = {"interfaces": {"lan": address}}
        plain["structure"]["north"]["n8"] = plain["structure"]["north"].pop("n2")

    return change


def test_a_new_server_with_the_address_of_a_removed_one_gets_a_migration_plan() -> None:
    before, goal = system(), system(renamed("10.2.0.12"))
    found = offline.plan_migration(before, goal, CATALOGUE, document_changes.TODAY)
    made = transition.plan((transition.DocumentInUse(None, before),), goal, CATALOGUE)
    (refusal,) = steps.permanent_obstacles(found, made.refusals)
    assert refusal.steps[0].startswith("keep the name n2")
    assert refusal.steps[-1] == "or, if n8 is a second machine, give it an unused address until n2 is removed"
    between = system(renamed("10.2.0.88"))
    for old, new in ((before, between), (between, goal)):
        assert not offline.plan_migration(old, new, CATALOGUE, document_changes.TODAY).refusals


def test_removing_the_only_reachable_admin_endpoint_suggests_an_alternative_to_steps() -> None:
    def add_admin_endpoint(plain: Any) -> None:
        plain["roles"]["ws2"] = {"type": "ws", "order": 2, "params": {"admin": True}}
        plain["structure"]["central"]["c1"].remove("ws1")
        plain["structure"]["central"]["c2"].append("ws1")
        plain["structure"]["north"]["n2"].append("ws2")

    before, goal = (
        system(add_admin_endpoint),
        system(document_changes.both(add_admin_endpoint, to_central("n2"))),
    )
    live = (transition.DocumentInUse(names.Version(1, 9), before),)
    away = frozenset({names.ServerName("c2")})
    (refusal,) = steps.plan_migration(before, goal, kinds.ObservedState(CATALOGUE, live, absent=away)).refusals
    assert (refusal.rule, refusal.steps) == (
        "D12",
        ("place a role of type ws on a connected server, and apply", "then apply this document"),
    )
