"""The two interfaces of the store: `Store` for reading and writing, `StoreAdmin` for administration.

Declarations only; the composition root chooses a backend. Law: what `commit` has confirmed is durable and visible to
every later `get` and `scan` of any caller (linearizable); an unknown result is `UnknownOutcomeError`, never a guess.
"""

from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Protocol, Self, runtime_checkable

import msgspec

from coordinator.store import commands


class KeyValue(msgspec.Struct, frozen=True, array_like=True):
    """A key with its value: the store's revisions at its creation and last change, and the number of writes since
    creation.
    """

    key: bytes
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease: int = 0


KeyRange = tuple[bytes, bytes]
"""The keys from the first value up to, but not including, the second."""


class Scan(msgspec.Struct, frozen=True):
    """Keys in order, as of `revision` of the store; `more` if a limit omitted some."""

    items: tuple[KeyValue, ...]
    revision: int
    more: bool = False
    count: int = 0
    """The number of keys in the range, including those that the limit omitted. Set only for a scan with `between`."""


class PutDone(msgspec.Struct, frozen=True):
    """The result of one Put."""


class Deleted(msgspec.Struct, frozen=True):
    """The result of one Delete: the number of deleted keys."""

    count: int


class Ranged(msgspec.Struct, frozen=True):
    """The result of one Range."""

    items: tuple[KeyValue, ...]
    more: bool = False


Response = PutDone | Deleted | Ranged


class TxnResult(msgspec.Struct, frozen=True):
    """`succeeded` says which branch was carried out; `revision` is the store's after it.

    `repeated`: this request id had been applied before; the outcome is included, the responses are not kept.
    """

    succeeded: bool
    revision: int
    responses: tuple[Response, ...] = ()
    repeated: bool = False


class Event(msgspec.Struct, frozen=True):
    """One change; a deletion has the key with an empty value, version 0 and the revision of the deletion."""

    item: KeyValue
    deleted: bool = False


class Batch(msgspec.Struct, frozen=True):
    """Whole transactions, in order: with them the watcher's copy of the prefix is complete up to `revision`.

    `reset`: the store has no single changes for this period (compacted, or the watcher was too slow); the watcher
    replaces its whole copy of the prefix by these items. `oldest` is then the first revision from which changes are
    known, 0 if the store does not report it.
    """

    revision: int
    events: tuple[Event, ...] = ()
    reset: Scan | None = None
    oldest: int = 0


class Watch(Protocol):
    """An iterator of batches; ends when it or the store is closed."""

    @property
    def revision(self) -> int:
        """All changes of the prefix up to it have been returned."""
        ...

    async def next(self) -> Batch:
        """Wait for the next batch; raises NoQuorumError once the store has closed or lost its members permanently."""
        ...

    def __aiter__(self) -> AsyncIterator[Batch]: ...

    def close(self) -> None: ...


class MemberStatus(msgspec.Struct, frozen=True):
    """One member as the answering one sees it; only the leader knows `matched` and `silent_s`."""

    member: str
    address: str = ""
    matched: int | None = None
    silent_s: float | None = None
    note: str = ""
    """What is wrong with it, or was since the present leader leads."""


class Point(msgspec.Struct, frozen=True):
    """A place in a store's history that was committed; a store that does not hold it has lost what was acknowledged."""

    group: str
    """Of one history; points of others say nothing."""
    index: int
    term: int
    """In which the entry at `index` was made."""


@runtime_checkable
class Lineage(Protocol):
    """What shows whether a store is the newest there is."""

    @property
    def revision(self) -> int:
        """Rises with what is written, as far as that is known here."""
        ...

    def point(self) -> Point | None:
        """How far it is committed now; None where the engine has not said so yet."""
        ...

    async def lost(self, seen: Iterable[Point] = ()) -> tuple[str, ...]:
        """Sentences on what was acknowledged and is gone, by what its members hold and by points that were `seen`.

        Raises NoQuorumError, where there is a doubt and it cannot be settled.
        """
        ...


class StoreStatus(msgspec.Struct, frozen=True):
    """The present status; also available without a quorum."""

    backend: str
    members: tuple[MemberStatus, ...]
    leader: str | None
    """Member id; None without a leader."""
    revision: int
    compacted: int
    size_bytes: int
    """Size of keys and values."""
    keys: int
    term: int = 0
    committed: int = 0
    applied: int = 0
    sealed: bool = False
    shared: bool = False
    """Other processes may have the store open too, also with a single member."""
    alarms: tuple[str, ...] = ()
    """Problems that the engine reports."""
    level: int = 0
    """Feature level of the stored data; 0 where it is unknown. Older programs cannot open the store."""
    next_level: int = 0
    """The level that the programs of all members support, where that is known; else `level`."""
    hidden: str = ""
    """Why size, log and leader are not known, where the engine does not tell them."""


class Store(Protocol):
    """The store as its users see it. Keys are bytes, at most `limits.STORE_KEY_BYTES`."""

    async def get(self, key: bytes) -> KeyValue | None:
        """The present value of a key. Raises NoQuorumError."""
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
        """Read the keys that have the prefix and are greater than `after`, currently or at an older `revision`.

        `between` narrows the scan to a range of keys, and makes the result include their `count`.

        Raises NoQuorumError, and ConflictError where that revision is compacted or in the future.
        """
        ...

    async def commit(self, txn: commands.Txn) -> TxnResult:
        """Apply a transaction durably. A condition that fails gives `succeeded=False`, no error.

        Raises TooLargeError, UsageError, NoSpaceError, NoQuorumError and, for an expired lease, NotFoundError, after
        all of which nothing was changed; and UnknownOutcomeError.
        """
        ...

    def watch(self, prefix: bytes, from_revision: int = 0) -> Watch:
        """Changes of keys with the prefix whose revision is >= `from_revision`; 0: the present keys, then changes.

        With 0 the first batch is a `reset` with the present keys.
        """
        ...

    async def open_session(self) -> int:
        """Open a session for `commands.RequestId`; it is forgotten after many others have been used."""
        ...

    async def grant(self, ttl_s: float, guard: commands.Guard = ()) -> int:
        """Create a lease that expires, with its keys, `ttl_s` after its last `keep_alive` at the earliest.

        This and the following functions raise ConflictError where `guard` does not hold; nothing was changed then.
        """
        ...

    async def keep_alive(self, lease: int, guard: commands.Guard = ()) -> None:
        """Renew a lease. Raises NotFoundError if it has expired."""
        ...

    async def revoke(self, lease: int, guard: commands.Guard = ()) -> None:
        """End a lease at once, with its keys. Raises NotFoundError if it has expired."""
        ...

    @property
    def level(self) -> int:
        """The feature level: new kinds of values, keys and commands are stored only from the level that introduced
        them.
        """
        ...

    async def raise_level(self) -> int:
        """Raise the level to what all members support, and return it. A copy that older programs can read is kept
        beside the store.

        Raises RefusedError where there is no higher level, and what `commit` raises.
        """
        ...

    async def compact(self, revision: int) -> None:
        """Forget the versions of keys before `revision`. Raises ConflictError outside (compacted, present]."""
        ...

    async def status(self) -> StoreStatus: ...

    async def close(self) -> None: ...

    async def __aenter__(self) -> Self: ...

    async def __aexit__(self, *exc: object) -> None: ...


class CheckReport(msgspec.Struct, frozen=True):
    """The number of records that `check` read, and the faults; empty `findings` mean that the store is sound."""

    records: int
    bytes_read: int
    findings: tuple[str, ...] = ()


class StoreAdmin(Protocol):
    """Operations on the whole store."""

    async def members(self) -> tuple[MemberStatus, ...]: ...

    async def snapshot(self, target: Path) -> int:
        """Write everything, with digests, to a new file; returns the store's revision in it."""
        ...

    async def check(self) -> CheckReport:
        """Read every record and digest on disk."""
        ...

    async def seal(self, members: tuple[str, ...]) -> int:
        """End this group permanently in favour of `members`; returns the revision of its snapshot."""
        ...
