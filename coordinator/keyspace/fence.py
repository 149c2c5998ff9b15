"""Settles the writes whose outcome is unknown, before a decision that such a write could make wrong.

Every transaction with a folder guard is conditional on the revision of one key, the fence. After the fence has been
written again, an earlier transaction of that kind has either been committed or never will be. Any other write that has
entered the store's log by then lies before the fence. A transaction that has only missed the fence is sent again,
because its folder is still held.
"""

from collections.abc import Awaitable, Callable
from typing import Final

import anyio

from coordinator.keyspace import owned_folders, quota
from coordinator.state import keys
from coordinator.store import commands, port

REMEMBERED: Final = 4096  # folders; after that, every lenient guard fails once


class Fence:
    """What one leader knows about its guarded transactions, and about its writes with an unknown outcome."""

    def __init__(self, store: port.Store, usage: quota.Usage, write: Callable[[commands.Put], Awaitable[int]]) -> None:
        """`write` commits a put as the leader, and returns its revision."""
        self._store, self._usage, self._write = store, usage, write
        self._settling = anyio.Lock()
        self._unknown = self._last_guarded = self._settled = 0
        """Unknown outcomes are numbered. These are the last one, the last guarded one and the last settled one."""
        self._schema_revision = 0
        self._guarded: dict[bytes, int] = {}
        """The revision of the last guarded write in each folder."""
        self._forgotten = 0
        """`_guarded` may lack the writes up to this revision."""

    @property
    def knows_schemas(self) -> bool:
        """Whether the schemas of the owned folders are the same in memory as in the store."""
        usage = self._usage
        return usage.is_counted and self._settled >= self._last_guarded and usage.revision >= self._schema_revision

    def note_unknown_outcome(self, *, is_guarded: bool = False) -> None:
        self._unknown += 1
        if is_guarded:
            self._last_guarded = self._unknown

    def note_guarded_write(self, prefix: bytes, revision: int, *, changes_schema: bool) -> None:
        if len(self._guarded) >= REMEMBERED:
            self._forgotten, self._guarded = max(self._forgotten, *self._guarded.values()), {}
        self._guarded[prefix] = max(revision, self._guarded.get(prefix, 0))
        if changes_schema:
            self._schema_revision = max(self._schema_revision, revision)

    async def has_guarded_write(self, prefix: bytes, after: int) -> bool:
        """Return whether a guarded transaction may have written a key with this prefix after a revision."""
        term = await self._store.get(keys.TERM)
        if term is None or max(term.mod_revision, self._forgotten) > after:
            return True
        return any(revision > after and owned_folders.overlap(own, prefix) for own, revision in self._guarded.items())

    async def condition(self) -> commands.Compare:
        item = await self._store.get(keys.KV_FENCE)
        return commands.compare_mod(keys.KV_FENCE, 0 if item is None else item.mod_revision)

    async def settle(self, *, every_write: bool = False) -> None:
        """Wait until `knows_schemas`. Raises `NoCoordinatorError` if that takes too long, or any error of the store."""
        needed = self._unknown if every_write else 0
        while self._settled < needed or not self.knows_schemas:
            async with self._settling:
                if self._settled < max(needed, self._last_guarded):
                    unknown, is_guarded = self._unknown, self._settled < self._last_guarded
                    self._schema_revision = max(
                        await self._write(commands.Put(keys.KV_FENCE, b"")), self._schema_revision
                    )
                    self._settled, self._forgotten = unknown, self._schema_revision if is_guarded else self._forgotten
            await self._usage.catch_up(self._schema_revision)
