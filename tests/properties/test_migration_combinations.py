"""Laws of several kinds of moves in one document, of those that take another server's place or address included."""

from collections.abc import Callable, Sequence
from typing import Any

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from tests.support import document_changes
from tiercast_core import names
from tiercast_core.document import expansion, model, topology, validation
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, mic, steps
from tiercast_core.host import role_types

CATALOGUE = role_types.load()
SLEEPS = ["sleep", "9"]
Plain = Any
Change = Callable[[Plain], object]


def _base(change: Change = document_changes.nothing) -> model.Document:
    def wider(plain: Plain) -> None:
        commands = {"command": SLEEPS, "standby": SLEEPS, "synced": ["true"], "promote": ["true"]}
        plain["roles"]["db"] = {"type": "process", "params": commands | {"stateful": True}}
        plain["structure"]["north"]["n1"].append("db")
        plain["servers"]["n3"] = {"interfaces": {"lan": "10.2.0.13"}}
        plain["structure"]["north"]["n3"] = []
        change(plain)

    return document_changes.base(wider)


def _site(plain: Plain, server: str) -> str:
    return next(site for site, servers in plain["structure"].items() if server in servers)


def _address(server: str, address: str) -> Change:
    return lambda plain: plain["servers"][server]["interfaces"].update(lan=address)


def _role(role: str, to: str) -> Change:
    def change(plain: Plain) -> None:
        for servers in plain["structure"].values():
            for placed in servers.values():
                if role in placed:
                    placed.remove(role)
        plain["structure"][_site(plain, to)][to].append(role)

    return change


def _server(server: str, to: str) -> Change:
    """`to` is a server of the other site."""

    def change(plain: Plain) -> None:
        placed = plain["structure"][_site(plain, server)].pop(server)
        plain["structure"][_site(plain, to)][server] = placed

    return change


def _renamed(site: str) -> Change:
    def change(plain: Plain) -> None:
        for part in ("sites", "structure"):
            plain[part][f"{site}-2"] = plain[part].pop(site)

    return change


def _taken(plain: Plain) -> None:
    """n3 gets the address of n2."""
    _address("n3", "10.2.0.12")(plain)
    _address("n2", "10.2.0.72")(plain)


def _taken_by_a_new_one(plain: Plain) -> None:
    plain["servers"]["n9"] = {"interfaces": {"lan": "10.2.0.11"}}
    _address("n1", "10.2.0.71")(plain)
    plain["structure"][_site(plain, "n1")]["n9"] = []
    _role("g1", "n9")(plain)


def _another_name_and_site(plain: Plain) -> None:
    """n2 is called n8 from now on, has another address, and belongs to the other site."""
    del plain["servers"]["n2"]
    plain["servers"]["n8"] = {"interfaces": {"lan": "10.1.0.88"}}
    plain["structure"][_site(plain, "c1")]["n8"] = plain["structure"][_site(plain, "n2")].pop("n2")


def _site_of_its_own(plain: Plain) -> None:
    plain["sites"]["south"] = {"type": "communication"}
    plain["roles"]["ics"] = {"type": "ic"}
    plain["structure"]["south"] = {"n3": ["ics", *plain["structure"][_site(plain, "n3")].pop("n3")]}


def _site_goes(plain: Plain) -> None:
    gone, kept = _site(plain, "n1"), _site(plain, "c1")
    plain["structure"][kept] |= plain["structure"].pop(gone)
    plain["sites"][kept]["type"] = "master"
    for domain in plain["sites"].pop(gone).get("domains", ()):
        del plain["domains"][domain]
    del plain["roles"]["icn1"]
    for placed in plain["structure"][kept].values():
        placed[:] = [role for role in placed if role != "icn1"]


def _three_members(plain: Plain) -> None:
    for number, server in ((2, "c2"), (3, "n3")):
        plain["roles"][f"mic{number}"] = {"type": "mic", "order": number}
        plain["structure"][_site(plain, server)][server].append(f"mic{number}")


MOVES: dict[str, Change] = {
    "address of n1": _address("n1", "10.2.0.81"),
    "address of c1": _address("c1", "10.1.0.81"),
    "address of another server": _taken,
    "address of another server for a new one": _taken_by_a_new_one,
    "another name and site": _another_name_and_site,
    "site of its own": _site_of_its_own,
    "a site goes": _site_goes,
    "three members": _three_members,
    "ic": _role("icn1", "n2"),
    "dc": _role("dc1", "c2"),
    "mic": _role("mic1", "c2"),
    "ws": _role("ws1", "c2"),
    "program with a standby": _role("db", "n3"),
    "program with a standby far away": _role("db", "c2"),
    "north is renamed": _renamed("north"),
    "central is renamed": _renamed("central"),
    "n2 to central": _server("n2", "c1"),
    "n1 to central": _server("n1", "c1"),
    "c2 to north": _server("c2", "n2"),
}
KNOWN = (
    ("address of another server",),
    ("address of another server for a new one",),
    ("address of another server", "n2 to central"),
    ("site of its own",),
    ("site of its own", "program with a standby"),
    ("a site goes",),
    ("a site goes", "program with a standby"),
    ("central is renamed", "c2 to north"),
    ("central is renamed", "a site goes"),
    ("program with a standby far away", "c2 to north"),
    ("another name and site", "mic"),
)


def _seen(active: model.Document, *older: model.Document, members: mic.Places | None = None) -> kinds.ObservedState:
    held = mic.member_addresses(expansion.expand(active)) if members is None else members
    everyone = frozenset({*topology.site_by_server(_base())})
    live = [transition.DocumentInUse(names.Version(1, 9), active)]
    live += [transition.DocumentInUse(names.Version(1, 8), document, everyone) for document in older]
    facts = {mic.FACT: mic.format_members(held)}
    return kinds.ObservedState(
        CATALOGUE, tuple(live), members=frozenset(held), facts=facts, today=document_changes.TODAY
    )


def _wrong(document: model.Document) -> list[str]:
    return [item.rule for item in validation.validate(document, CATALOGUE) if item.severity == "error"]


def _goal(changes: Sequence[str]) -> model.Document | None:
    """None where one change takes away what another one needs, or no such document is valid."""

    def change(plain: Plain) -> None:
        for name in changes:
            MOVES[name](plain)

    try:
        goal = _base(change)
    except KeyError, StopIteration:
        return None
    return None if _wrong(goal) else goal


def _check(goal: model.Document) -> None:
    """Every step is valid, leads to the goal and back, and starts no program elsewhere without its data."""
    before = _base()
    made = steps.plan_migration(before, goal, _seen(before))
    if any(refusal.rule == "D12" for refusal in made.refusals):  # a remote ws does not count as an admin endpoint
        return
    assert not made.refusals, made.refusals
    assert (made.steps[-1].document if made.steps else before) == goal
    members, runs, stands_by = mic.member_addresses(expansion.expand(before)), "n1", None
    for step in made.steps:
        assert not _wrong(step.document)
        members = members if step.action is None else step.action.arguments["members"]
        for end in (goal, before):
            rest = steps.plan_migration(step.document, end, _seen(step.document, members=members))
            assert not rest.refusals, (end == goal, rest.refusals)
        placed = expansion.expand(step.document).roles["db"]
        if placed.running:
            assert placed.server in {runs, stands_by}
            runs, stands_by = placed.server, placed.params.get("standby_on")


@pytest.mark.parametrize("changes", KNOWN, ids=" and ".join)
def test_moves_that_meet_have_steps(changes: tuple[str, ...]) -> None:
    goal = _goal(changes)
    assert goal is not None
    _check(goal)


@settings(max_examples=8)
@given(st.lists(st.sampled_from(sorted(MOVES)), min_size=2, max_size=3, unique=True))
def test_several_kinds_of_moves_in_one_document_have_steps(changes: list[str]) -> None:
    goal = _goal(changes)
    assume(goal is not None)
    assert goal is not None
    _check(goal)


def test_an_address_is_taken_once_the_other_server_has_left_it() -> None:
    """Also while only an older document, which some server still holds, has it there."""
    before, goal = _base(), _base(_taken)
    documents = [step.document for step in steps.plan_migration(before, goal, _seen(before)).steps]
    at = [
        [
            name
            for name, server in document.servers.items()
            if "10.2.0.12" in (*server.interfaces.values(), *server.former.get("lan", ()))
        ]
        for document in documents
    ]
    assert at == [["n2"], [], ["n3"], ["n3"]]
    waiting = steps.next_step(documents[1], goal, _seen(documents[1], documents[0]))
    assert isinstance(waiting, steps.Wait)


def test_servers_that_exchange_their_addresses_get_a_migration_plan() -> None:
    def exchanged(plain: Plain) -> None:
        _address("n1", "10.2.0.12")(plain)
        _address("n2", "10.2.0.11")(plain)

    before = _base()
    refusals = steps.plan_migration(before, _base(exchanged), _seen(before)).refusals
    assert [refusal.steps for refusal in refusals] == [
        ("give n1 an unused address, and apply", "then apply this document")
    ]
