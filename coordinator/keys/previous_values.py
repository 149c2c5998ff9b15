"""Reads the values that keys had before the changes of a watch.

Invariant: a change is never reported without a previous value that has existed.
"""

import itertools
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import anyio.lowlevel

from coordinator.store import port, watch
from tiercast import errors
from tiercast.common import limits

TRANSACTION_BYTES: Final = (
    16 * 1024 * 1024
)  # of one transaction's previous values, which cannot be split into responses
READ_AHEAD: Final = 32  # events whose previous values an external store returns for one request

Scan = Callable[[watch.ScanQuery, int], Awaitable[port.Scan]]


async def read(
    scan: Scan, prefix: bytes, events: Sequence[port.Event], limit: int, external: port.External | None = None
) -> list[port.KeyValue | None]:
    """Return the previous item of each leading event, for about `limit` events and one response. The result covers
    whole transactions, and is empty if the first transaction's previous values are compacted or too large.
    """
    found: list[port.KeyValue | None] = []
    latest: dict[bytes, port.KeyValue] = {}
    size_bytes = 0
    for revision, group in itertools.groupby(events, lambda event: event.item.mod_revision):
        changes = list(group)
        existing = {event.item.key for event in changes if event.deleted or event.item.create_revision != revision}
        if external is not None and len(changes) <= READ_AHEAD and existing - latest.keys():
            latest |= await _read_ahead(external, events[len(found) : len(found) + READ_AHEAD], latest)
        stored = await _read_keys(scan, prefix, sorted(existing - latest.keys()), revision - 1)
        if stored is None:
            break
        latest |= stored
        for event in changes:
            found.append(before := latest.pop(event.item.key, None))
            size_bytes += len(event.item.key) + len(event.item.value) + (0 if before is None else len(before.value))
            if not event.deleted:
                latest[event.item.key] = event.item
        if len(found) >= limit or size_bytes > limits.KV_PAGE_BYTES:
            break
    return found


async def _read_ahead(
    store: port.External, events: Sequence[port.Event], known: dict[bytes, port.KeyValue]
) -> dict[bytes, port.KeyValue]:
    """Read the items that the keys had before their first change among `events`."""
    first: dict[bytes, int] = {}
    for event in events:
        if event.item.key not in known:
            first.setdefault(event.item.key, event.item.mod_revision - 1)
    return {item.key: item for item in await store.get_earlier(list(first.items())) if item is not None}


async def _read_keys(
    scan: Scan, prefix: bytes, keys: Sequence[bytes], revision: int
) -> dict[bytes, port.KeyValue] | None:
    """Read keys that existed at a revision, or return None. The pages grow while the keys are adjacent, as they are in
    the deletion of a prefix.
    """
    wanted, page_keys, size_bytes = set(keys), 1, 0
    found: dict[bytes, port.KeyValue] = {}
    for key in keys:
        if key in found:
            continue
        await anyio.lowlevel.checkpoint()
        try:
            page = await scan(watch.ScanQuery(prefix, page_keys, between=(key, keys[-1] + b"\0")), revision)
        except errors.ConflictError:
            return None
        matches = {item.key: item for item in page.items if item.key in wanted and item.mod_revision <= revision}
        found |= matches
        size_bytes += sum(len(item.value) for item in matches.values())
        if key not in matches or size_bytes > TRANSACTION_BYTES:
            return None
        page_keys = min(2 * page_keys, limits.KV_PAGE_KEYS) if len(matches) == len(page.items) else 1
    return found
