"""A local reader sees only committed snapshots of its own site, in order, whatever fails."""

import pytest

from coordinator.keyspace.sites import resolution
from tests.simulation import published_keys, site_values
from tiercast.common import limits
from tiercast_core.propagation.keys import messages, origin, receiver, snapshot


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


def test_sites_get_their_own_values_and_no_watch_misses_a_change(seed):
    worlds = [site_values.World(seed * 1000 + number) for number in range(12)]
    for world in worlds:
        world.run()
    assert min(sum(getattr(world, count) for world in worlds) for count in ("checked", "resumed", "invalid")) > 10


def _without_inherit_cells(_builder, name, own, seen):
    return None if own is None else resolution.site_table.Cell(name, own, *resolution._revisions(seen, own))


def _commit_without_reshaping(source, prepared, revision, commit=origin.Origin.commit):
    prepared.reshaped.clear()
    return commit(source, prepared, revision)


@pytest.mark.parametrize(
    ("owner", "name", "bug", "finding"),
    [
        (resolution._Builder, "_cell", _without_inherit_cells, "old revision"),
        (origin.Origin, "commit", _commit_without_reshaping, "missed change"),
    ],
)
def test_the_simulation_of_sites_finds_a_planted_bug(monkeypatch, owner, name, bug, finding):
    def run_worlds():
        for number in range(40):
            site_values.World(number).run()

    monkeypatch.setattr(owner, name, bug)
    with pytest.raises(AssertionError, match=finding):
        run_worlds()


def test_sites_get_the_same_values_if_each_table_is_renumbered(monkeypatch, seed):
    monkeypatch.setattr(limits, "KV_SITE_TABLE_BYTES", 0)
    worlds = [site_values.World(seed * 1000 + number) for number in range(6)]
    for world in worlds:
        world.run()
    assert sum(world.resumed for world in worlds)
