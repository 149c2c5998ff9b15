"""Lists keys with their sizes and remaining times, and finds keys by a part of their names. A caller only ever learns
about keys that it may read.
"""

import heapq
from collections.abc import AsyncIterator, Sequence
from typing import Final

import anyio.lowlevel

from coordinator.mic.keyspace import key_access
from coordinator.mic.kv import leases, operations
from coordinator.mic.request import context
from coordinator.mic.state import keys
from coordinator.store import port
from coordinator.store import watch as store_watch
from tiercast import errors
from tiercast.api import browsing
from tiercast.common import key_names, limits

NAMES_PER_TURN: Final = 2000  # a search lets other requests run after this many keys
SEARCH_WORDS: Final = 8  # each word is another pass over the names
NAMES_PER_KEY_READ: Final = 20  # for the rate limit: comparing a name costs much less than returning a key


async def browse(ctx: context.RequestContext, caller: context.Caller, request: browsing.Browse) -> browsing.Browsed:
    """List one page of keys. Raises the same errors as `operations.get`."""
    access = operations.Access(ctx, caller)
    prefix = access.prefix(request.key, "", writes=False)
    after = key_access.full_prefix(key_access.decode_text(request.after, "")) if request.after else b""
    limit = min(max(request.limit, 0) or limits.KV_PAGE_KEYS, limits.KV_PAGE_KEYS)
    page = await access.scan(store_watch.ScanQuery(prefix, limit, after), 0)
    folders: list[str] = []
    if request.folders and page.more and prefix.startswith(keys.KV):
        folders, names = await _folders_and_keys(access, prefix)
        page = await _read_keys(access, prefix, heapq.nsmallest(limit + 1, filter(after.__lt__, names)), limit)
    access.charge(len(page.items))
    attached = {item.lease for item in page.items if item.lease}
    left_s = {lease: await leases.time_left_s(ctx, access.space, lease) for lease in sorted(attached)}
    items = (_summary(item, left_s.get(item.lease), with_value=request.short_values) for item in page.items)
    listed = tuple(heapq.nsmallest(browsing.LISTED_FOLDERS, folders))
    return browsing.Browsed(
        items=tuple(items), more=page.more, folders=listed, omitted_folders=len(folders) - len(listed)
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
    for start in range(0, len(names), NAMES_PER_TURN):
        yield names[start : start + NAMES_PER_TURN]
        await anyio.lowlevel.checkpoint()


def _summary(item: port.KeyValue, left_s: float | None, *, with_value: bool) -> browsing.KeySummary:
    name = key_access.to_api_item(item, keys_only=True)
    is_wanted = with_value and not name.encoding and len(item.value) <= browsing.SHORT_VALUE_BYTES
    return browsing.KeySummary(
        key=name.key,
        encoding=name.encoding,
        mod_revision=item.mod_revision,
        size_bytes=len(item.value),
        short_value=_text(item.value) if is_wanted else None,
        lease=item.lease,
        left_s=left_s,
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
