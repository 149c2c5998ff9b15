"""A leader of version 0.1.0. It neither reads nor writes some keys, so they remain unchanged in the store."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager

from coordinator.state import keys
from coordinator.store import commands, port
from tests.support import mic_world

UNKNOWN = (
    keys.EVENTS,
    keys.CHANGES,
    keys.TRACES,
    keys.HOLDS,
    keys.MIGRATION,
    keys.ROLLOUT,
    keys.STAGED,
    keys.UNCONFIRMED,
    keys.ACTIVE,
)


@asynccontextmanager
async def released(world: mic_world.World) -> AsyncIterator[None]:
    """The MICs that the caller opens here count as ones of 0.1.0; the caller asks only for what those can do."""
    kept = [item for prefix in UNKNOWN for item in (await world.store.scan(prefix)).items]
    await _write(world.store, ())
    yield
    await _write(world.store, kept)


async def _write(store: port.Store, kept: Iterable[port.KeyValue]) -> None:
    gone = tuple(commands.delete_prefix(prefix) for prefix in UNKNOWN)
    await store.commit(commands.Txn((), gone, ()))
    await store.commit(commands.Txn((), tuple(commands.put(item.key, item.value) for item in kept), ()))
