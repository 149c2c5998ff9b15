"""Overlaps the reads of many keys, because an external store may take seconds for each call."""

from collections.abc import Iterable

import anyio

from coordinator.store import port


class _Prefetched:
    """Reads the prefetched keys and prefixes from memory, and all others from the store."""

    def __init__(self, store: port.Store) -> None:
        self._store = store
        self._items: dict[bytes, port.KeyValue | None] = {}
        self._scans: dict[bytes, port.Scan] = {}

    async def get(self, key: bytes) -> port.KeyValue | None:
        if key not in self._items:
            self._items[key] = await self._store.get(key)
        return self._items[key]

    async def scan(self, prefix: bytes) -> port.Scan:
        if prefix not in self._scans:
            scan = self._scans[prefix] = await self._store.scan(prefix)
            self._items |= {item.key: item for item in scan.items}
        return self._scans[prefix]


async def read(store: port.Store, keys: Iterable[bytes], prefixes: Iterable[bytes] = ()) -> port.Reader:
    """Return a reader for a single pass over these keys and prefixes. Errors of the store are passed on to
    the caller.
    """
    if not isinstance(store, port.External):
        return store
    reader = _Prefetched(store)
    try:
        async with anyio.create_task_group() as tasks:
            for key in keys:
                tasks.start_soon(reader.get, key)
            for prefix in prefixes:
                tasks.start_soon(reader.scan, prefix)
    except BaseExceptionGroup as several:
        raise several.exceptions[0] from None
    return reader
