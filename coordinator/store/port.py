"""Declares the store's interface for reads and writes. `coordinator.runtime` chooses the backend that implements it.

Invariants:

- The store is linearizable: a write that `commit` has confirmed is durable, and is visible to every later `get` and
  `scan` by any caller.
- If the outcome of a write is unknown, the store raises `UnknownOutcomeError` instead of guessing.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from typing import Protocol, Self, runtime_checkable

import msgspec

from coordinator.store import commands
from tiercast import errors
from tiercast_core import names


class KeyValue(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A key and its value, with the revisions of its creation and last change. `version` counts the writes since
    its creation.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


KeyRange = tuple[bytes, bytes]
"""A range of keys as a pair (start, end). The range includes `start` and excludes `end`."""


class Scan(msgspec.Struct, frozen=True):
    """The result of a scan: the keys in sorted order, as of the store's `revision`. `more` is set if the limit
    omitted any keys.
    """

    items: tuple[KeyValue, ...]
    revision: int
    more: bool = False
    count: int = 0
    """The number of keys in the range, including those that the limit omitted. Set only for a scan with `between`."""


class PutDone(msgspec.Struct, frozen=True):
    """The result of a `Put` operation in a transaction."""


class Deleted(msgspec.Struct, frozen=True):
    """The result of a `Delete` operation in a transaction: the number of deleted keys."""

    count: int


class Ranged(msgspec.Struct, frozen=True):
    """The result of a `Range` operation: the keys that were read, and whether the limit left out any keys."""

    items: tuple[KeyValue, ...]
    more: bool = False


Response = PutDone | Deleted | Ranged


class TxnResult(msgspec.Struct, frozen=True):
    """The result of a transaction. `succeeded` says which branch ran, and `revision` is the store's revision
    afterwards.

    `repeated` means that this request id had already been applied. The outcome is then the original one, but
    `responses` is empty.
    """

    succeeded: bool
    revision: int
    responses: tuple[Response, ...] = ()
    repeated: bool = False


class Event(msgspec.Struct, frozen=True, gc=False):
    """One change to a key. A deletion has an empty value, version 0, and the revision of the deletion."""

    item: KeyValue
    deleted: bool = False


class Batch(msgspec.Struct, frozen=True):
    """A batch of changes that brings a watcher's copy of the watched keys up to `revision`. The changes are in
    order and consist of whole transactions.

    If the individual changes are unavailable, because they were compacted or the watcher was too slow, `reset`
    contains all current keys instead. The watcher must then replace its whole copy with those keys. With a reset,
    `oldest` is the first revision whose changes are still known, or 0 if the store does not report that revision.
    """

    revision: int
    events: Sequence[Event] = ()
    reset: Scan | None = None
    oldest: int = 0


class Watch(Protocol):
    """An iterator of batches of changes. It ends when the watch or the store is closed."""

    @property
    def revision(self) -> int:
        """Return the revision up to which all changes of the watched keys have been delivered."""
        ...

    async def next(self) -> Batch:
        """Wait for the next batch. Raises `NoQuorumError` if the store has closed or has lost its members
        permanently.
        """
        ...

    def __aiter__(self) -> AsyncIterator[Batch]: ...

    def close(self) -> None: ...


class MemberStatus(msgspec.Struct, frozen=True):
    """The status of one store member, as seen by the member that reports it. Only the leader knows the member's
    last replicated index (`matched`) and the time since its last response (`silent_s`).
    """

    member: str
    address: str = ""
    matched: int | None = None
    silent_s: float | None = None
    note: str = ""
    """Any problem that the member has, or has had during the current leader's term."""
    sync_s: float | None = None
    """The longest of the member's recent syncs, if that is known."""
    slow_s: float = 0.0
    """The member's usual sync time if its disk has been slow for long enough to warn, and otherwise 0."""
    is_receiving_snapshot: bool = False
    differs: bool = False
    """Whether the member's contents differ from those of a majority. If no majority agrees, all members differ."""


class CommitPoint(msgspec.Struct, frozen=True):
    """A committed position in a store's history. A store that lacks this position has lost acknowledged writes."""

    group: str
    """Identifies the Raft group or etcd root to which the position belongs. Positions with different values cannot
    be compared.
    """
    index: int
    term: int
    """The term in which the entry at `index` was written."""


@runtime_checkable
class Lineage(Protocol):
    """The interface for detecting that a store was restored to an older state."""

    @property
    def revision(self) -> int:
        """Return a counter that increases as this member learns of new writes to the store."""
        ...

    def point(self) -> CommitPoint | None:
        """Return the position of the store's last committed write, or None if the backend has not reported a
        position yet.
        """
        ...

    async def lost(self, seen: Iterable[CommitPoint] = ()) -> tuple[str, ...]:
        """Check whether the store has lost acknowledged writes, and return a message for each proven loss.

        The check compares the store's history with the logs of the other members. It also looks for each position
        in `seen`. Servers recorded these positions earlier, so an intact store has all of them.

        Raises `NoQuorumError` if a suspected loss cannot be confirmed or ruled out.
        """
        ...


@runtime_checkable
class Replicated(Protocol):
    """The additional interface of a store that runs one of its Raft members in this process. Only the
    coroutine waits for another member.
    """

    @property
    def revision(self) -> int:
        """Return the revision of this member's own state."""
        ...

    @property
    def term(self) -> int:
        """Return the newest Raft term that this member knows."""
        ...

    def local(self, key: bytes) -> KeyValue | None:
        """Read a key from this member's own state, without checking with the leader. The value may be stale, but is
        never older than the last linearizable read that this member has completed.
        """
        ...

    @property
    def is_current(self) -> bool:
        """Return whether `local` is linearizable, because this member is the only one and is working."""
        ...

    def confirm(self, on_confirmed: Callable[[bool], None]) -> None:
        """Make one attempt at a read barrier. `on_confirmed` is called once, perhaps at once, and must not raise. If it
        gets True, a majority has confirmed the leader since this call, so `local` is linearizable. It gets False if
        this member is not the leader, or if the confirmation takes too long.
        """
        ...

    def submit(self, txn: commands.Txn, on_finished: Callable[[TxnResult | None], None]) -> None:
        """Make one attempt to commit a transaction that is within the store's limits. `on_finished` is called once,
        perhaps at once, and must not raise. If the transaction has had no effect, for example because this member is
        not the leader, the result has the revision 0. If the outcome is unknown, the result is None, and the
        transaction is never applied after a later one.
        """
        ...

    async def try_grant(
        self, ttl_s: float, guard: commands.Guard, put: Callable[[int], commands.Put]
    ) -> tuple[int, int] | None:
        """Make one attempt to grant a lease and to attach a key to it, with a single sync. `put` gets the lease's id.
        Return that id and the key's revision. After the result None, the lease and its key may exist until they expire.
        """
        ...

    @property
    def lease_delay_s(self) -> float:
        """Return by how much the store lengthens every lease, because the disks of a majority are slow."""
        ...

    def has_failed(self, server: names.ServerId) -> bool:
        """Return whether this member is the Raft leader and the store member on `server` is silent, has a much slower
        disk than a majority, or has diverged.
        """
        ...

    def restart_lease_timers(self) -> None:
        """Give every lease its full time to live again. This has no effect unless this member is the leader."""
        ...


@runtime_checkable
class Paging(Protocol):
    """The additional interface of a store that keeps a revision beyond its short history while it is being read."""

    def note_page(self, revision: int, *, is_first: bool, is_last: bool) -> None:
        """Note that a page has been read. Until the last page, a scan with `after` normally still finds `revision`."""
        ...


class Space(msgspec.Struct, frozen=True):
    """The size of an external store's database. The store rejects all writes once the file reaches the quota."""

    file_bytes: int
    used_bytes: int
    """The part of the file that holds keys and their old versions. The rest is reused for new writes."""
    quota_bytes: int


@runtime_checkable
class External(Protocol):
    """The additional interface of a store that runs outside Tiercast."""

    @property
    def space(self) -> Space | None:
        """Return the last known size of the database, or None if the store reports no quota."""
        ...

    @property
    def slow_s(self) -> float:
        """Return the store's longest recent response time, or 0 if the store is not slow."""
        ...

    @property
    def term(self) -> int:
        """Return the Raft term of the store's newest response."""
        ...

    @property
    def must_reopen(self) -> bool:
        """Return whether every call fails from now on, because the store's data was restored or replaced."""
        ...

    async def find_loss(self) -> str:
        """Return why the store is known to have lost acknowledged writes, or an empty string. The evidence and the
        result outlast a restart. Errors of the store are passed on to the caller.
        """
        ...

    def advance_watches(self) -> None:
        """Make the leader's watches soon reach the store's current revision, which other applications raise too.
        The next call of `Lineage.lost` does that with a write, so it also checks the store itself.
        """
        ...

    async def get_earlier(self, wanted: Sequence[tuple[bytes, int]]) -> list[KeyValue | None]:
        """Read many keys with few requests, each key at its own past revision. The revisions must be in ascending
        order. The result has None for a key that did not exist, or whose revision is compacted.
        """
        ...

    async def expire(self, lease: int, guard: commands.Guard) -> None:
        """End a lease whose holder has not asked for it. `revoke` checks `guard` only beforehand, whereas this method
        deletes no key once `guard` is false. In exchange, hundreds of keys may need several revisions.
        """
        ...

    async def run_presuming[R](self, key: bytes, act: Callable[[], Awaitable[R]]) -> R:
        """Return the result of `act`, for which `get(key)` may return a remembered item. The first scan or transaction
        of `act` checks that item. If the key has changed, nothing is written, and `act` runs again with the new item.
        `act` must therefore have no other effect that matters before then.
        """
        ...


def unreadable_revision_error(revision: int, *, is_future: bool) -> errors.ConflictError:
    """Return the error for a scan at a revision that the store does not have."""
    return errors.ConflictError(
        f"revision {revision} is {'in the future' if is_future else 'compacted'}",
        hint="read without a revision to get the current keys and their revision",
    )


class Reader(Protocol):
    """The part of `Store` that reads current keys and whole prefixes."""

    async def get(self, key: bytes) -> KeyValue | None: ...

    async def scan(self, prefix: bytes) -> Scan: ...


class StoreStatus(msgspec.Struct, frozen=True):
    """The store's current status, which is available even without a quorum."""

    backend: str
    members: tuple[MemberStatus, ...]
    leader: str | None
    """The leader's member id, or None if there is no leader."""
    revision: int
    compacted: int
    size_bytes: int
    """The total size of the keys and values."""
    keys: int
    term: int = 0
    committed: int = 0
    applied: int = 0
    sealed: bool = False
    shared: bool = False
    """Whether other processes may have the store open too, even if it has a single member."""
    alarms: tuple[str, ...] = ()
    """The problems that the backend reports."""
    level: int = 0
    """The feature level of the stored data, or 0 if it is unknown. Versions that do not support this level cannot
    open the store.
    """
    next_level: int = 0
    """The highest feature level that all members support. If that level is unknown, the field equals `level`."""
    hidden: str = ""
    """Why the backend does not report its size, log and leader, or an empty string if the backend reports them."""
    space: Space | None = None
    compared_index: int = 0
    """The log index at which the members last compared their contents, or 0 if they have not done so."""
    compared_members: int = 0
    """The number of members that took part in that comparison."""


class Store(Protocol):
    """The interface for reading and writing keys. Keys are bytes, at most `limits.STORE_KEY_BYTES` long."""

    async def get(self, key: bytes) -> KeyValue | None:
        """Return the current value of a key, or None if it does not exist. Raises `NoQuorumError` if the store
        has no quorum.
        """
        ...

    async def scan(
        self,
        prefix: bytes,
        *,
        limit: int = 0,
        revision: int = 0,
        after: bytes = b"",
        between: KeyRange | None = None,
    ) -> Scan:
        """Read the keys that have the prefix and are greater than `after`, at the current revision or at an older
        `revision`.

        `between` narrows the scan to a range of keys, and makes the result include the number of keys in that
        range. Raises `NoQuorumError` if the store has no quorum, and `ConflictError` if the revision is compacted
        or in the future.
        """
        ...

    async def commit(self, txn: commands.Txn) -> TxnResult:
        """Apply a transaction durably. A failed condition is not an error, and is reported as `succeeded=False`.

        Nothing was changed if the call raises `TooLargeError`, `UsageError`, `NoSpaceError`, `NoQuorumError` or
        `NotFoundError` (for an expired lease). After an `UnknownOutcomeError`, the transaction may have been
        applied.
        """
        ...

    def watch(self, prefix: bytes, from_revision: int = 0, *, exact: bool = False) -> Watch:
        """Watch the changes to keys with this prefix, starting at `from_revision`.

        If `from_revision` is 0, the first batch is a `reset` with the current keys, and the changes follow. With
        `exact`, only the key that equals the prefix is watched.
        """
        ...

    async def open_session(self) -> int:
        """Open a session in which transactions can carry a `commands.RequestId`, and return the session's id. If
        there are too many sessions, the store forgets the least recently used ones.
        """
        ...

    async def grant(self, ttl_s: float, guard: commands.Guard = ()) -> int:
        """Create a lease and return its id. The lease expires no earlier than `ttl_s` seconds after its last
        renewal, and its keys are then deleted.

        If a condition in `guard` is false, the call raises `ConflictError` and changes nothing. The same applies to
        `keep_alive` and `revoke`.
        """
        ...

    async def keep_alive(self, lease: int, guard: commands.Guard = ()) -> None:
        """Renew a lease. Raises `NotFoundError` if it has expired."""
        ...

    async def revoke(self, lease: int, guard: commands.Guard = ()) -> None:
        """Revoke a lease and delete its keys at one revision. Raises `NotFoundError` if it has expired."""
        ...

    @property
    def level(self) -> int:
        """Return the store's feature level, which determines which versions of Tiercast can open the store. A new
        kind of value, key or command must not be stored before the store has reached the level that introduced it.
        """
        ...

    async def raise_level(self) -> int:
        """Raise the store's feature level to the highest level that all members support, and return the new level.

        A snapshot that older versions can read is kept next to the store. Raises `RefusedError` if there is no
        higher level. The call can also raise the same errors as `commit`.
        """
        ...

    async def compact(self, revision: int) -> None:
        """Discard the versions of keys from before `revision`. Raises `ConflictError` if that revision is already
        compacted or is in the future.
        """
        ...

    async def status(self) -> StoreStatus: ...

    async def close(self) -> None: ...

    async def __aenter__(self) -> Self: ...

    async def __aexit__(self, *exc: object) -> None: ...


class CheckReport(msgspec.Struct, frozen=True):
    """The number of records that `check` read, and the faults that it found. If `findings` is empty, the store is
    intact.
    """

    records: int
    bytes_read: int
    findings: tuple[str, ...] = ()
