"""Each refusal that no steps get around is performed by `make soak SOAK="refusals 1"`, with the text that it has."""

import msgspec
import pytest

from tests.soak import refusals
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.changes import transition
from tiercast_core.document.migration import kinds, steps
from tiercast_core.document.rules import change_rules
from tiercast_core.host import role_types

IN_STEPS = {"_mic_servers", "_mic_without_store", "_mic_site", "_addresses", "_site_names", "_other_site"}
"""Performed by the suite `migrations`, and those of mic by tests/integration/store/test_store_moves.py."""
ELSEWHERE = {
    "_old_addresses": "it only warns",
    "_admin_lockout": "tests/integration/api/test_admin_endpoint_recovery.py",
}


def document(change: refusals.Change) -> model.Document:
    plain = refusals.document()
    change(plain)
    return msgspec.convert(plain, model.Document)


@pytest.mark.parametrize("case", refusals.CASES, ids=lambda case: case.rule)
def test_a_refusal_prints_what_is_performed(case: refusals.Case) -> None:
    world = dict(case.world)
    kept = {name: world.pop(name) for name in ("attached", "inhabited") if name in world}
    before = document(lambda plain: None)
    live = transition.DocumentInUse(names.Version(1, 1), before, frozenset(), **kept)
    observed = kinds.ObservedState(role_types.load(), (live,), **world)
    refused = {one.rule: one for one in steps.plan_migration(before, document(case.change), observed).refusals}
    assert refused[case.rule].steps == tuple(sentence for act in case.acts for sentence in act.printed)


def test_every_rule_that_refuses_is_performed_somewhere() -> None:
    checks = {check.__name__ for check in change_rules._CHECKS}
    assert {case.check for case in refusals.CASES} | IN_STEPS | ELSEWHERE.keys() == checks
