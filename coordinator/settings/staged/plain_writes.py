"""Handles a put or a deletion that is not submitted as a change. In an applied folder, a put must fit its key's type,
and a request with `unless_used` is declined if a program may use its key. The client then submits it as a change.

Invariants:

- A write outside the applied folders costs a few lookups in memory.
- Doubt declines a write. Only the planner decides whether it needs stages.
"""

import collections
import math
import weakref
from collections.abc import Iterable
from typing import Final

import anyio

from coordinator.keys import followers, operations, site_changes
from coordinator.keyspace import key_access, owned_folders, transactions, type_markers
from coordinator.request import context
from coordinator.settings import server_readers
from coordinator.settings.staged import folders, surveys, value_types
from coordinator.state import keys
from coordinator.store import commands
from tiercast.api import kv, readers
from tiercast_core.propagation.keys import reader_table

FRESH_S: Final = 1.0  # for which one survey of the servers serves the writes to a published folder
REMEMBERED: Final = 10_000  # unused keys
_DECLINED: Final = kv.Done(revision=0, succeeded=False)
_Uses = dict[bytes, set[readers.UsedKeys | None]]
"""What the programs of each folder use. None stands for all keys."""


class _Known:
    """Which keys are in use. It is forgotten after `FRESH_S`, when a new program is heard of, and when the document or
    the record of any folder changes.
    """

    def __init__(self) -> None:
        self.until, self.arrivals, self.document, self.records = -math.inf, 0, object(), object()
        self.table, self.listings = reader_table.Table(), server_readers.LastListings()
        """The coordinator's own, from the first use on."""
        self.of_clients: _Uses = {}
        self.of_servers: dict[bytes, _Uses] = {}
        """By the folder about which the servers have been asked."""
        self.unused: set[bytes] = set()
        self.surveying = weakref.WeakValueDictionary[bytes, anyio.Lock]()

    def is_current(self, ctx: context.RequestContext, space: transactions.Keyspace) -> bool:
        return (
            self.table.arrivals + self.listings.arrivals == self.arrivals
            and space.owned.followed is self.records
            and ctx.state.document is self.document
            and ctx.clock.monotonic() < self.until
        )


def _list_folders(key: bytes) -> list[bytes]:
    """Return the folders in which a key lies, innermost first."""
    found, end = [], len(key)
    while (end := key.rfind(b"/", 0, end)) > 0:
        found.append(key[: end + 1])
    return found


def _is_applied(space: transactions.Keyspace, key: bytes) -> bool:
    """A folder whose history comes from the document has no record, but it has the markers of its file."""
    return key.startswith(space.owned.recorded) or key.startswith(space.usage.markers.roots)  # noqa: PIE810 no copy


def _needs_type_check(space: transactions.Keyspace, key: bytes, value: bytes) -> bool:
    folder = space.usage.markers.folders.get(type_markers.folder_of(key))
    return folder is not None and folder.needs_check(key, value)


def can_put_at_once(ctx: context.RequestContext, put: commands.Put, *, unless_used: bool) -> bool:
    """Return whether memory alone shows that a put without a lease would be neither rejected nor declined."""
    space, key = ctx.kv, put.key
    assert space is not None, "the leader always has a keyspace"
    if not _is_applied(space, key):
        return True
    if _needs_type_check(space, key, put.value):
        return False
    if not unless_used or (key in (known := ctx.component(_Known)).unused and known.is_current(ctx, space)):
        return True
    return not followers.collecting_s(ctx) and _find_use(ctx, space, key) is False


async def put(ctx: context.RequestContext, caller: context.Caller, request: kv.Put) -> kv.Done:
    """Raises the errors of `operations.txn` and of `value_types.check`."""
    if not (request.lease or request.ttl_s) and (space := await _load_keyspace(ctx)):
        key = key_access.full_prefix(key_access.decode_text(request.key, request.encoding))
        if _is_applied(space, key):
            access, value = _authorize(ctx, caller, key), key_access.decode_text(request.value, request.encoding)
            if _needs_type_check(space, key, value):
                await value_types.check(access, {key: value})
            if request.unless_used and await _may_be_used(ctx, space, key):
                return _DECLINED
            access.refund()
    return await operations.put(ctx, caller, request)


async def delete(ctx: context.RequestContext, caller: context.Caller, request: kv.Delete) -> kv.Done:
    """Raises the errors of `operations.txn`."""
    if request.unless_used and request.key and (space := await _load_keyspace(ctx)):
        key = key_access.full_prefix(key_access.decode_text(request.key, request.encoding))
        applied = (*space.owned.recorded, *space.usage.markers.roots) if request.prefix else ()
        inside = [(max(one, key), True) for one in applied if owned_folders.overlap(one, key)]
        if inside or _is_applied(space, key):
            access = _authorize(ctx, caller, key)
            if await (_may_be_read(ctx, inside) if inside else _may_be_used(ctx, space, key)):
                return _DECLINED
            access.refund()
    return await operations.delete(ctx, caller, request)


async def _load_keyspace(ctx: context.RequestContext) -> transactions.Keyspace | None:
    """Return None if this coordinator cannot write, which the transaction then reports."""
    if ctx.kv is None or not ctx.is_writable:
        return None
    await ctx.kv.load_schemas()
    return ctx.kv


def _authorize(ctx: context.RequestContext, caller: context.Caller, key: bytes) -> operations.Access:
    access = operations.Access(ctx, caller)
    access.rights.check_write(key)
    return access


async def _may_be_read(ctx: context.RequestContext, selected: folders.Selected) -> bool:
    is_known = followers.has_reports(ctx, selected) or site_changes.is_published(ctx, selected)
    return is_known or await followers.may_lack_reports(ctx, selected)


async def _may_be_used(ctx: context.RequestContext, space: transactions.Keyspace, key: bytes) -> bool:
    if await followers.may_lack_reports(ctx, [(key, False)]):
        return True
    if (is_used := _find_use(ctx, space, key)) is not None:
        return is_used
    folder = folders.choose(space.owned, [(key, False)], b"")
    async with ctx.component(_Known).surveying.setdefault(folder, anyio.Lock()):
        if _find_use(ctx, space, key) is None:
            uses = await _ask_servers(ctx, folder)
            _refresh(ctx, space).of_servers[folder] = uses
        return _find_use(ctx, space, key) is not False


async def _ask_servers(ctx: context.RequestContext, folder: bytes) -> _Uses:
    question = surveys.Question(folder.decode(), 0, site_changes.audience(ctx, folder).sites)
    seen = await surveys.observe(ctx, question)
    if seen.offline_sites or seen.incomplete or seen.collecting_s:
        return {keys.KV: {None}}
    programs = *seen.programs, *(one.program for one in seen.departures)
    return _collect((one.prefix, one.uses or None) for one in programs)


def _find_use(ctx: context.RequestContext, space: transactions.Keyspace, key: bytes) -> bool | None:
    """Return whether a key is on trial or a known program uses it, or None if the servers must be asked."""
    known, above = _refresh(ctx, space), _list_folders(key)
    for stored in filter(None, map(space.owned.staged.get, above)):
        if stored.is_running and stored.writes_any([(key, False)]):
            return True
    if key in known.unused:
        return False
    if _covers(known.of_clients, key, above):
        return True
    if site_changes.is_published(ctx, [(key, False)]):
        if (surveyed := next((known.of_servers[one] for one in above if one in known.of_servers), None)) is None:
            return None
        if _covers(surveyed, key, above):
            return True
    if len(known.unused) < REMEMBERED:
        known.unused.add(key)
    return False


def _refresh(ctx: context.RequestContext, space: transactions.Keyspace) -> _Known:
    if not (known := ctx.component(_Known)).is_current(ctx, space):
        table, now = ctx.component(followers.Reports).table, ctx.clock.monotonic()
        known.table, known.listings = table, ctx.component(server_readers.LastListings)
        known.until, known.arrivals = now + FRESH_S, table.arrivals + known.listings.arrivals
        known.document, known.records = ctx.state.document, space.owned.followed
        running = ((folder, one.ack.uses) for folder, own in table.by_folder.items() for one in own.values())
        failed = ((one.prefix, one.uses or None) for one in table.find_ended(keys.KV.decode(), now))
        known.of_clients, known.of_servers, known.unused = _collect((*running, *failed)), {}, set()
    return known


def _collect(programs: Iterable[tuple[str, readers.UsedKeys | None]]) -> _Uses:
    found: _Uses = collections.defaultdict(set)
    for folder, uses in programs:
        found[folder.encode()].add(uses)
    return found


def _covers(uses: _Uses, key: bytes, above: Iterable[bytes]) -> bool:
    return any(
        one is None or one.covers(key.removeprefix(folder).decode(errors="replace"))
        for folder in above
        for one in uses.get(folder, ())
    )
