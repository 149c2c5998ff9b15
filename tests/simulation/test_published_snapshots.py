"""A local reader sees only committed snapshots of its own site, in order, whatever fails."""

import pytest

from coordinator.propagation.keys import messages, receiver, snapshot
from tests.simulation import published_keys


def test_readers_see_only_committed_snapshots_in_order_and_catch_up(seed):
    worlds = [published_keys.World(seed * 1000 + number) for number in range(12)]
    for world in worlds:
        world.run()
    assert sum(world.checked for world in worlds) > 500
    assert sum(world.rejected for world in worlds) > 20


@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (
            snapshot,
            "matching_trees",
            lambda trees, head: {p: trees.get(p, snapshot.hash_tree.EMPTY) for p in head.digests},
            "never committed",
        ),
        (receiver.Receiver, "position", messages.NOWHERE, "backwards"),
    ],
)
def test_the_simulation_finds_a_planted_bug(monkeypatch, owner, name, bug, finding):
    def run_worlds():
        for number in range(20):
            published_keys.World(number).run()

    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=finding):
        run_worlds()
