"""Removing many keys at once, and matching many events at once, give the same result as doing so one by one."""

import random

import hypothesis
from hypothesis import strategies

from coordinator.store import commands, mvcc, tree, watch


@hypothesis.settings(max_examples=30, deadline=None)
@hypothesis.given(strategies.integers(), strategies.sampled_from((0, 40, 2500)))
def test_a_tree_stays_a_sorted_map_after_removing_many_keys(seed: int, size: int) -> None:
    draw, universe = random.Random(seed), [b"%05d" % number for number in range(3000)]
    model = {key: key for key in sorted(draw.sample(universe, size))}
    current = tree.build(model.items())
    for share in (0.02, 1.0, 0.5, 1.0):
        start, end = sorted(draw.choices(range(-1000, 4000), k=2))
        keys = [key for key in universe[max(start, 0) : max(end, 0)] if draw.random() < share]
        current = current.remove_all([model.pop(key) for key in keys if key in model])
        for key in draw.sample(universe, 20):
            current, model[key] = current.put(key, key), key
        assert current.between(b"", b"\xff") == (sorted(model), sorted(model))
        assert len(current) == len(model)
        assert all(current.get(key) == key for key in model)


@hypothesis.settings(max_examples=30, deadline=None)
@hypothesis.given(strategies.integers(), strategies.sampled_from((3, 400)), strategies.booleans())
def test_a_change_wakes_exactly_the_watches_that_match(seed: int, size: int, is_sorted: bool) -> None:
    draw, universe = random.Random(seed), [b"%d" % number for number in range(600)]
    hub, keys = watch.WatchHub(mvcc.State()), draw.sample(universe, size)
    watchers = [hub.open(key, 1, exact=draw.random() < 0.5) for key in draw.choices(universe[:40], k=80)]
    for closed in watchers[60:] * 2:
        hub.close(closed)
    keys = sorted(keys) if is_sorted else keys
    state, applied = mvcc.apply(mvcc.State(), commands.Txn(success=tuple(commands.put(key, b"") for key in keys)))
    expected = {
        watcher: [
            key for key in keys if key == watcher.prefix or (key.startswith(watcher.prefix) and not watcher.exact)
        ]
        for watcher in watchers[:60]
    }
    assert {
        watcher: [event.item.key for event in watcher.take_batch(state, hub.history).events]
        for watcher in hub.publish(state, applied.events)
    } == {watcher: matching for watcher, matching in expected.items() if matching}
