"""Implements the operations on a whole store in etcd: finding or creating the store, replacing its data, removing
unused large values, and exporting it.

A *history* is one complete set of the store's keys, which is kept under its own root prefix. The *guard key*
(`<prefix>/guard`) names the cluster that owns the prefix and points to the current history.

Invariants:

- Each prefix has one guard key, which belongs to one cluster.
- A history is replaced by a single put of the guard key, and the old history stays unchanged.
- A chunk of a large value is never removed while a key refers to it.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Final, Protocol

import msgspec

from coordinator.store import commands, mvcc, port
from coordinator.store.backends.etcd import (
    gateway,
    keys,
    large_values,
    messages,
    reads,
    space,
    transactions,
)
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import snapshot
from tiercast import errors
from tiercast_core import effects, names
from tiercast_core.support import new_file

ROOT_BYTES: Final = 4
KEYS_PER_READ: Final = 100  # keys read in one request
_GUARD: Final = msgspec.json.Decoder(keys.Guard)
_HOLDERS: Final = msgspec.msgpack.Decoder(tuple[bytes, ...])


class GuardRecord(msgspec.Struct, frozen=True):
    """The content of the guard key (the etcd key that identifies the cluster), and the revision at which it was
    read.
    """

    guard: keys.Guard
    revision: int


class StoreHandle(msgspec.Struct, frozen=True):
    """A handle for reading and writing one complete set of the store's keys under an etcd prefix."""

    ours: transactions.DataLocation
    root: keys.KeyLayout
    reader: reads.Reader
    level: int

    @classmethod
    def from_guard(cls, through: gateway.Gateway, prefix: str, result: GuardRecord) -> StoreHandle:
        location = transactions.DataLocation(prefix, result.guard.root, result.revision, result.guard.revision_offset)
        return cls(location, location.keys, reads.Reader(through, location.keys), result.guard.level)


class BulkStore(Protocol):
    """The store method that is needed to check a whole store."""

    async def scan(self, prefix: bytes) -> port.Scan: ...


# --- find or create ---------------------------------------------------------------------------------------------------


async def open_handle(
    through: gateway.Gateway,
    prefix: str,
    cluster: names.ClusterId,
    random: effects.Random,
    *,
    create: bool,
) -> StoreHandle:
    """Open the store's current data under the etcd prefix. If the prefix has no store and `create` is set, create
    an empty store. Raises `NotFoundError` if there is no store. The errors of `read_guard` are propagated.
    """
    result = await read_guard(through, prefix, cluster)
    if result is None and create:
        result = await claim_prefix(through, prefix, keys.Guard(keys.FORMAT, cluster, random.token(ROOT_BYTES)))
    if result is None:
        raise errors.NotFoundError(
            f"etcd has no store under the prefix {prefix}",
            hint="check the address that `tiercast store status` shows",
        )
    return StoreHandle.from_guard(through, prefix, result)


async def read_guard(through: gateway.Gateway, prefix: str, cluster: names.ClusterId) -> GuardRecord | None:
    """Read the guard key, which names the cluster that owns the etcd prefix. Return None if the prefix is empty.

    Raises `IdentityError` if the prefix belongs to another cluster, and `InUseError` if the prefix contains another
    application's keys.
    """
    guard = keys.guard_key(prefix)
    start, end = keys.cluster_key_range(prefix)
    all_of_it = {"request_range": {"key": start, "range_end": end, "limit": 1, "keys_only": True}}
    request = {"success": [transactions.range_request(guard), all_of_it]}
    answer = await through.call(messages.TXN, request, messages.Txn)
    guard_range, others = (done.response_range or messages.Range() for done in answer.responses)
    if not guard_range.kvs:
        if others.kvs:
            name = others.kvs[0].key.decode(errors="replace")
            raise errors.InUseError(
                f"etcd has other keys under the prefix {prefix}, for example {name!r}",
                hint="choose a prefix that nothing else uses",
            )
        return None
    try:
        result = _GUARD.decode(guard_range.kvs[0].value)
    except msgspec.MsgspecError:
        raise errors.InUseError(
            f"the etcd key {prefix}/guard was not written by Tiercast", hint="choose another prefix"
        ) from None
    if result.cluster != cluster:
        raise errors.IdentityError(
            f"the etcd keys under {prefix} belong to another cluster: {result.cluster} (expected {cluster})",
            hint="choose a prefix that nothing else uses",
        )
    commands.check_level(result.level)
    return GuardRecord(result, guard_range.kvs[0].mod_revision)


def decode_guard(result: messages.Range) -> keys.Guard | None:
    """Decode the guard key, which points to the store's current data, from an etcd range response. Return None if
    the key does not exist.
    """
    return _GUARD.decode(result.kvs[0].value) if result.kvs else None


async def claim_prefix(through: gateway.Gateway, prefix: str, guard: keys.Guard) -> GuardRecord | None:
    """Claim an empty etcd prefix for this cluster by creating the guard key, and return the key's content. If
    another process created the key first, return the content that the other process wrote.
    """
    start, end = keys.cluster_key_range(prefix)
    empty = transactions.compare_clause(start, commands.Target.CREATE, commands.Relation.EQUAL, 0)
    request = {
        "compare": [{**empty, "range_end": end}],
        "success": [transactions.put_request(keys.guard_key(prefix), msgspec.json.encode(guard))],
    }
    await through.call(messages.TXN, request, messages.Txn, gateway.RetryMode.REPEATABLE)
    return await read_guard(through, prefix, guard.cluster)


async def activate_root(
    through: gateway.Gateway, location: transactions.DataLocation, cluster: names.ClusterId, level: int
) -> None:
    """Make the set of keys under `location.root` the store's current data, by writing that root and the feature level
    to the guard key in etcd.

    Raises `ConflictError` if another process has changed the guard key, and `UnknownOutcomeError` if etcd does not
    confirm the write.
    """
    guard = keys.guard_key(location.prefix)
    guard_value = msgspec.json.encode(
        keys.Guard(keys.format_version_for_level(level), cluster, location.root, location.revision_offset)
    )
    unchanged = transactions.unchanged(guard, location.guard_revision)
    request = {"compare": [unchanged], "success": [transactions.put_request(guard, guard_value)]}
    try:
        succeeded = (await through.call(messages.TXN, request, messages.Txn, gateway.RetryMode.ONCE)).succeeded
    except errors.NoSpaceError as full:
        current = await space.check_rejected(through, full, 0, guard)
        if not (succeeded := current.value == guard_value):
            raise
    if not succeeded:
        raise errors.ConflictError("another process changed the store in etcd at the same time")


# --- sessions ---------------------------------------------------------------------------------------------------------


def create_session_request(location: transactions.DataLocation, session: int) -> messages.Message:
    """Return the etcd request that creates a session."""
    guard, name = keys.guard_key(location.prefix), location.keys.session_key(session)
    return {
        "compare": [transactions.unchanged(guard, location.guard_revision)],
        "success": [transactions.put_request(name, transactions.encode_request_number(0))],
        "failure": [transactions.range_request(guard)],
    }


async def trim_sessions(through: gateway.Gateway, location: transactions.DataLocation, most: int) -> None:
    """Delete the least recently used sessions, so that at most `most` remain."""
    start, root = location.keys.sessions_prefix, location.keys
    request = {
        "key": start, "range_end": commands.prefix_end(start), "keys_only": True,
        "sort_order": "ASCEND", "sort_target": "MOD",
    }  # fmt: skip
    result = await through.call(messages.RANGE, request, messages.Range)
    for old in result.kvs[: max(0, len(result.kvs) - most)]:
        await _delete_if_unchanged(through, old, root.requests_prefix(int(old.key.removeprefix(start), 16)))


async def _delete_if_unchanged(through: gateway.Gateway, item: messages.Item, prefix: bytes) -> None:
    """Delete a bookkeeping key and the keys with the prefix that belongs to it, unless that key has changed."""
    deletes = [transactions.delete_request(item.key), transactions.delete_request(prefix, commands.prefix_end(prefix))]
    request = {"compare": [transactions.unchanged(item.key, item.mod_revision)], "success": deletes}
    await through.call(messages.TXN, request, messages.Txn, gateway.RetryMode.REPEATABLE)


# --- unused large values ----------------------------------------------------------------------------------------------


async def delete_unused_chunks(through: gateway.Gateway, location: transactions.DataLocation) -> None:
    """Delete the chunks of large values that are no longer used. Chunks are left over when their key is deleted or
    overwritten. Errors are ignored, because the next cleanup deletes any remaining chunks.
    """
    start = location.keys.chunk_users_prefix
    request = {"key": start, "range_end": commands.prefix_end(start)}
    try:
        result = await through.call(messages.RANGE, request, messages.Range)
        for item in result.kvs:
            group = bytes.fromhex(item.key.removeprefix(start).decode())
            if not await _is_referenced(through, location.keys, group, _HOLDERS.decode(item.value)):
                await _delete_if_unchanged(through, item, location.keys.chunks_prefix(group))
    except errors.TiercastError, msgspec.MsgspecError, ValueError:
        return


async def _is_referenced(
    through: gateway.Gateway, root: keys.KeyLayout, group: bytes, holders: Sequence[bytes]
) -> bool:
    for position in range(0, len(holders), KEYS_PER_READ):
        request = {
            "success": [
                transactions.range_request(root.to_etcd_key(key))
                for key in holders[position : position + KEYS_PER_READ]
            ]
        }
        answer = await through.call(messages.TXN, request, messages.Txn)
        stored = [large_values.decode_value(item.value) for item in answer.items]
        if any(isinstance(reference, large_values.ChunkReference) and reference.group == group for reference in stored):
            return True
    return False


# --- export and check -------------------------------------------------------------------------------------------------


def write_snapshot(target: Path, cluster: names.ClusterId, state: mvcc.State) -> None:
    """Write the store's content, with digests, to a new snapshot file."""
    with new_file.create(target) as file:
        file.writelines(snapshot.encode(snapshot.Header(snapshot.FORMAT, cluster, log.NOTHING, ()), state))


async def check(store: BulkStore) -> port.CheckReport:
    """Check the store for damage by reading every key and every large value."""
    try:
        scan = await store.scan(b"")
    except errors.DamagedError as error:
        return port.CheckReport(0, 0, (error.message,))
    return port.CheckReport(len(scan.items), sum(len(item.key) + len(item.value) for item in scan.items))
