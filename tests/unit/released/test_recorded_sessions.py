"""A replay of the recorded command sequences detects changed results, and the changelog names each accepted one."""

import pytest

from tests.released import releases, session, upgrade_notes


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


@pytest.mark.parametrize("name", ["session", "states"])
def test_a_changed_exit_code_is_detected(name):
    steps = upgrade_notes.expected(releases.PREVIOUS.read(name))
    assert list(session.compare(name, steps)) == []
    step = next(iter(steps))
    steps[step]["exit"] = 99
    assert list(session.compare(name, steps)) == [f"{step}: exit is 99 instead of 0"]


def test_the_changelog_names_every_accepted_difference():
    notes = " ".join((releases.HERE.parents[1] / "CHANGELOG.md").read_text(encoding="utf-8").split())
    assert [one.note for one in upgrade_notes.CORRECTIONS if one.note not in notes] == []
