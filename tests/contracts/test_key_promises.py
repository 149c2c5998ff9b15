"""Tests the promises K1 to K5 on both stores, with sizes beyond every batch and page of the etcd backend."""

import asyncio
import contextlib
import itertools

import anyio
import anyio.lowlevel
import pytest

from coordinator.api.etcd import watches
from coordinator.keys import previous_values
from coordinator.store import commands, port
from coordinator.store.backends.etcd import large_values, leases, reads, transactions
from tests.contracts import backends
from tiercast import errors
from tiercast.common import limits

pytestmark = pytest.mark.anyio
WAIT_S = 120
MANY = reads.FIRST_PAGE + reads.PAGE_KEYS + 50
KEYS = [b"/k/%04d" % number for number in range(MANY)]
GUARD = (commands.compare_absent(b"/deposed"),)
on_etcd = pytest.mark.parametrize("store", [backends.BACKENDS["etcd"].param("etcd")], indirect=True)
assert max(leases.AT_ONCE, transactions.COMPARES, transactions.MAX_OPERATIONS, limits.KV_EVENTS_PER_TURN) < MANY


@pytest.fixture(params=[backends.BACKENDS[name].param(name) for name in ("raft", "etcd")])
async def store(request, tmp_path):
    async with request.param.opening(tmp_path / "store") as opened:
        if isinstance(opened, port.External):
            opened.gateway.patience_s = WAIT_S
        yield opened


async def put_all(store, keys, value=b"", lease=0):
    return (
        await store.commit(commands.Txn(success=tuple(commands.put(key, value, lease=lease) for key in keys)))
    ).revision


async def events_since(store, revision, count):
    """Return the next events, and check that no transaction is split between two batches."""
    events = []
    with anyio.fail_after(WAIT_S), contextlib.closing(store.watch(b"/k/", revision + 1)) as watch:
        while len(events) < count:
            batch = await watch.next()
            assert batch.reset is None
            assert all(event.item.mod_revision > revision for event in batch.events)
            events, revision = [*events, *batch.events], batch.revision
    return events


async def test_k1_a_scan_of_many_pages_sees_a_large_transaction_wholly_or_not_at_all(store):
    await put_all(store, KEYS, b"0")

    async def write():
        for value in (b"1", b"2", b"3"):
            await put_all(store, KEYS, value)

    writing, seen = asyncio.ensure_future(write()), []
    while seen[-1:] != [b"3"]:
        items = (await store.scan(b"/k/")).items
        assert ([item.key for item in items], len({item.mod_revision for item in items})) == (KEYS, 1)
        seen.append(items[0].value)
        await anyio.lowlevel.checkpoint()
    await writing
    assert seen == sorted(seen)


@pytest.mark.parametrize("contested", [0, transactions.GROUP, limits.KV_TXN_CONDITIONS - 1])
async def test_k1_and_k5_one_of_several_large_swaps_wins_whichever_condition_decides(store, contested):
    conditions = tuple(map(commands.compare_absent, KEYS[: limits.KV_TXN_CONDITIONS]))
    swaps = (commands.Txn(conditions, (commands.put(KEYS[contested], b"%d" % one),)) for one in range(3))
    results = await asyncio.gather(*map(store.commit, swaps))
    (winner,) = (number for number, result in enumerate(results) if result.succeeded)
    item = await store.get(KEYS[contested])
    assert (item.value, item.version, item.create_revision) == (b"%d" % winner, 1, results[winner].revision)


async def test_k2_a_repeated_transaction_of_many_large_values_takes_effect_once(store):
    value = bytes(2 * large_values.PIECE_BYTES // MANY)
    puts = tuple(commands.put(key, key + value) for key in KEYS)
    txn = commands.Txn(success=puts, request=commands.RequestId(await store.open_session(), 1))
    first, second = await store.commit(txn), await store.commit(txn)
    assert (second.succeeded, second.repeated, second.revision) == (True, True, first.revision)
    stored = [(item.key, item.value, item.version) for item in (await store.scan(b"/k/")).items]
    assert stored == [(key, key + value, 1) for key in KEYS]


async def test_k3_a_watch_delivers_large_transactions_once_and_in_order(store):
    start = await put_all(store, [b"/other"])
    written = await put_all(store, KEYS, bytes(2 * large_values.PIECE_BYTES // MANY))
    deleted = (await store.commit(commands.Txn(success=(commands.Delete(b"/k/", b"/k0"),)))).revision
    events = await events_since(store, start, 2 * MANY)
    assert [(event.item.mod_revision, event.item.key, event.deleted) for event in events] == [
        (revision, key, revision == deleted) for revision in (written, deleted) for key in KEYS
    ]


async def changes_with_history(store):
    """Overwrite, delete and recreate keys. Return the events, and the item that each key had before its event."""
    start = await put_all(store, KEYS[:150], b"old")
    items = {item.key: item for item in (await store.scan(b"/k/")).items}
    await put_all(store, KEYS[:70], b"new")
    for key in (*KEYS[60:100], KEYS[99], KEYS[200]):
        await put_all(store, [key], key)
    await store.commit(commands.Txn(success=(commands.Delete(KEYS[90], KEYS[140]),)))
    await put_all(store, KEYS[130:150], b"again")
    events, previous = await events_since(store, start, 70 + 42 + 50 + 20), []
    for event in events:
        previous.append(items.pop(event.item.key, None))
        items |= {} if event.deleted else {event.item.key: event.item}
    return events, previous


async def test_k3_each_event_has_the_previous_value_of_its_key_unless_that_is_compacted(store):
    events, previous = await changes_with_history(store)
    changes = [watches.Change(event) for event in events]
    assert await watches._with_previous_values(store, changes) == list(
        map(watches.Change, events, previous, strict=False)
    )

    async def scan(query, revision):
        return await store.scan(query.prefix, limit=query.limit, revision=revision, between=query.between)

    external = store if isinstance(store, port.External) else None
    assert await previous_values.read(scan, b"/k/", events, len(events), external) == previous

    await store.compact(events[75].item.mod_revision)
    remaining = [change.before for change in await watches._with_previous_values(store, changes)]
    assert remaining == [None] * 76 + previous[76:]


@on_etcd
async def test_previous_values_take_one_request_for_many_events(store, monkeypatch):
    events, _ = await changes_with_history(store)
    call, requests = store.gateway.call, itertools.count()
    monkeypatch.setattr(store.gateway, "call", lambda *arguments: [next(requests), call(*arguments)][1])
    await watches._with_previous_values(store, [watches.Change(event) for event in events])
    assert next(requests) <= len(events) // reads.FIRST_PAGE + 1


async def revisions_of_the_end(store, keys, end):
    """Attach keys to a lease and end it. Return the number of revisions at which they were deleted."""
    lease = await store.grant(600)
    for start in range(0, len(keys), 200):
        revision = await put_all(store, keys[start : start + 200], lease=lease)
    await end(lease, GUARD)
    events = await events_since(store, revision, len(keys))
    assert sorted((event.item.key, event.deleted) for event in events) == [(key, True) for key in keys]
    with pytest.raises(errors.NotFoundError):
        await store.keep_alive(lease)
    return len({event.item.mod_revision for event in events})


async def test_k4_a_revocation_deletes_any_number_of_keys_at_one_revision(store):
    assert await revisions_of_the_end(store, KEYS, store.revoke) == 1


async def test_k4_a_key_that_is_attached_during_a_revocation_ends_with_the_others(store):
    lease = await store.grant(600)
    start = await put_all(store, KEYS[:1], lease=lease)

    async def attach():
        with contextlib.suppress(errors.NotFoundError):
            for count, key in enumerate(KEYS[1:], 2):
                await put_all(store, [key], lease=lease)
                attached[0] = count

    attached = [1]
    await asyncio.gather(attach(), store.revoke(lease, GUARD))
    events = await events_since(store, start, 2 * attached[0] - 1)
    assert len({event.item.mod_revision for event in events if event.deleted}) == 1


@on_etcd
@pytest.mark.parametrize(
    ("count", "key_bytes", "revisions"), [(401, 500, 1), (MANY, 0, 3), (401, limits.STORE_KEY_BYTES, 2)]
)
async def test_k4_an_expiry_by_the_coordinator_deletes_400_keys_at_one_revision(store, count, key_bytes, revisions):
    keys = [key.ljust(key_bytes, b"x") for key in KEYS[:count]]
    assert await revisions_of_the_end(store, keys, store.expire) == revisions


@on_etcd
async def test_k4_an_expiry_deletes_nothing_if_the_term_ends_after_its_check(store, monkeypatch):
    lease, list_keys = await store.grant(600), leases._attached_keys
    await put_all(store, KEYS[:200], lease=lease)

    async def depose(*arguments):
        await put_all(store, [b"/deposed"])
        return await list_keys(*arguments)

    monkeypatch.setattr(leases, "_attached_keys", depose)
    with pytest.raises(errors.ConflictError):
        await store.expire(lease, GUARD)
    assert len((await store.scan(b"/k/")).items) == 200
