"""The recorded sessions detect each way in which 0.2.0 broke scripts and programs that were written for 0.1.0."""

import pytest

from tests.released import releases, session

BREAKS = list(session.differences(releases.V0_1.read("session"), releases.V0_2.read("session")))


@pytest.mark.parametrize(
    "step",
    [
        "apply that closes a site: exit",
        "rollback of the revision that opened a site: exit",
        "validate javascript.json: exit",
        "kv get app/leader -o value: stdout",
        "apply that another one supersedes: exit",
        "apply of the failed revision again: exit",
        "program solo: state placeholder",
        "program solo: address of a role",
        "program solo: port of a role",
        "program solo: double braces",
        "program solo: percent sign",
        "program solo: dollar sign",
        "program db: sees the data of api",
    ],
)
def test_a_known_break_is_detected(step):
    assert any(line.startswith(step) for line in BREAKS)


@pytest.mark.parametrize(
    ("current", "compatible"),
    [
        (
            {"state": "ok", "at": 2, "items": [1], "findings": [{"rule": "S06"}, {"rule": "S05"}], "new": 1},
            True,
        ),
        ({"state": "fine", "at": 2, "items": [1], "findings": [{"rule": "S05"}]}, False),
        ({"state": "ok", "items": [1], "findings": [{"rule": "S05"}]}, False),
        ({"state": "ok", "at": 2, "items": [1, 2], "findings": [{"rule": "S05"}]}, False),
        ({"state": "ok", "at": 2, "items": [1], "findings": [{"rule": "S06"}]}, False),
    ],
)
def test_only_new_fields_new_findings_and_unstable_values_may_differ(current, compatible):
    recorded = {"state": "ok", "at": "<present>", "items": [1], "findings": [{"rule": "S05"}]}
    assert (not list(session.differences(recorded, current))) is compatible
