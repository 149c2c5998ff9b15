"""Implements `port.Store` on an etcd cluster, by translating the store's calls to etcd requests.

The `gateway` module handles failed requests and retries, and the `keys` module defines where each key is stored.

Invariants:

- If an error reports that nothing was done, the request had no effect.
- A write is executed only if the guard key, which points to the store's current data, has not changed since the
  store was opened.
"""

import asyncio
import contextlib
import functools
import math
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol, Self

import msgspec

from coordinator.store import commands, mvcc, port
from coordinator.store.backends.etcd import (
    access,
    administration,
    copies,
    gateway,
    history_marks,
    keys,
    large_values,
    latency,
    leases,
    messages,
    premises,
    reads,
    refusals,
    restores,
    shared_reads,
    shared_watches,
    space,
    status,
    transactions,
    value_compares,
    watcher,
)
from coordinator.store.backends.raft.disk import snapshot
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects, names

ID_BYTES: Final = 7  # random bytes of lease and session ids, which must fit etcd's signed integer
# New lease IDs stay below this number, so that JSON parsers that use doubles, and older web roles, read them exactly.
LEASE_IDS: Final = 10**15
STAGE_S: Final = 60  # TTL of chunks whose transaction has not committed yet; longer than any call
TIDY_EVERY: Final = 16  # number of large transactions between two cleanups of unused chunks
COMPARE_TRIES: Final = 32  # for a transaction with assumptions or several groups of compares, whose keys keep changing
# etcd counts keys one by one, and every standby requests the status twice a second, so a large count is reused.
MANY_KEYS: Final = 10_000
RECOUNT_S: Final = 30.0
_SEND: Final = {True: gateway.RetryMode.REPEATABLE, False: gateway.RetryMode.ONCE}


class HeldLock(Protocol):
    """A lock that is released when the store closes."""

    def release(self) -> None: ...


class EtcdStore:
    """A store in etcd. It connects on first use, because etcd may start later than the coordinator."""

    def __init__(
        self,
        used: access.Access,
        cluster: names.ClusterId,
        clock: effects.Clock,
        random: effects.Random,
        *,
        create: bool,
        held: HeldLock | None = None,
    ) -> None:
        self.gateway = gateway.Gateway(access.validate_credentials(used), clock)
        self._marks = history_marks.WriteCounterTracker(self.gateway, random)
        self._space = space.SpaceMonitor(self.gateway)
        self._reads = shared_reads.SharedReads()
        self._premises = premises.Premises(self.get)
        self._attached = leases.KnownKeys()
        self._restores = restores.Detector()
        self._access = used
        self._cluster = cluster
        self._random = random
        self._create = create
        self._held = held
        self.copies: Path | None = None
        """The directory for the snapshot that is saved before the feature level is raised."""
        self.lease_records = copies.LeaseRecords()
        self._opened: administration.StoreHandle | None = None
        self._opening = asyncio.Lock()
        self._watches: set[watcher.EtcdWatch] = set()
        self._shared: shared_watches.SharedWatches | None = None
        self._tidying: asyncio.Task[None] | None = None
        self._keys, self._counted_at = 0, 0.0
        self._larges = 0
        self._compacted = 0
        self._closed = False

    async def ensure_connected(self) -> administration.StoreHandle:
        """Return a handle for the store's current data in etcd, and connect on first use. If the prefix is empty
        and the store was constructed with `create`, an empty store is created.

        The call can raise these errors:

        - `NotFoundError` if the prefix has no store.
        - `UnauthenticatedError` or `NotAllowedError` if etcd denies access.
        - `NoQuorumError` if etcd is unavailable.
        - `InUseError` if the prefix contains another application's keys.
        - `RefusedError` if etcd's version is unsupported.
        - `IdentityError` if the prefix, the etcd cluster or the CA is not the expected one.
        """
        if self._closed:
            raise errors.NoQuorumError("the store was closed")
        async with self._opening:
            if self._opened is None:
                self._opened = await administration.open_handle(
                    self.gateway,
                    self._access.address.prefix,
                    self._cluster,
                    self._random,
                    create=self._create,
                )
        return self._opened

    def keep_evidence(self, detector: restores.Detector) -> None:
        """Use a detector of restores that outlasts this object."""
        self._restores, self.gateway.on_loss = detector, detector.record_loss

    @property
    def must_reopen(self) -> bool:
        return self.gateway.over is not None

    async def reopen(self) -> EtcdStore:
        """Close this store, and return a new one for the coordinator. Only the lock and the evidence carry over."""
        held, self._held = self._held, None
        store = EtcdStore(self._access, self._cluster, self.gateway.clock, self._random, create=self._create, held=held)
        store.copies, store.lease_records = self.copies, self.lease_records
        store.keep_evidence(self._restores)
        await self.close()
        store.start_serving()
        return store

    def start_serving(self) -> None:
        """Prepare the store for a coordinator, which runs for long and has many watches. From now on, the timeouts
        adapt to etcd's speed, small transactions use gRPC, and the watches share one stream.
        """
        self.gateway.enable_grpc()
        self.gateway.latency = self.gateway.latency or latency.Latency()
        open_shared = functools.partial(watcher.EtcdWatch, self, b"", is_shared=True)
        self._shared = shared_watches.SharedWatches(open_shared, self._open_stream, self.gateway.clock)

    @property
    def member(self) -> str:
        """Return the store's address, for display."""
        return str(self._access.address)

    # --- keys ---------------------------------------------------------------------------------------------------------

    async def get(self, key: bytes) -> port.KeyValue | None:
        if (premise := premises.current()) is not None and premise.key == key:
            return premise.item
        return await self._reads.get(key, (await self.ensure_connected()).reader.get)

    async def run_presuming[R](self, key: bytes, act: Callable[[], Awaitable[R]]) -> R:
        return await self._premises.run(key, act)

    async def scan(
        self,
        prefix: bytes,
        *,
        limit: int = 0,
        revision: int = 0,
        after: bytes = b"",
        between: port.KeyRange | None = None,
    ) -> port.Scan:
        reader = (await self.ensure_connected()).reader
        try:
            return await reader.scan(reader.prefix_query(prefix, after, limit, revision, between))
        except refusals.FutureRevisionError:
            raise port.unreadable_revision_error(revision, is_future=True) from None
        except errors.ConflictError:
            raise port.unreadable_revision_error(revision, is_future=False) from None

    async def get_earlier(self, wanted: Sequence[tuple[bytes, int]]) -> list[port.KeyValue | None]:
        return await (await self.ensure_connected()).reader.get_earlier(wanted)

    async def commit(self, txn: commands.Txn) -> port.TxnResult:
        try:
            return await self._retry_on_level_change(lambda: self._commit(txn))
        finally:
            self._marks.due = self._marks.due or _has_writes(txn)  # also if the outcome is unknown

    async def _retry_on_level_change[R](self, act: Callable[[], Awaitable[R]]) -> R:
        """Run the store operation `act`, and repeat it if it failed only because the store's feature level has
        changed.

        The new level is read from etcd before the second attempt.
        """
        try:
            return await act()
        except transactions.GuardChangedError:
            before, self._opened = self._opened, None
            after = await self.ensure_connected()
            if before is not None and before.ours.root != after.ours.root:
                self._opened = before
                raise
        return await act()

    async def _commit(self, txn: commands.Txn) -> port.TxnResult:
        commands.check(txn)
        if txn.request is not None and txn.request.number < txn.request.settled:
            raise errors.UnknownOutcomeError("the store no longer remembers the outcome of this request")
        parted = large_values.move_large_values_to_chunks(
            msgspec.structs.replace(txn, compare=value_compares.without_large_operands(txn.compare)),
            bytes.fromhex(self._random.token(large_values.GROUP_BYTES)),
        )
        self._attached.note_puts(txn)
        opened = await self._open_for_write()
        if size_bytes := _put_bytes(txn):
            await self._space.make_room(size_bytes)
        if not parted.pieces:
            return await self._send_transaction(opened, txn, parted)
        lease = await self._write_large_value_chunks(opened, parted)
        try:
            return await self._send_transaction(opened, txn, parted)
        except errors.ConflictError as error:
            raise errors.NoQuorumError(
                "the temporary chunks of a large value expired in etcd before the transaction was "
                "committed; nothing was changed"
            ) from error
        finally:
            with contextlib.suppress(errors.TiercastError):  # the lease expires anyway
                await self.revoke(lease)  # committed chunks are already detached from the lease
            self._maybe_delete_unused_chunks(opened)

    async def _send_transaction(
        self, opened: administration.StoreHandle, txn: commands.Txn, parted: large_values.ChunkedTxn
    ) -> port.TxnResult:
        sending = _SEND[txn.request is not None or not _has_writes(txn)]
        premise = premises.pending()
        for attempt in range(COMPARE_TRIES):
            compares, assumptions = await value_compares.translate(
                txn.compare, opened.reader, opened.root, is_retry=attempt > 0
            )
            parted = msgspec.structs.replace(parted, txn=msgspec.structs.replace(parted.txn, compare=compares))
            request = transactions.encode(parted, opened.ours, attempt, assumptions, premise)
            before = self.gateway.revision
            try:
                answer = await self.gateway.call(messages.TXN, request, messages.Txn, sending)
                break
            except refusals.FutureRevisionError:
                continue  # an assumption or another group is false
            except errors.NoSpaceError as full:
                record = await space.check_rejected(self.gateway, full, before, *_result_keys(txn, opened.root))
                if premise is not None:
                    premise.is_pending = False
                return transactions.recorded_result(record, opened.root)
        else:
            raise errors.BusyError(
                "the keys of this transaction are being changed too frequently by other clients",
                hint="nothing was written; try again",
            )
        outcome = transactions.decode_outcome(answer, txn, opened.ours)
        if premise is not None:
            premise.is_pending = False
        if isinstance(outcome, port.TxnResult):
            return outcome
        succeeded, done = outcome
        operations = txn.success if succeeded else txn.failure
        revision = answer.header.revision
        with _outcome_unknown_if(_has_writes(txn)):  # a large value takes a further request
            responses = [
                await _convert_operation_response(opened.reader, operation, response, revision)
                for operation, response in zip(operations, done, strict=True)
            ]
        return port.TxnResult(succeeded, opened.root.store_revision(revision), tuple(responses))

    async def _open_for_write(self) -> administration.StoreHandle:
        """Connect to etcd if necessary, and return the handle through which to write.

        If the previous call to etcd found no quorum, first test for a quorum with a read. A failed read is
        harmless, whereas a write that is sent without a quorum would have an unknown outcome.
        """
        opened = await self.ensure_connected()
        if self.gateway.doubtful:
            await opened.reader.get(b"")
        return opened

    def watch(self, prefix: bytes, from_revision: int = 0, *, exact: bool = False) -> port.Watch:
        if self._shared is not None and self._shared.error is not None and not self._closed:
            self.start_serving()
        if self._shared is None:
            return self._open_stream(prefix, from_revision, exact=exact)
        return self._shared.open(prefix, from_revision, exact=exact)

    def advance_watches(self) -> None:
        self._marks.due = True  # the next check for lost writes increments the counter, which the stream sees

    def _open_stream(self, prefix: bytes, from_revision: int, *, exact: bool) -> port.Watch:
        new_watch = watcher.EtcdWatch(self, prefix, from_revision, exact=exact)
        self._watches.add(new_watch)
        if self._closed:
            new_watch.close()
        return new_watch

    def unregister_watch(self, watch: watcher.EtcdWatch) -> None:
        """Unregister a watch. The watch calls this method when it has closed."""
        self._watches.discard(watch)

    # --- large values -------------------------------------------------------------------------------------------------

    async def _write_large_value_chunks(
        self, opened: administration.StoreHandle, parted: large_values.ChunkedTxn
    ) -> int:
        """Write a transaction's large values to etcd in chunks, ahead of the transaction itself. The chunks are
        attached to a new lease, and stay invisible to readers until the transaction commits. Return the lease's id.
        Raises the same errors as a read.
        """
        try:
            lease = await self.grant(STAGE_S)
            for number, piece in enumerate(parted.pieces):
                put = transactions.put_request(opened.root.chunk_key(parted.group, number), piece, lease)
                request = {"success": [put]}
                await self.gateway.call(messages.TXN, request, messages.Txn, gateway.RetryMode.REPEATABLE)
        except errors.UnknownOutcomeError as error:
            raise errors.NoQuorumError(f"cannot write a large value to etcd: {error.message}") from error
        return lease

    def _maybe_delete_unused_chunks(self, opened: administration.StoreHandle) -> None:
        self._larges += 1
        if self._larges % TIDY_EVERY == 1 and (self._tidying is None or self._tidying.done()):
            self._tidying = asyncio.ensure_future(administration.delete_unused_chunks(self.gateway, opened.ours))

    # --- sessions and leases ------------------------------------------------------------------------------------------

    async def open_session(self) -> int:
        return await self._retry_on_level_change(self._open_session)

    async def _open_session(self) -> int:
        opened = await self._open_for_write()
        session = self._random_id()
        request = administration.create_session_request(opened.ours, session)
        answer = await self.gateway.call(messages.TXN, request, messages.Txn, gateway.RetryMode.REPEATABLE)
        if not answer.succeeded:
            transactions.handle_skipped_txn(answer, opened.ours)
        await administration.trim_sessions(self.gateway, opened.ours, limits.STORE_SESSIONS)
        return session

    async def grant(self, ttl_s: float, guard: commands.Guard = ()) -> int:
        if not 0 < ttl_s < 2**31:
            raise errors.UsageError(f"the time to live of a lease must be above 0 and below {2**31} s, not {ttl_s:g} s")
        await self._open_for_write()
        await leases.check_guard(self, guard)
        lease = self._random_id() % LEASE_IDS or 1
        await self.grant_with_id(lease, ttl_s)
        self._attached.add_lease(lease)
        return lease

    async def grant_with_id(self, lease: int, ttl_s: float) -> None:
        """Create a lease with the given ID. Raises `InUseError` if etcd already has such a lease."""
        await self._send_exactly_once(messages.GRANT, {"ID": lease, "TTL": math.ceil(ttl_s)}, errors.InUseError)

    async def keep_alive(self, lease: int, guard: commands.Guard = ()) -> None:
        """Renew a lease. In addition to the usual errors, raises `RefusedError` if the store's data has been
        replaced since the lease was granted.
        """
        await self._retry_on_level_change(lambda: self._keep_alive(lease, guard))

    async def _keep_alive(self, lease: int, guard: commands.Guard) -> None:
        opened = await self.ensure_connected()
        await leases.check_guard(self, guard)
        request = {"ID": lease}
        # The two calls run together, because a slow etcd leaves a leader little time for its renewal.
        renewal, result = await asyncio.gather(
            self.gateway.call(messages.KEEP_ALIVE, request, messages.KeepAliveResponse),
            self.gateway.call(messages.RANGE, {"key": keys.guard_key(opened.ours.prefix)}, messages.Range),
            return_exceptions=True,
        )
        if isinstance(renewal, BaseException):
            raise renewal
        if renewal.result.TTL <= 0:
            raise errors.NotFoundError("the lease does not exist or has expired")
        if isinstance(result, BaseException):
            raise result
        transactions.check_guard(result.kvs, opened.ours)

    async def revoke(self, lease: int, guard: commands.Guard = ()) -> None:
        await self._open_for_write()
        await leases.check_guard(self, guard)
        self._attached.take(lease, guard)
        await self._send_exactly_once(messages.REVOKE, {"ID": lease}, errors.NotFoundError)

    async def expire(self, lease: int, guard: commands.Guard) -> None:
        opened = await self._open_for_write()
        known_keys = self._attached.take(lease, guard)
        if not (known_keys and await leases.delete_keys(self, known_keys, lease, guard)):
            await leases.delete_attached_keys(self, self.gateway, opened.root, lease, guard)
        with contextlib.suppress(errors.TiercastError):  # the keys are gone, and etcd expires the empty lease anyway
            await self.revoke(lease)

    @property
    def level(self) -> int:
        """Return the store's feature level. Before the first connection to etcd, return the level that every
        release supports.
        """
        return commands.RELEASED if self._opened is None else self._opened.level

    async def raise_level(self) -> int:
        """Raise the feature level to the highest that this version supports. The caller must check that all other
        coordinators support that level.
        """
        opened = await self._open_for_write()
        if opened.level >= commands.LEVEL:
            raise commands.already_highest_error(opened.level)
        if self.copies is not None:
            snapshot_path = self.copies / f"{snapshot.BEFORE_LEVEL}{commands.LEVEL}"
            # Left over from an attempt that failed before the level was raised.
            snapshot_path.unlink(missing_ok=True)
            await self.snapshot(snapshot_path)
        await administration.activate_root(self.gateway, opened.ours, self._cluster, commands.LEVEL)
        self._opened = None
        return (await self.ensure_connected()).level

    async def compact(self, revision: int) -> None:
        request = {"revision": (await self._open_for_write()).root.etcd_revision(revision)}
        await self._send_exactly_once(messages.COMPACT, request, errors.ConflictError)
        self._compacted = max(self._compacted, revision)
        if self._shared is not None:
            self._shared.compact(revision)

    async def _send_exactly_once(self, path: str, request: messages.Message, done: type[errors.TiercastError]) -> None:
        """Send a request that must take effect only once, and retry until its outcome is known.

        etcd rejects a repetition of the request with the error type `done`. On a retry, that error shows that an
        earlier attempt succeeded, so the call returns normally.
        """
        with contextlib.suppress(gateway.AlreadyAppliedError):
            await self.gateway.call(path, request, messages.HeaderResponse, gateway.RetryMode.REPEATABLE, done)

    def _random_id(self) -> int:
        return int(self._random.token(ID_BYTES), 16) or 1

    # --- the store as a whole -----------------------------------------------------------------------------------------

    @property
    def revision(self) -> int:
        """Return the value of the store's write counter in etcd (see `history_marks`). The counter is incremented
        within a second of each write.
        """
        return 0 if self._marks.point is None else self._marks.point.index

    @property
    def space(self) -> port.Space | None:
        return self._space.space

    @property
    def slow_s(self) -> float:
        return self.gateway.slow_s

    @property
    def term(self) -> int:
        return self.gateway.term

    def point(self) -> port.CommitPoint | None:
        return self._marks.point

    async def lost(self, seen: Iterable[port.CommitPoint] = ()) -> tuple[str, ...]:
        location = (await self.ensure_connected()).ours
        if not await self.find_loss() and await self._marks.has_lost_writes(location, seen):
            await self._restores.publish_loss(self.gateway, location)
        self._restores.record_point(self._marks.point)
        return (self._restores.verdict,) if self._restores.verdict else ()

    async def find_loss(self) -> str:
        return await self._restores.check(self.gateway, (await self.ensure_connected()).ours)

    async def status(self) -> port.StoreStatus:
        """Return the store's status. If no etcd member responds, the reason is reported as an alarm in the status
        instead of being raised.
        """
        try:
            opened = await self.ensure_connected()
            compacted = max(self._compacted, opened.root.store_revision(self._space.compacted))
            now = self.gateway.clock.monotonic()
            known_keys = self._keys if self._keys >= MANY_KEYS and now - self._counted_at < RECOUNT_S else 0
            store_status = await status.read(self.gateway, opened.ours, compacted, known_keys)
            if not known_keys:
                self._keys, self._counted_at = store_status.keys, now
            await self._space.refresh()
            loss = self._restores.verdict
            alarms = (*store_status.alarms, *((f"{loss}; run `tiercast store recover`",) if loss else ()))
            return msgspec.structs.replace(store_status, alarms=alarms, space=self.space)
        except errors.TiercastError as error:
            revision = self.gateway.revision
            return port.StoreStatus(
                backend="etcd",
                members=(),
                leader=None,
                revision=revision if self._opened is None else self._opened.root.store_revision(revision),
                compacted=self._compacted,
                size_bytes=0,
                keys=0,
                shared=True,
                alarms=(error.message,),
            )

    async def members(self) -> tuple[port.MemberStatus, ...]:
        return (await self.status()).members

    async def snapshot(self, target: Path) -> int:
        """Write the store's content, with digests, to a new snapshot file. Return the snapshot's revision."""
        state = await self.read_state()
        await asyncio.to_thread(administration.write_snapshot, target, self._cluster, state)
        return state.revision

    async def read_state(self) -> mvcc.State:
        """Read all keys as of one revision, with their leases."""
        scan = await self.scan(b"")
        return await copies.read_state(self.gateway, scan, self.level, self.lease_records)

    async def check(self) -> port.CheckReport:
        """Check the store for damage by reading every key and every large value."""
        return await administration.check(self)

    async def seal(self, members: tuple[str, ...]) -> int:
        """Reject a handover of the store to other members with `RefusedError`, because etcd manages its own
        members.
        """
        raise errors.RefusedError(
            f"a store in etcd cannot be handed over to {len(members)} members, because etcd manages its own members",
            hint="use `etcdctl member add` to add a member to etcd",
        )

    async def replace_content(
        self,
        items: Iterable[port.KeyValue],
        level: int = commands.RELEASED,
        above: int = 0,
        ttls: Mapping[int, float] | None = None,
    ) -> str:
        """Atomically replace the store's content with `items`. The items are written under a new root prefix, which
        then becomes the store's current root. The store's revisions continue above the revision `above`, and all
        revisions up to it count as compacted. `ttls` has the TTL of each item's lease.

        Return the previous root, or an empty string if there was none. The keys under the previous root are kept,
        but further writes to them are rejected. Raises `ConflictError` if another process replaces the store at the
        same time. The errors of `ensure_connected` are propagated.
        """
        prefix = self._access.address.prefix
        before = await administration.read_guard(self.gateway, prefix, self._cluster)
        root = self._random.token(administration.ROOT_BYTES)
        guard = keys.Guard(keys.format_version_for_level(level), self._cluster, root, above)
        new_guard = administration.GuardRecord(guard, 0 if before is None else before.revision)
        self._opened = administration.StoreHandle.from_guard(self.gateway, prefix, new_guard)
        await copies.write_items(self, prefix, items, ttls or {}, self.lease_records)
        await administration.activate_root(self.gateway, self._opened.ours, self._cluster, level)
        self._opened = None
        return "" if before is None else before.guard.root

    async def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        for watch in list(self._watches):
            watch.close()
        if self._shared is not None:
            await self._shared.close()
        if self._tidying is not None:
            self._tidying.cancel()
            await asyncio.wait((self._tidying,))
        await self.gateway.close()
        await self._restores.flush()
        if self._held is not None:
            self._held.release()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()


def _has_writes(txn: commands.Txn) -> bool:
    return any(not isinstance(one, commands.Range) for one in txn.success + txn.failure)


def _result_keys(txn: commands.Txn, root: keys.KeyLayout) -> tuple[bytes, ...]:
    """Return the etcd keys of a transaction's recorded result and of its session, if it has a request id."""
    request = txn.request
    return (root.request_key(request.session, request.number), root.session_key(request.session)) if request else ()


@contextlib.contextmanager
def _outcome_unknown_if(may_have_written: bool) -> Iterator[None]:
    """Keep a step that follows a write from raising an error which means that nothing was written."""
    try:
        yield
    except errors.TiercastError as error:
        if not may_have_written:
            raise
        raise errors.UnknownOutcomeError(f"the result of the request cannot be read: {error.message}") from error


def _put_bytes(txn: commands.Txn) -> int:
    return sum(len(one.key) + len(one.value) for one in txn.success + txn.failure if isinstance(one, commands.Put))


async def _convert_operation_response(
    reader: reads.Reader, operation: commands.Operation, done: messages.OperationResponse, revision: int
) -> port.Response:
    match operation:
        case commands.Put():
            return port.PutDone()
        case commands.Delete():
            return port.Deleted(done.response_delete_range.deleted if done.response_delete_range else 0)
        case commands.Range():
            result = done.response_range or messages.Range()
            return port.Ranged(await reader.to_key_values(result.kvs, revision), result.more)
