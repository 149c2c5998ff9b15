"""Answers etcd's `Range` and `Watch` requests from a site relay's copy of the published keys.

The relay receives snapshots of the keys, and may skip some store revisions. A watch therefore delivers the
differences between consecutive snapshots, rather than every single change. A read at an older revision works only
if the relay still has a snapshot of that revision.

A watch may resume at a revision that this relay has skipped, because the client was connected to another relay. If
the client may have seen a key there that this relay never had, the watch ends as compacted.
"""

import copy as copying
import itertools
from collections.abc import AsyncIterator, Sequence
from typing import Any

import anyio
import grpc
import msgspec
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import ranges, refusals, service, spans, watches
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import key_names, limits
from tiercast_core.hop.keys import replica
from tiercast_core.propagation.keys import grants, hash_tree, snapshot
from tiercast_core.propagation.keys import history as key_history

_HEALTH_PROBE = spans.from_request_range(b"health", b"")
"""The key that `etcdctl endpoint health` reads. etcdctl reports success if the read works or permission is denied."""


def _to_key_value(entry: hash_tree.Entry) -> port.KeyValue:
    return port.KeyValue(
        key=entry.key,
        value=entry.value,
        create_revision=entry.create_revision,
        mod_revision=entry.mod_revision,
        version=entry.version,
        lease=entry.lease,
    )


class ReplicaReader:
    """Answers etcd read requests on a site relay, from the relay's copy of the keys that are published to the site.
    Clients can read the current revision or a recent one.
    """

    def __init__(self, copy: replica.Replica, cluster_id: int, member_id: int) -> None:
        self.copy = copy
        self._ids = {"cluster_id": cluster_id, "member_id": member_id}
        assert copy.history is not None
        self.history = copy.history
        self._readable = grants.EVERYTHING

    def limited_to(self, prefixes: grants.Prefixes) -> ReplicaReader:
        """Return the reads of a client that may read only the keys under these prefixes."""
        limited = copying.copy(self)
        limited._readable = prefixes  # noqa: SLF001 an object of this class
        return limited

    def header(self, revision: int | None = None) -> Any:
        current = self.copy.current
        if revision is None:
            revision = 0 if current is None else current.revision
        return rpc_pb2.ResponseHeader(**self._ids, revision=revision, raft_term=1)

    def snapshot_for(self, wanted: spans.Span) -> snapshot.Snapshot:
        """Return the relay's current snapshot of the published keys, for a read of the key range `wanted`. Raises
        `EtcdError` if the relay has no snapshot, or if no part of the range is published to this site. Raises
        `NotAllowedError` if the client may not read the whole range.
        """
        current, (start, end) = self.copy.current, wanted.bounds
        if current is None:
            raise refusals.etcd_error(grpc.StatusCode.UNAVAILABLE, "tiercast: this site relay has no published keys")
        if not wanted.common_prefix.startswith(self._readable):
            raise errors.NotAllowedError("the scopes of the token do not include these keys")
        if not any(prefix < end and start < commands.prefix_end(prefix) for prefix in current.trees):
            if wanted == _HEALTH_PROBE:
                raise errors.NotAllowedError("the key `health` is not published to this site")
            raise refusals.etcd_error(
                grpc.StatusCode.FAILED_PRECONDITION,
                "tiercast: these keys are not published to this site; add their prefix to `keys.publish`",
            )
        return current

    def range_(self, request: Any) -> Any:
        """Read a key or a range of keys. Raises `EtcdError` if the keys or the requested revision are not
        available on this relay.
        """
        ranges.validate_range_request(request)
        wanted = spans.from_request_range(request.key, request.range_end)
        current, positions = self.snapshot_for(wanted), self.copy.index_range(*wanted.bounds)
        if 0 < request.revision != current.revision:
            entries, omitted = self._entries_at_revision(wanted, current, request.revision), 0
        else:
            entries = self.copy.entries(positions[: ranges.scan_limit(request) or None])
            if ranges.needs_all_keys((entry.key for entry in entries), len(positions) - len(entries)):
                entries = self.copy.entries(positions)
            omitted = len(positions) - len(entries)
        response = ranges.build_response([_to_key_value(entry) for entry in entries], request, omitted)
        response.header.CopyFrom(self.header())
        return response

    def _entries_at_revision(
        self, wanted: spans.Span, current: snapshot.Snapshot, revision: int
    ) -> list[hash_tree.Entry]:
        earlier = self.history.at_or_before(revision)
        if earlier is None or earlier.revision != revision:
            reason = refusals.FUTURE if revision > current.revision else refusals.COMPACTED
            raise refusals.etcd_error(grpc.StatusCode.OUT_OF_RANGE, reason)
        entries: dict[bytes, hash_tree.Entry | None] = {
            entry.key: entry for entry in self.copy.entries(self.copy.index_range(*wanted.bounds))
        }
        entries.update(change for change in snapshot.changes(current.trees, earlier.trees) if wanted.has(change[0]))
        return [entry for key in sorted(entries) if (entry := entries[key]) is not None]


class _Watch(msgspec.Struct):
    request: Any
    span: spans.Span
    start: int
    seen: snapshot.Snapshot

    @property
    def revision(self) -> int:
        """The revision up to which the client has all changes. This relay may not have reached it yet."""
        return max(self.seen.revision, self.start - 1)


class WatchStream:
    """The watches that one client has opened on a gRPC stream to a site relay. All watches advance together, so one
    revision describes the progress of the whole stream.
    """

    def __init__(
        self, reads: ReplicaReader, write: service.Write, room: service.Room = service.skip_reservation
    ) -> None:
        self._reads, self._write, self._room = reads, write, room
        self._open: dict[int, _Watch] = {}
        self._numbers = itertools.count()
        self._turn = anyio.Lock()

    async def serve(self, requests: AsyncIterator[Any]) -> None:
        """Serve the stream's watches until the client disconnects."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._follow)
            async for request in requests:
                async with self._turn:
                    await self._handle(request)

    async def _follow(self) -> None:
        while True:
            changed = self._reads.copy.change_event
            async with self._turn:
                await self._catch_up()
            with anyio.move_on_after(watches.PROGRESS_S) as idle:
                await changed.wait()
            if idle.cancelled_caught:
                async with self._turn:
                    for number, watch in self._open.items():
                        if watch.request.progress_notify:
                            await self._send(watch.revision, watch_id=number)

    async def _handle(self, request: Any) -> None:
        match request.WhichOneof("request_union"):
            case "create_request":
                await self._create(request.create_request)
            case "cancel_request" if self._open.pop(request.cancel_request.watch_id, None) is not None:
                await self._send(None, watch_id=request.cancel_request.watch_id, canceled=True)
            case "progress_request":
                await self._catch_up()
                reached = min((watch.revision for watch in self._open.values()), default=None)
                await self._send(reached, watch_id=watches.WHOLE_STREAM)
            case _:
                pass

    async def _send(self, revision: int | None, **fields: Any) -> None:
        await self._write(rpc_pb2.WatchResponse(header=self._reads.header(revision), **fields))

    async def _create(self, request: Any) -> None:
        try:
            wanted = spans.from_request_range(request.key or spans.FROM_KEY, request.range_end)
            current, number = self._reads.snapshot_for(wanted), self._assign_watch_id(request.watch_id)
        except errors.TiercastError as error:
            reason = refusals.cancel_reason(error)
            await self._send(None, watch_id=watches.WHOLE_STREAM, created=True, canceled=True, cancel_reason=reason)
            return
        start = request.start_revision if request.start_revision > 0 else current.revision + 1
        base = self._reads.history.at_or_before(start - 1)
        await self._send(current.revision, watch_id=number, created=True)
        if base is None:
            await self._send(0, watch_id=number, canceled=True, compact_revision=self._reads.history.oldest)
        else:
            self._open[number] = _Watch(request, wanted, start, base)
            await self._catch_up(number)

    def _assign_watch_id(self, requested: int) -> int:
        if len(self._open) >= limits.KV_ETCD_WATCHES:
            raise errors.TooLargeError(f"too many watches on one stream (limit {limits.KV_ETCD_WATCHES})")
        if requested and (requested < 0 or requested in self._open):
            raise refusals.etcd_error(grpc.StatusCode.FAILED_PRECONDITION, refusals.WATCH_ID)
        return requested or next(number for number in self._numbers if number not in self._open)

    async def _catch_up(self, *only: int) -> None:
        history = self._reads.history
        for count, number in enumerate(only or tuple(self._open), 1):
            if not count % limits.KV_EVENTS_PER_TURN:
                await anyio.sleep(limits.KV_TURN_PAUSE_S)
            watch, current = self._open[number], self._reads.copy.current
            if current is None or current.generation != watch.seen.generation:
                await self._send_compacted(number, history.oldest)
                continue
            if watch.seen.revision < watch.revision:
                watch.seen = history.at_or_before(watch.revision) or watch.seen
            if watch.seen.revision < watch.revision:
                following = history.at_or_after(watch.revision)
                if following is None:
                    continue
                if key_history.may_hide_transient_keys(watch.seen, following):
                    await self._send_compacted(number, following.revision + 1)
                    continue
                await self._advance(number, watch, following)
            await self._advance(number, watch, current)

    async def _send_compacted(self, number: int, revision: int) -> None:
        del self._open[number]
        await self._send(0, watch_id=number, canceled=True, compact_revision=revision)

    async def _advance(self, number: int, watch: _Watch, new: snapshot.Snapshot) -> None:
        """Send a watch the changes up to the snapshot `new`."""
        differences = await self._reads.copy.changes_between(watch.seen, new, *watch.span.bounds)
        parts = _event_batches(watch, new, differences, deleted_at=new.revision)
        if len(parts) > 1:  # a client that leaves after any part must not keep a deleted key
            parts = _event_batches(watch, new, differences, deleted_at=watch.revision + 1)
        watch.seen = new
        for part in parts:
            revision = new.revision if part is parts[-1] else part[-1].event.item.mod_revision
            await self._room(sum(change.size_bytes for change in part))
            await self._send(revision, watch_id=number, events=[watches.encode_event(change) for change in part])


def _event_batches(
    watch: _Watch, new: snapshot.Snapshot, differences: list[snapshot.Change], deleted_at: int
) -> list[Sequence[watches.Change]]:
    """Return the events that the client lacks, split into messages. A snapshot does not record when a key was deleted,
    so all deletions get the revision `deleted_at`.
    """
    changes = []
    since = watch.start if watch.seen.revision < watch.revision else 0
    for key, entry in differences:
        item = port.KeyValue(key, b"", 0, deleted_at, 0) if entry is None else _to_key_value(entry)
        event = port.Event(item, deleted=entry is None)
        if (
            new.revision >= watch.start
            and item.mod_revision >= since
            and not key_names.is_type_marker(key)
            and watches.excluding_filter(event) not in watch.request.filters
        ):
            before = watch.seen.get(key) if watch.request.prev_kv else None
            changes.append(watches.Change(event, None if before is None else _to_key_value(before)))
    return list(watches.split_events(sorted(changes, key=lambda change: change.event.item.mod_revision)))
