"""A restored store never uses a revision or a lease id again."""

import pytest

from coordinator.api.requests import parameters
from coordinator.store import commands, history, mvcc, revision_jump

NOW = 1_800_000_000.0


def written(state, count):
    for number in range(count):
        state, _ = mvcc.apply(state, commands.Txn((), (commands.put(b"/k", b"%d" % number),)))
    return mvcc.apply(state, commands.LeaseGrant(60.0))[0]


@pytest.mark.parametrize("wall", [NOW, 0.0], ids=["a correct clock", "a clock that was reset"])
def test_a_watch_from_the_lost_history_finds_its_revision_compacted(wall):
    snapshot = written(mvcc.State(), 3)
    lost = written(snapshot, 100)
    restored = revision_jump.apply_jump(snapshot, wall)
    assert restored.keys == snapshot.keys
    assert restored.revision > lost.revision + 10**8
    assert restored.counter > lost.counter
    assert history.History(restored).changes_since(lost.revision + 1, b"/") is None


@pytest.mark.parametrize("source", [mvcc.State(), written(mvcc.State(), 3)], ids=["nothing", "the snapshot"])
def test_a_second_restore_continues_above_the_first(source):
    first = written(revision_jump.apply_jump(written(mvcc.State(), 3), NOW), 100)
    second = revision_jump.apply_jump(source, NOW + 5)
    assert second.revision > first.revision
    assert second.counter > first.counter


def test_the_api_accepts_the_revisions_of_a_restored_store():
    assert parameters.NUMBER.fullmatch(str(revision_jump.safe_revision(0, 4 * NOW)))
