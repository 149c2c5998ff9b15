"""Holds the reports of the programs that follow settings, and tells whether anything depends on a write."""

from collections.abc import Iterator, Sequence
from typing import Final

import anyio
import msgspec

from coordinator.keyspace import owned_folders, transactions
from coordinator.request import context
from coordinator.state import bootstrap, keys
from coordinator.store import commands
from tiercast.api import readers
from tiercast.common import key_names
from tiercast_core.propagation.keys import reader_table

COLLECTING_S: Final = readers.REPORT_S + 2 * readers.ATTEMPT_S  # the first attempt may go to the previous leader
REMEMBERED_BYTES: Final = 64 * 1024  # beyond that, a new leader expects reports on every key
FORGET_S: Final = 600.0  # between two checks for folders that no longer have a program


class Reports:
    """The programs that have reported to this leader, and the requests that wait for them."""

    def __init__(self) -> None:
        self.table = reader_table.Table()
        self.waits: dict[anyio.Event, dict[reader_table.Key, reader_table.FolderSummary]] = {}
        """The programs that each request still waits for. Its event is set when none is left."""
        self.remembered: frozenset[str] | None = None
        """The folders that the store lists for the next leader, once they have been read."""
        self.forgets_at = 0.0


def collecting_s(ctx: context.RequestContext) -> float:
    """Return the time until every program that reported to an earlier leader must have reported to this one."""
    if ctx.leadership is not None and (ctx.state.version.generation, ctx.leadership.term) == (bootstrap.GENERATION, 1):
        return 0.0
    return max(0.0, ctx.began_at + COLLECTING_S - ctx.clock.monotonic())


def note_folder(ctx: context.RequestContext, folder: str) -> None:
    """Wake `remember_folders` before the first report on a folder is recorded."""
    reports = ctx.component(Reports)
    if folder not in reports.table.by_folder and folder not in (reports.remembered or ()):
        ctx.notifier.notify()


async def _read_remembered(ctx: context.RequestContext) -> frozenset[str] | None:
    """Return None for a store of 0.12.0 or earlier, which has no list."""
    reports = ctx.component(Reports)
    if reports.remembered is None and (item := await ctx.store.get(keys.KV_FOLLOWED)) and reports.remembered is None:
        reports.remembered = msgspec.json.decode(item.value, type=frozenset[str])
    return reports.remembered


async def remember_folders(ctx: context.RequestContext) -> float | None:
    """Store on which folders clients report, so that a new leader delays only the changes of those folders."""
    if ctx.kv is None:
        return None
    reports, now, stored = ctx.component(Reports), ctx.clock.monotonic(), await _read_remembered(ctx)
    if stored is None and (left_s := collecting_s(ctx)):  # the first list must be complete
        return left_s
    wanted = stored or frozenset[str]()
    if now >= (reports.forgets_at or ctx.began_at + FORGET_S):
        reports.forgets_at, wanted = now + FORGET_S, frozenset()
    if key_names.ROOT not in wanted:
        wanted = wanted.union(reports.table.by_folder)
    if sum(map(len, wanted)) > REMEMBERED_BYTES:
        wanted = frozenset({key_names.ROOT})
    if wanted != stored:
        put = commands.put(keys.KV_FOLLOWED, msgspec.json.encode(sorted(wanted)))
        await ctx.kv.commit(transactions.Branches(success=(put,)))
        reports.remembered = wanted
    return FORGET_S if wanted else None


async def may_lack_reports(ctx: context.RequestContext, written: Sequence[tuple[bytes, bool]]) -> bool:
    """Return whether a client that reads one of these keys may not have reported to this leader yet. Without a list,
    that is so for every key in a folder.
    """
    if not collecting_s(ctx):
        return False
    if (folders := await _read_remembered(ctx)) is None:
        return any(is_prefix or b"/" in key.removeprefix(keys.KV) for key, is_prefix in written)
    return any(owned_folders.touches(written, one.encode()) for one in folders)


def has_reports(ctx: context.RequestContext, written: Sequence[tuple[bytes, bool]]) -> bool:
    """Return whether a client of the coordinator reports on these keys, or has failed and may start again."""
    table = ctx.component(Reports).table
    ended = (one.prefix.encode() for one in table.find_ended(key_names.ROOT, ctx.clock.monotonic()))
    return any(_find_folders(table, written)) or any(owned_folders.touches(written, one) for one in ended)


def is_followed(ctx: context.RequestContext, written: Sequence[tuple[bytes, bool]]) -> bool | msgspec.UnsetType:
    """Return the field `is_followed` of a write's response. Each key comes with whether it stands for a prefix."""
    assert ctx.kv is not None, "the leader always has a keyspace"
    table, is_collecting = ctx.component(Reports).table, collecting_s(ctx) > 0
    prefixes = () if ctx.kv.publisher is None else ctx.kv.publisher.prefixes()
    if is_collecting:  # a folder has a schema because programs read it
        prefixes += tuple(ctx.kv.owned.prefixes)
    for key, is_prefix in written:
        is_below = key.startswith(prefixes) or table.has_overflow(key.decode(errors="replace"))
        if is_below or (is_prefix and any(one.startswith(key) for one in prefixes)):
            return True
    return any(_find_folders(table, written)) or (msgspec.UNSET if is_collecting else False)


def has_clients(ctx: context.RequestContext, written: Sequence[tuple[bytes, bool]]) -> bool:
    """Return whether a client of the coordinator reports on these keys, and is not known to have left."""
    table, now = ctx.component(Reports).table, ctx.clock.monotonic()
    return any(
        not entry.ack.closed and now < entry.silent_at and not (entry.connection and entry.connection.has_ended)
        for folder in set(_find_folders(table, written))
        for entry in table.by_folder[folder].values()
    )


def _find_folders(table: reader_table.Table, written: Sequence[tuple[bytes, bool]]) -> Iterator[str]:
    for key, is_prefix in written if table.by_folder else ():
        name = key.decode(errors="replace")
        above = (name[: index + 1] for index, character in enumerate(name) if character == "/")
        yield from table.folders(name) if is_prefix else filter(table.by_folder.__contains__, above)
