"""Holds the histories of users' keys in memory, and lists the writes that bring their stored form up to date. This
module does no I/O, and `history_recorder` decides what a history contains.

Invariant: the writes are listed in the order in which they were decided. A record of a deletion therefore stays in the
store until everything that follows from it has been stored.
"""

import bisect
import heapq
import itertools
import operator
from collections.abc import Callable, Iterable, Sequence

import msgspec

from coordinator.state import key_history
from coordinator.store import commands, port
from tiercast.common import limits


class Slot(msgspec.Struct, frozen=True, order=True, gc=False):
    """An entry in a history. Slots sort from the oldest to the newest."""

    revision: int
    step: int
    key: bytes
    store_key: bytes = b""
    type: key_history.Type = key_history.Type.PUT
    lease: int = 0
    record: bytes = b""
    """The encoded entry. With the built-in store, it is the store's own object, and so costs no memory."""
    large_value: bytes = b""

    @property
    def size_bytes(self) -> int:
        return len(self.store_key) + len(self.record) + len(self.large_value)

    @property
    def place(self) -> tuple[int, int]:
        return self.revision, self.step

    @property
    def time(self) -> float:
        """When the change was made or, for a late entry, when it was noticed."""
        return key_history.STAMP.decode(self.record).time

    @property
    def entry(self) -> key_history.Entry:
        entry = key_history.ENTRY.decode(self.record)
        return msgspec.structs.replace(entry, revision=self.revision, value=self.large_value or entry.value)


class Index:
    """The newest `limits.KV_HISTORY_ENTRIES` entries of each key that has a history."""

    def __init__(self, term: int) -> None:
        self.slots: dict[bytes, list[Slot]] = {}
        """The history of each key, oldest first. No list is empty."""
        self._folders: dict[bytes, int] = {}
        """How many of those keys lie in each folder, at any depth."""
        self.entries = 0
        self.size_bytes = 0
        self.on_work: Callable[[], None] = lambda: None
        """Called when `next_writes` has a result again."""
        self._writes: dict[bytes, commands.Put | commands.Delete] = {}
        self._term = b"%x." % term
        self._numbers = itertools.count(1)

    def new_key(self, prefix: bytes) -> bytes:
        """Return a store key that no leader has used. Its length is fixed, so that equal entries have equal sizes."""
        return b"%b%b%08x" % (prefix, self._term, next(self._numbers))

    def insert(self, item: port.KeyValue, entry: key_history.Entry, large_value: bytes = b"") -> None:
        """Take note of an entry that is stored as `item`, and remove the key's oldest entry if there are too many."""
        revision = entry.revision or item.mod_revision
        slot = Slot(revision, entry.step, entry.key, item.key, entry.type, entry.lease, item.value, large_value)
        slots = self.slots.setdefault(slot.key, [])
        if not slots:
            self._count(slot.key, 1)
        if slots and slot.revision <= slots[-1].revision:
            bisect.insort(slots, slot)
        else:
            slots.append(slot)
        self.entries += 1
        self.size_bytes += slot.size_bytes
        if len(slots) > limits.KV_HISTORY_ENTRIES:
            self._discard(slots.pop(0))

    def add(self, entry: key_history.Entry) -> None:
        """Add an entry that is not stored yet. The entry must have its revision."""
        *values, put = puts = key_history.entry_puts(self.new_key(key_history.ENTRIES), entry)
        for one in puts:
            self.write(one)
        self.insert(port.KeyValue(put.key, put.value, 0, 0, 0), entry, values[0].value if values else b"")

    def rewrite(self, slot: Slot, value: bytes) -> None:
        """Give an entry another value, which must not be larger, unless the entry has been removed."""
        put = commands.Put(slot.store_key, key_history.encode(msgspec.structs.replace(slot.entry, value=value)))
        if slot not in (slots := self.slots.get(slot.key, [])):
            return
        slots[slots.index(slot)] = msgspec.structs.replace(slot, record=put.value)
        self.size_bytes += len(put.value) - len(slot.record)
        self.write(put)

    def remove(self, slots: Iterable[Slot]) -> None:
        for slot in list(slots):
            self.slots[slot.key].remove(slot)
            if not self.slots[slot.key]:
                del self.slots[slot.key]
                self._count(slot.key, -1)
            self._discard(slot)

    def _count(self, key: bytes, change: int) -> None:
        end = 0
        while end := key.find(b"/", end) + 1:
            if count := self._folders.get(folder := key[:end], 0) + change:
                self._folders[folder] = count
            else:
                del self._folders[folder]

    def _discard(self, slot: Slot) -> None:
        self.entries -= 1
        self.size_bytes -= slot.size_bytes
        self.write(commands.Delete(slot.store_key))
        if slot.large_value:
            self.write(commands.Delete(key_history.value_key(slot.store_key)))

    def keys_under(self, prefixes: Iterable[bytes]) -> list[bytes]:
        """Return the keys with a history that have one of these prefixes. A new folder needs no search."""
        possible = tuple(one for one in prefixes if one in self._folders or not one.endswith(b"/"))
        return [key for key in self.slots if key.startswith(possible)] if possible else []

    def keys_in(self, ranges: Iterable[tuple[bytes, bytes]]) -> set[bytes]:
        """Return the keys with a history in the ranges of a deletion."""
        found: set[bytes] = set()
        for start, end in ranges:
            if end:
                found.update(key for key in self.slots if start <= key < end)
            elif start in self.slots:
                found.add(start)
        return found

    def newest(self, keys: Iterable[bytes], count: int, before: Slot | None = None) -> list[Slot]:
        """Return at most `count` entries of these keys that are older than `before`, newest first."""
        histories: Iterable[list[Slot]] = filter(None, map(self.slots.get, keys))
        if before is not None:
            histories = filter(None, (slots[: bisect.bisect_left(slots, before)] for slots in histories))
        candidates = heapq.nlargest(count, histories, key=operator.itemgetter(-1))
        return heapq.nlargest(count, itertools.chain.from_iterable(candidates))

    # --- writes -------------------------------------------------------------------------------------------------------

    def write(self, operation: commands.Put | commands.Delete, *, keeps_place: bool = False) -> None:
        """List a write, which replaces an earlier one of the same store key, optionally at that write's place."""
        if not self._writes:
            self.on_work()
        if not keeps_place:
            self._writes.pop(operation.key, None)
        self._writes[operation.key] = operation

    @property
    def backlog(self) -> int:
        return len(self._writes)

    def next_writes(self) -> tuple[commands.Operation, ...]:
        """Return the writes for one transaction. They may be repeated until they are passed to `confirm`."""
        batch: list[commands.Operation] = []
        size_bytes = 0
        for operation in itertools.islice(self._writes.values(), limits.KV_EVENTS_PER_TURN):
            batch.append(operation)
            size_bytes += len(operation.value) if isinstance(operation, commands.Put) else 0
            if size_bytes > limits.KV_TXN_BYTES:
                break
        return tuple(batch)

    def confirm(self, operations: Sequence[commands.Operation]) -> None:
        for operation in operations:
            if self._writes.get(operation.key) is operation:
                del self._writes[operation.key]
