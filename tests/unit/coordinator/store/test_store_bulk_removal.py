"""Removing many keys at once gives the same tree as removing them one by one, although part of the work is deferred."""

import random

import pytest

from coordinator.store import commands, deletions, history, image, mvcc, tree, watch
from coordinator.store.backends import replica
from tiercast.common import limits


@pytest.mark.parametrize("share", [0.005, 0.2, 0.9, 1.0])
def test_a_tree_behaves_like_a_dictionary_after_bulk_removals(share: float, seed: int) -> None:
    rng = random.Random(seed)
    expected = {b"%05d" % number: number for number in range(5000)}
    current, versions = tree.build(expected.items()), []
    for _ in range(6):
        for _ in range(2):  # the second removal meets nodes that nobody has read
            removed = sorted(rng.sample(list(expected), int(share * len(expected))))
            current = current.remove_all(removed)
            for key in removed:
                del expected[key]
            versions.append((current, dict(expected)))
        for number in rng.sample(range(5000), 3):
            key, other = b"%05d" % number, b"%05d" % rng.randrange(5000)
            assert current.get(key) == expected.get(key)
            current, expected[key] = current.put(key, -number).remove(other), -number
            expected.pop(other, None)
    for version, content in reversed([*versions, (current, expected)]):
        middle = sorted(key for key in content if b"01" <= key < b"04")
        assert (len(version), version.count(b"01", b"04")) == (len(content), len(middle))
        assert version.between(b"01", b"04") == (middle, [content[key] for key in middle])
        assert list(version.pairs()) == sorted(content.items())


def test_the_end_of_a_lease_with_scattered_keys_copies_leaves_only_when_they_are_read(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    state, _granted = mvcc.apply(mvcc.State(), commands.LeaseGrant(60.0))
    for value in (b"old", b"longer"):
        puts = tuple(commands.put(b"%05d" % n, value, lease=0 if n % 6 else 1) for n in range(6000))
        state, _result = mvcc.apply(state, commands.Txn(success=puts))
    visited, remove_all = [], tree._remove_all
    monkeypatch.setattr(tree, "_remove_all", lambda node, keys: visited.append(node) or remove_all(node, keys))
    after, result = mvcc.apply(state, commands.LeaseRevoke(1))
    assert len(visited) < 60 < 6000 / tree.FAN_OUT
    assert [event.item.key for event in result.events] == [b"%05d" % n for n in range(0, 6000, 6)]
    assert [key for key, _item in after.keys.pairs()] == [b"%05d" % n for n in range(6000) if n % 6]
    assert after.size_bytes == image.decode(image.encode(after)).size_bytes == 5000 * len(b"00000longer")
    assert (len(after.attached), len(list(state.keys.pairs()))) == (0, 6000)


@pytest.mark.anyio
async def test_a_large_lease_ends_atomically_and_only_its_readers_build_events(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "STORE_WATCH_EVENTS", 100)
    member, keys = replica.Replica(mvcc.State()), [b"k%04d" % number for number in range(2000)]
    member.apply(commands.LeaseGrant(60.0))
    member.apply(commands.Txn(success=tuple(commands.put(key, b"v", lease=1) for key in keys)))
    built, event = [], deletions.event
    monkeypatch.setattr(deletions, "event", lambda key, revision: built.append(key) or event(key, revision))
    live, behind = member.open_watch(b"k0", 2), member.open_watch(b"", 2)
    member.apply(commands.Txn(success=(commands.put(b"a", b"v"),)))
    member.apply(commands.LeaseRevoke(1))
    for _ in range(200):  # completes the block of the history
        member.apply(commands.Txn(success=(commands.put(b"z", b"v"),)))
    late, exact = member.open_watch(b"k1", 2), member.open_watch(b"k0007", 2, exact=True)
    assert [change.item.key for change in (await behind.next()).events] == [b"a"]
    batches = [await one.next() for one in (live, behind, late, exact)]
    assert len(built) < 20
    for batch, expected in zip(batches, (keys[:1000], keys, keys[1000:], [b"k0007"]), strict=True):
        assert list(batch.events) == [event(key, 3) for key in expected]
    assert [len(member.scan(watch.ScanQuery(b"k"), revision).items) for revision in (2, 3)] == [2000, 0]


@pytest.mark.anyio
async def test_large_deletions_among_puts_reach_each_watcher_in_order_without_events_being_built(monkeypatch):
    member, keys = replica.Replica(mvcc.State()), [b"k%04d" % number for number in range(3000)]
    member.apply(commands.Txn(success=tuple(commands.put(key, b"v") for key in keys)))
    built, event = [], deletions.event
    monkeypatch.setattr(deletions, "event", lambda key, revision: built.append(key) or event(key, revision))
    targets = [(b"", False), (b"k", False), (b"k2", False), (b"k0007", True), (b"z", True)]
    watches = [member.open_watch(prefix, 2, exact=exact) for prefix, exact in targets]
    operations = (
        commands.put(b"z", b"v"),
        commands.delete_prefix(b"k2"),
        commands.put(b"kk", b"v"),
        commands.delete_prefix(b"k0"),
        commands.delete(b"k1000"),
    )
    member.apply(commands.Txn(success=operations))
    watches += [member.open_watch(prefix, 2, exact=exact) for prefix, exact in targets]
    batches = [await one.next() for one in watches]
    assert len(built) < 20
    changed = [b"z", *keys[2000:], b"kk", *keys[:1001]]
    for batch, (prefix, _exact) in zip(batches, targets * 2, strict=True):
        assert [change.item.key for change in batch.events] == [key for key in changed if key.startswith(prefix)]
    events, listed = batches[0].events, list(batches[0].events)
    assert (events[-1], events[1001], list(events[990:1010])) == (listed[-1], listed[1001], listed[990:1010])
    assert list(deletions.compress(listed)) == listed
    member.apply(commands.Txn(success=(commands.put(b"a", b"v"),)))
    assert [len(member.scan(watch.ScanQuery(b"k"), revision).items) for revision in (1, 2)] == [3000, 1000]


def test_the_largest_deletion_fits_into_the_history():
    largest = deletions.Deletions([bytes(200)] * limits.KV_DELETE_KEYS, 1)
    assert history.size(largest) < limits.STORE_HISTORY_BYTES
