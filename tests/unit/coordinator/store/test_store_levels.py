"""Tests that a group raises its feature level only when every member supports the level.

A released version is never locked out immediately.
"""

import pytest

from coordinator.store import commands, image, mvcc
from coordinator.store.backends.raft import feature_levels

DAY = feature_levels.RISE_AFTER_S


def test_released_level_is_proposed_once_when_all_members_support_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(commands, "LEVEL", 3)
    of_three = feature_levels.Levels(("m2", "m3"), 0.0)
    assert of_three.due_upgrade(1, 0.0) is None
    of_three.record_level("m2", 3, 0.0)
    assert of_three.due_upgrade(1, 0.0) is None, "one is away"
    of_three.record_level("m3", 2, 0.0)
    assert of_three.due_upgrade(1, 0.0) == commands.RaiseLevel(2)
    assert of_three.due_upgrade(2, 2 * DAY) is None
    of_three.record_level("m3", None, 0.0)
    assert of_three.due_upgrade(1, 0.0) is None, "it may come back as another"


def test_newer_level_is_proposed_only_after_a_day_without_an_older_version(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(commands, "LEVEL", 3)
    alone = feature_levels.Levels((), 5.0)
    assert alone.due_upgrade(1, 5.0) == commands.RaiseLevel(2)
    assert alone.due_upgrade(2, 4.0 + DAY) is None
    assert alone.due_upgrade(2, 5.0 + DAY) == commands.RaiseLevel(3)

    pair = feature_levels.Levels(("m2",), 0.0)
    pair.record_level("m2", 3, 10.0)
    pair.record_level("m2", None, 20.0)
    pair.record_level("m2", 3, 30.0)
    assert (pair.common_level, pair.next_upgrade_at(2)) == (3, 10.0 + DAY), "a link that ended begins nothing anew"
    pair.record_level("m2", 2, 40.0)
    pair.record_level("m2", 3, 50.0)
    assert pair.next_upgrade_at(2) == 50.0 + DAY, "the older program was back"


def test_version_below_the_groups_feature_level_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    level = commands.LEVEL + 1
    state, _result = mvcc.apply(mvcc.State(), commands.RaiseLevel(level))
    chunks = list(image.encode(state))
    raised = commands.encode(commands.RaiseLevel(level))
    for act in (lambda: commands.decode(raised), lambda: image.decode(chunks)):
        with pytest.raises(commands.AboveLevelError):
            act()
    monkeypatch.setattr(commands, "LEVEL", level)
    assert image.decode(chunks).level == level
    assert commands.decode(raised) == commands.RaiseLevel(level)
