"""Runs users' transactions on the store, with lower priority than configuration changes.

Every transaction, renewal and revocation is conditional on this coordinator's leadership term (invariant I7). If the
term has ended, no branch that writes is executed. A request is not executed a second time under the same id. An
acknowledged transaction is in the store, and a transaction whose outcome is unknown is reported as unknown. Every write
of a user's key passes through this module, which adds the records for the key's history to the same transaction.
"""

import contextlib
import functools
import hashlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Protocol

import anyio
import msgspec

from coordinator.keyspace import (
    ack_keys,
    ceilings,
    compactions,
    fence,
    history_recorder,
    lease_table,
    owned_folders,
    quiet_ranges,
    quota,
    request_records,
    required_keys,
    schema_problems,
    server_keys,
    site_quota,
    union_tags,
    write_lock,
)
from coordinator.state import digests, keys, leadership, records
from coordinator.store import commands, mvcc, port
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.document import model, published_keys, topology, upward_keys
from tiercast_core.document.key_schemas import checking
from tiercast_core.support import rate_limit

TRIES = 8  # attempts for a transaction whose keys other clients change concurrently
LOCAL_WRITES = 256  # concurrent writes without request ids; a change of the configuration may have to wait for them
SETTLE_EVERY = 16  # requests between two deletions of their results from etcd, where each deletion costs time
CONFIRMED_S = 0.25  # after a commit, the store is assumed to have a quorum still
YIELD_S = 1.0  # longest wait for a change of the configuration; then both proceed
_NO_ENTRY: tuple[tuple[commands.Put, ...], history_recorder.Growth] = (), quota.NO_GROWTH
_CREATE, _EQUAL = commands.Target.CREATE, commands.Relation.EQUAL


class Branches(msgspec.Struct, frozen=True):
    """A user's transaction, with its key names converted to store keys."""

    compare: tuple[commands.Compare, ...] = ()
    success: tuple[commands.Operation, ...] = ()
    failure: tuple[commands.Operation, ...] = ()
    fingerprint: bytes = b""
    """If set, what identifies a repetition of the request, in place of the conditions and operations."""
    author: history_recorder.Author = history_recorder.Author()
    ignores_quota: bool = False
    """Whether the transaction restores earlier keys, which must work when the quota is full."""
    is_guarded: bool = False
    """Whether the transaction's folder is held. Its success branch is then conditional on the fence."""


class Publisher(Protocol):
    """The interface of `kv.publishing.Publisher` that request handlers use."""

    def sites(self) -> site_quota.Sites: ...

    def prefixes(self) -> tuple[bytes, ...]: ...

    def whole_update(self, site: names.SiteName) -> bytes | None: ...

    def is_delivered(
        self, site: names.SiteName, server: names.ServerName, revision: int, *, is_current: bool
    ) -> bool: ...

    def ask_servers(self, site: names.SiteName) -> None: ...


class Keyspace:
    """Writes users' keys on behalf of the `kv` operations. There is one instance per leadership term."""

    def __init__(
        self,
        store: port.Store,
        held: leadership.Leadership,
        clock: effects.Clock,
        turn: anyio.Lock,
        document: Callable[[], model.Document] | None = None,
    ) -> None:
        """`document` returns the active document, which says which keys belong to servers."""
        self._document = document
        self._followed: model.Document | None = None
        self._known_outboxes: tuple[str, ...] = ()
        self.store = store
        self.replica = store if isinstance(store, port.Replicated) else None
        """The same object as `store` if a member of the store runs in this process, and None otherwise."""
        self.external = store if isinstance(store, port.External) else None
        self.usage = quota.Usage(store, clock, held.term)
        self.history = self.usage.history
        self.schemas = checking.Schemas()
        """The schemas of the document."""
        self.owned = self.usage.owned
        """The owned folders, which are current after `load_schemas`."""
        self.fence = fence.Fence(store, self.usage, self._commit_own_put)
        self.publisher: Publisher | None = None
        self.rates = rate_limit.Buckets()
        self.pace = rate_limit.RateLimit(limits.KV_REQUESTS_BURST, 1 / limits.KV_REQUESTS_PER_S)
        self._leadership = held
        self._clock = clock
        self._turn = turn
        self.quiet = quiet_ranges.QuietRanges()
        self.compactions = compactions.Compactions()
        self.acks = ack_keys.AckKeys()
        self.acks_updated = -math.inf
        """The monotonic time of the last update of `acks`."""
        self._lock = write_lock.WriteLock()
        self._can_lose_results = self.replica is None or not held.is_alone
        """Whether the store's response can be lost on the network. If so, transactions need request ids for retries."""
        slots = limits.KV_WRITES_IN_FLIGHT if self._can_lose_results else LOCAL_WRITES
        self._slots = anyio.Semaphore(slots, fast_acquire=True)
        self.started_puts = 0
        self._committed_at = -math.inf
        self._session = 0
        self._number = 0
        self._in_flight: set[int] = set()
        self.records = request_records.Records()
        self._granting = anyio.Lock()
        self.ceilings = ceilings.Ceilings()
        self.leases = lease_table.LeaseTable(self.ceilings.leases, self.usage, held.lease_epoch, clock.monotonic())

    @property
    def confirmed_replica(self) -> port.Replicated | None:
        """The local member of the store, if a user's transaction has just been committed through it. At other times, a
        write must first read from a quorum, so that a store without one gives a definite error, not an unknown outcome.
        """
        if self.replica is None or self._clock.monotonic() - self._committed_at >= CONFIRMED_S:
            return None
        return self.replica if self.store.level >= commands.GUARDED else None  # below, a revocation has no condition

    @property
    def server_keys(self) -> server_keys.ServerKeys:
        """The keys that servers write according to the active document."""
        self.follow_document()
        return self.usage.of_servers

    def follow_document(self) -> None:
        """Apply the section `keys` of the active document. The call is cheap if the document has not changed."""
        if self._document is not None and (document := self._document()) is not self._followed:
            self._followed, templates = document, upward_keys.of_document(document)
            self.usage.count_server_keys(templates, self._known_outboxes)
            self.usage.of_servers.set_servers(topology.site_by_server(document) if templates.both else {})
            self.usage.keep_history(published_keys.history_prefixes(document))
            self.schemas = checking.Schemas(document)

    async def load_schemas(self) -> None:
        """Bring `schemas` and `owned` up to date. Raises the errors of `Fence.settle`."""
        self.follow_document()
        if not self.fence.knows_schemas:
            await self.fence.settle()

    def remember_outboxes(self, templates: tuple[str, ...]) -> None:
        """Set the outboxes that the active document and earlier ones have listed."""
        if templates != self._known_outboxes:
            self._known_outboxes, self._followed = templates, None

    async def commit(self, arguments: Branches, request: str = "", *, by_server: bool = False) -> port.TxnResult:
        """Run a user's transaction. If `request`, the idempotency key, has been used before, return the earlier
        result instead.

        The possible errors are:

        - `ConflictError` if other clients keep changing the transaction's keys.
        - `ReusedKeyError` if the idempotency key was used for a different transaction.
        - `DeposedError` if this coordinator is no longer the leader.
        - `NotAllowedError` if the transaction writes a server's keys, unless it is made `by_server`.
        - `NoSpaceError` if the transaction would exceed a quota.
        - `UsageError` if either branch breaks a schema.
        - `UnknownOutcomeError` if the store did not confirm the result.

        Any other error of the store means that nothing was written.
        """
        ticket = await self._lock.enter_for(arguments.success + arguments.failure)
        try:
            return await self._commit_in_slot(arguments, request, by_server=by_server)
        finally:
            self._lock.leave(ticket)

    async def _commit_in_slot(self, arguments: Branches, request: str, *, by_server: bool = False) -> port.TxnResult:
        try:
            self._slots.acquire_nowait()
        except anyio.WouldBlock:
            await self._slots.acquire()
        try:
            return await self._commit_with_quota(arguments, request, by_server=by_server)
        finally:
            self._slots.release()

    def start_put(
        self, put: commands.Put, request: str, on_finished: Callable[[int | None], None], account: str = ""
    ) -> bool:
        """Submit a put to the local member of the store, if that needs no wait. `on_finished` later gets the put's
        revision, 0 if the put has had no effect, or None if that is unknown. Raises the errors of `commit`.

        A `request` must be the next one of a client's session. Unless the put has succeeded, the caller must then pass
        the same put and request to `commit`. Without a request, a put whose outcome is unknown must not be repeated.
        Such a put is therefore left to `commit` if a change of the store's leader could hide its result.
        """
        replica, now = self.replica, self._clock.monotonic()
        must_wait = self.started_puts >= LOCAL_WRITES or self._turn.locked() or self._lock.is_exclusive
        if replica is None or must_wait or (self._can_lose_results and not (request and self.confirmed_replica)):
            return False
        self._check_put(put)
        entries, growth = self._record_put(put, account) if put.key.startswith(self.history.prefixes) else _NO_ENTRY
        reservation = self.usage.try_reserve(put.key, put.value, growth)
        conditions: tuple[commands.Compare, ...] = (self._leadership.guard,)
        operations: tuple[commands.Operation, ...] = (put,)
        session, key = None, b""
        if request:
            if (continued := self.records.continue_session(request, now)) is None:
                if reservation is not None:
                    self.usage.release(reservation)
                return False
            session, key, lease = continued
            digest = hashlib.sha256(digests.transaction(commands.Txn((), (put,)))).digest()
            conditions += (commands.Compare(key, _CREATE, _EQUAL, 0),)
            operations += commands.Put(key, b"1" + digest, lease), commands.Delete(session.key)

        def finish(result: port.TxnResult | None) -> None:  # quoted, so that no request builds the union
            revision = result.revision if result is not None and result.succeeded else 0
            self.started_puts -= 1
            if result is None:
                self.fence.note_unknown_outcome()
            if revision:
                self._committed_at = now
                self.history.written = max(self.history.written, revision) if entries else self.history.written
            if session is not None:
                session.running, session.key = session.running - 1, key if revision else session.key
            if reservation is not None:
                reservation.revision = revision
                self.usage.release(reservation)
            self._lock.leave(ticket)
            on_finished(None if result is None else revision)

        self.started_puts += 1
        ticket = self._lock.enter((put,))
        replica.submit(commands.Txn(conditions, operations + entries), finish)
        return True

    def _check_put(self, put: commands.Put) -> None:
        if (servers := self.server_keys).has_templates:
            servers.check((put,))
        if put.lease:
            self.leases.check_usable(put.lease)
        if (
            not self.fence.knows_schemas
            or (self._lock.holds and any(hold.blocks((put,)) for hold in self._lock.holds))
            or (put.key.startswith(self.schemas.prefixes) and not _passes_at_once(self.schemas.folder(put.key), put))
            or ((schema := self.owned.covering(put.key)) and not _passes_at_once(schema.prepared, put))
            or (schema and schema.prepared and not union_tags.is_harmless(schema.prepared, put))
        ):
            raise errors.BusyError("the put needs the check of `commit`")

    async def check_schemas(self, arguments: Branches) -> None:
        """A branch that changes a schema has already been checked, against the new one."""
        operations = arguments.failure if _changes_schema(arguments) else arguments.success + arguments.failure
        puts = [(one.key, one.value, one.lease) for one in operations if isinstance(one, commands.Put)]
        folders = await schema_problems.covering(self.schemas, self.owned, [key for key, _, _ in puts])
        if folders and (problems := await schema_problems.find(folders, puts)):
            raise schema_problems.error(problems, folders)
        for branch in (
            (arguments.success, arguments.failure) if self.owned.prefixes or _changes_schema(arguments) else ()
        ):
            await union_tags.check(self.store, self.owned, branch)
        for branch in (
            () if arguments.ignores_quota or arguments.author.is_purge else (arguments.success, arguments.failure)
        ):
            await required_keys.check(self.store, self.schemas, self.owned, branch, is_guarded=arguments.is_guarded)

    def _record_put(self, put: commands.Put, account: str) -> tuple[tuple[commands.Put, ...], history_recorder.Growth]:
        """Return the entry for a put, and its size. Raises `NoSpaceError` instead of waiting for the count of keys."""
        if not self.usage.is_counted:
            raise errors.NoSpaceError("the keys under /kv/ are still being counted")
        if put.lease:
            return self.history.record((put,), history_recorder.Author(account), self._clock.wall())
        return self.history.record_put(put, account, self._clock.wall())

    @contextlib.asynccontextmanager
    async def exclusive(self) -> AsyncIterator[Callable[[Branches], Awaitable[port.TxnResult]]]:
        """Block all other writes to users' keys until the `async with` block ends. Leases can still expire while
        the writes are blocked.

        The context manager yields a function that must be used instead of `commit` inside the block.
        """
        async with self._lock.exclusive():
            yield self._commit_exclusively

    async def _commit_exclusively(self, arguments: Branches) -> port.TxnResult:
        for hold in self._lock.holds:
            hold.is_broken |= hold.blocks(arguments.success + arguments.failure)
        return await self._commit_with_quota(arguments)

    @contextlib.asynccontextmanager
    async def hold(self, prefix: bytes) -> AsyncIterator[Callable[[Branches, str], Awaitable[port.TxnResult]]]:
        """Like `exclusive`, but only for the keys with a prefix. The yielded function must write no other keys. Its
        success branch may also write the records of owned folders, and may end with a change of a schema, against which
        the caller must have checked that branch.
        """
        async with self._lock.hold(prefix) as hold:
            self.follow_document()
            await self.fence.settle(every_write=True)
            yield functools.partial(self._commit_held, hold)

    async def _commit_held(self, hold: write_lock.Hold, arguments: Branches, request: str) -> port.TxnResult:
        async with self.usage.recording(arguments.success):
            return await self._commit_fenced(hold, arguments, request)

    async def _commit_fenced(self, hold: write_lock.Hold, arguments: Branches, request: str) -> port.TxnResult:
        await self.load_schemas()
        async with self._lock:
            compare = (commands.compare_absent(keys.TERM),) * hold.is_broken + arguments.compare
            try:
                result = await self._commit_in_slot(
                    msgspec.structs.replace(arguments, compare=compare, is_guarded=True), request
                )
            except errors.UnknownOutcomeError, anyio.get_cancelled_exc_class():
                self.fence.note_unknown_outcome(is_guarded=True)
                raise
            has_records = any(one.key.startswith(owned_folders.RECORDS) for one in arguments.success)
            changes_schema = result.succeeded and has_records
            if changes_schema or hold.blocks(arguments.success if result.succeeded else arguments.failure):
                self.fence.note_guarded_write(hold.prefix, result.revision, changes_schema=changes_schema)
        with contextlib.suppress(errors.TiercastError):  # the transaction is committed, and later writes wait too
            await self.load_schemas()
        return result

    async def _commit_own_put(self, put: commands.Put) -> int:
        if not (result := await self._commit_once((), (put,), ())).succeeded:
            raise leadership.deposed_error()
        return result.revision

    async def _commit_with_quota(
        self, arguments: Branches, request: str = "", *, by_server: bool = False
    ) -> port.TxnResult:
        if not by_server and self.server_keys.has_templates:
            self.server_keys.check((*arguments.success, *arguments.failure))
        if self._turn.locked():
            await self._yield_to_configuration()
        puts = {
            item.key: len(item.value)
            for item in (*arguments.success, *arguments.failure)
            if isinstance(item, commands.Put) and item.key.startswith((keys.KV, keys.KV_FOLDERS, *keys.FOLDER_RECORDS))
        }
        await self.load_schemas()
        if not by_server and (self.schemas.prefixes or self.owned.prefixes or _changes_schema(arguments)):
            await self.check_schemas(arguments)
        if not self.usage.is_counted:  # the prefixes of the history have changed during the check
            await self.usage.wait_until_counted()
        original = arguments
        arguments, growth = self._with_history(original, is_repeatable=bool(request))
        reservation = await (self.usage.reserve({}) if original.ignores_quota else self.usage.reserve(puts, growth))
        try:
            reservation.leases = _leases(arguments)
            for lease in reservation.leases:
                self.leases.check_usable(lease)
            if request:
                result = await self._run_at_most_once(arguments, request)
            elif arguments.compare or arguments.is_guarded:
                result = await self._run_branches(arguments, None)
            elif not (result := await self._commit_once((), arguments.success, ())).succeeded:
                raise leadership.deposed_error()  # the only condition was that the term has not ended
            reservation.revision = result.revision if puts else 0
            self._committed_at = self._clock.monotonic()
        except errors.UnknownOutcomeError, anyio.get_cancelled_exc_class():
            self.fence.note_unknown_outcome()
            raise
        finally:
            self.usage.release(reservation)
        return result if arguments is original else self._without_history(result, original, arguments)

    async def _yield_to_configuration(self) -> None:
        with anyio.move_on_after(YIELD_S):
            while self._turn.locked():  # noqa: ASYNC110 the lock has no event
                await anyio.sleep(0.002)

    def _with_history(self, arguments: Branches, *, is_repeatable: bool) -> tuple[Branches, history_recorder.Growth]:
        """Return a transaction with the records for the histories of its keys, and the space that they need."""
        if not self.history.prefixes and not arguments.author.is_purge:
            return arguments, quota.NO_GROWTH
        wall = self._clock.wall()
        success, growth = self.history.record(arguments.success, arguments.author, wall)
        failure: tuple[commands.Put, ...] = ()
        if arguments.failure:
            failure, other = self.history.record(arguments.failure, arguments.author, wall)
            growth = history_recorder.Growth(*map(max, growth, other, strict=False))
        if not success and not failure:
            return arguments, growth
        fingerprint = _fingerprint(arguments) if is_repeatable else b""  # a repetition gets other records
        if arguments.author.is_purge:  # it must not pass as the repetition of an ordinary deletion
            fingerprint += b"purge"
        return msgspec.structs.replace(
            arguments, success=arguments.success + success, failure=arguments.failure + failure, fingerprint=fingerprint
        ), growth

    def _without_history(self, result: port.TxnResult, original: Branches, extended: Branches) -> port.TxnResult:
        """Return the result of the `original` transaction."""
        own, executed = (one.success if result.succeeded else one.failure for one in (original, extended))
        if len(executed) > len(own):
            self.history.written = max(self.history.written, result.revision)
        return msgspec.structs.replace(result, responses=_user_responses(result, own))

    # --- leases -----------------------------------------------------------------------------------------------------

    async def grant(self, ttl_s: float) -> int:
        """Create a lease and return its id. Raises `DeposedError` if this coordinator is no longer the leader, or
        any error of the store.

        In etcd, the condition would cost a request and still not be atomic. A deposed coordinator therefore gets a
        lease there, which expires unused, because the transaction that would attach the first key fails.
        """
        guard = () if self.external else (self._leadership.guard,)
        return await self._await_as_leader(self.store.grant(ttl_s, guard))

    async def grant_with_record(self, ttl_s: float, record: Callable[[int], commands.Put]) -> tuple[int, int]:
        """Like `grant`, but also write the lease's record. Return the lease and the record's revision."""
        if self.replica is not None and self.store.level >= commands.GUARDED and self._leadership.left_s:
            now = self._clock.monotonic()
            if granted := await self.replica.try_grant(ttl_s, (self._leadership.guard,), record):
                self._committed_at = now
                return granted
        lease = await self.grant(ttl_s)
        return lease, (await self.commit(Branches(success=(record(lease),)))).revision

    def known_lease(self, lease: int) -> records.UserLease | None:
        """Return a record of a user's lease if that spares a read from a quorum. The lease may have just ended, so the
        caller's next command must fail in that case.
        """
        return self.leases.record(lease) if self.external or self.confirmed_replica else None

    async def keep_alive(self, lease: int) -> None:
        """Renew a lease. Raises `NotFoundError` if the lease does not exist, `DeposedError` if this coordinator is
        no longer the leader, or any error of the store.
        """
        await self._await_as_leader(self.store.keep_alive(lease, (self._leadership.guard,)))

    async def revoke(self, lease: int, account: str = "") -> None:
        """Revoke a lease for an account, or without one because its time is up. Raises `NotFoundError` if the lease
        does not exist, `DeposedError` if this coordinator is no longer the leader, or any error of the store.
        """
        async with self._lock:
            with contextlib.ExitStack() as stack:
                if account and self.usage.has_histories:
                    await self.usage.wait_until_counted()
                    stack.enter_context(self.history.revoking(lease, account, self._clock.wall()))
                end = self.store.revoke if account or self.external is None else self.external.expire
                await self._await_as_leader(end(lease, (self._leadership.guard,)))

    async def _await_as_leader[T](self, act: Awaitable[T]) -> T:
        try:
            return await act
        except errors.ConflictError as error:
            raise leadership.deposed_error() from error

    # --- transactions -----------------------------------------------------------------------------------------------

    async def _run_branches(self, request: Branches, marker: request_records.Record | None) -> port.TxnResult:
        """Run a user's transaction, trying its success branch first.

        If the transaction's conditions do not hold, run its failure branch, provided that one condition is still
        false.
        """
        for _ in range(TRIES):
            result, results = await self._try_success_branch(request, marker)
            if result is not None:
                return result
            false = next(one for one in request.compare if not mvcc.evaluate_compare(results[one.key], one))
            other = await self._commit_once(
                (*_marker_is_absent(marker), _negate(false, results[false.key])),
                _with_marker(request.failure, marker, succeeded=False),
                (commands.read(keys.TERM),),
            )
            if other.succeeded:
                return port.TxnResult(False, other.revision, _user_responses(other, request.failure), other.repeated)
            if not other.repeated:
                self._check_term(other.responses[0])
        raise errors.ConflictError(
            "the keys of this transaction are being changed too frequently by other clients",
            hint="nothing was written; try again",
        )

    async def _try_success_branch(
        self, request: Branches, marker: request_records.Record | None
    ) -> tuple[port.TxnResult | None, dict[bytes, port.KeyValue | None]]:
        """Try to commit the success branch of a user's transaction.

        Return the transaction's result if nothing is left to do. If the conditions do not hold and the failure
        branch needs a commit of its own, return None and the current values of the compared keys.
        """
        compared = tuple(dict.fromkeys(compare.key for compare in request.compare))
        own = (*_marker_is_absent(marker), *((await self.fence.condition(),) if request.is_guarded else ()))
        reads = (commands.read(keys.TERM), *(commands.read(one.key) for one in own))
        needs_one_commit = (
            not any(isinstance(operation, commands.Put | commands.Delete) for operation in request.failure)
            and not marker
        )
        after = request.failure if needs_one_commit else tuple(map(commands.read, compared))
        result = await self._commit_once(
            (*own, *request.compare), _with_marker(request.success, marker, succeeded=True), (*reads, *after)
        )
        if result.succeeded:
            return msgspec.structs.replace(result, responses=_user_responses(result, request.success)), {}
        if result.repeated:  # nothing was written, and the values that were read are not stored
            return await self._try_success_branch(request, marker)
        self._check_term(result.responses[0])
        if marker is not None and (known := _item(result.responses[1])) is not None:
            return marker.result(known), {}
        if request.is_guarded and not mvcc.evaluate_compare(_item(result.responses[len(own)]), own[-1]):
            return await self._try_success_branch(request, marker)  # the fence has moved for another folder
        if needs_one_commit:
            return msgspec.structs.replace(result, responses=result.responses[len(reads) :]), {}
        results = dict(zip(compared, map(_item, result.responses[len(reads) :]), strict=True))
        return None, results

    async def _commit_once(
        self,
        compare: Sequence[commands.Compare],
        success: Sequence[commands.Operation],
        failure: Sequence[commands.Operation],
    ) -> port.TxnResult:
        """Commit a transaction, retrying with the same request id until the outcome is known."""
        parts = (self._leadership.guard, *compare), tuple(success), tuple(failure)
        if not self._can_lose_results:
            if not self._leadership.left_s:
                raise self._failure_error(doubtful=False)
            return await self.store.commit(commands.Txn(*parts))
        if not self._session:
            self._session = await self.store.open_session()
        self._number += 1
        number, session = self._number, self._session
        self._in_flight.add(number)
        try:
            for attempt in range(leadership.TRIES):
                if not self._leadership.left_s:
                    raise self._failure_error(doubtful=attempt > 0)
                settled = 0 if self.external and number % SETTLE_EVERY else min(self._in_flight)
                try:
                    return await self.store.commit(commands.Txn(*parts, commands.RequestId(session, number, settled)))
                except errors.UnknownOutcomeError:
                    await anyio.sleep(leadership.RETRY_S * min(attempt, 1))
                except errors.TiercastError:
                    if not attempt:
                        raise
                    await anyio.sleep(leadership.RETRY_S)
            raise self._failure_error(doubtful=True)
        finally:
            self._in_flight.discard(number)

    def _failure_error(self, *, doubtful: bool) -> errors.TiercastError:
        self._session = 0  # a new session starts without the forgotten results
        if doubtful:
            return errors.UnknownOutcomeError(
                "the store did not confirm whether the transaction was committed",
                hint=(
                    "read the keys to see whether they were written, or repeat the request with the same "
                    "Idempotency-Key"
                ),
            )
        return leadership.DeposedError(
            "this coordinator is no longer the leader",
            hint="send the request again; the new leader will handle it",
        )

    def _check_term(self, response: port.Response) -> None:
        item = _item(response)
        if item is None or item.value != self._leadership.guard.operand:
            raise leadership.deposed_error()

    # --- requests that may be repeated ------------------------------------------------------------------------------

    async def _run_at_most_once(self, arguments: Branches, request: str) -> port.TxnResult:
        if self.records.needs_lease(now := self._clock.monotonic()):
            async with self._granting:
                if self.records.needs_lease(now := self._clock.monotonic()):
                    self.records.add_lease(await self.grant(request_records.TTL_S), now)
        digest = hashlib.sha256(_fingerprint(arguments)).digest()
        record = self.records.begin(request, digest, now)
        stored = False
        try:
            if self.records.is_over_limit(record):
                if (known := await self.store.get(record.key)) is None:
                    raise request_records.limit_error(record.account)
                return record.result(known)
            result = await self._run_branches(arguments, record)
            stored = not result.repeated
        except errors.UnknownOutcomeError, anyio.get_cancelled_exc_class():
            stored = True
            raise
        finally:
            self.records.end(record, stored=stored)
        return result


def _fingerprint(arguments: Branches) -> bytes:
    return arguments.fingerprint or digests.transaction(
        commands.Txn(arguments.compare, arguments.success, arguments.failure)
    )


def _changes_schema(arguments: Branches) -> bool:
    return any(one.key.startswith(keys.KV_SCHEMAS) for one in arguments.success[-1:])


def _passes_at_once(folder: checking.Checker | None, put: commands.Put) -> bool:
    if folder is None or folder.cost(put.key, put.value) > checking.TURN_COST:
        return False
    return not folder.problem(put.key, put.value, put.lease) and required_keys.is_harmless(folder, put)


def _leases(arguments: Branches) -> list[int]:
    return [one.lease for one in arguments.success + arguments.failure if isinstance(one, commands.Put) and one.lease]


def _negate(compare: commands.Compare, item: port.KeyValue | None) -> commands.Compare:
    """Return a condition that holds for `item`, and only while `compare` is false. It survives further changes of the
    key if possible, so that a busy writer does not starve the transaction.
    """
    relation, operand = commands.Relation, compare.operand
    if item is not None and compare.relation in {relation.EQUAL, relation.NOT_EQUAL}:
        opposite = relation.NOT_EQUAL if compare.relation is relation.EQUAL else relation.EQUAL
        negated = msgspec.structs.replace(compare, relation=opposite)
    elif compare.relation is relation.LESS and isinstance(operand, int) and operand > 0:
        negated = msgspec.structs.replace(compare, relation=relation.GREATER, operand=operand - 1)
    else:
        negated = compare
    is_valid = mvcc.evaluate_compare(item, negated)
    return negated if is_valid else commands.compare_mod(compare.key, 0 if item is None else item.mod_revision)


def _marker_is_absent(marker: request_records.Record | None) -> tuple[commands.Compare, ...]:
    return () if marker is None else (commands.compare_absent(marker.key),)


def _with_marker(
    operations: tuple[commands.Operation, ...], marker: request_records.Record | None, *, succeeded: bool
) -> tuple[commands.Operation, ...]:
    if marker is None:
        return operations
    return (*operations, *marker.operations(succeeded=succeeded))


def _user_responses(result: port.TxnResult, request: tuple[commands.Operation, ...]) -> tuple[port.Response, ...]:
    """Return the responses to the user's operations, omitting the responses to operations that this module added."""
    return result.responses[: len(request)]


def _item(response: port.Response) -> port.KeyValue | None:
    assert isinstance(response, port.Ranged)
    return response.items[0] if response.items else None
