"""Laws of changes in several steps, over generated pairs of documents."""

from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support import builders
from tiercast_core import names
from tiercast_core.document import model, topology, validation
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, reduction, steps

SITES, SERVERS = 3, 3


def whole() -> model.Document:
    """Three sites of three servers, each with an ic, two programs a server."""

    def with_order(plain: Any) -> None:
        for number, role in enumerate(plain["roles"].values()):
            if role.get("type") in {"ic", "dc"}:
                role["order"] = number

    return builders.modify(with_order, builders.large(sites=SITES, servers=SERVERS, roles=2))


BEFORE = whole()
PLACED = [(site, server) for site, servers in BEFORE.structure.items() for server in servers]
SERVERS_AT = st.sampled_from(PLACED)


@st.composite
def changed(draw: st.DrawFn) -> model.Document:
    """Some addresses, places of ics and dcs, names of sites, sites of servers, and ordinary parameters."""

    def change(plain: Any) -> None:
        for number, (_, server) in enumerate(draw(st.lists(SERVERS_AT, unique=True, max_size=3))):
            plain["servers"][server]["interfaces"]["lan"] = f"172.16.0.{number + 1}"
        for site in draw(st.sets(st.sampled_from(sorted(plain["structure"])))):
            to = f"{site}-{draw(st.integers(0, SERVERS - 1))}"
            for placed in plain["structure"][site].values():
                if f"ic-{site}" in placed:
                    placed.remove(f"ic-{site}")
            plain["structure"][site][to].append(f"ic-{site}")
        if draw(st.booleans()):
            for part in ("sites", "structure"):
                plain[part]["renamed"] = plain[part].pop("s2")
        if draw(st.booleans()):
            spare = [name for name, placed in plain["structure"]["s1"].items() if "ic-s1" not in placed]
            plain["structure"]["s0"][spare[0]] = plain["structure"]["s1"].pop(spare[0])
        if draw(st.booleans()):
            plain["roles"]["r-s1-1-0"]["params"]["environment"] = {"SITE": "another"}

    return builders.modify(change, BEFORE)


def seen(*documents: model.Document) -> kinds.ObservedState:
    everyone = frozenset(topology.site_by_server(BEFORE))
    live = [transition.DocumentInUse(names.Version(1, 9), documents[0])]
    live += [transition.DocumentInUse(names.Version(1, 8), document, everyone) for document in documents[1:]]
    return kinds.ObservedState(builders.CATALOGUE, tuple(live))


@settings(max_examples=40)
@given(changed())
def test_steps_are_valid_mutually_compatible_and_end_at_the_goal(goal: model.Document) -> None:
    made = steps.plan_migration(BEFORE, goal, seen(BEFORE))
    assert not made.refusals, made.refusals
    active = BEFORE
    for step in made.steps:
        wrong = [one for one in validation.validate(step.document, builders.CATALOGUE) if one.severity == "error"]
        assert not wrong
        plan = transition.plan(seen(active).live, step.document, builders.CATALOGUE, stepping=True)
        assert not plan.refusals, "both are in force somewhere"
        active = step.document
    assert active == goal


@settings(max_examples=25)
@given(changed())
def test_a_migration_goes_on_from_every_step_and_can_go_back_from_it(goal: model.Document) -> None:
    for step in steps.plan_migration(BEFORE, goal, seen(BEFORE)).steps:
        for end in (goal, BEFORE):
            rest = steps.plan_migration(step.document, end, seen(step.document))
            assert not rest.refusals, rest.refusals
            assert (rest.steps[-1].document if rest.steps else step.document) == end


@settings(max_examples=25)
@given(changed())
def test_no_step_follows_while_a_server_holds_what_the_step_would_strand(goal: model.Document) -> None:
    made = steps.plan_migration(BEFORE, goal, seen(BEFORE)).steps
    if len(made) > 1:
        outcome = steps.next_step(made[0].document, goal, seen(made[0].document, BEFORE))
        if isinstance(outcome, steps.Step):  # the next few servers, whose old addresses stay too
            plan = transition.plan(
                seen(made[0].document, BEFORE).live, outcome.document, builders.CATALOGUE, stepping=True
            )
            assert not plan.refusals


@given(changed(), st.booleans())
def test_what_is_left_out_comes_back_as_it_was(goal: model.Document, servers_too: bool) -> None:
    left_out = reduction.find_omittable_parts((BEFORE, goal), servers_too=servers_too)
    for document in (BEFORE, goal):
        assert left_out.restore(left_out.reduce(document)) == document


def test_something_is_left_out() -> None:
    assert len(reduction.find_omittable_parts((BEFORE, BEFORE)).roles) == SITES * SERVERS * 2
    assert len(reduction.find_omittable_parts((BEFORE, BEFORE), servers_too=True).servers) == SITES * (SERVERS - 1)
