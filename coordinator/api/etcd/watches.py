"""Implements etcd's `Watch` service. One gRPC stream carries many watches, and each watch can resume from a
revision.

- Each watch delivers every event once, in revision order.
- A progress notification reports a revision only if all events up to that revision have been sent.
- If events that a watch still needs have been compacted, the watch is cancelled. The cancellation names the oldest
  revision from which the client can resume.
"""

import contextlib
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any, Final

import anyio
import anyio.abc
import grpc
import msgspec
from aetcd.rpc import kv_pb2, rpc_pb2

from coordinator.api.etcd import ranges, refusals, service, spans
from coordinator.keys import operations
from coordinator.request import context
from coordinator.store import port
from tiercast import errors
from tiercast.common import key_names, limits

WHOLE_STREAM: Final = -1  # the id in answers about the whole stream
PART_BYTES: Final = 2 * 1024 * 1024  # with one more transaction of at most 1.5 MiB it is still below 4 MiB
WATCH_IDS: Final = 2**31  # far below the maximum of the field
PROGRESS_S: Final = 60.0  # between two progress notices to a watch that requests them; etcd sends them every 10 minutes


class Change(msgspec.Struct, frozen=True):
    """One event, with the previous key-value pair if the client has requested it."""

    event: port.Event
    before: port.KeyValue | None = None

    @property
    def size_bytes(self) -> int:
        item, before = self.event.item, self.before
        return len(item.key) + len(item.value) + (0 if before is None else len(before.key) + len(before.value))


class _Watch:
    """The state of one etcd watch: its key range, and the revision up to which its client has been informed."""

    def __init__(self, number: int, request: Any, wanted: spans.Span, start: int) -> None:
        self.number = number
        self.span = wanted
        self.request = request
        self.scope = anyio.CancelScope()
        self.quiet_since = start
        """The revision since which no key in the watch's range has changed."""
        self.sent = start - 1
        """The revision up to which every event has been sent to the client."""
        self.sending = False
        self.noticed = True
        """Whether a message has been sent since the last periodic progress notification."""
        self.following: port.Watch | None = None

    @property
    def covered_revision(self) -> int:
        """The revision up to which every event has been sent. Events that were read from the store but not yet
        sent do not count.
        """
        if self.sending or self.following is None:
            return self.sent
        return max(self.sent, self.following.revision)

    def idle_revision_span(self) -> tuple[int, int]:
        return self.quiet_since, self.covered_revision

    @property
    def range(self) -> tuple[bytes, bytes]:
        return self.span.start, self.span.end


class _Watches:
    """The watches that one client has opened on a gRPC stream."""

    def __init__(
        self,
        ctx: context.RequestContext,
        caller: context.Caller,
        tasks: anyio.abc.TaskGroup,
        write: service.Write,
        room: service.Room,
    ) -> None:
        self._ctx = ctx
        self._access = operations.Access(ctx, caller)
        self._tasks = tasks
        self._open: dict[int, _Watch] = {}
        self._counted = 0
        """The number of this stream's watches that count towards the account's limit."""
        self._next = 0
        self._write, self._room = write, room
        self._turn = anyio.Lock()
        self._header = rpc_pb2.ResponseHeader()
        """The cached response header, built from the store's last reported status. Sending an event does not
        rebuild it.
        """
        self._newest = 0
        """The revision of the last event sent."""
        self._progress_requested = False
        """Whether the client has sent a progress request that could not be answered yet."""

    async def handle_requests(self, requests: AsyncIterator[Any]) -> None:
        """Process the client's requests to create watches, cancel watches and report progress. If the client stops
        sending requests, its watches keep running until it disconnects.
        """
        async for request in requests:
            match request.WhichOneof("request_union"):
                case "create_request":
                    await self._create(request.create_request)
                case "cancel_request":
                    await self._cancel(request.cancel_request.watch_id)
                case "progress_request":
                    self._progress_requested = True
                    await self._progress()
                case _:
                    pass  # an empty request has no effect
        await anyio.sleep_forever()

    async def notify_progress(self) -> None:
        """Send a progress notification to each idle watch that has requested such notifications."""
        while True:
            await anyio.sleep(PROGRESS_S)
            await self._current_revision()
            for item in tuple(self._open.values()):
                if item.request.progress_notify and not item.noticed and not item.sending:
                    await self._send_locked(item.covered_revision, watch_id=item.number)
                item.noticed = False

    # --- messages -----------------------------------------------------------------------------------------------------

    async def _current_revision(self) -> int:
        """Return the store's current revision."""
        self._header = await service.build_header(self._ctx, rpc_pb2.ResponseHeader)
        return int(self._header.revision)

    async def _send_locked(self, revision: int, **fields: Any) -> None:
        async with self._turn:  # a client that reads slowly delays only its own watches
            await self._send(revision, **fields)

    async def _send(self, revision: int, **fields: Any) -> None:
        answer = rpc_pb2.WatchResponse(header=self._header, **fields)
        answer.header.revision = revision
        await self._write(answer)

    async def _progress(self) -> None:
        """Answer a pending progress request with the revision that all watches of the stream have reached. The
        request stays pending if that revision is older than an event that the stream has already sent.
        """
        async with self._turn:
            current_revision = await self._current_revision()
            reached = min((current_revision, *(item.covered_revision for item in self._open.values())))
            if self._progress_requested and reached >= self._newest:
                self._progress_requested = False
                await self._send(reached, watch_id=WHOLE_STREAM)

    # --- watches ----------------------------------------------------------------------------------------------------

    async def _create(self, request: Any) -> None:
        current_revision = await self._current_revision()
        try:
            number = self._assign_watch_id(request.watch_id)
            wanted = spans.from_request_range(request.key or spans.FROM_KEY, request.range_end)
            self._access.rights.check_read(wanted.common_prefix)
            self._access.space.ceilings.watches.acquire(self._access.holder)
            self._counted += 1
        except errors.TiercastError as error:
            await self._send_locked(
                current_revision,
                watch_id=WHOLE_STREAM,
                created=True,
                canceled=True,
                cancel_reason=refusals.cancel_reason(error),
            )
            return
        start = request.start_revision if request.start_revision > 0 else current_revision + 1
        if start < (oldest := self._access.space.compactions.oldest(wanted.common_prefix)):
            self._release()
            await self._send_locked(current_revision, watch_id=number, created=True)
            await self._send_locked(0, watch_id=number, canceled=True, compact_revision=oldest)
            return
        new_watch = self._open[number] = _Watch(number, request, wanted, start)
        new_watch.following = self._watch_store(wanted, start)
        try:
            await self._send_locked(current_revision, watch_id=number, created=True)
        except BaseException:
            new_watch.following.close()
            raise
        self._tasks.start_soon(self._follow, new_watch)

    def _watch_store(self, span: spans.Span, start: int) -> port.Watch:
        return self._ctx.store.watch(span.common_prefix, start, exact=not span.end and span.common_prefix == span.start)

    def _release(self) -> None:
        if self._counted:
            self._counted -= 1
            self._access.space.ceilings.watches.release(self._access.holder)

    def close(self) -> None:
        """Stop counting the stream's watches, including those whose tasks have not started."""
        while self._counted:
            self._release()

    def _assign_watch_id(self, request: int) -> int:
        """Return the ID for a new watch: the ID that the client requested, or a free ID if the client requested 0.
        Raises `UsageError` for an invalid ID.
        """
        if not 0 <= request < WATCH_IDS:
            raise errors.UsageError(f"invalid watch id {request} (must be between 0 and {WATCH_IDS - 1})")
        if request in self._open and request:
            raise refusals.etcd_error(grpc.StatusCode.FAILED_PRECONDITION, refusals.WATCH_ID)
        while not request and self._next in self._open:
            self._next += 1
        if request:
            return request
        self._next += 1
        return self._next - 1

    async def _follow(self, followed: _Watch) -> None:
        quiet = self._access.space.quiet
        quiet.begin(followed.range, followed, followed.idle_revision_span)
        try:
            with followed.scope:
                while await self._send_next_batch(followed):
                    pass
        except errors.TiercastError as error:
            await self._send_locked(
                followed.sent,
                watch_id=followed.number,
                canceled=True,
                cancel_reason=refusals.cancel_reason(error),
            )
        finally:
            self._release()
            quiet.end(followed.range, followed)
            if followed.following is not None:
                followed.following.close()
            if self._open.get(followed.number) is followed:
                del self._open[followed.number]
        if self._progress_requested:  # it may have been the last watch that was behind
            await self._progress()

    async def _send_next_batch(self, followed: _Watch) -> bool:
        """Send the store's next batch of events to the client, and return whether the watch continues."""
        assert followed.following is not None, "it is there before it is followed"
        batch = await followed.following.next()
        followed.sending = True
        if batch.reset is not None:
            if not await self._handle_compaction(followed, batch):
                return False  # and `covered_revision` never rises over what is missing
            followed.sending = False
            return True
        changes: list[Change] = []
        for count, event in enumerate(batch.events, 1):
            if followed.span.has(event.item.key):
                followed.quiet_since = event.item.mod_revision + 1
                if excluding_filter(event) not in followed.request.filters and not key_names.is_type_marker(
                    event.item.key
                ):
                    changes.append(Change(event))
            if not count % limits.KV_EVENTS_PER_TURN:
                await anyio.sleep(limits.KV_TURN_PAUSE_S)
        if followed.request.prev_kv:
            changes = await _with_previous_values(self._ctx.store, changes)
        for part in split_events(changes):
            last = part[-1].event.item.mod_revision
            revision = batch.revision if part[-1] is changes[-1] else last
            async with self._turn:
                await self._room(sum(change.size_bytes for change in part))
                await self._write(await self._events_response(revision, followed.number, part))
            followed.sent, followed.noticed, self._newest = last, True, max(self._newest, last)
        followed.sent, followed.sending = max(followed.sent, batch.revision), False
        if self._progress_requested:
            await self._progress()
        return True

    async def _events_response(self, revision: int, number: int, changes: Sequence[Change]) -> Any:
        response = rpc_pb2.WatchResponse(header=self._header, watch_id=number)
        response.header.revision = revision
        for start in range(0, len(changes), limits.KV_EVENTS_PER_TURN):
            if start:
                await anyio.sleep(limits.KV_TURN_PAUSE_S)
            response.events.extend(map(encode_event, changes[start : start + limits.KV_EVENTS_PER_TURN]))
        return response

    async def _handle_compaction(self, followed: _Watch, batch: port.Batch) -> bool:
        """Handle a watch that has fallen behind a compaction of the store, and return whether the watch continues.

        The watch continues only if none of the compacted changes were in its key range. Otherwise, the watch is
        cancelled.
        """
        oldest = batch.oldest or batch.revision + 1
        reached = await self._skippable_revision(followed, oldest)
        if reached < oldest - 1:
            await self._send_locked(0, watch_id=followed.number, canceled=True, compact_revision=oldest)
            return False
        assert followed.following is not None, "it has just been read"
        followed.following.close()
        followed.sent = reached
        followed.following = self._watch_store(followed.span, reached + 1)
        return True

    async def _skippable_revision(self, followed: _Watch, oldest: int) -> int:
        """Return the revision to which a watch can skip ahead without missing an event.

        The watched keys are known to be unchanged between the last revision sent to the client and the returned
        revision. Return 0 if the keys may have changed.
        """
        reached = self._access.space.quiet.unchanged_until(followed.range, followed.sent + 1)
        if reached >= oldest - 1 or followed.span.end:
            return reached
        try:
            page = await self._ctx.store.scan(followed.span.start, limit=1, revision=oldest)
        except errors.ConflictError:  # there was no write since
            page = await self._ctx.store.scan(followed.span.start, limit=1)
        is_unchanged = any(
            item.key == followed.span.start and item.mod_revision <= followed.sent for item in page.items
        )
        return page.revision if is_unchanged else 0

    async def _cancel(self, number: int) -> None:
        item = self._open.pop(number, None)
        if item is None:
            return
        async with self._turn:  # wait until its current message is sent
            item.scope.cancel()
            await self._send(item.sent, watch_id=number, canceled=True)


async def watch(
    ctx: context.RequestContext,
    caller: context.Caller,
    requests: AsyncIterator[Any],
    write: service.Write,
    room: service.Room = service.skip_reservation,
) -> None:
    """Serve the `Watch` stream until the client disconnects."""
    async with anyio.create_task_group() as tasks:
        stream = _Watches(ctx, caller, tasks, write, room)
        tasks.start_soon(stream.notify_progress)
        with contextlib.closing(stream):
            await stream.handle_requests(requests)


async def _with_previous_values(store: port.Store, changes: Sequence[Change]) -> list[Change]:
    """Add each key's previous item to a batch of changes, unless the key is new or that item is compacted."""
    wanted = [(item.key, item.mod_revision - 1) for change in changes if (item := change.event.item).version != 1]
    found: list[port.KeyValue | None] = []
    if isinstance(store, port.External):
        found = await store.get_earlier(wanted)
    for count, (key, revision) in enumerate(wanted[len(found) :], 1):
        try:
            page = await store.scan(key, limit=1, revision=revision)
            found.append(next((item for item in page.items if item.key == key), None))
        except errors.ConflictError:  # compacted
            found.append(None)
        if not count % limits.KV_EVENTS_PER_TURN:
            await anyio.sleep(limits.KV_TURN_PAUSE_S)
    before = iter(found)
    return [one if one.event.item.version == 1 else Change(one.event, next(before)) for one in changes]


def split_events(items: Sequence[Change]) -> Iterator[Sequence[Change]]:
    """Split a watch's events into several messages, because many clients reject messages larger than 4 MiB. The
    events of one transaction always stay in the same message.
    """
    begin = size = 0
    for count, item in enumerate(items):
        starts_revision = count > begin and item.event.item.mod_revision != items[count - 1].event.item.mod_revision
        if starts_revision and size + item.size_bytes > PART_BYTES:
            yield items[begin:count]
            begin, size = count, 0
        size += item.size_bytes
    if begin < len(items):
        yield items[begin:]


def excluding_filter(event: port.Event) -> int:
    """Return the watch filter that excludes this event: `NODELETE` for a deletion, and `NOPUT` for a put."""
    return int(rpc_pb2.WatchCreateRequest.NODELETE if event.deleted else rpc_pb2.WatchCreateRequest.NOPUT)


def encode_event(report: Change) -> Any:
    kind = kv_pb2.Event.DELETE if report.event.deleted else kv_pb2.Event.PUT
    before = None if report.before is None else ranges.to_key_value(report.before)
    return kv_pb2.Event(type=kind, kv=ranges.to_key_value(report.event.item), prev_kv=before)
