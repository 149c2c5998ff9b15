"""A plan names a setting by the key that the user has written, not by the label in which the compiler stores it."""

import json

import pytest

from tests.support.source_documents import CATALOGUE, compiled
from tiercast_core.document import model
from tiercast_core.document.changes import change_summary, excerpt, transition, undone


def site(**settings):
    return {"sites": {"b001": settings}}


@pytest.mark.parametrize(
    ("old", "new", "line"),
    [
        ({}, site(window="Sun 02:00-06:00"), 'site b001 changed: window none -> "Sun 02:00-06:00"'),
        (site(bandwidth="1Mbit"), site(bandwidth="2Mbit"), 'site b001 changed: bandwidth "1Mbit" -> "2Mbit"'),
        (
            {"rollout": {"window": "22:00-05:00"}},
            {"rollout": {"window": "01:00-03:00"}},
            'setting rollout.window "22:00-05:00" -> "01:00-03:00"',
        ),
        (
            {"rollout": {"keep": 2}},
            {"rollout": {"keep": 2, "window": "01:00-03:00"}},
            'setting rollout.window none -> "01:00-03:00"',
        ),
    ],
)
def test_a_plan_shows_no_internal_label(old, new, line):
    before, after = compiled(old), compiled(new)
    plan = transition.plan([transition.DocumentInUse(None, before)], after, CATALOGUE)
    shown = excerpt.plan(plan, full=False)
    assert shown.text.splitlines()[:-1] == [line]
    data = json.loads(bytes(shown.data))["difference"]
    bodies = [model.canonical(document) for document in (before, after, after, before)]
    reverted = [undone.format_path(place) for place in undone.find_undone_paths(*bodies).undone]
    assert "tiercast." not in str((data["groups"], data["texts"], change_summary.summary(plan.difference), reverted))
    assert "tiercast." in str(data["sites"]), "the stored difference is a released part of the JSON"
