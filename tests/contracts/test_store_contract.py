"""Tests the contract that every store backend must fulfil. `backends` lists the backends."""

import asyncio
import operator
import pathlib
import time
from collections.abc import AsyncIterator

import msgspec
import pytest

from coordinator.store import commands, port
from tests.contracts import backends
from tiercast import errors
from tiercast.common import limits

pytestmark = pytest.mark.anyio
WAIT_S = 60.0


@pytest.fixture(params=[backend.param(name) for name, backend in backends.BACKENDS.items()])
async def store(request: pytest.FixtureRequest, tmp_path: pathlib.Path) -> AsyncIterator[port.Store]:
    backend: backends.Backend = request.param
    reason = backend.lacks.get(request.function.__name__)
    if reason is not None:
        request.applymarker(pytest.mark.xfail(reason=reason, strict=True))
    async with backend.opening(tmp_path / "store") as opened:
        yield opened


async def initial_revision(store: port.Store) -> int:
    """Return the initial revision, which is above 0 for a backend that stores its own records among the keys."""
    return (await store.scan(b"")).revision


def txn(*operations: commands.Operation, when: tuple[commands.Compare, ...] = ()) -> commands.Txn:
    return commands.Txn(when, operations)


async def test_a_scan_between_two_keys_counts_what_its_limit_omits(store):
    await store.commit(txn(*(commands.put(b"/r/%03d" % number, b"v") for number in range(100))))
    page = await store.scan(b"/r/", limit=2, between=(b"/r/010", b"/r/090"))
    assert ([item.key for item in page.items], page.more, page.count) == ([b"/r/010", b"/r/011"], True, 80)
    last = await store.scan(b"/r/", limit=2, between=(b"/r/099", b"/z"))
    assert (len(last.items), last.more, last.count) == (1, False, 1)


async def test_a_value_almost_as_large_as_a_request_to_etcd_is_stored(store):
    value = bytes(range(256)) * (6 * 1024 - 16)
    await store.commit(txn(commands.put(b"/large", value)))
    assert (await store.get(b"/large")).value == value


@pytest.mark.parametrize("size_bytes", [256, 257, 300_000, 1_100_000])
async def test_a_comparison_of_values_depends_neither_on_their_size_nor_on_how_they_were_written(store, size_bytes):
    session = await store.open_session()
    values = {b"/text": b"m" * size_bytes, b"/low": bytes(size_bytes), b"/marked": b"\0\xffR".ljust(size_bytes, b"m")}
    puts = [commands.put(key, value) for key, value in values.items()]
    for number, padding in enumerate((b"", bytes(1024 * 1024)), 1):
        request = commands.RequestId(session, number, number)
        await commit_until_resolved(store, commands.Txn((), (*puts, commands.put(b"/padding", padding)), (), request))
        true, false = [], []
        for key, value in (*values.items(), (b"/missing", None)):
            for operand in (value or b"", (value or b"") + b"!", b""):
                for relation, holds in zip(
                    commands.Relation, (operator.eq, operator.ne, operator.lt, operator.gt), strict=True
                ):
                    compare = commands.Compare(key, commands.Target.VALUE, relation, operand)
                    (true if value is not None and holds(value, operand) else false).append(compare)
        cases = [((one,), True) for one in true] + [((one,), False) for one in false]
        if size_bytes > 257:  # fewer cases, because each of them moves megabytes
            cases = [case for case in cases if case[0][0].key == b"/text"]
        else:
            cases += [(tuple(true * 4), True), ((*true * 4, false[0]), False)]
        for compares, expected in cases:
            result = await store.commit(commands.Txn(compares, (commands.read(b"/a"),), (commands.delete(b"/a"),)))
            assert (result.succeeded, len(result.responses)) == (expected, 1), (compares[0].key, compares[0].relation)


async def test_a_large_value_is_swapped_once_if_it_still_equals_a_large_operand(store):
    old, new, session = b"o" * 600_000, b"n" * 600_000, await store.open_session()
    await commit_until_resolved(
        store, commands.Txn((), (commands.put(b"/k", old),), (), commands.RequestId(session, 1))
    )
    swap = commands.Txn((commands.compare_value(b"/k", old),), (commands.put(b"/k", new),))
    for number, expected in ((2, True), (2, True), (3, False)):
        request = msgspec.structs.replace(swap, request=commands.RequestId(session, number))
        assert (await commit_until_resolved(store, request)).succeeded is expected
    assert (await store.get(b"/k")).version == 2


async def commit_until_resolved(store: port.Store, request: commands.Txn) -> port.TxnResult:
    """Retry as a caller does: on a busy disk, three members may need longer than their timeout for 4 MiB."""
    assert request.request is not None
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            return await store.commit(request)
        except errors.UnknownOutcomeError:
            assert time.monotonic() < deadline


async def test_committed_value_is_readable(store: port.Store) -> None:
    after = await initial_revision(store) + 1
    result = await store.commit(txn(commands.put(b"/a", b"1"), commands.put(b"/b", b"2")))
    assert result == port.TxnResult(True, after, (port.PutDone(), port.PutDone()))
    assert await store.get(b"/a") == port.KeyValue(b"/a", b"1", after, after, 1)
    assert await store.get(b"/none") is None
    assert [item.key for item in (await store.scan(b"/")).items] == [b"/a", b"/b"]


async def test_failed_compare_is_a_result_and_not_an_error(store: port.Store) -> None:
    put = await store.commit(txn(commands.put(b"/a", b"1")))
    result = await store.commit(txn(commands.put(b"/a", b"2"), when=(commands.compare_mod(b"/a", 10**9),)))
    assert not result.succeeded
    assert result.revision == put.revision


async def test_exactly_one_concurrent_compare_and_swap_succeeds(store: port.Store) -> None:
    results = await asyncio.gather(
        *(
            store.commit(txn(commands.put(b"/lock", b"%d" % at), when=(commands.compare_absent(b"/lock"),)))
            for at in range(50)
        )
    )
    assert sum(result.succeeded for result in results) == 1


async def test_scan_supports_limits_and_older_revisions(store: port.Store) -> None:
    base = await initial_revision(store)
    for at in range(4):
        await store.commit(txn(commands.put(b"/k/%d" % at, b"")))
    limited = await store.scan(b"/k/", limit=3)
    assert (len(limited.items), limited.more) == (3, True)
    older = await store.scan(b"/k/", revision=base + 2)
    assert ([item.key for item in older.items], older.revision) == ([b"/k/0", b"/k/1"], base + 2)
    await store.compact(base + 3)
    for revision, state in ((base + 2, "compacted"), (base + 9, "in the future")):
        with pytest.raises(errors.ConflictError, match=f"^revision {revision} is {state}"):
            await store.scan(b"/k/", revision=revision)


async def test_scan_continues_after_the_last_key_of_the_previous_page(store: port.Store) -> None:
    await store.commit(txn(*(commands.put(b"/p/%d" % at, b"") for at in range(5)), commands.put(b"/q", b"")))
    found: list[bytes] = []
    more = True
    while more:
        page = await store.scan(b"/p/", limit=2, after=found[-1] if found else b"")
        found += [item.key for item in page.items]
        more = page.more
    assert found == [b"/p/%d" % at for at in range(5)]


async def test_an_exact_watch_omits_the_longer_keys(store: port.Store) -> None:
    await store.commit(txn(commands.put(b"/w/a", b"1"), commands.put(b"/w/ab", b"1")))
    watch = store.watch(b"/w/a", exact=True)
    first = await watch.next()
    assert [item.key for item in first.reset.items] == [b"/w/a"]
    await store.commit(txn(commands.put(b"/w/ab", b"2")))
    await store.commit(txn(commands.put(b"/w/a", b"2"), commands.delete(b"/w/ab")))
    for one in (watch, store.watch(b"/w/a", first.revision + 1, exact=True)):
        batch = await asyncio.wait_for(one.next(), WAIT_S)
        assert [event.item.key for event in batch.events] == [b"/w/a"]
        one.close()


async def test_watch_delivers_the_current_content_and_then_the_changes(store: port.Store) -> None:
    await store.commit(txn(commands.put(b"/w/a", b"1")))
    watch = store.watch(b"/w/")
    first = await watch.next()
    assert first.reset is not None
    assert [item.key for item in first.reset.items] == [b"/w/a"]
    await store.commit(txn(commands.put(b"/foreign", b"")))
    await store.commit(txn(commands.put(b"/w/b", b"2"), commands.delete(b"/w/a")))
    batch = await asyncio.wait_for(watch.next(), WAIT_S)
    assert [(e.item.key, e.deleted) for e in batch.events] == [(b"/w/b", False), (b"/w/a", True)]
    assert batch.revision == watch.revision == first.revision + 2
    watch.close()
    with pytest.raises(errors.NoQuorumError):
        await watch.next()


async def test_watch_from_a_revision_misses_nothing_and_ignores_keys_outside_its_prefix(
    store: port.Store,
) -> None:
    base = await initial_revision(store)
    for at in range(3):
        await store.commit(txn(commands.put(b"/w/%d" % at, b"")))
    watch = store.watch(b"/w/", base + 2)
    assert [e.item.key for e in (await watch.next()).events] == [b"/w/1", b"/w/2"]
    waiting = asyncio.ensure_future(watch.next())
    await store.commit(txn(commands.put(b"/x", b"")))
    await asyncio.sleep(0)
    assert not waiting.done()
    assert base + 3 <= watch.revision <= base + 4  # the key outside the prefix may advance the revision
    await store.commit(txn(commands.put(b"/w/9", b"")))
    assert len((await waiting).events) == 1
    watch.close()


async def test_a_watch_ends_when_the_store_closes(store: port.Store) -> None:
    watch = store.watch(b"/w/", await initial_revision(store) + 1)
    batches: list[port.Batch] = []
    first = asyncio.Event()

    async def follow() -> None:
        async for batch in watch:
            batches.append(batch)
            first.set()

    task = asyncio.ensure_future(follow())
    await store.commit(txn(commands.put(b"/w/1", b"")))
    await asyncio.wait_for(first.wait(), WAIT_S)
    await store.close()
    await asyncio.wait_for(task, WAIT_S)
    assert len(batches) == 1


async def test_repeated_request_is_applied_once(store: port.Store) -> None:
    session = await store.open_session()
    request = commands.Txn(success=(commands.put(b"/a", b""),), request=commands.RequestId(session, 1))
    first, again = await store.commit(request), await store.commit(request)
    assert (first.succeeded, again.succeeded, again.repeated) == (True, True, True)
    item = await store.get(b"/a")
    assert item is not None
    assert (item.version, item.mod_revision) == (1, first.revision)
    assert again.revision == first.revision
    foreign = commands.Txn(success=(commands.put(b"/a", b""),), request=commands.RequestId(session + 99, 1))
    with pytest.raises(errors.UnknownOutcomeError):
        await store.commit(foreign)


@pytest.mark.alone  # the key must be written and read within the lease's TTL
async def test_lease_expires_with_its_keys_unless_it_is_kept_alive(store: port.Store) -> None:
    lease = await store.grant(3.0)
    await store.commit(txn(commands.put(b"/leased", b"", lease=lease)))
    await store.keep_alive(lease)
    assert await store.get(b"/leased") is not None
    deadline = time.monotonic() + WAIT_S
    while await store.get(b"/leased") is not None:
        assert time.monotonic() < deadline
        await asyncio.sleep(0.02)
    with pytest.raises(errors.NotFoundError):
        await store.keep_alive(lease)
    with pytest.raises(errors.NotFoundError):
        await store.commit(txn(commands.put(b"/leased", b"", lease=lease)))


async def test_revoking_a_lease_deletes_its_keys_immediately(store: port.Store) -> None:
    lease = await store.grant(60)
    await store.commit(txn(commands.put(b"/leased", b"", lease=lease)))
    await store.revoke(lease)
    assert await store.get(b"/leased") is None
    with pytest.raises(errors.NotFoundError):
        await store.revoke(lease)


async def test_lease_command_is_rejected_if_its_conditions_no_longer_hold(store: port.Store) -> None:
    await store.commit(txn(commands.put(b"/term", b"1")))
    before, after = ((commands.compare_value(b"/term", value),) for value in (b"1", b"2"))
    lease = await store.grant(60, before)
    await store.commit(txn(*(commands.put(b"/leased/%d" % at, b"", lease=lease) for at in range(70))))
    await store.commit(txn(commands.put(b"/leased/0", b"elsewhere")))
    await store.keep_alive(lease, before)
    await store.commit(txn(commands.put(b"/term", b"2")))
    for act in (store.grant(60, before), store.keep_alive(lease, before), store.revoke(lease, before)):
        with pytest.raises(errors.ConflictError):
            await act
    assert len((await store.scan(b"/leased/")).items) == 70
    await store.keep_alive(lease, after)
    await store.revoke(lease, after)
    assert [item.key for item in (await store.scan(b"/leased/")).items] == [b"/leased/0"]
    for act in (store.keep_alive(lease, after), store.revoke(lease, after)):
        with pytest.raises(errors.NotFoundError):
            await act


async def test_invalid_transactions_are_rejected_and_change_nothing(store: port.Store) -> None:
    base = await initial_revision(store)
    with pytest.raises(errors.UsageError):
        await store.commit(txn(commands.put(b"/a", b"1"), commands.put(b"/a", b"2")))
    with pytest.raises(errors.TooLargeError):
        await store.commit(txn(commands.put(b"/a", bytes(limits.STORE_VALUE_BYTES + 1))))
    assert (await store.scan(b"")).revision == base


async def test_a_document_of_many_chunks_is_written_in_one_transaction(store: port.Store) -> None:
    chunks = [commands.put(b"/body/%03d" % at, bytes([at]) * limits.CHUNK_BYTES) for at in range(64)]
    session = await store.open_session()
    whole = commands.Txn(success=tuple(chunks), request=commands.RequestId(session, 1))
    result = await commit_until_resolved(store, whole)
    found = (await store.scan(b"/body/")).items
    assert [(item.key, item.value) for item in found] == [(put.key, put.value) for put in chunks]
    assert {item.mod_revision for item in found} == {result.revision}


async def test_status_reports_size_and_leader(store: port.Store) -> None:
    result = await store.commit(txn(commands.put(b"/a", b"12345")))
    await store.get(b"/a")
    status = await store.status()
    assert (status.revision, status.keys) == (result.revision, 1)
    assert status.size_bytes == 7 or status.backend == "etcd"  # etcd reports the size of its whole database
    assert status.leader in [one.member for one in status.members]


def test_every_expected_failure_of_a_backend_names_an_existing_test() -> None:
    for backend in backends.BACKENDS.values():
        assert set(backend.lacks) <= set(globals())
