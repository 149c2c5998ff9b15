"""Copies a whole store out of etcd and into etcd, with its leases.

Invariants:

- A copied lease gets its whole TTL again, as after a restart of the built-in store.
- A copied lease keeps its ID, unless something else in the same etcd uses that ID.
- The contenders for a lock keep their order, although every key gets a new revision in etcd.
"""

import collections
import contextlib
import math
import os
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

import anyio

from coordinator.store import commands, image, mvcc, port
from coordinator.store.backends.etcd import gateway, keys, large_values, messages
from tiercast import errors
from tiercast.common import key_names

# Data is copied in transactions small enough for etcd to accept without nesting.
BATCH_BYTES: Final = large_values.INLINE_BYTES // 2
BATCH_PUTS: Final = 100
AT_ONCE: Final = 16  # concurrent requests about leases, which share a sync of etcd's disk


class Store(Protocol):
    """The part of the etcd store's interface that a copy needs."""

    gateway: gateway.Gateway

    async def commit(self, txn: commands.Txn) -> port.TxnResult: ...

    async def grant(self, ttl_s: float) -> int: ...

    async def grant_with_id(self, lease: int, ttl_s: float) -> None: ...


class LeaseRecords(NamedTuple):
    """Describes the keys in which the store's user keeps facts about its leases."""

    ttl_s: Callable[[port.KeyValue], float | None] = lambda _item: None
    """Returns the TTL of an item's lease, if the item records it."""
    renumber: Callable[[port.KeyValue, int], bytes] = lambda item, _lease: item.key
    """Returns the key that an item gets if its lease has to take another ID."""


async def read_state(through: gateway.Gateway, scan: port.Scan, level: int, records: LeaseRecords) -> mvcc.State:
    """Convert a scan of all keys to a state. etcd is asked only about the leases that have no record, because it cannot
    describe a lease that has ended since the scan. The keys of such a lease are left out.
    """
    ttls = {item.lease: ttl_s for item in scan.items if item.lease and (ttl_s := records.ttl_s(item))}

    async def ask(lease: int) -> None:
        if ttl_s := (await through.call(messages.LEASED, {"ID": lease}, messages.LeaseTtlResponse)).granted_ttl_s:
            ttls[lease] = ttl_s

    await _run_concurrently(ask, {item.lease for item in scan.items if item.lease} - ttls.keys())
    return image.with_content(
        mvcc.State(revision=scan.revision, level=level),
        [item for item in scan.items if not item.lease or item.lease in ttls],
        [(mvcc.id_key(lease), mvcc.Lease(ttl_s)) for lease, ttl_s in sorted(ttls.items())],
    )


async def write_items(
    store: Store, prefix: str, items: Iterable[port.KeyValue], ttls: Mapping[int, float], records: LeaseRecords
) -> None:
    """Write the items to the store under the etcd prefix `prefix`. `ttls` has the TTL of each item's lease."""
    by_lease = collections.defaultdict[int, list[port.KeyValue]](list)
    for item in items:
        by_lease[item.lease].append(item)
    await _write(store, (commands.put(item.key, item.value) for item in by_lease.pop(0, ())))
    contenders: dict[tuple[int, bytes], commands.Put] = {}

    async def copy(old: int) -> None:
        lease, puts = await _restore_lease(store, prefix, old, ttls[old]), []
        for item in by_lease[old]:
            put = commands.put(item.key if lease == old else records.renumber(item, lease), item.value, lease=lease)
            if key_names.is_named_after_lease(os.fsdecode(item.key), old):
                contenders[item.create_revision, item.key] = put
            else:
                puts.append(put)
        await _write_leased(store, puts)

    await _run_concurrently(copy, sorted(by_lease, key=ttls.__getitem__, reverse=True))  # the timers start at once
    for _position, put in sorted(contenders.items()):
        await _write_leased(store, (put,))


async def _restore_lease(store: Store, prefix: str, lease: int, ttl_s: float) -> int:
    """Return the ID of a lease in etcd that continues `lease`."""
    with contextlib.suppress(errors.InUseError):
        await store.grant_with_id(lease, ttl_s)
        return lease
    found = await store.gateway.call(messages.LEASED, {"ID": lease, "keys": True}, messages.LeaseTtlResponse)
    start, _end = keys.cluster_key_range(prefix)
    if found.keys and all(key.startswith(start) for key in found.keys) and found.granted_ttl_s >= math.ceil(ttl_s):
        renewal = await store.gateway.call(messages.KEEP_ALIVE, {"ID": lease}, messages.KeepAliveResponse)
        if renewal.result.TTL > 0:
            return lease  # the store that is being replaced has the same lease
    return await store.grant(ttl_s)


async def _write_leased(store: Store, puts: Iterable[commands.Put]) -> None:
    with contextlib.suppress(errors.NotFoundError):  # the lease has expired during the copy
        await _write(store, puts)


async def _write(store: Store, puts: Iterable[commands.Put]) -> None:
    for batch in _batches(puts):
        await store.commit(commands.Txn(success=tuple(batch)))


def _batches(puts: Iterable[commands.Put]) -> Iterator[Sequence[commands.Put]]:
    batch: list[commands.Put] = []
    size = 0
    for put in puts:
        if batch and (size + len(put.value) > BATCH_BYTES or len(batch) == BATCH_PUTS):
            yield batch
            batch, size = [], 0
        batch.append(put)
        size += len(put.key) + len(put.value)
    if batch:
        yield batch


async def _run_concurrently[T](act: Callable[[T], Awaitable[None]], arguments: Iterable[T]) -> None:
    """Call `act` with each argument, and raise the first error."""
    remaining = iter(arguments)

    async def work() -> None:
        for argument in remaining:
            await act(argument)

    try:
        async with anyio.create_task_group() as tasks:
            for _ in range(AT_ONCE):
                tasks.start_soon(work)
    except BaseExceptionGroup as several:
        raise several.exceptions[0] from None
