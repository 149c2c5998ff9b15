"""The checks of the drill for keys accept a correct run, and notice each kind of fault."""

import pytest

from tests.drill.keys import checks

WRITES = [checks.to_operation("put", "k", at, at + 0.5, f"v{at}", None, None, at) for at in (2, 3, 4)]
START = (1, True, [])
FIRST, SECOND, THIRD = (
    (2, False, [("k", 2, 1, "v2", None)]),
    (3, False, [("k", 3, 2, "v3", "v2")]),
    (4, False, [("k", 4, 3, "v4", "v3")]),
)
STORE = {"leases": 8, "temporary keys": 0, "keys with a TTL": 8, "watches": 2, "records": 30}
PROCESS = {"connections": 5, "descriptors": 20, "threads": 3, "bytes of memory": 50 * checks.MIB}


@pytest.mark.parametrize(("value", "revision", "is_valid"), [("v4", 4, True), ("v3", 3, False)])
def test_a_read_must_see_the_last_acknowledged_write(value, revision, is_valid):
    read = checks.to_operation("get", "k", 5, 6, value, None, None, revision)
    assert bool(checks.nonlinearizable([*WRITES, read])) != is_valid


@pytest.mark.parametrize(
    ("limit", "holds", "is_valid"),
    [
        (1, [(0, 1, 5), (2, 3, 6)], True),
        (1, [(0, 3, 5), (1, 2, 6)], False),
        (1, [(0, 1, 6), (2, 3, 5)], False),
        (2, [(0, 9, 6), (1, 2, 5), (3, 4, 7)], True),
        (2, [(0, 9, 5), (1, 4, 6), (3, 4, 7)], False),
    ],
)
def test_holders_must_stay_within_the_limit_and_get_increasing_tokens(limit, holds, is_valid):
    assert bool(checks.overlaps([("lock", limit, *hold) for hold in holds])) != is_valid


@pytest.mark.parametrize(
    ("batches", "is_valid"),
    [
        ([START, FIRST, SECOND, THIRD], True),
        ([START, (3, True, [("k", 3, 2, "v3", None)]), THIRD], True),
        ([START, FIRST, THIRD], False),
        ([START, FIRST, SECOND], False),
        ([START, FIRST, SECOND, SECOND, THIRD], False),
        ([START, FIRST, SECOND, (4, False, [("k", 4, 3, "v4", "v2")])], False),
    ],
)
def test_a_watch_must_deliver_each_write_once_unless_it_resets(batches, is_valid):
    assert bool(checks.gaps(batches, WRITES)) != is_valid


@pytest.mark.parametrize("noun", ["leases", "temporary keys", "watches", "records"])
def test_a_leak_in_the_store_is_noticed(noun):
    assert not checks.grown_store(STORE, STORE, faults=11)
    assert len(checks.grown_store(STORE, STORE | {noun: 1000}, faults=11)) == 1


@pytest.mark.parametrize("noun", PROCESS)
def test_a_leak_in_a_process_is_noticed_but_a_failover_is_no_leak(noun):
    large = PROCESS | {noun: 20 * PROCESS[noun]}
    assert checks.grown_processes({("ws", "c1"): PROCESS}, {("ws", "c1"): large})
    assert not checks.grown_processes({("ws", "c1"): large, ("ws", "c2"): PROCESS}, {("ws", "c2"): large})


def test_a_public_call_must_be_used_or_have_a_reason():
    assert len(checks.unused_calls({"Client.get": 1, "Lease.guard": 0, "Client.new": 0})) == 1


@pytest.mark.parametrize(
    ("entries", "is_valid"),
    [
        ([(3, "b", None), (2, "a", "1")], True),
        ([(4, "b", "unconfirmed"), (3, "b", None), (2, "a", "1")], True),
        ([(2, "a", "1")], False),
        ([(3, "b", None)], False),
        ([(3, "a", None), (2, "a", "1")], False),
        ([(2, "a", "1"), (3, "b", None)], False),
        ([(4, "a", "unconfirmed"), (3, "b", None), (2, "a", "1")], False),
    ],
)
def test_a_history_must_have_exactly_the_changes_that_were_made(entries, is_valid):
    changes = [("k", 2, "a", "1"), ("k", 3, "b", None), ("k", None, "b", "unconfirmed"), ("k", 5, "a", "later")]
    assert bool(checks.wrong_histories(changes, [("k", 3, entries)])) != is_valid
