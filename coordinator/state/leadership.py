"""Manages the coordinator's leadership: its term, its lease, and the only function that writes to the store.

Acquiring leadership increments the term in one transaction. Every later transaction is conditional on that term
(invariant I7), so a deposed coordinator changes nothing and learns that it was deposed.

The lease keeps the other coordinators on standby. The leader renews the lease every second, and relies on it for
only two thirds of its time to live, as measured by the local monotonic clock. The leader therefore stops before
another coordinator can acquire the lease. If the store has a single member, no other process can open the store, so
a late renewal is harmless. While an external store is slow, the leader holds a longer lease. The built-in store
lengthens all leases itself.

A standby revokes the lease of a leader that has failed (see `takeover`). Only the term, and never the lease,
guarantees that two coordinators cannot both write.

`commit` returns only once the change is durable. If the outcome is unknown, it raises `UnknownOutcomeError`. This
leader then stops writing, and the next leader reloads the store.
"""

import contextlib
import functools
import math
from collections.abc import AsyncIterator, Sequence

import anyio
import msgspec

from coordinator.state import keys, prefetch, records
from coordinator.store import commands, port
from tiercast import errors
from tiercast.common import limits
from tiercast_core import effects, names
from tiercast_core.host import logs
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

TRIES = 20
RETRY_S = 0.25  # together with the number of tries: longer than an election
RENEW_S = 1.0
ACTS_S = limits.LEASE_TTL_S * 2 / 3
SLOW_RESPONSES = 8  # that fit into a lease, besides the pause between renewals and its margin
LEASE_FACTORS = (1, 2, 4, 8)
NONCE_BYTES = 8

_LOG = logs.Log("mic")


class DeposedError(errors.NoCoordinatorError):
    """Another coordinator has become the leader, or may have."""


class MovedError(DeposedError):
    """The coordinator must step down, because the store is moving to other members. A coordinator on one of those
    members will become the leader.
    """


class LeadershipHeldError(errors.ConflictError):
    """Another coordinator is the leader."""


async def other_leader_id(store: port.Reader, server: names.ServerId) -> names.ServerId | None:
    """Return the id of the leader's server, or None if no other server holds the leadership lease. Raises
    `NoQuorumError` if the store has no quorum.

    If this server itself holds the lease, the lease counts as free. Only one process at a time can open this
    server's store, so the process that acquired the lease must have exited.
    """
    item = await store.get(keys.LEASE)
    if item is None:
        return None
    lease_holder = records.TERM.decode(item.value).server
    return None if lease_holder == server else lease_holder


async def server_display_name(store: port.Store, server: names.ServerId) -> str:
    """Return a server's name for messages, or its id if the store has no membership record for it. Raises
    `NoQuorumError` if the store has no quorum.
    """
    item = await store.get(keys.admission(server))
    if item is None:
        return server
    try:
        return objects.decode_admission(signing.decode_envelope(item.value).payload).name
    except errors.SignatureError, msgspec.DecodeError:
        return server  # the coordinator that becomes the leader reports the damage


def lease_factor(store: port.Store) -> int:
    """Return the power of two by which the leadership lease is lengthened for the store's current speed."""
    slow_s = store.slow_s if isinstance(store, port.External) else 0.0
    needed_s = 2 * RENEW_S + SLOW_RESPONSES * slow_s if slow_s else 0.0
    return next((factor for factor in LEASE_FACTORS if factor * limits.LEASE_TTL_S >= needed_s), LEASE_FACTORS[-1])


class LeadershipEnv(msgspec.Struct, frozen=True):
    """The dependencies of the leadership code: this server's id, a clock and a source of randomness."""

    server: names.ServerId
    clock: effects.Clock
    random: effects.Random


class Leadership:
    """One leadership term of one coordinator, created by `acquire`."""

    def __init__(self, store: port.Store, clock: effects.Clock, entry: records.Term, session: int) -> None:
        self.term = entry.term
        self.lease_epoch = entry.lease_epoch
        self.over = False
        """Whether writing has stopped, because this term has ended or the outcome of a write is unknown."""
        self._store = store
        self._replica = store if isinstance(store, port.Replicated) else None
        self._clock = clock
        self._value = records.encode(entry)
        self._session = session
        self._number = 0
        self._turn = anyio.Lock()
        self._lease = 0
        self._factor = 1
        """The `lease_factor` of the current lease."""
        self._until = 0.0
        self._late_s = 0.0
        """The time beyond `_until` that is needed for the next renewal, because slow disks have delayed the last."""
        self._verified_revision = 0
        """The revision at which this leader has last recorded that the store is intact, or 0."""
        self.is_alone = True
        """Whether the store has a single member, which no other process can open."""
        self._waiting = anyio.CancelScope()
        """The cancel scope of the current wait for the store."""

    @classmethod
    async def acquire(cls, store: port.Store, means: LeadershipEnv) -> Leadership:
        """Become the leader by incrementing the leadership term and acquiring the leadership lease.

        Raises `LeadershipHeldError` if another coordinator is the leader, `ConflictError` if others keep incrementing
        the term, or any error of the store.
        """
        for _ in range(TRIES):
            reader = await prefetch.read(store, (keys.LEASE, keys.TERM))
            other = await other_leader_id(reader, means.server)
            if other is not None:
                raise LeadershipHeldError(f"another coordinator is the leader (server {other})")
            item, leased = await reader.get(keys.TERM), await reader.get(keys.LEASE)
            previous = records.Term(0, means.server, "") if item is None else records.TERM.decode(item.value)
            term = previous.term + 1
            entry = records.Term(term, means.server, means.random.token(NONCE_BYTES), previous.lease_epoch or term)
            value, begun = records.encode(entry), means.clock.monotonic()
            factor = lease_factor(store)
            lease = await store.grant(factor * limits.LEASE_TTL_S)
            guards = (_compare_unchanged(keys.TERM, item), _compare_unchanged(keys.LEASE, leased))
            puts: tuple[commands.Put, ...] = (
                commands.put(keys.TERM, value),
                commands.put(keys.LEASE, value, lease=lease),
            )
            puts += (commands.put(keys.KV_FOLLOWED, b"[]"),) if item is None else ()  # a new store has had no client
            if await _try_acquire(store, commands.Txn(guards, puts), value):
                leader = cls(store, means.clock, entry, await store.open_session())
                await leader._record_lease(lease, begun, factor)
                return leader
        raise errors.ConflictError(
            "this coordinator could not become the leader, because other coordinators keep competing for the leadership"
        )

    async def _record_lease(self, lease: int, begun: float, factor: int = 1) -> None:
        self._lease, self._factor = lease, factor
        self._record_renewal(begun)
        status = None if isinstance(self._store, port.External) else await self._store.status()
        self.is_alone = status is not None and len(status.members) == 1 and not status.shared

    def _record_renewal(self, begun: float) -> None:
        """The store restarts the lease's timer only after its slow syncs, so a late renewal still leaves time for the
        next one, even if the store stops lengthening leases in between.
        """
        self._until = begun + self._factor * ACTS_S
        self._late_s = max(0.0, min(self._delay_s, self._clock.monotonic() + 2 * RENEW_S - self._until))

    @functools.cached_property
    def guard(self) -> commands.Compare:
        """Return a store condition that holds only while the leadership term is unchanged. Every transaction of
        this coordinator includes the condition (invariant I7).
        """
        return commands.compare_value(keys.TERM, self._value)

    def check_term(self) -> None:
        """Raise `DeposedError` if this server's store member knows of a later leadership term.

        A caller can read from the store and then call this method. If no error is raised, the state in this
        coordinator's memory was up to date at the time of the read.
        """
        item = None if self._replica is None else self._replica.local(keys.TERM)
        if item is not None and item.value != self._value:
            raise deposed_error()

    # --- the lease ------------------------------------------------------------------------------------------------

    @property
    def left_s(self) -> float:
        """Return the seconds for which this coordinator may still act as the leader without renewing its lease.
        While the store lengthens leases, the time can grow or shrink at any moment.
        """
        if self.over:
            return 0.0
        if self.is_alone:
            return math.inf
        if (left_s := self._until - self._clock.monotonic()) > 0:
            return left_s
        return max(0.0, left_s + max(self._late_s, self._delay_s))

    @property
    def _delay_s(self) -> float:
        return 0.0 if self._replica is None else self._replica.lease_delay_s

    async def renew(self) -> None:
        """Renew the leadership lease. Raises `DeposedError` if it has expired, or any error of the store."""
        begun = self._clock.monotonic()
        try:
            await self._store.keep_alive(self._lease)
        except errors.NotFoundError:
            await self._reacquire_lease()
        self._record_renewal(begun)

    async def resize_lease(self) -> None:
        """Replace the lease if the store's speed calls for another time to live. Raises `DeposedError` if the
        leadership was lost. The call waits as long as the outcome is unknown, and a caller that cancels it must step
        down.
        """
        factor, begun = lease_factor(self._store), self._clock.monotonic()
        if factor == self._factor:
            return
        try:
            lease = await self._store.grant(factor * limits.LEASE_TTL_S)
        except errors.TiercastError:
            return  # the current lease stays, and the next renewal tries again
        self._until = min(self._until, begun + factor * ACTS_S)
        if await self._move_to_lease(lease):
            self._lease, self._factor, self._until = lease, factor, begun + factor * ACTS_S
            _LOG.info("resized the leadership lease for the store's speed", ttl_s=factor * limits.LEASE_TTL_S)

    async def _move_to_lease(self, lease: int) -> bool:
        """Attach the leader's key to another lease. Return False if a full store has kept the old one."""
        is_unmoved = commands.Compare(keys.LEASE, commands.Target.LEASE, commands.Relation.EQUAL, self._lease)
        txn = commands.Txn((self.guard, is_unmoved), (commands.put(keys.LEASE, self._value, lease=lease),))
        while True:
            with contextlib.suppress(errors.NoQuorumError, errors.UnknownOutcomeError):
                with contextlib.suppress(errors.NoSpaceError):
                    if (await self._store.commit(txn)).succeeded:
                        return True
                item = await self._store.get(keys.LEASE)  # an earlier attempt may have moved the key
                if item is None or item.value != self._value:
                    raise deposed_error()
                return item.lease == lease
            await anyio.sleep(RETRY_S)

    @contextlib.asynccontextmanager
    async def renewing(self) -> AsyncIterator[None]:
        """Keep renewing the lease during a block, because loading the state from a slow store can outlast it."""

        async def renew_repeatedly() -> None:
            while True:
                with contextlib.suppress(errors.TiercastError):  # the next write or renewal reports it
                    await self.renew()
                await anyio.sleep(RENEW_S + self._delay_s / 4)  # on slow disks, each renewal delays the reads

        if not (self._delay_s or isinstance(self._store, port.External)):
            yield
            return
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(renew_repeatedly)
                yield
                tasks.cancel_scope.cancel()
        except BaseExceptionGroup as several:
            raise several.exceptions[0] from None

    async def _reacquire_lease(self) -> None:
        """Reacquire a leadership lease that expired while this process was suspended.

        Raises `DeposedError` if the store has other members, because another coordinator may then have become the
        leader in the meantime.
        """
        if not self.is_alone:
            self.over = True
            raise DeposedError("the leadership lease of this coordinator has expired")
        lease = await self._store.grant(limits.LEASE_TTL_S)
        await self.commit((commands.put(keys.LEASE, self._value, lease=lease),))
        self._lease = lease

    async def release(self) -> None:
        """Release the lease so that another coordinator can take over immediately. Errors of the store are passed
        on to the caller.
        """
        self.over = True
        await self._store.revoke(self._lease)

    def end(self) -> None:
        """Stop writing to the store. A commit that is still waiting for the store fails with an unknown outcome.

        This keeps an unresponsive store from blocking the commit's caller or the coordinator's shutdown.
        """
        self.over = True
        self._waiting.cancel()

    # --- writing --------------------------------------------------------------------------------------------------

    async def is_verification_due(self) -> bool:
        """Return whether an external store has no verification of this term yet, or a standby has requested a newer
        one (see `verification`). Errors of the store are passed on to the caller.
        """
        if not isinstance(self._store, port.External):
            return False
        request = await self._store.get(keys.VERIFICATION_REQUEST)
        return self._verified_revision <= (0 if request is None else request.mod_revision)

    async def record_verification(self) -> None:
        """Record for the standbys that the store is intact. Raises the same errors as `commit`."""
        self._verified_revision = await self.commit((commands.put(keys.VERIFIED_TERM, self._value),))

    async def withdraw_verification(self) -> None:
        """Stop the standbys from serving reads. Raises the same errors as `commit`."""
        if self._verified_revision:
            await self.commit((commands.delete(keys.VERIFIED_TERM),))
            self._verified_revision = 0

    async def commit(self, operations: Sequence[commands.Operation], compare: Sequence[commands.Compare] = ()) -> int:
        """Commit the operations if this coordinator is still the leader and the conditions in `compare` hold.
        Return the store's new revision.

        Raises `DeposedError` if this coordinator is no longer the leader, `ConflictError` if a condition failed,
        and `UnknownOutcomeError` if the store did not report the result. Any other error of the store means that
        nothing was written.
        """
        async with self._turn:
            if not self.left_s:
                self.over = True
                raise DeposedError(
                    "this coordinator is no longer the leader",
                    hint="send the request again, and the new leader will respond",
                )
            self._number += 1
            request = commands.RequestId(self._session, self._number, self._number)
            txn = commands.Txn((self.guard, *compare), tuple(operations), (), request)
            result = await self._commit_with_retries(txn)
            if not result.succeeded:
                await self._raise_failed_condition()
            return result.revision

    async def _commit_with_retries(self, txn: commands.Txn) -> port.TxnResult:
        """Retry the transaction under the same request id until its result is known. The store applies it only
        once.

        Once an attempt has ended with an unknown result, an error from a later attempt does not prove that nothing
        was written, because the earlier attempt may have succeeded.
        """
        doubtful = False
        for attempt in range(TRIES):
            with anyio.CancelScope() as self._waiting:
                try:
                    return await self._store.commit(txn)
                except errors.UnknownOutcomeError:
                    doubtful = True
                except errors.TiercastError:
                    if not doubtful:
                        raise
            if not self.left_s:
                break
            await anyio.sleep(RETRY_S * min(attempt, 1))  # immediately the first time: usually only an answer was lost
        self.over = True
        raise errors.UnknownOutcomeError(
            "the store did not report whether the change was committed",
            hint="check `tiercast history` before you try again",
        )

    async def _raise_failed_condition(self) -> None:
        """Find out why a transaction's conditions failed. Raises `DeposedError` if another coordinator has become
        the leader, and `ConflictError` otherwise.
        """
        item = await self._store.get(keys.TERM)
        if item is None or item.value != self._value:
            self.over = True
            raise deposed_error()
        raise errors.ConflictError(
            "the active revision changed while this change was being planned",
            hint="run `tiercast plan` again, and apply the new plan",
        )


def deposed_error() -> DeposedError:
    """Return the error that says that another coordinator has become the leader."""
    return DeposedError(
        "another coordinator has become the leader",
        hint="send the request again, and the new leader will respond",
    )


def _compare_unchanged(key: bytes, item: port.KeyValue | None) -> commands.Compare:
    return commands.compare_mod(key, 0 if item is None else item.mod_revision)


async def _try_acquire(store: port.Store, txn: commands.Txn, value: bytes) -> bool:
    try:
        return (await store.commit(txn)).succeeded
    except errors.UnknownOutcomeError:
        item = await store.get(keys.TERM)
        return item is not None and item.value == value
