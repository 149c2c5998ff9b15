"""Tells the readers of a folder which of its writes belong to staged changes, for which they must await a turn."""

import math
from collections.abc import Mapping
from typing import Final

import anyio

from coordinator.keyspace.stages import record
from coordinator.state import keys
from coordinator.store import port
from tiercast_core import effects

FRESH_S: Final = 10.0  # far less than the time for which the store keeps the changes that a watch has not taken
Records = Mapping[bytes, record.Stored]


def find(records: Records, prefix: bytes, revision: int) -> tuple[int, ...]:
    """Return the revisions of the writes whose changes were running at a revision. A response that is delayed until
    its change has gone back, or has been replaced, therefore still has the mark.
    """
    own = [one for folder, one in records.items() if folder.startswith(prefix) or prefix.startswith(folder)]
    running = (one.change for one in own if one.is_running or revision < one.revision)
    replaced = (written for one in own if revision < one.revision for written in one.record.replaced)
    found = *(one.revision for one in running if one.stage_s), *replaced
    return tuple(sorted(one for one in found if 0 < one <= revision))


def to_records(scan: port.Scan) -> dict[bytes, record.Stored]:
    return {keys.folder_of_record(item.key): record.Stored(item) for item in scan.items}


class StandbyRecords:
    """The records of the staged changes, on a standby. All its watches share one stream, so the watch of the records
    has a transaction as soon as any other watch has it.
    """

    def __init__(self, store: port.Store, clock: effects.Clock) -> None:
        self._store, self._clock, self._lock = store, clock, anyio.Lock()
        self._watch: port.Watch | None = None
        self._records: dict[bytes, record.Stored] = {}
        self._read_at = -math.inf

    async def read(self, revision: int) -> Records:
        """Return the records at a revision or later, if the stream has reached it. Raises any error of the store."""
        if self._watch is None or self._watch.revision < revision:
            async with self._lock:
                if self._watch is None or self._watch.revision < revision:
                    await self._update()
        return self._records

    async def _update(self) -> None:
        read_at, self._read_at = self._read_at, -math.inf
        if self._watch is None or self._clock.monotonic() > read_at + FRESH_S:
            scan = await self._store.scan(keys.KV_STAGED)
            if self._watch is not None:
                self._watch.close()
            self._watch = self._store.watch(keys.KV_STAGED, scan.revision + 1)
            self._records = to_records(scan)
        with anyio.move_on_after(0):
            while True:
                if (batch := await self._watch.next()).reset is not None:
                    self._records = to_records(batch.reset)
                for event in batch.events:
                    self._records.pop(folder := keys.folder_of_record(event.item.key), None)
                    self._records |= {} if event.deleted else {folder: record.Stored(event.item)}
        self._read_at = self._clock.monotonic()
