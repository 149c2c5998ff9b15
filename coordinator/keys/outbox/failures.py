"""Remembers the entries that a consumer has failed to process. Such an entry holds up the rest of its outbox.

The store has at most one record for each outbox. A record counts only while its entry exists.
"""

import anyio
import msgspec

from coordinator.request import context
from coordinator.store import commands

PREFIX = b"/private/outbox/failures"


class Failure(msgspec.Struct, frozen=True):
    """The last failure at the head of one outbox."""

    key: bytes
    cause: str
    attempts: int
    at: float
    """When the last attempt failed, as Unix time."""


class Failures:
    """The stored failures, by the prefix of their outbox."""

    def __init__(self) -> None:
        self._stored: dict[bytes, Failure] = {}
        self._is_loaded = False
        self._loading = anyio.Lock(fast_acquire=True)

    async def load(self, ctx: context.RequestContext) -> None:
        """Read the failures, unless they are known. Raises the errors of the store."""
        async with self._loading:
            if not self._is_loaded:
                for item in (await ctx.store.scan(PREFIX)).items:
                    self._stored[item.key.removeprefix(PREFIX)] = msgspec.msgpack.decode(item.value, type=Failure)
                self._is_loaded = True

    def current(self, ctx: context.RequestContext) -> dict[bytes, Failure]:
        """Return the failures whose entries are still in the store."""
        return {outbox: one for outbox, one in self._stored.items() if ctx.kv is not None and ctx.kv.usage.has(one.key)}

    def changes(
        self, ctx: context.RequestContext, outbox: bytes, key: bytes, cause: str
    ) -> dict[bytes, Failure | None]:
        """Return the records to delete because their entries are gone, and the new record if `key` has failed."""
        current = self.current(ctx)
        changes: dict[bytes, Failure | None] = dict.fromkeys(sorted(self._stored.keys() - current.keys()))
        if key:
            attempts = current[outbox].attempts if outbox in current and current[outbox].key == key else 0
            changes[outbox] = Failure(key, cause, attempts + 1, ctx.clock.wall())
        return changes

    def apply_committed(self, changes: dict[bytes, Failure | None]) -> None:
        if changes:
            merged = {**self._stored, **changes}
            self._stored = {outbox: one for outbox, one in merged.items() if one is not None}


def operations(changes: dict[bytes, Failure | None]) -> list[commands.Operation]:
    """Return the writes that store the result of `Failures.changes`."""
    return [
        commands.delete(PREFIX + outbox) if one is None else commands.put(PREFIX + outbox, msgspec.msgpack.encode(one))
        for outbox, one in changes.items()
    ]
