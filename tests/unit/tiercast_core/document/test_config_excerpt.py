"""What is answered of a plan has a bound, whatever the change; what does not fit is counted."""

import msgspec
import pytest

from tests.support import builders, plans
from tiercast.common import limits
from tiercast_core.document import model
from tiercast_core.document.changes import diff, excerpt, rendering, transition

OLD = builders.large(sites=2, servers=4, roles=30)


def touched() -> model.Document:
    """Every program takes another parameter."""

    def change(plain: dict[str, dict[str, dict[str, object]]]) -> None:
        for role in plain["roles"].values():
            if role.get("type") == "process":
                role["params"] = {"command": ["/usr/bin/other"]}

    return builders.modify(change, OLD)


PLAN = transition.plan([transition.DocumentInUse(None, OLD)], touched(), builders.CATALOGUE)
CHANGED = 240


def test_what_fits_is_answered_as_it_is() -> None:
    whole = excerpt.encode_plan_json(PLAN, limits.PLAN_BYTES)
    assert "left_out" not in msgspec.json.decode(whole)
    assert msgspec.json.decode(whole)["difference"] == msgspec.json.decode(
        excerpt.encode_difference_json(PLAN.difference, limits.PLAN_BYTES)
    )


@pytest.mark.parametrize("room", [0, 1000, 20_000])
def test_what_does_not_fit_is_counted(room: int) -> None:
    for body in (excerpt.encode_plan_json(PLAN, room), excerpt.encode_difference_json(PLAN.difference, room)):
        response = msgspec.json.decode(body)
        roles = response.get("difference", response)["roles"]
        assert len(bytes(body)) < room + 500
        assert response["left_out"] == {"roles": CHANGED - len(roles)}


def test_rules_that_refuse_have_room_before_what_changes() -> None:
    refusals = tuple(transition.Refusal("D4", f"number {number}", ("do this",)) for number in range(9))
    plan = transition.Plan("refused", PLAN.difference, refusals)
    response = msgspec.json.decode(excerpt.encode_plan_json(plan, 1000))
    assert len(response["refusals"]) == len(refusals)
    text = plans.render_plan(plan, full=True, room=1000)
    assert text.count("refused D4: ") == len(refusals)
    assert text.splitlines()[-1].startswith("refused: 0 to start")


@pytest.mark.parametrize("room", [10, 3000, 1_000_000])
def test_every_role_is_named_or_counted_in_the_text(room: int) -> None:
    for text in (
        plans.render_plan(PLAN, full=True, room=room),
        rendering.render_difference(PLAN.difference, full=True, room=room),
    ):
        named = sum(line.startswith(diff.RoleAction.RESTART.value) for line in text.splitlines())
        assert named == CHANGED or f"and {CHANGED - named} more roles" in text
        assert len(text) < room + 200


def test_of_a_thousand_refusals_the_first_of_every_rule_are_shown() -> None:
    refusals = tuple(transition.Refusal(rule, "no", ()) for rule in ("D3", "D4") for _ in range(1000))
    text = plans.render_plan(transition.Plan("refused", diff.Difference(), refusals))
    assert text.count("refused D3: no") == text.count("refused D4: no") == rendering.ROLES
    assert f"and {1000 - rendering.ROLES} more refused by D4" in text
