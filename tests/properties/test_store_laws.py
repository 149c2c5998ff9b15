"""Tests the invariants of the state machine and of watches on arbitrary commands."""

import random
from collections.abc import Iterator

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordinator.store import commands, history, image, mvcc, port, watch
from tiercast.common import limits

SMALL = st.integers(-1, 12)
ANY_INT = st.one_of(SMALL, st.integers(-(2**63), 2**64 - 1))
KEYS = st.sampled_from([b"", b"/a", b"/a/1", b"/a/2", b"/b", b"\xff", b"\xff\xff"])
VALUES = st.binary(max_size=4)
OPERATIONS = st.one_of(
    st.builds(commands.Put, KEYS, VALUES, st.one_of(st.just(0), ANY_INT)),
    st.builds(commands.Delete, KEYS, KEYS),
    st.builds(commands.Range, KEYS, KEYS, SMALL),
)
COMPARES = st.builds(
    commands.Compare,
    KEYS,
    st.sampled_from(commands.Target),
    st.sampled_from(commands.Relation),
    st.one_of(ANY_INT, VALUES),
)
REQUESTS = st.builds(commands.RequestId, ANY_INT, ANY_INT, ANY_INT)
TXNS = st.builds(
    commands.Txn,
    st.lists(COMPARES, max_size=2).map(tuple),
    st.lists(OPERATIONS, max_size=3).map(tuple),
    st.lists(OPERATIONS, max_size=2).map(tuple),
    st.one_of(st.none(), REQUESTS),
)
GUARDS = st.one_of(st.just(()), st.lists(COMPARES, min_size=1, max_size=2).map(tuple))
ON_LEASES = st.one_of(
    st.builds(commands.LeaseGrant, st.one_of(st.floats(), st.just(5.0)), GUARDS),
    st.builds(commands.LeaseKeepalive, ANY_INT, GUARDS),
    st.builds(commands.LeaseRevoke, ANY_INT, GUARDS),
)
COMMANDS = st.one_of(
    TXNS,
    TXNS,
    TXNS,
    ON_LEASES,
    st.builds(commands.LeaseExpire, ANY_INT, SMALL),
    st.builds(commands.Compact, ANY_INT),
    st.just(commands.SessionOpen()),
    st.builds(commands.RaiseLevel, SMALL),
    st.none(),
)
LOGS = st.lists(COMMANDS, max_size=25)


@pytest.fixture(autouse=True, scope="module")
def newest() -> Iterator[None]:
    """Simulate a version that supports every feature level that these logs reach."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(commands, "LEVEL", 12)
        yield


def replay(state: mvcc.State, log: list[commands.Command | None]) -> tuple[mvcc.State, list[mvcc.Result]]:
    results = []
    for command in log:
        state, result = mvcc.apply(state, command)
        results.append(result)
    return state, results


def snapshot(state: mvcc.State) -> list[bytes]:
    return [
        *image.encode(state),
        b"%d" % state.size_bytes,
        repr([*state.attached.pairs(), *state.attached_bytes.pairs()]).encode(),
    ]


@given(COMMANDS)
def test_command_encoding_round_trips(command: commands.Command | None) -> None:
    if command is not None and command != commands.LeaseGrant(float("nan")):
        read = commands.decode(commands.encode(command))
        assert repr(read) == repr(command)


@given(st.binary(max_size=60))
def test_arbitrary_bytes_decode_to_a_command_or_are_rejected(data: bytes) -> None:
    try:
        command = commands.decode(b"\x01\x01" + data)
    except commands.AboveLevelError:
        return
    mvcc.apply(mvcc.State(), command)


@settings(max_examples=300)
@given(LOGS)
def test_apply_accepts_any_command_and_advances_the_revision_only_on_changes(
    log: list[commands.Command | None],
) -> None:
    state = mvcc.State()
    for command in log:
        before = state
        state, result = mvcc.apply(state, command)
        events = result.events if isinstance(result, mvcc.Applied) else ()
        assert state.revision == before.revision + bool(events)
        assert all(event.item.mod_revision == state.revision for event in events)
        assert len({event.item.key for event in events}) == len(events)
        if isinstance(result, mvcc.Rejected):
            assert state is before


@settings(max_examples=300)
@given(LOGS, ON_LEASES)
def test_guarded_lease_command_acts_as_usual_or_has_no_effect_if_its_guard_fails(
    log: list[commands.Command | None],
    command: commands.LeaseGrant | commands.LeaseKeepalive | commands.LeaseRevoke,
) -> None:
    state, _results = replay(mvcc.State(), log)
    after, result = mvcc.apply(state, command)
    request = mvcc.apply(state, commands.Txn(command.guard))[1]
    assert isinstance(request, mvcc.Applied)
    assert isinstance(request.answer, port.TxnResult)
    if request.answer.succeeded:
        free, wanted = mvcc.apply(state, msgspec.structs.replace(command, guard=()))
        assert (snapshot(after), result) == (snapshot(free), wanted)
    else:
        assert after is state
        assert result == mvcc.OVERRULED


@settings(max_examples=300)
@given(LOGS, st.integers(0, 25))
def test_a_snapshot_and_the_tail_equal_the_whole_log(log: list[commands.Command | None], cut: int) -> None:
    whole, whole_results = replay(mvcc.State(), log)
    half, _results = replay(mvcc.State(), log[:cut])
    restored = image.decode(list(image.encode(half)))
    assert snapshot(restored) == snapshot(half)
    tail, tail_results = replay(restored, log[cut:])
    assert snapshot(tail) == snapshot(whole)
    assert tail_results == whole_results[cut:]


@settings(max_examples=200)
@given(LOGS, st.sampled_from([b"", b"/a", b"/a/", b"/b"]), st.integers(0, 8), st.integers())
def test_watcher_that_applies_its_batches_has_the_content_of_the_prefix(
    log: list[commands.Command | None], prefix: bytes, start: int, seed: int
) -> None:
    source = random.Random(seed)
    state, hub = mvcc.State(), watch.WatchHub(mvcc.State())
    watcher = None
    copy: dict[bytes, port.KeyValue] = {}
    for at, command in enumerate(log):
        if at == start:
            watcher = hub.open(prefix, 0)
        state, result = mvcc.apply(state, command)
        if isinstance(result, mvcc.Applied):
            reported = hub.publish(state, result.events)
            assert (watcher in reported) == (
                watcher is not None and any(e.item.key.startswith(prefix) for e in result.events)
            )
        if watcher is not None and source.random() < 0.3:
            consume(watcher.take_batch(state, hub.history), copy)
            assert copy == held(state, prefix)
    if watcher is not None:
        consume(watcher.take_batch(state, hub.history), copy)
        assert copy == held(state, prefix)


def consume(batch: port.Batch, copy: dict[bytes, port.KeyValue]) -> None:
    if batch.reset is not None:
        copy.clear()
        copy.update({item.key: item for item in batch.reset.items})
    for event in batch.events:
        if event.deleted:
            copy.pop(event.item.key, None)
        else:
            copy[event.item.key] = event.item


def held(state: mvcc.State, prefix: bytes) -> dict[bytes, port.KeyValue]:
    return {key: item for key, item in state.keys.pairs() if key.startswith(prefix)}


def put(number: int, key: bytes = b"/a/k") -> commands.Txn:
    return commands.Txn(success=(commands.put(key, b"%d" % number),))


def published(hub: watch.WatchHub, state: mvcc.State, command: commands.Command, now: float = 0.0) -> mvcc.State:
    state, result = mvcc.apply(state, command)
    assert isinstance(result, mvcc.Applied)
    hub.publish(state, result.events, now)
    return state


@settings(max_examples=200)
@given(LOGS, st.sampled_from([b"", b"/a", b"/b"]), st.integers(1, 12), st.integers())
def test_a_slow_watcher_receives_every_change(
    log: list[commands.Command | None], prefix: bytes, start: int, seed: int
) -> None:
    """Regression test: changes that overflowed the watcher's queue were reduced to the last change of each key."""
    source, state, hub = random.Random(seed), mvcc.State(), watch.WatchHub(mvcc.State())
    received: list[port.Event] = []
    wanted: list[port.Event] = []
    with pytest.MonkeyPatch.context() as small:
        small.setattr(limits, "STORE_WATCH_EVENTS", 3)
        small.setattr(history, "BLOCK", 4)
        watcher = hub.open(prefix, start)
        for command in (*log, *log):
            state, result = mvcc.apply(state, command)
            if not isinstance(result, mvcc.Applied):
                continue
            hub.publish(state, result.events)
            wanted += [one for one in result.events if one.item.key.startswith(prefix) and state.revision >= start]
            if source.random() < 0.1:
                take(watcher, hub, state, received)
        while watcher.has_pending:
            take(watcher, hub, state, received)
    lost = len(wanted) - len(received)
    assert received == wanted[lost:]
    assert not lost or state.compacted, "only a compaction forgets"


def take(watcher: watch.Watcher, hub: watch.WatchHub, state: mvcc.State, received: list[port.Event]) -> None:
    batch = watcher.take_batch(state, hub.history)
    if batch.reset is not None:
        received.clear()
        return
    received += batch.events
    last = received[-1].item.mod_revision if received else 0
    assert last <= batch.revision <= state.revision
    assert not watcher.has_pending or watcher._changes[0][0].item.mod_revision > batch.revision


def test_a_watcher_slower_than_the_history_is_reset_and_its_memory_stays_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "STORE_HISTORY_BYTES", 1000 * history.EVENT_BYTES)
    monkeypatch.setattr(limits, "STORE_WATCH_EVENTS", 100)
    state, hub = mvcc.State(), watch.WatchHub(mvcc.State())
    watcher = hub.open(b"/a", 1)
    for number in range(3000):
        state = published(hub, state, put(number, b"/a/%d" % number))
    first = watcher.take_batch(state, hub.history)
    assert (len(first.events), first.revision) == (100, 100)
    batch = watcher.take_batch(state, hub.history)
    assert batch.reset is not None
    assert len(batch.reset.items) == 3000
    assert not watcher.has_pending
    again = hub.open(b"/a", batch.oldest).take_batch(state, hub.history)
    assert again.events[0].item.mod_revision == batch.oldest
    assert hub.open(b"/a", batch.oldest - 1).take_batch(state, hub.history).reset is not None


def test_history_is_kept_for_ten_minutes_within_its_memory_limit() -> None:
    state, hub = mvcc.State(), watch.WatchHub(mvcc.State())
    for number in range(3 * limits.STORE_HISTORY_REVISIONS):
        state = published(hub, state, put(number), number / 20)
    kept = state.revision - hub.history.oldest_complete
    assert 0 <= kept - limits.STORE_HISTORY_S * 20 <= 2 * history.BLOCK
    for revision in (
        hub.history.oldest_readable,
        hub.history.oldest_readable + 200,
        state.revision - 1,
        state.revision,
    ):
        keys = hub.history.keys_at(revision)
        assert keys is not None
        assert [item.mod_revision for _key, item in keys.pairs()] == [revision]


def test_compaction_discards_only_earlier_revisions() -> None:
    state, hub = mvcc.State(), watch.WatchHub(mvcc.State())
    for number in range(300):
        state = published(hub, state, put(number))
    state = published(hub, state, commands.Compact(200))
    assert (hub.history.oldest_readable, hub.history.oldest_complete) == (200, 200)
    assert hub.open(b"/a", 200).take_batch(state, hub.history).events[0].item.mod_revision == 200
    assert hub.open(b"/a", 199).take_batch(state, hub.history).reset is not None
    assert hub.history.keys_at(199) is None


def test_history_is_bounded_and_a_watch_from_before_it_begins_with_a_reset() -> None:
    state, hub = mvcc.State(), watch.WatchHub(mvcc.State())
    late = 2 * limits.STORE_HISTORY_S
    for number in range(limits.STORE_HISTORY_REVISIONS + 2 * history.BLOCK):
        state = published(hub, state, put(number), late * (number > history.BLOCK))
    floor = hub.history.oldest_readable
    assert floor == history.BLOCK
    assert hub.open(b"/a", floor).take_batch(state, hub.history).reset is not None
    assert len(hub.open(b"/a", floor + 1).take_batch(state, hub.history).events) == state.revision - floor
    assert hub.history.keys_at(floor - 1) is None
    keys = hub.history.keys_at(floor + 2)
    assert keys is not None
    assert [item.value for _key, item in keys.pairs()] == [b"%d" % (floor + 1)]
    assert hub.history.keys_at(state.revision + 1) is None
