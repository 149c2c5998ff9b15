"""D12: a change that would leave no admin endpoint is rejected, and other changes are accepted."""

import datetime as dt
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support import builders, plans
from tiercast_core import names
from tiercast_core.document import admin_access, document_pair, expansion, model
from tiercast_core.document.changes import transition

Change = Callable[[Any], object]
TODAY = dt.date(2026, 11, 22)
C1, C2, N1 = (names.ServerName(name) for name in ("c1", "c2", "n1"))


def nothing(_plain: Any) -> None:
    return None


def document(*changes: Change) -> model.Document:
    """Two sites; mic1, dc1, ws1 and icc1 on c1, and c2 beside it."""

    def wider(plain: Any) -> None:
        plain["servers"]["c2"] = {"interfaces": {"lan": "10.1.0.12"}}
        plain["structure"]["central"]["c2"] = []

    plain = builders.written(builders.modify(wider))
    for change in changes:
        change(plain)
    return builders.document(**plain)


def port(number: int) -> Change:
    return lambda plain: plain["roles"]["ws1"].update(params={"port": number})


def second(plain: Any) -> None:
    """ws2 on c2, of the master site."""
    plain["roles"]["ws2"] = {"type": "ws"}
    plain["structure"]["central"]["c2"].append("ws2")


def north(*, admin: bool) -> Change:
    def change(plain: Any) -> None:
        plain["roles"]["ws3"] = {"type": "ws", "params": {"admin": admin}}
        plain["structure"]["north"]["n1"].append("ws3")

    return change


def removed(plain: Any) -> None:
    del plain["roles"]["ws1"]
    plain["structure"]["central"]["c1"].remove("ws1")


def disabled(plain: Any) -> None:
    plain["roles"]["ws1"]["enabled"] = False


def renamed(plain: Any) -> None:
    plain["roles"]["front"] = plain["roles"].pop("ws1")
    names_of = plain["structure"]["central"]["c1"]
    names_of[names_of.index("ws1")] = "front"


def moved(plain: Any) -> None:
    plain["structure"]["central"]["c1"].remove("ws1")
    plain["structure"]["central"]["c2"].append("ws1")


def overridden(plain: Any) -> None:
    plain["overrides"] = {"D12": {"reason": "no web", "author": "ann", "expires": "2026-12-01"}}


def both(*changes: Change) -> Change:
    def change(plain: Any) -> None:
        for one in changes:
            one(plain)

    return change


def plan(old: model.Document, new: model.Document, **world: Any) -> transition.Plan:
    live = [transition.DocumentInUse(names.Version(1, 1), old, frozenset({C1, C2, N1}))]
    return transition.plan(live, new, builders.CATALOGUE, **{"today": TODAY, **world})


def refusals(made: transition.Plan) -> list[transition.Refusal]:
    return [one for one in made.refusals if one.rule == "D12"]


def by(server: names.ServerName, role: str) -> document_pair.RequestOrigin:
    return document_pair.RequestOrigin(document_pair.EntryRole(server, names.RoleName(role)))


GONE = {
    "its port is another": (nothing, port(9443), "before a new endpoint has been tested"),
    "the role is removed": (nothing, removed, "no web server would serve the administration API"),
    "the role is disabled": (nothing, disabled, "no web server would serve the administration API"),
    "it is on another server": (nothing, moved, "tested (ws1 at https://10.1.0.12:8443)"),
    "its server has another address": (
        nothing,
        lambda plain: plain["servers"]["c1"]["interfaces"].update(lan="10.1.0.99"),
        "https://10.1.0.11:8443) before a new endpoint has been tested (ws1 at https://10.1.0.99:8443)",
    ),
    "what is left serves no administration": (
        north(admin=False),
        removed,
        "no web server would serve the administration API",
    ),
    "both move at once": (
        second,
        both(port(9443), lambda plain: plain["roles"]["ws2"].update(params={"port": 9443})),
        "every working admin endpoint would be removed (ws1 at https://10.1.0.11:8443, ws2 at https://10.1.0.12:8443",
    ),
}


@pytest.mark.parametrize(("before", "change", "expected_text"), GONE.values(), ids=GONE)
def test_a_change_that_removes_the_last_admin_endpoint_is_rejected(
    before: Change, change: Change, expected_text: str
) -> None:
    made = plan(document(before), document(before, change))
    assert made.verdict == "refused"
    found = refusals(made)
    assert len(found) == 1
    assert expected_text in found[0].message
    assert found[0].steps


STAYS = {
    "a second one comes": (nothing, second, {}),
    "one of two goes": (second, removed, {}),
    "one of two takes another port": (second, port(9443), {}),
    "the role has another name": (nothing, renamed, {}),
    "the other one is elsewhere and says so": (north(admin=True), removed, {}),
    "the request came by the one that stays": (second, removed, {"entry": by(C2, "ws2")}),
    "by somebody who is on the machine": (
        nothing,
        removed,
        {"entry": document_pair.RequestOrigin(local=True)},
    ),
    "by override": (nothing, both(removed, overridden), {}),
    "it only takes what is hot": (nothing, port(8443), {}),
    "nobody knows who is there": (second, removed, {"absent": frozenset({C1, C2})}),
}


@pytest.mark.parametrize(("before", "change", "world"), STAYS.values(), ids=STAYS)
def test_the_rule_is_silent_if_an_admin_endpoint_remains(before: Change, change: Change, world: dict[str, Any]) -> None:
    assert not refusals(plan(document(before), document(before, change), **world))


def test_an_admin_endpoint_on_an_offline_server_does_not_count() -> None:
    made = plan(document(second), document(second, removed), absent=frozenset({C2}))
    assert "every working admin endpoint would be removed (ws1" in refusals(made)[0].message


def test_the_one_by_which_a_request_came_answers_whatever_is_known_of_its_server() -> None:
    made = plan(document(), document(port(9443)), absent=frozenset({C1}), entry=by(C1, "ws1"))
    assert refusals(made)


def test_a_caller_cannot_remove_the_admin_endpoint_in_use() -> None:
    made = plan(document(second), document(second, removed), entry=by(C1, "ws1"))
    (found,) = refusals(made)
    assert found.message.startswith("this request came through ws1 at https://10.1.0.11:8443, which would be removed")
    assert found.steps == ("send the request through an endpoint that remains: --server https://10.1.0.12:8443",)


def test_an_override_and_a_local_caller_get_a_warning() -> None:
    for world in ({"entry": document_pair.RequestOrigin(local=True)}, {}):
        changes = (removed,) if world else (removed, overridden)
        made = plan(document(), document(*changes), **world)
        assert made.verdict == "direct"
        assert [one.rule for one in made.warnings] == ["D12"]


def test_an_admin_endpoint_of_an_older_live_document_does_not_count() -> None:
    live = [
        transition.DocumentInUse(names.Version(1, 2), document(second, removed), frozenset({C1})),
        transition.DocumentInUse(names.Version(1, 1), document(), frozenset({N1})),
    ]
    assert not refusals(transition.plan(live, document(second, removed, north(admin=True)), builders.CATALOGUE))


def test_the_plan_tells_the_steps() -> None:
    text = plans.render_plan(plan(document(), document(port(9443))))
    assert GOLDEN in text


GOLDEN = """\
refused D12: every working admin endpoint would be removed (ws1 at https://10.1.0.11:8443) \
before a new endpoint has been tested (ws1 at https://10.1.0.11:9443)
  1. `tiercast apply` makes this change in steps (a migration) if no other rule rejects it; --prepare cannot be used for a migration
"""  # noqa: E501 verbatim text

KINDS = st.fixed_dictionaries(
    {}, optional={name: st.tuples(st.sampled_from(["c1", "c2", "n1"]), st.integers(1, 3),
    st.booleans()) for name in ("w1", "w2", "w3")}
)  # fmt: skip


def placed(some: dict[str, tuple[str, int, bool]]) -> model.Document:
    def change(plain: Any) -> None:
        removed(plain)
        for name, (server, number, admin) in some.items():
            plain["roles"][name] = {"type": "ws", "params": {"port": 20000 + number, "admin": admin}}
            site = "north" if server == "n1" else "central"
            plain["structure"][site][server].append(name)

    return document(change)


@given(KINDS, KINDS, st.frozensets(st.sampled_from([C1, C2, N1])))
def test_every_accepted_change_keeps_a_reachable_admin_endpoint(
    old: dict[str, tuple[str, int, bool]],
    new: dict[str, tuple[str, int, bool]],
    away: frozenset[names.ServerName],
) -> None:
    """Whatever the documents: silence means that somebody who could come in before still can, at the same place."""
    before, after = placed(old), placed(new)
    passes = not refusals(plan(before, after, absent=away))
    known = admin_access.endpoints(expansion.expand(before))
    answering = {one.address_and_port for one in known if one.server not in away} or {
        one.address_and_port for one in known
    }
    left = answering & {one.address_and_port for one in admin_access.endpoints(expansion.expand(after))}
    assert passes == (bool(left) or not known)
