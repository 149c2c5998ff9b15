"""Handles the operations on users' keys under `/kv/`: range, put, delete, transaction, watch and usage.

The operations are linearizable. The keys have a quota, each token has a rate limit, and configuration changes
take priority. The permissions for all keys of a request are checked before any part of the request is executed.
"""

import abc
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any, Final, Protocol

import anyio
import msgspec

from coordinator.keys import acks, followers, guarded, key_leases, previous_values, replay, staged_writes
from coordinator.keys.outbox import backlogs
from coordinator.keyspace import ack_keys, ceilings, history_recorder, key_access, owned_folders, transactions
from coordinator.request import context
from coordinator.state import keys, leadership
from coordinator.store import commands, port
from coordinator.store import watch as store_watch
from tiercast import errors
from tiercast.api import binary_items
from tiercast.api import kv as kv_types
from tiercast.common import key_names, limits, settings
from tiercast_core import effects
from tiercast_core.document import published_keys
from tiercast_core.support import rate_limit

WAIT_S = 25.0  # below the 30 s timeout of a request over a link
EVENTS = 1000  # in one answer, as whole transactions
EVENT_BYTES = 150  # of an event in a response, besides its key and value
RECORDS_S = 0.25  # the longest delay of a watch's response until the leader's copy of the records has its transaction


class ReadSpace(Protocol):
    """The store, and the limits that one coordinator applies to its readers."""

    store: port.Store
    rates: rate_limit.Buckets
    pace: rate_limit.RateLimit
    ceilings: ceilings.Ceilings


class ReadAccess(abc.ABC):
    """Checks one key-value request against the caller's rate limit and permissions, and validates its key names."""

    def __init__(self, space: ReadSpace, caller: context.Caller, master_domain: str, clock: effects.Clock) -> None:
        """Charge the request to the caller's rate limit. Raises `BusyError` if the limit is exceeded."""
        self.space = space
        self.rights = key_access.Rights(caller.person, master_domain)
        self.holder = caller.name
        self._token, self._clock = caller.person.token, clock
        if not space.rates.try_acquire(caller.person.token, space.pace, clock.monotonic()):
            raise errors.BusyError(
                f"too many requests with this token (limit {limits.KV_REQUESTS_PER_S:.0f} per second)",
                hint="combine several operations in one transaction",
            )

    def refund(self) -> None:
        """Take back the charge for a request that another handler will charge again."""
        self.space.rates.spend(self._token, self.space.pace, -1.0, self._clock.monotonic())

    def charge(self, keys_read: int) -> None:
        """Charge a read of many keys to the rate limit as several requests, which delays the caller's next
        requests.
        """
        if keys_read > 1:
            cost = keys_read / limits.KV_KEYS_PER_REQUEST
            self.space.rates.spend(self._token, self.space.pace, cost, self._clock.monotonic())

    def key(self, text: str, encoding: kv_types.Encoding, *, writes: bool) -> bytes:
        """Return the store key for a key in the request. Raises `UsageError` or `TooLargeError` if the key is
        invalid, and `NotAllowedError` if the caller may not access it.
        """
        return self._check_permission(key_access.full_key(key_access.decode_text(text, encoding)), writes=writes)

    def prefix(self, text: str, encoding: kv_types.Encoding, *, writes: bool) -> bytes:
        if writes:
            key_names.reject_empty_prefix(text)
        return self._check_permission(key_access.full_prefix(key_access.decode_text(text, encoding)), writes=writes)

    def _check_permission(self, key: bytes, *, writes: bool) -> bytes:
        if writes:
            self.rights.check_write(key)
        else:
            self.rights.check_read(key)
        return key

    async def scan(self, query: store_watch.ScanQuery, revision: int) -> port.Scan:
        return await self.space.store.scan(
            query.prefix, limit=query.limit, revision=revision, after=query.after, between=query.between
        )

    async def scan_past_markers(self, query: store_watch.ScanQuery, revision: int) -> port.Scan:
        """Like `scan`, but the markers of types do not count towards the limit."""
        page = await self.scan(query, revision)
        while page.more and (missing := query.limit - len(_split_markers(page.items)[0])) > 0:
            rest = await self.scan(store_watch.ScanQuery(query.prefix, missing, page.items[-1].key), page.revision)
            page = msgspec.structs.replace(page, items=(*page.items, *rest.items), more=rest.more)
        return page

    async def watch(self, prefix: bytes, revision: int, *, exact: bool) -> tuple[port.Watch, int]:
        """Open a watch that starts at `revision`, or now if that is 0. Return the watch and its first revision."""
        # The revision in etcd's status is not read with a quorum, so it may be outdated.
        revision = revision or (await self.space.store.scan(keys.LEASE, limit=1)).revision + 1
        return self.space.store.watch(prefix, revision, exact=exact), revision

    def count_overriding_sites(self, _key: bytes, *, is_prefix: bool) -> int:  # noqa: ARG002
        """Count the sites that have their own value for a key, or for any key with a prefix."""
        return 0

    async def find_staged(self, prefix: bytes, revision: int, *, is_write: bool) -> tuple[int, ...] | msgspec.UnsetType:
        """Return the field `staged` of a response. With `is_write`, a watch has just received that revision."""
        if not prefix.endswith(b"/") or prefix.startswith(ack_keys.PREFIX):
            return msgspec.UNSET
        return (
            staged_writes.find(await self.read_staged(revision, is_write=is_write), prefix, revision) or msgspec.UNSET
        )

    @abc.abstractmethod
    async def read_staged(self, revision: int, *, is_write: bool) -> staged_writes.Records:
        """Return the records of the staged changes."""

    @abc.abstractmethod
    def reporters(self, found: Iterable[bytes]) -> tuple[kv_types.Reporter, ...]:
        """Describe the servers that have reported any of these keys."""


class Access(ReadAccess):
    """The access on the active coordinator, which can write, and which knows the state of the servers."""

    space: transactions.Keyspace

    def __init__(self, ctx: context.RequestContext, caller: context.Caller) -> None:
        """Also raises `NoCoordinatorError` if this coordinator is no longer the leader, and `NeedsRecoveryError` if
        its store needs recovery.
        """
        if not ctx.require_writable().left_s:
            raise leadership.DeposedError(
                "this coordinator is no longer the leader",
                hint="send the request again; the new leader will handle it",
            )
        assert ctx.kv is not None, "the leader always has a keyspace"
        super().__init__(ctx.kv, caller, ctx.master_domain, ctx.clock)
        self._ctx, self._caller = ctx, caller

    @property
    def author(self) -> history_recorder.Author:
        return history_recorder.Author(self.holder)

    async def scan(self, query: store_watch.ScanQuery, revision: int) -> port.Scan:
        if query.prefix.startswith(ack_keys.PREFIX):
            return await acks.scan(self._ctx, self._caller, query, revision)
        # Reading the caller's token has brought this member up to date, so no second round trip is needed.
        replica = self.space.replica
        return await super().scan(query, revision or (0 if replica is None else replica.revision))

    async def watch(self, prefix: bytes, revision: int, *, exact: bool) -> tuple[port.Watch, int]:
        if not prefix.startswith(ack_keys.PREFIX):
            return await super().watch(prefix, revision, exact=exact)
        revision = revision or (await acks.current(self._ctx)).revision + 1
        return acks.Watch(self._ctx, self._caller, prefix, revision), revision

    async def read_staged(self, revision: int, *, is_write: bool) -> staged_writes.Records:
        usage = self.space.usage
        if not usage.is_counted:  # after a failover
            return staged_writes.to_records(await self.space.store.scan(keys.KV_STAGED))
        if is_write and usage.revision < revision:
            with anyio.move_on_after(RECORDS_S):
                await usage.wait_for_revision(revision)
        return self.space.owned.staged

    def reporters(self, found: Iterable[bytes]) -> tuple[kv_types.Reporter, ...]:
        return backlogs.reporters(self._ctx, found)

    def count_overriding_sites(self, key: bytes, *, is_prefix: bool) -> int:
        return len(self.space.owned.overriding_sites(key, is_prefix=is_prefix))


# --- reading ----------------------------------------------------------------------------------------------------------


async def get(ctx: context.RequestContext, caller: context.Caller, request: kv_types.Range) -> kv_types.Ranged:
    """Read one key, or one page of the keys with a prefix. Raises `NotAllowedError` if the caller may not read the
    keys, `UsageError` for an invalid key, `ConflictError` if the requested revision was compacted, or any error of
    the store.
    """
    return await read(Access(ctx, caller), request)


async def read(access: ReadAccess, request: kv_types.Range) -> kv_types.Ranged:
    """Execute `get` on any coordinator."""
    exact = b"" if request.prefix else access.key(request.key, request.encoding, writes=False)
    prefix = exact or access.prefix(request.key, request.encoding, writes=False)
    after = key_access.full_prefix(key_access.decode_text(request.after, request.encoding)) if request.after else b""
    limit = 1 if exact else min(max(request.limit, 0) or limits.KV_PAGE_KEYS, limits.KV_PAGE_KEYS)
    query = store_watch.ScanQuery(prefix, limit, after)
    page = await (access.scan if exact else access.scan_past_markers)(query, request.revision)
    access.charge(len(page.items))
    items = [item for item in page.items if item.key == exact] if exact else page.items
    fitting = _count_fitting(items, keys_only=request.keys_only)
    more = (page.more and not exact) or fitting < len(items)
    # A caller with a small limit, such as the web UI, may never ask for the next page.
    is_paged = (more or after) and not 0 < request.limit <= limits.KV_PAGE_KEYS
    if is_paged and not prefix.startswith(ack_keys.PREFIX) and isinstance(store := access.space.store, port.Paging):
        store.note_page(page.revision, is_first=not after, is_last=not more)
    reporters = access.reporters(item.key for item in items[:fitting]) or msgspec.UNSET
    shown, markers = (items, []) if exact else _split_markers(items[:fitting])
    return kv_types.Ranged(
        revision=page.revision,
        items=_items(shown, request),
        types=_items(markers, request) or msgspec.UNSET,
        more=more,
        reporters=reporters,
        staged=msgspec.UNSET if exact else await access.find_staged(prefix, page.revision, is_write=False),
        overriding_sites=access.count_overriding_sites(prefix, is_prefix=not exact) or msgspec.UNSET,
        is_development=(not exact and settings.is_development_server()) or msgspec.UNSET,
    )


def _split_markers(items: Sequence[port.KeyValue]) -> tuple[Sequence[port.KeyValue], list[port.KeyValue]]:
    markers = [item for item in items if not item.value and key_names.is_type_marker(item.key)]
    return [
        item for item in items if item.value or not key_names.is_type_marker(item.key)
    ] if markers else items, markers


def _items(items: Sequence[port.KeyValue], request: kv_types.Range) -> tuple[kv_types.Item, ...]:
    convert, encoding, keys_only = key_access.to_api_item, request.encoding, request.keys_only
    if items and not (request.prefix or keys_only) and binary_items.is_worthwhile(items[0].value):
        fields = msgspec.structs.asdict(convert(items[0], encoding="base64", keys_only=True))
        return (binary_items.BinaryItem(**dict[str, Any](fields, value=items[0].value)),)
    return tuple([convert(item, encoding=encoding, keys_only=keys_only) for item in items])


def _count_fitting(
    items: Sequence[port.KeyValue], *, keys_only: bool, room: int = limits.KV_PAGE_BYTES, least: int = 1
) -> int:
    """Return how many of the leading items fit into `room` bytes of a response. The first `least` items are always
    counted, even if they do not fit.
    """
    size = 0
    for count, item in enumerate(items):
        size += len(item.key) + (0 if keys_only else len(item.value))
        if count >= least and size > room:
            return count
    return len(items)


async def watch(ctx: context.RequestContext, caller: context.Caller, request: kv_types.Watch) -> kv_types.Watched:
    """Wait for a change of the watched key or prefix, and return its events. If nothing changes within `wait_s`
    seconds, return no events.

    Raises `NotAllowedError` if the caller may not read the keys, `NoSpaceError` if the account has too many
    watches, or any error of the store.
    """
    return await poll(Access(ctx, caller), request)


async def poll(access: ReadAccess, request: kv_types.Watch) -> kv_types.Watched:
    """Execute `watch` on any coordinator."""
    with contextlib.closing(Feed(access, request)) as feed:
        response = await feed.next(min(max(request.wait_s, 0.0), WAIT_S))
    count = feed.count_overriding_sites()
    return msgspec.structs.replace(response, overriding_sites=count) if count else response


class Feed:
    """The changes of one watch, as a sequence of responses. It counts as one of the account's watches until `close`."""

    def __init__(self, access: ReadAccess, request: kv_types.Watch, cost: float = 1.0) -> None:
        """`cost` is the work for each response, relative to that of a long poll. Raises the same errors as `watch`."""
        self._access, self._encoding, self._cost = access, request.encoding, cost
        self._exact = b"" if request.prefix else access.key(request.key, request.encoding, writes=False)
        self._prefix = self._exact or access.prefix(request.key, request.encoding, writes=False)
        self._next_revision, self._wants_previous = request.revision, request.previous
        self._watch: port.Watch | None = None
        self._space, store = access.space, access.space.store
        self._external = store if request.previous and isinstance(store, port.External) else None
        self._space.ceilings.watches.acquire(access.holder)

    async def next(
        self, wait_s: float = WAIT_S, *, reserve: Callable[[int], Awaitable[None]] | None = None
    ) -> kv_types.Watched:
        """Return the next changes, or only the current revision if there are none within `wait_s` seconds. If the
        account's other responses leave no turn within `WAIT_S`, return no changes and the revision before them.
        """
        deadline = anyio.current_time() + WAIT_S
        key_watch = self._watch = self._watch or await self._open()
        events: Sequence[port.Event] = ()
        revision = 0
        with anyio.move_on_after(wait_s):
            while not events:
                batch = await key_watch.next()
                if batch.reset is not None:
                    return kv_types.Watched(revision=batch.revision, reset=True)
                events, revision = batch.events, batch.revision
                if self._exact:
                    events = [event for event in events if event.item.key == self._exact]
        if not events:
            self._next_revision = max(self._next_revision, key_watch.revision + 1)
            return kv_types.Watched(revision=self._next_revision - 1)
        return await self._respond(events, revision, deadline, reserve)

    async def _respond(
        self,
        events: Sequence[port.Event],
        revision: int,
        deadline: float,
        reserve: Callable[[int], Awaitable[None]] | None,
    ) -> kv_types.Watched:
        previous: list[port.KeyValue | None] = []
        if self._wants_previous:
            previous = await previous_values.read(self._access.scan, self._prefix, events, EVENTS, self._external)
            if not previous:
                return kv_types.Watched(revision=events[0].item.mod_revision, reset=True)
            if len(previous) < len(events):
                events, revision = events[: len(previous)], events[len(previous) - 1].item.mod_revision
                self.pause()
        previous_bytes = sum(len(item.value) for item in previous if item is not None)
        size_bytes = min(sum(len(event.item.value) for event in events[:EVENTS]), limits.KV_PAGE_BYTES) + previous_bytes
        pace, account = self._space.ceilings.responses, self._access.holder
        if not pace.try_turn(account, size_bytes, self._cost):
            with anyio.CancelScope(deadline=deadline) as waiting:
                await pace.take_turn(account, size_bytes, self._cost)
            if waiting.cancelled_caught:
                self.pause()
                return kv_types.Watched(revision=self._next_revision - 1)
        if reserve is not None:  # until here, the values are the store's own and not copies
            total_bytes = sum(EVENT_BYTES + len(event.item.key) + len(event.item.value) for event in events)
            await reserve(min(total_bytes + previous_bytes, limits.KV_PAGE_BYTES))
        response = await _watch_response(events, previous, revision, self._encoding)
        written = max(one[-1].item.mod_revision for one in (response.events, response.types) if one)
        if not self._exact and (staged := await self._access.find_staged(self._prefix, written, is_write=True)):
            response = msgspec.structs.replace(response, staged=staged)
        self._next_revision = response.revision + 1
        if response.revision < revision:
            self.pause()
        return response

    def count_overriding_sites(self) -> int:
        return self._access.count_overriding_sites(self._prefix, is_prefix=not self._exact)

    async def _open(self) -> port.Watch:
        key_watch, self._next_revision = await self._access.watch(
            self._prefix, self._next_revision, exact=bool(self._exact)
        )
        return key_watch

    def pause(self) -> None:
        """Stop collecting changes in memory. The next call of `next` reads them from the store's history."""
        key_watch, self._watch = self._watch, None
        if key_watch is not None:
            key_watch.close()

    def close(self) -> None:
        self.pause()
        self._space.ceilings.watches.release(self._access.holder)


async def _watch_response(
    events: Sequence[port.Event], previous: Sequence[port.KeyValue | None], revision: int, encoding: kv_types.Encoding
) -> kv_types.Watched:
    """Build the response to a watch request. If there are too many events for one response, the list is cut between
    two transactions, and the client fetches the remaining events with its next request.
    """
    size, last = 0, 0
    items, markers = list[kv_types.Event](), list[kv_types.Event]()
    for count, event in enumerate(events):
        size += len(event.item.key) + len(event.item.value)
        if count and event.item.mod_revision != last and (count >= EVENTS or size > limits.KV_PAGE_BYTES):
            revision = last
            break
        if count and not count % limits.KV_EVENTS_PER_TURN:
            await anyio.sleep(limits.KV_TURN_PAUSE_S)
        last, item = event.item.mod_revision, key_access.to_api_item(event.item, encoding=encoding)
        before = key_access.to_api_item(old, encoding=encoding) if previous and (old := previous[count]) else None
        kind = markers if key_names.is_type_marker(event.item.key) else items
        kind.append(kv_types.Event(type="delete" if event.deleted else "put", item=item, previous=before))
    return kv_types.Watched(revision=revision, events=tuple(items), types=tuple(markers) or msgspec.UNSET)


async def usage(ctx: context.RequestContext, caller: context.Caller, _request: kv_types.Nothing) -> kv_types.Usage:
    access = Access(ctx, caller)
    space, counted = access.space, access.space.usage
    await space.load_schemas()
    await counted.wait_until_counted()
    # The names of other teams' folders are not public, unlike the document.
    owned = [
        one.prefix for readable in access.rights.prefixes(writes=False) for one in space.owned.overlapping(readable)
    ]
    visible = [(one, True) for one in access.rights.prefixes(writes=False)]
    applied = (one for one in space.owned.recorded if owned_folders.touches(visible, one))
    recorded = published_keys.drop_nested_prefixes((*published_keys.history_prefixes(ctx.state.document), *applied))
    return kv_types.Usage(
        revision=counted.revision,
        keys=counted.keys,
        size_bytes=counted.total_bytes,
        quota_keys=counted.quota_keys,
        quota_bytes=counted.quota_bytes,
        server_prefixes=space.server_keys.templates.both,
        former_outboxes=space.server_keys.former,
        history_prefixes=tuple(prefix.decode() for prefix in recorded),
        history_entries=space.history.index.entries,
        history_bytes=space.history.index.size_bytes,
        schema_prefixes=tuple(prefix.decode() for prefix in dict.fromkeys((*space.schemas.prefixes, *owned))),
        txn_conditions=limits.KV_TXN_CONDITIONS,
        guarded_keys=limits.KV_CHECKED_KEYS,
        sections_bytes=limits.KV_SECTIONS_BYTES,
        hides_types=True,
        decides_stages=True,
        replaces_changes=True,
    )


# --- writing ----------------------------------------------------------------------------------------------------------


async def put(ctx: context.RequestContext, caller: context.Caller, request: kv_types.Put) -> kv_types.Done:
    operation = kv_types.Operation(
        op="put", key=request.key, value=request.value, lease=request.lease, ttl_s=request.ttl_s
    )
    return await txn(
        ctx, caller, kv_types.Txn(success=(operation,), encoding=request.encoding, request=request.request)
    )


async def delete(ctx: context.RequestContext, caller: context.Caller, request: kv_types.Delete) -> kv_types.Done:
    operation = kv_types.Operation(op="delete", key=request.key, prefix=request.prefix)
    return await txn(
        ctx, caller, kv_types.Txn(success=(operation,), encoding=request.encoding, request=request.request)
    )


async def txn(
    ctx: context.RequestContext, caller: context.Caller, arguments: kv_types.Txn, records: tuple[commands.Put, ...] = ()
) -> kv_types.Done:
    """Run a user's transaction atomically. Raises `UsageError` if the transaction is malformed, `TooLargeError` if
    it exceeds a size limit, `NotAllowedError` if the caller may not access one of its keys, or any error of
    `Keyspace.commit`. `guarded.commit` describes `records`.
    """
    access = Access(ctx, caller)
    registrations = [
        access.key(item.key, arguments.encoding, writes=True)
        for item in (*arguments.success, *arguments.failure)
        if item.registration and item.lease
    ]
    branches = transactions.Branches(
        tuple(_compare(access, compare, arguments.encoding) for compare in arguments.compare),
        tuple(_operation(access, item, arguments.encoding) for item in arguments.success),
        tuple(_operation(access, item, arguments.encoding) for item in arguments.failure),
        author=history_recorder.Author(access.holder, registrations),
    )
    if has_records := bool(arguments.schema or arguments.sections):
        access.charge(guarded.SCHEMA_COST)
    check(branches, may_be_empty=has_records or bool(records))
    await check_leases_and_deletes(access, branches)
    request = f"{access.holder}\0{arguments.request}" if arguments.request else ""
    hidden = await _count_markers(access, branches)
    overriding_sites = 0
    staged_folders: tuple[str, ...] = ()
    if arguments.folder is msgspec.UNSET and not has_records:
        piloted = access.space.owned.early_stages_ended_by(guarded.list_written(branches.success + branches.failure))
        result = await key_leases.commit(ctx, caller, arguments, branches, request)
        changed = _list_written(branches, result) if piloted and not result.repeated else []
        staged_folders = tuple(one.decode() for one in piloted if owned_folders.touches(changed, one))
        if (owned := access.space.owned).sections:
            overriding_sites = len(owned.sites_spared_by_write(_list_written(branches, result), ctx.state.document))
    else:
        access.charge(min(arguments.folder.count, limits.KV_CHECKED_KEYS) if arguments.folder else 0)
        result = await guarded.commit(ctx, caller, arguments, branches, request, records=records)
    operations = arguments.success if result.succeeded else arguments.failure
    results, written = result.responses, _list_written(branches, result)
    if has_records and arguments.folder:
        written.append((key_access.full_prefix(arguments.folder.prefix.encode()), True))
    executed = branches.success if result.succeeded else branches.failure
    if result.repeated and request:
        results = await replay.responses(access.space.store, executed, result.revision)
    free_bytes = limits.KV_PAGE_BYTES
    responses = []
    for operation, own, response in zip(operations, executed, results, strict=False):
        responses.append(_response(operation, response, arguments.encoding, free_bytes, hidden.get(own, 0)))
        free_bytes -= sum(len(item.key) + len(item.value) for item in responses[-1].items)
    return kv_types.Done(
        revision=result.revision,
        succeeded=result.succeeded,
        responses=tuple(responses),
        repeated=result.repeated,
        overriding_sites=overriding_sites or msgspec.UNSET,
        staged_folders=staged_folders or msgspec.UNSET,
        is_followed=followers.is_followed(ctx, written),
        has_clients=followers.has_clients(ctx, written) or msgspec.UNSET,
    )


async def _count_markers(access: Access, branches: transactions.Branches) -> dict[commands.Operation, int]:
    """Return how many markers of types each deletion of a prefix would remove, among its first page of keys."""
    ranges = [one for one in (*branches.success, *branches.failure) if isinstance(one, commands.Delete) and one.end]
    store = access.space.store
    return {one: len(_split_markers((await store.scan(one.key, limit=limits.KV_PAGE_KEYS)).items)[1]) for one in ranges}


def _list_written(branches: transactions.Branches, result: port.TxnResult) -> list[tuple[bytes, bool]]:
    return guarded.list_written(branches.success if result.succeeded else branches.failure)


def check(branches: transactions.Branches, *, may_be_empty: bool = False) -> None:
    """Check a transaction against the size limits. Raises `TooLargeError` if it exceeds one, and `UsageError` if
    it has no operations.
    """
    operations = (*branches.success, *branches.failure)
    if len(operations) + len(branches.compare) > limits.KV_TXN_OPERATIONS:
        ranges = sum(not isinstance(one, commands.Put) and bool(one.end) for one in operations)
        markers = min(sum(key_names.is_type_marker(one.key) for one in operations), limits.KV_TXN_MARKERS)
        for noun, count, limit in (
            ("operations", len(operations) - markers + len(branches.compare), limits.KV_TXN_PARTS),
            ("conditions", len(branches.compare), limits.KV_TXN_CONDITIONS),
            ("operations on a prefix", ranges, limits.KV_TXN_OPERATIONS),
        ):
            if count > limit:
                raise errors.TooLargeError(f"too many {noun} in one transaction: {count} (limit {limit})")
    if not operations and not may_be_empty:
        raise errors.UsageError(
            "the transaction contains no operations",
            hint="add an operation to the list `success` or `failure`",
        )
    size = sum(len(compare.key) for compare in (*branches.compare, *operations))
    size += sum(len(operation.value) for operation in operations if isinstance(operation, commands.Put))
    if size > limits.KV_TXN_BYTES:
        raise errors.TooLargeError(
            f"the keys and values in the request are too large: {size} bytes (limit {limits.KV_TXN_BYTES})"
        )
    commands.check(commands.Txn(branches.compare, branches.success, branches.failure))


async def check_leases_and_deletes(access: Access, branches: transactions.Branches) -> None:
    """Check the leases and the deletions of a user's transaction.

    Raises `NotFoundError` if the transaction uses a lease that does not exist or was not created by a user. Raises
    `TooLargeError` if a deletion covers so many keys that it would block the store.
    """
    store = access.space.store
    for branch in (branches.success, branches.failure):
        for lease in [one.lease for one in branch if isinstance(one, commands.Put) and one.lease]:
            if not access.space.known_lease(lease) and await store.get(keys.kv_lease(lease)) is None:
                raise errors.NotFoundError(
                    f"lease {lease} does not exist",
                    hint="run `tiercast kv lease list` to see the existing leases",
                )
        if ranges := [(one.key, one.end) for one in branch if isinstance(one, commands.Delete) and one.end]:
            await _check_deleted_keys(store, ranges)


async def _check_deleted_keys(store: port.Store, ranges: Sequence[port.KeyRange]) -> None:
    """Raise `TooLargeError` if the ranges together have too many keys for one deletion."""
    total = sum([(await store.scan(keys.KV, limit=1, between=bounds)).count for bounds in ranges])
    if total > limits.KV_DELETE_KEYS:
        raise errors.TooLargeError(
            f"too many keys to delete in one request: {total} (limit {limits.KV_DELETE_KEYS})",
            hint="delete the keys in several requests with longer prefixes",
        )


_TARGETS: Final = {
    "version": commands.Target.VERSION,
    "create": commands.Target.CREATE,
    "mod": commands.Target.MOD,
    "lease": commands.Target.LEASE,
    "value": commands.Target.VALUE,
}
_RELATIONS: Final = {
    "=": commands.Relation.EQUAL,
    "!=": commands.Relation.NOT_EQUAL,
    "<": commands.Relation.LESS,
    ">": commands.Relation.GREATER,
}


def _compare(access: Access, compare: kv_types.Compare, encoding: kv_types.Encoding) -> commands.Compare:
    key = access.key(compare.key, encoding, writes=False)
    _check_operand(compare)
    operand = key_access.decode_text(compare.value, encoding) if compare.target == "value" else compare.number
    return commands.Compare(key, _TARGETS[compare.target], _RELATIONS[compare.relation], operand)


def _check_operand(compare: kv_types.Compare) -> None:
    """Reject a condition whose operand is in the wrong field, because it would silently compare with 0 or an
    empty value.
    """
    if compare.target == "value":
        if compare.number and not compare.value:
            raise errors.UsageError(
                "a condition on a key's value needs a string as its operand, but the request gives the number "
                f"{compare.number}",
                hint=f'write "value": "{compare.number}"',
            )
    elif not compare.number and compare.value not in {"", "0"}:
        raise errors.UsageError(
            f"a condition on {compare.target} needs a number as its operand, but the request gives the string "
            f"{compare.value[:40]!r}",
            hint='put the operand in the field `number`, for example "number": 2',
        )


def _operation(access: Access, operation: kv_types.Operation, encoding: kv_types.Encoding) -> commands.Operation:
    writes = operation.op != "get"
    if operation.prefix and operation.op != "put":
        prefix = access.prefix(operation.key, encoding, writes=writes)
        limit = min(max(operation.limit, 0) or limits.KV_PAGE_KEYS, limits.KV_PAGE_KEYS)
        return commands.delete_prefix(prefix) if writes else commands.read_prefix(prefix, limit=limit)
    key = access.key(operation.key, encoding, writes=writes)
    match operation.op:
        case "put":
            return commands.put(key, key_access.decode_text(operation.value, encoding), lease=operation.lease)
        case "delete":
            return commands.delete(key)
        case "get":
            return commands.read(key)


def _response(
    operation: kv_types.Operation, response: port.Response, encoding: kv_types.Encoding, room: int, hidden: int
) -> kv_types.Response:
    """Build the response to one operation of a transaction, using at most `room` bytes for keys and values. If some
    keys do not fit, they are omitted and the response's field `more` is set. A deletion has removed `hidden` markers.
    """
    match response:
        case port.PutDone():
            return kv_types.Response(op=operation.op)
        case port.Deleted(count):
            return kv_types.Response(op=operation.op, deleted=max(count - hidden, 0))
        case port.Ranged(found, more):
            items = _split_markers(found)[0] if operation.prefix else found
            fitting = _count_fitting(items, keys_only=False, room=room, least=0)
            result = tuple(key_access.to_api_item(item, encoding=encoding) for item in items[:fitting])
            return kv_types.Response(op=operation.op, items=result, more=more or fitting < len(items))
