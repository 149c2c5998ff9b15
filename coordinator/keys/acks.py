"""Keeps the keys under `/acks/` up to date while clients are reading or watching them."""

from collections.abc import AsyncIterator, Callable
from typing import Final

import anyio
import msgspec

from coordinator.keyspace import ack_keys
from coordinator.request import context, long_poll, visibility
from coordinator.store import port, watch
from tiercast_core import names

UPDATE_S: Final = 0.2  # limits the cost of many readers, because an update visits every server


class Ack(msgspec.Struct, frozen=True):
    """The value of a server's key under `/acks/`. The last four fields are empty until the server has sent an
    ack.
    """

    server: names.ServerName
    site: names.SiteName
    sync: str
    connected: bool
    generation: int = 0
    revision: int = 0
    level: str = "none"
    code: str = ""


async def current(ctx: context.RequestContext) -> ack_keys.AckKeys:
    """Bring the keys under `/acks/` up to date with the servers' latest acks, and return the keys."""
    assert ctx.kv is not None, "the leader always has a keyspace"
    space = ctx.kv
    if space.acks.revision != long_poll.index(ctx):
        await anyio.sleep(max(0.0, space.acks_updated + UPDATE_S - ctx.clock.monotonic()))
    if space.acks.revision != (index := long_poll.index(ctx)):
        space.acks.update(index, _values(ctx))
        space.acks_updated = ctx.clock.monotonic()
    return space.acks


async def scan(
    ctx: context.RequestContext, caller: context.Caller, wanted: watch.ScanQuery, revision: int
) -> port.Scan:
    """Read the keys under `/acks/` of the sites that the caller may see. Raises `ConflictError` if the revision is
    not available.
    """
    keys = await current(ctx)
    if (is_visible := _filter(ctx, caller)) is None:
        return keys.scan(wanted, revision)
    every = keys.scan(msgspec.structs.replace(wanted, limit=0), revision)
    items = tuple(filter(is_visible, every.items))
    return port.Scan(items[: wanted.limit or None], every.revision, 0 < wanted.limit < len(items))


def _filter(ctx: context.RequestContext, caller: context.Caller) -> Callable[[port.KeyValue], bool] | None:
    """Return a function that tells whether the caller may see a key, or None if the caller may see all sites."""
    sites = visibility.sites(ctx, caller.person)
    return None if sites is None else lambda item: item.key.split(b"/")[2].decode() in sites


class Watch:
    """A watch on the keys under `/acks/`. It has the same interface as a watch on the store."""

    def __init__(self, ctx: context.RequestContext, caller: context.Caller, prefix: bytes, from_revision: int) -> None:
        self._ctx = ctx
        self._caller = caller
        self._prefix = prefix
        self.revision = from_revision - 1

    async def next(self) -> port.Batch:
        while True:
            keys = await current(self._ctx)
            events = keys.events_since(self.revision + 1, self._prefix)
            self.revision = max(self.revision, keys.revision)
            if events is None:
                reset = await scan(self._ctx, self._caller, watch.ScanQuery(self._prefix), 0)
                return port.Batch(revision=reset.revision, reset=reset)
            if (is_visible := _filter(self._ctx, self._caller)) is not None:
                events = [event for event in events if is_visible(event.item)]
            if events:
                return port.Batch(revision=keys.revision, events=tuple(events))
            if self._ctx.step_down_reason is not None:
                raise self._ctx.step_down_reason
            await long_poll.wait_until_above(self._ctx, keys.revision, long_poll.WAIT_S)

    async def __aiter__(self) -> AsyncIterator[port.Batch]:
        while True:
            yield await self.next()

    def close(self) -> None:
        """Do nothing, because the watch holds no resources."""


def _values(ctx: context.RequestContext) -> dict[bytes, bytes]:
    convergence, values = ctx.convergence, {}
    for server, target in convergence.targets.items():
        facts = convergence.facts[server]
        value = Ack(target.name, target.site, str(facts.sync), bool(facts.links))
        if (ack := facts.ack) is not None:
            value = msgspec.structs.replace(
                value,
                generation=ack.version.generation,
                revision=ack.version.revision,
                level=ack.level.label,
                code=ack.code,
            )
        values[ack_keys.PREFIX + f"{target.site}/{target.name}".encode()] = msgspec.json.encode(value)
    return values
