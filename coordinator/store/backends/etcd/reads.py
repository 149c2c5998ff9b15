"""Reads keys from etcd at the current or an older revision, in pages that fit in memory, and reassembles large
values.

Invariant: all results of one scan come from the same revision.
"""

import bisect
import collections
from collections.abc import Sequence
from typing import Final

import msgspec

from coordinator.store import commands, port
from coordinator.store.backends.etcd import gateway, keys, large_values, messages, premises, transactions
from tiercast import errors

FIRST_PAGE: Final = 32  # at most 32 MiB with values of 1 MiB; usually much less
PAGE_BYTES: Final = 4 * 1024 * 1024
PAGE_KEYS: Final = 1024
SMALL_BYTES: Final = 32 * 1024  # a page of such values arrives well within the deadline of a call
# Without a cache, a chunk would be fetched once for each of its many values.
CACHE_BYTES: Final = 16 * 1024 * 1024


class RangeQuery(msgspec.Struct, frozen=True):
    """A request for the etcd keys in [start, end) as of `revision` (0: the current one). It returns at most
    `limit` keys (0: no limit).
    """

    start: bytes
    end: bytes
    limit: int = 0
    revision: int = 0
    counted: bool = False


class Reader:
    """Reads the store's keys from etcd. Each reader reads under one root prefix, which holds one complete set of
    the keys.
    """

    def __init__(self, through: gateway.Gateway, root: keys.KeyLayout) -> None:
        self._gateway = through
        self._root = root
        self._cache: collections.OrderedDict[bytes, bytes] = collections.OrderedDict()
        self._cached_bytes = 0

    async def get(self, key: bytes) -> port.KeyValue | None:
        """Read one key from etcd. Raises `NoQuorumError` if etcd is unavailable, or the corresponding error if etcd
        rejects the request.
        """
        return (await self.get_stored(key))[1]

    async def get_stored(self, key: bytes) -> tuple[messages.Item | None, port.KeyValue | None]:
        """Like `get`, but first return the key in the form in which etcd stores it."""
        while True:
            result = await self._range({"key": self._root.to_etcd_key(key)})
            try:
                items = await self.to_key_values(result.kvs, result.header.revision)
            except errors.ConflictError:  # compacted between the two reads: the value was replaced long ago
                continue
            return (result.kvs[0], items[0]) if items else (None, None)

    async def get_earlier(self, wanted: Sequence[tuple[bytes, int]]) -> list[port.KeyValue | None]:
        """Implement `port.External.get_earlier`."""
        found: list[port.KeyValue | None] = []
        while page := wanted[len(found) : len(found) + FIRST_PAGE]:
            is_small = bool(found) and all(len(one.value) < SMALL_BYTES for one in found[-FIRST_PAGE:] if one)
            try:
                found += await self._get_page(page, is_small=is_small)
            except errors.ConflictError:  # one compacted revision fails the request, and the oldest one is first
                found += [None] * (bisect.bisect_right(wanted, page[0][1], key=lambda one: one[1]) - len(found))
        return found

    async def _get_page(self, page: Sequence[tuple[bytes, int]], *, is_small: bool) -> list[port.KeyValue | None]:
        queries = [(self._root.to_etcd_key(key), self._root.etcd_revision(revision)) for key, revision in page]
        # With a limit of 1, the request may use gRPC, which is twice as fast but does not wait for a large response.
        ranges = [{"key": key, "revision": revision, "limit": int(is_small)} for key, revision in queries]
        request = {"success": [{"request_range": one} for one in ranges]}
        answer = await self._gateway.call(messages.TXN, request, messages.Txn)
        stored = ((done.response_range or messages.Range()).kvs for done in answer.responses)
        return [
            await self.to_key_value(items[0], revision) if items else None
            for items, (_, revision) in zip(stored, queries, strict=True)
        ]

    async def scan(self, wanted: RangeQuery) -> port.Scan:
        """Read a range of keys from etcd. Raises `ConflictError` if the revision is compacted or in the future. The
        call can also raise the same errors as `get`.
        """
        while True:
            try:
                return await self._scan(wanted)
            except errors.ConflictError:
                if wanted.revision:
                    raise

    async def _scan(self, wanted: RangeQuery) -> port.Scan:
        result: list[port.KeyValue] = []
        start, revision, page, count = wanted.start, wanted.revision, FIRST_PAGE, 0
        while True:
            left = wanted.limit - len(result) if wanted.limit else page
            request = {
                "key": start, "range_end": wanted.end, "limit": min(page, left), "revision": revision,
            }  # fmt: skip
            response = await self._range_on_premise(request)
            revision, count = revision or response.header.revision, count or response.count
            result += await self.to_key_values(response.kvs, revision)
            if not response.more or len(result) == wanted.limit:
                scanned_at = self._root.store_revision(revision)
                return port.Scan(tuple(result), scanned_at, response.more, count if wanted.counted else 0)
            start = response.kvs[-1].key + b"\0"
            size = sum(len(item.value) for item in result[-len(response.kvs) :]) // len(response.kvs) + 1
            page = max(1, min(PAGE_KEYS, PAGE_BYTES // size))

    def prefix_query(
        self,
        prefix: bytes,
        after: bytes = b"",
        limit: int = 0,
        revision: int = 0,
        between: port.KeyRange | None = None,
    ) -> RangeQuery:
        """Return the etcd range for a scan of the store's keys with this prefix."""
        start = max(prefix, after + b"\0") if after else prefix
        end = self._root.range_end(commands.prefix_end(prefix))
        if between is not None:
            start, end = max(start, between[0]), min(end, self._root.range_end(between[1]))
        revision = self._root.etcd_revision(revision)
        return RangeQuery(self._root.to_etcd_key(start), end, limit, revision, counted=between is not None)

    async def to_key_values(self, items: tuple[messages.Item, ...], revision: int) -> tuple[port.KeyValue, ...]:
        """Convert etcd items to the store's key-value pairs. Large values are fetched from their chunks as of
        `revision`. Raises `ConflictError` if that revision is compacted.
        """
        return tuple([await self.to_key_value(item, revision) for item in items])

    async def to_key_value(self, item: messages.Item, revision: int) -> port.KeyValue:
        value = large_values.decode_value(item.value)
        if isinstance(value, large_values.ChunkReference):
            value = await self._read_large_value(value, revision)
        return transactions.to_key_value(self._root, item, value)

    async def _read_large_value(self, reference: large_values.ChunkReference, revision: int) -> bytes:
        name = self._root.chunk_key(reference.group, reference.piece)
        piece = self._cache.get(name)
        if piece is None:
            response = await self._range({"key": name, "revision": revision})
            if not response.kvs:
                raise errors.DamagedError(
                    "a key refers to a large value whose chunk is missing from etcd",
                    hint="if keys were deleted from etcd manually, run `tiercast store recover` to rebuild the store",
                )
            piece = response.kvs[0].value
            self._cache_chunk(name, piece)
        self._cache.move_to_end(name)
        value = piece[reference.offset : reference.offset + reference.size]
        if len(value) != reference.size:
            raise errors.DamagedError(
                f"a large value in etcd is truncated: {len(value)} bytes (expected {reference.size})"
            )
        return value

    def _cache_chunk(self, name: bytes, piece: bytes) -> None:
        self._cache[name] = piece
        self._cached_bytes += len(piece)
        while self._cached_bytes > CACHE_BYTES:
            self._cached_bytes -= len(self._cache.popitem(last=False)[1])

    async def _range_on_premise(self, request: messages.Message) -> messages.Range:
        if (premise := premises.pending()) is None:
            return await self._range(request)
        unchanged = transactions.encode_compare(self._root, premise.condition)
        txn = {"compare": [unchanged], "success": [{"request_range": request}]}
        answer = await self._gateway.call(messages.TXN, txn, messages.Txn)  # etcd serves it like a linearizable range
        if not answer.succeeded:
            raise premises.ChangedError
        premise.is_pending = False
        return msgspec.structs.replace(answer.responses[0].response_range or messages.Range(), header=answer.header)

    async def _range(self, request: messages.Message) -> messages.Range:
        return await self._gateway.call(messages.RANGE, request, messages.Range)
