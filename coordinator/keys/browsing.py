"""Lists keys with their sizes and remaining times, and finds keys by a part of their names. A caller only ever learns
about keys that it may read.
"""

import heapq
import itertools
from collections.abc import AsyncIterator, Sequence
from typing import Final

import anyio.lowlevel
import anyio.to_thread
import msgspec

from coordinator.keys import leases, operations
from coordinator.keyspace import key_access, schema_problems
from coordinator.request import context
from coordinator.state import keys
from coordinator.store import port
from coordinator.store import watch as store_watch
from tiercast import errors
from tiercast.api import browsing
from tiercast.common import key_names, limits
from tiercast_core.document.key_schemas import checking, setting_list

NAMES_PER_TURN: Final = 2000  # a search lets other requests run after this many keys
SEARCH_WORDS: Final = 8  # each word is another pass over the names
NAMES_PER_KEY_READ: Final = 20  # for the rate limit: comparing a name costs much less than returning a key


async def browse(ctx: context.RequestContext, caller: context.Caller, request: browsing.Browse) -> browsing.Browsed:
    """List one page of keys. Raises the same errors as `operations.get`."""
    access = operations.Access(ctx, caller)
    prefix = access.prefix(request.key, "", writes=False)
    after = key_access.full_prefix(key_access.decode_text(request.after, "")) if request.after else b""
    limit = min(max(request.limit, 0) or limits.KV_PAGE_KEYS, limits.KV_PAGE_KEYS)
    page = await access.scan_past_markers(store_watch.ScanQuery(prefix, limit, after), 0)
    page = msgspec.structs.replace(
        page, items=tuple(one for one in page.items if not key_names.is_type_marker(one.key))
    )
    folders: list[str] = []
    if request.folders and page.more and prefix.startswith(keys.KV):
        folders, names = await _folders_and_keys(access, prefix)
        page = await _read_keys(access, prefix, heapq.nsmallest(limit + 1, filter(after.__lt__, names)), limit)
    access.charge(len(page.items))
    schemas: list[checking.Checker] = []
    if request.schemas:
        await access.space.load_schemas()
        names = [prefix, *(item.key for item in page.items)]
        schemas = await schema_problems.covering(access.space.schemas, access.space.owned, names)
    listed = tuple(heapq.nsmallest(browsing.LISTED_FOLDERS, folders))
    own = [schema for schema in schemas if prefix.startswith(schema.prefix)]
    return browsing.Browsed(
        items=await _summaries(ctx, access, page.items, request, schemas),
        more=page.more,
        folders=listed,
        omitted_folders=len(folders) - len(listed),
        schema=await _describe(ctx, access, prefix, request, own) if own else msgspec.UNSET,
    )


async def _summaries(
    ctx: context.RequestContext,
    access: operations.Access,
    items: Sequence[port.KeyValue],
    request: browsing.Browse,
    schemas: Sequence[checking.Checker],
) -> tuple[browsing.KeySummary, ...]:
    attached = {item.lease for item in items if item.lease}
    left_s = {lease: await leases.time_left_s(ctx, access.space, lease) for lease in sorted(attached)}
    return tuple(
        _summary(item, left_s.get(item.lease), with_value=request.short_values, is_secret=_is_secret(schemas, item.key))
        for item in items
    )


def _is_secret(schemas: Sequence[checking.Checker], key: bytes) -> bool:
    """No value of an owned folder contains a secret, but the history of a `writeOnly` key may predate the schema."""
    return any(key.startswith(one.prefix) and one.holds_secret(key, b"" if one.owned else None) for one in schemas)


async def _describe(
    ctx: context.RequestContext,
    access: operations.Access,
    prefix: bytes,
    request: browsing.Browse,
    schemas: Sequence[checking.Checker],
) -> browsing.SchemaView:
    """`schemas` are those that cover the prefix. A folder's own schema comes last, and describes the settings."""
    schema, folder, publisher = schemas[-1], prefix.decode(), access.space.publisher
    has_sections = schema.owned and schema.prefix in access.space.owned.sections
    if not folder.endswith("/") or request.after:
        return browsing.SchemaView(
            is_owned=schema.owned, has_sections=has_sections, is_secret=_is_secret(schemas, prefix)
        )
    shape = schema.shape.at(folder.removeprefix(schema.prefix.decode()).split("/")[:-1])
    scan = await access.scan(store_watch.ScanQuery(prefix, limits.KV_CHECKED_KEYS), 0)
    access.charge(len(scan.items))
    stored = {item.key.decode(errors="replace"): item for item in scan.items if not key_names.is_type_marker(item.key)}
    values = {key: item.value for key, item in stored.items()}
    settings = [] if scan.more else await anyio.to_thread.run_sync(list, setting_list.find(shape, folder, values))
    found = await _summaries(ctx, access, [stored[one.key] for one in settings if one.key in stored], request, schemas)
    items = {item.key: item for item in found}
    for one in settings if schema.owned else ():
        if (item := items.get(one.key)) and not item.is_secret and setting_list.is_number(one, values[one.key]):
            items[one.key] = msgspec.structs.replace(item, short_value=values[one.key].decode())
    reached = [
        prefix.startswith(published)
        for published in ({} if publisher is None else publisher.sites()).values()
        if any(prefix.startswith(one) or one.startswith(prefix) for one in published)
    ]
    return browsing.SchemaView(
        is_owned=schema.owned,
        has_sections=has_sections,
        published="" if not reached else "wholly" if all(reached) else "partly",
        settings=tuple(msgspec.structs.replace(one, item=items.get(one.key)) for one in settings),
    )


async def _folders_and_keys(access: operations.Access, prefix: bytes) -> tuple[list[str], list[bytes]]:
    """Return the folders directly below a prefix, and the keys outside those folders, without reading any value."""
    folders, others = set[str](), []
    async for names in _all_names(access):
        for key in (key for key in names if key.startswith(prefix)):
            if folder := _text(key[: key.find(b"/", len(prefix)) + 1]):
                folders.add(folder)
            else:
                others.append(key)
    return list(folders), others


async def _read_keys(access: operations.Access, prefix: bytes, names: list[bytes], limit: int) -> port.Scan:
    """Read the first `limit` of these sorted keys, with one scan for each run of neighbours."""
    pending, items = names[:limit], list[port.KeyValue]()
    while pending:
        between = (pending[0], pending[-1] + b"\0")
        page = await access.scan(store_watch.ScanQuery(prefix, len(pending), between=between), 0)
        wanted = set(pending)
        items += (item for item in page.items if item.key in wanted)
        pending = [key for key in pending if page.more and key > page.items[-1].key]
    return port.Scan(revision=0, items=tuple(items), more=len(names) > limit)


async def _all_names(access: operations.Access) -> AsyncIterator[Sequence[bytes]]:
    """Yield the names of all keys in parts, and let other requests run between the parts."""
    await access.space.usage.wait_until_counted()
    names = access.space.usage.names()
    access.charge(len(names) // NAMES_PER_KEY_READ)
    for batch in itertools.batched(names, NAMES_PER_TURN, strict=False):
        yield [key for key in batch if not key_names.is_type_marker(key)]
        await anyio.lowlevel.checkpoint()


def _summary(item: port.KeyValue, left_s: float | None, *, with_value: bool, is_secret: bool) -> browsing.KeySummary:
    name = key_access.to_api_item(item, keys_only=True)
    is_wanted = with_value and not (name.encoding or is_secret) and len(item.value) <= browsing.SHORT_VALUE_BYTES
    return browsing.KeySummary(
        key=name.key,
        encoding=name.encoding,
        mod_revision=item.mod_revision,
        size_bytes=len(item.value),
        short_value=_text(item.value) if is_wanted else None,
        lease=item.lease,
        left_s=left_s,
        is_secret=is_secret or msgspec.UNSET,
    )


def _text(data: bytes) -> str | None:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return None


async def search(ctx: context.RequestContext, caller: context.Caller, request: browsing.Search) -> browsing.Found:
    """Find keys by name. Raises `UsageError` if the text has no word or too many words."""
    access, words = operations.Access(ctx, caller), set(request.text.casefold().split())
    if not 0 < len(words) <= SEARCH_WORDS:
        raise errors.UsageError(f"invalid number of words to search for: {len(words)} (must be 1 to {SEARCH_WORDS})")
    readable = access.rights.prefixes(writes=False)
    shortest, total = list[str](), 0
    async for names in _all_names(access):
        found = [text for key in names if key.startswith(readable) and (text := _text(key))]
        for word in words:
            found = [text for text in found if _contains(text, word)]
        total += len(found)
        shortest = heapq.nsmallest(browsing.FOUND_KEYS, (*shortest, *found), key=lambda text: (len(text), text))
    return browsing.Found(keys=tuple(shortest), total=total)


def _contains(key: str, word: str) -> bool:
    """Return whether a key contains a word. The root of all keys only counts for a word that begins with the root."""
    return word in (key if word.startswith(key_names.ROOT) else key[len(key_names.ROOT) :]).casefold()
