"""Implements the store's watch on top of etcd's watch stream. If the stream breaks, the watch resumes after the
last change that it delivered.

The watch reads from etcd only on demand, so a watcher that never reads costs one connection and no memory in this
process.

Invariants:

- The watch delivers whole revisions, once each and in order.
- If etcd has compacted changes that were not delivered, the watch delivers the current content of the prefix
  instead.
"""

import asyncio
from collections.abc import AsyncIterator
from typing import Final, Protocol, Self

import aiohttp
import msgspec

from coordinator.store import commands, port
from coordinator.store.backends.etcd import (
    administration,
    gateway,
    keys,
    members,
    messages,
    refusals,
)
from tiercast import errors
from tiercast.common import limits

# A frozen member's stream looks like an idle one, so the member is checked after this silence.
IDLE_S: Final = 2.0
POLL_INTERVAL_S: Final = 1.0
AGAIN_S: Final = 0.2
LINE_BYTES: Final = 64 * 1024 * 1024  # a fragment has about 2 MiB

_LOST = (
    aiohttp.ClientError, TimeoutError, members.RequestError,
    errors.NoQuorumError, errors.IdentityError, errors.RefusedError, errors.UnauthenticatedError,
)  # fmt: skip
"""The errors that indicate a broken watch stream. After such an error, the watch opens a new stream."""


class Owner(Protocol):
    """The part of the etcd store's interface that a watch needs."""

    gateway: gateway.Gateway

    async def ensure_connected(self) -> administration.StoreHandle: ...

    def unregister_watch(self, watch: EtcdWatch) -> None: ...


class EtcdWatch:
    """A watch on a key prefix in etcd. It implements `port.Watch`, and only one task may use it."""

    def __init__(
        self, owner: Owner, prefix: bytes, from_revision: int, *, exact: bool = False, is_shared: bool = False
    ) -> None:
        """A stream that `is_shared` advances with the write counter too, and its resets contain at most one key."""
        self._owner = owner
        self._is_shared = is_shared
        self._prefix = prefix
        self._end = prefix + b"\0" if exact else commands.prefix_end(prefix)
        self._whole = from_revision == 0
        """Whether the next batch must be the whole content of the prefix."""
        self._seen = max(from_revision - 1, 0)
        self._delivered_revision = self._seen
        """The revision up to which all changes have been delivered to the caller. It advances only after a batch
        has been returned.
        """
        self._oldest = 0
        """After a compaction, the oldest revision that etcd still has. The watch reports this revision in its next
        reset, the batch that contains all current keys.
        """
        self._stream: _Stream | None = None
        self._may_be_behind = not self._whole
        self._caught_up_at = 0
        """The revision after which a shared stream with fragments is replaced by one without, or 0. etcd needs
        quadratic time to split a response, which is a minute for 100,000 deletions.
        """
        self._waiting: asyncio.Task[port.Batch] | None = None
        self._kept: port.Batch | None = None
        """A batch of changes that arrived just as the waiting task was cancelled. The next call of `next` returns
        it.
        """
        self._closed = False

    @property
    def revision(self) -> int:
        """Return the revision up to which all changes have been delivered. If no watched key changes, the revision
        still advances with etcd's progress notifications, which arrive every ten minutes.
        """
        return self._delivered_revision

    async def next(self) -> port.Batch:
        """Wait for the next batch. Raises `NoQuorumError` once the store has closed or its data was replaced."""
        if self._closed:
            raise _closed_error()
        if self._kept is not None:
            saved_batch, self._kept = self._kept, None
            self._delivered_revision = saved_batch.revision
            return saved_batch
        waiting = self._waiting = asyncio.ensure_future(self._advance())
        try:
            batch = await waiting
        except asyncio.CancelledError:
            if self._closed:
                raise _closed_error() from None
            if waiting.done() and not waiting.cancelled() and waiting.exception() is None:
                self._kept = waiting.result()
            waiting.cancel()
            raise
        except errors.NoQuorumError:
            raise
        except errors.TiercastError as error:
            raise errors.NoQuorumError(error.message, hint=error.hint) from error
        finally:
            self._waiting = None
        self._delivered_revision = batch.revision
        return batch

    async def __aiter__(self) -> AsyncIterator[port.Batch]:
        while not self._closed:
            try:
                yield await self.next()
            except errors.NoQuorumError:
                return

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._owner.unregister_watch(self)
            self._close_stream()
            if self._waiting is not None:
                self._waiting.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    # --- one batch ----------------------------------------------------------------------------------------------------

    async def _advance(self) -> port.Batch:
        while True:
            try:
                opened = await self._owner.ensure_connected()
                # The watch's revision is from before a restore.
                if not self._whole and self._seen < opened.root.revision_offset:
                    self._whole, self._oldest = True, opened.root.revision_offset + 1
                if self._whole:
                    return await self._full_scan_batch(opened)
                if self._stream is None or 0 < self._caught_up_at <= self._seen:
                    self._close_stream()
                    self._stream = await self._open_stream(opened)
                events = await self._stream.read_changes()
                if events is None:
                    self._oldest = opened.root.store_revision(self._stream.compacted)
                    self._close_stream()
                    self._whole = True
                elif events:
                    return await self._batch_or_restart(opened, events)
                else:
                    idle_at = opened.root.store_revision(self._stream.idle_at)
                    self._seen = self._delivered_revision = max(self._seen, idle_at)
            except _LOST:
                self._may_be_behind = True  # perhaps by a message that exceeds `LINE_BYTES`
                self._close_stream()
                await asyncio.sleep(AGAIN_S)
            except errors.ConflictError:  # the revision was compacted while one of its values was being read
                self._close_stream()
                self._whole = True

    async def _full_scan_batch(self, opened: administration.StoreHandle) -> port.Batch:
        query = opened.reader.prefix_query(self._prefix, limit=int(self._is_shared))
        scan = await opened.reader.scan(msgspec.structs.replace(query, end=opened.root.range_end(self._end)))
        self._whole, self._seen = False, scan.revision
        oldest, self._oldest = self._oldest, 0
        return port.Batch(scan.revision, reset=scan, oldest=oldest)

    async def _batch_or_restart(self, opened: administration.StoreHandle, changes: list[messages.Change]) -> port.Batch:
        """Convert etcd's changes to a batch of events, and fetch any large values. If the conversion fails or is
        cancelled, the watch stream restarts after the last delivered batch.
        """
        try:
            return await self._batch(opened, changes)
        except BaseException:
            self._close_stream()
            raise

    async def _batch(self, opened: administration.StoreHandle, changes: list[messages.Change]) -> port.Batch:
        events, data = [], opened.root.to_etcd_key(b"")
        for count, change in enumerate(changes, 1):
            if not count % limits.KV_EVENTS_PER_TURN:
                await asyncio.sleep(0)
            if not change.kv.key.startswith(data):
                continue
            if change.type == "DELETE":
                deleted_at = opened.root.store_revision(change.kv.mod_revision)
                tombstone = port.KeyValue(opened.root.to_store_key(change.kv.key), b"", 0, deleted_at, 0)
                events.append(port.Event(tombstone, deleted=True))
            else:
                events.append(port.Event(await opened.reader.to_key_value(change.kv, change.kv.mod_revision)))
        self._seen = opened.root.store_revision(changes[-1].kv.mod_revision)
        return port.Batch(self._seen, tuple(events))

    async def _open_stream(self, opened: administration.StoreHandle) -> _Stream:
        """Open a watch stream to etcd. The method first does a quorum read, in order to detect an etcd cluster that
        has lost data.
        """
        root, through = opened.root, self._owner.gateway
        guard = await through.call(messages.RANGE, {"key": keys.guard_key(opened.ours.prefix)}, messages.Range)
        now = administration.decode_guard(guard)
        # Compare only the root: the feature level may have risen.
        if now is None or now.root != opened.ours.root:
            raise errors.NeedsRecoveryError("the watch has ended because the store was replaced")
        member = through.members.current
        headers = await through.stream_headers(member)
        newest = root.store_revision(guard.header.revision)
        self._caught_up_at = newest if self._is_shared and self._may_be_behind and newest > self._seen else 0
        self._may_be_behind = False
        request = {
            "key": root.to_etcd_key(self._prefix),
            "range_end": root.counter_key + b"\0" if self._is_shared else root.range_end(self._end),
            "start_revision": root.etcd_revision(self._seen + 1),
            "fragment": bool(self._caught_up_at) or not self._is_shared,
            "progress_notify": True,
        }
        try:
            async with asyncio.timeout(limit_s := through.timeout_s(POLL_INTERVAL_S)):
                body = messages.encode({"create_request": request})
                response = await through.members.send(member, messages.WATCH, body, headers, connect_s=limit_s)
        except TimeoutError, aiohttp.ClientError:
            through.members.mark_failed(member)
            raise
        return _Stream(response, member, through)

    def _close_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.close()


class _Stream:
    """The streamed response to one watch request."""

    def __init__(self, response: aiohttp.ClientResponse, member: members.Member, through: gateway.Gateway) -> None:
        self._response = response
        self._member = member
        self._gateway = through
        self._buffer = bytearray()
        self._held: list[messages.Change] = []
        """The changes that wait for further fragments of their revision, or for messages that are already buffered."""
        self.compacted = 0
        """The oldest revision that etcd still has, if the requested one was compacted."""
        self.idle_at = 0
        """The revision in etcd's last progress notification."""

    async def read_changes(self) -> list[messages.Change] | None:
        """Read the next message from the watch stream, and return the changes of all revisions that are now
        complete. The list may be empty. Return None if etcd has compacted the requested revisions. Raises one of
        the errors in `_LOST` if the stream breaks.
        """
        line = await self._read_line()
        try:
            watch_line = messages.decode_watch_line(line)
        except msgspec.MsgspecError as error:
            raise errors.NoQuorumError("cannot read the watch stream from etcd") from error
        if watch_line.result is None:
            raise self._cancelled_error(watch_line.error.message if watch_line.error is not None else "no reason")
        if watch_line.result.compact_revision:
            self.compacted = watch_line.result.compact_revision
            return None
        if watch_line.result.canceled:
            raise self._cancelled_error(watch_line.result.cancel_reason)
        if not (watch_line.result.events or watch_line.result.created or self._held):
            self.idle_at = watch_line.result.header.revision
        self._held += watch_line.result.events
        if b"\n" in self._buffer:  # with one batch for each message, concurrent writers would outrun the stream
            return []
        if not watch_line.result.fragment:
            complete, self._held = self._held, []
            return complete
        last = self._held[-1].kv.mod_revision if self._held else 0
        complete = [change for change in self._held if change.kv.mod_revision < last]
        self._held = self._held[len(complete) :]
        return complete

    def _cancelled_error(self, text: str) -> errors.NoQuorumError:
        if refusals.needs_login(text):
            self._gateway.forget_token()
        return errors.NoQuorumError(f"etcd cancelled the watch: {text}")

    async def _read_line(self) -> bytes:
        searched = 0
        while (position := self._buffer.find(b"\n", searched)) < 0:
            searched, data = len(self._buffer), await self._read_some()
            if not data or len(self._buffer) > LINE_BYTES:
                raise errors.NoQuorumError("the watch stream from etcd has ended")
            self._buffer += data
        line = bytes(self._buffer[:position])
        del self._buffer[: position + 1]
        return line

    async def _read_some(self) -> bytes:
        """Read the next bytes from the watch stream. While the stream is silent, check the etcd member regularly,
        and raise an error if the member does not respond.
        """
        while True:
            try:
                async with asyncio.timeout(IDLE_S):
                    return await self._response.content.readany()
            except TimeoutError:
                try:
                    await self._gateway.members.probe(self._member, self._gateway.timeout_s(POLL_INTERVAL_S))
                except Exception:
                    self._gateway.members.mark_failed(self._member)
                    raise

    def close(self) -> None:
        self._response.close()


def _closed_error() -> errors.NoQuorumError:
    return errors.NoQuorumError("the watch has ended: the store was closed")
