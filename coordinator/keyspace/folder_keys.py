"""Reads all keys of a folder for a check, and works out which keys a transaction would leave there."""

from collections.abc import Callable, Iterable, Sequence

import anyio.lowlevel

from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import key_names, limits
from tiercast_core.document import upward_keys
from tiercast_core.propagation.keys import hash_tree


async def read(store: port.Store, prefix: bytes, counts: Callable[[port.KeyValue], bool]) -> list[port.KeyValue]:
    """Return the keys of a folder that count. If they exceed the limit for a check, the rest is not read."""
    found: list[port.KeyValue] = []
    last, has_more = b"", True
    while has_more and len(found) <= limits.KV_CHECKED_KEYS:
        page = await store.scan(prefix, limit=limits.KV_PAGE_KEYS, after=last)
        found += filter(counts, page.items)
        last, has_more = page.items[-1].key if page.items else last, page.more
        await anyio.lowlevel.checkpoint()
    return found


async def read_checked(store: port.Store, prefix: bytes) -> list[port.KeyValue]:
    """Return a folder's keys without the queues of locks. Raises `TooLargeError` if they are too many to check."""
    found = await read(store, prefix, lambda item: not _is_queued(item.key, item.lease))
    if len(found) > limits.KV_CHECKED_KEYS:
        raise errors.TooLargeError(
            f"{upward_keys.format_key(prefix)} has too many keys to be checked as a whole (limit "
            f"{limits.KV_CHECKED_KEYS})",
            hint="give each subfolder a schema of its own",
        )
    return found


def after(
    prefix: bytes, stored: Iterable[hash_tree.Entry], operations: Sequence[commands.Operation]
) -> Iterable[hash_tree.Entry]:
    """Return the keys of a folder after some operations. The revisions of a written key are 0."""
    entries = {entry.key: entry for entry in stored}
    for one in operations:
        if isinstance(one, commands.Delete):
            for key in [key for key in entries if one.key <= key < one.end] if one.end else [one.key]:
                entries.pop(key, None)
        elif isinstance(one, commands.Put) and one.key.startswith(prefix) and not _is_queued(one.key, one.lease):
            entries[one.key] = hash_tree.Entry(one.key, one.value, 0, 0, 0, one.lease)
    return entries.values()


def to_entry(item: port.KeyValue) -> hash_tree.Entry:
    return hash_tree.Entry(item.key, item.value, item.create_revision, item.mod_revision, item.version, item.lease)


def _is_queued(key: bytes, lease: int) -> bool:
    return bool(lease) and key_names.is_named_after_lease(key.decode(errors="replace"), lease)
