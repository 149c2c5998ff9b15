"""Mirrors a map of records to the keys below one prefix of the store.

A failed write is repeated by the next call, and does not fail the caller: reporting a problem matters most when the
store has one too.
"""

import itertools
from collections.abc import Mapping

import anyio
import msgspec

from coordinator.request import context
from coordinator.store import commands
from tiercast import errors
from tiercast_core.host import logs

AT_ONCE = 500  # records in one transaction
LOCK_S = 2.0  # a large apply holds the write lock for longer

_LOG = logs.Log("mic")


class PrefixRecordStore[Record]:
    """What the store holds below a prefix, by the rest of the key."""

    def __init__(self, prefix: bytes, kind: type[Record]) -> None:
        self._prefix, self._kind = prefix, kind
        self._stored: dict[str, Record] = {}
        self._is_failing = False

    async def load(self, ctx: context.RequestContext) -> Mapping[str, Record]:
        self._stored = {
            item.key.removeprefix(self._prefix).decode(): msgspec.msgpack.decode(item.value, type=self._kind)
            for item in (await ctx.store.scan(self._prefix)).items
        }
        return self._stored

    async def save(self, ctx: context.RequestContext, wanted: Mapping[str, Record]) -> None:
        """Write the records that have changed, and delete those that `wanted` lacks."""
        keys = iter(sorted(key for key in {*wanted, *self._stored} if wanted.get(key) != self._stored.get(key)))
        while ctx.is_writable and (batch := tuple(itertools.islice(keys, AT_ONCE))):
            if not await self._commit(ctx, {key: wanted.get(key) for key in batch}):
                return

    async def _commit(self, ctx: context.RequestContext, changes: Mapping[str, Record | None]) -> bool:
        writes = tuple(
            commands.delete(self._prefix + key.encode())
            if record is None
            else commands.put(self._prefix + key.encode(), msgspec.msgpack.encode(record))
            for key, record in changes.items()
        )
        with anyio.move_on_after(LOCK_S) as waiting:
            await ctx.write_lock.acquire()
        if waiting.cancelled_caught:
            return False
        try:
            await ctx.commit(context.Change(writes, ctx.state))
        except errors.TiercastError as error:
            if not self._is_failing:
                _LOG.warning("could not store the open problems", reason=error.message)
            self._is_failing = True
            return False
        finally:
            ctx.write_lock.release()
        self._is_failing = False
        self._stored = {key: one for key, one in (self._stored | dict(changes)).items() if one is not None}
        return True
