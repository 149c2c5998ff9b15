"""Decides which entries of the audit log are kept.

All entries share one sequence of numbers, but each kind of entry has its own limit. Routine commands and rejected
requests therefore never displace the record of changes and logins, and the stored numbers can have gaps.
"""

import bisect
import collections
import enum
import itertools
from collections.abc import Sequence

import anyio

from coordinator.state import keys, records
from coordinator.store import commands, port
from tiercast.api import verbs
from tiercast.common import limits

OK = "ok"
BLOCK = 1000  # entries read at once
EXPIRED_AT_ONCE = 4  # more than one, so that a log above its limit shrinks
_COMMANDS = frozenset({verbs.Verb.RESTART, verbs.Verb.JOB_START, verbs.Verb.JOB_CANCEL, verbs.Verb.POD_LOGIN})


class Kind(enum.Enum):
    CHANGE = enum.auto()
    """A change, a login, or an access to secrets or keys."""
    COMMAND = enum.auto()
    """A command, a copy, a forwarded port, a restart, a run of a job or the login of a pod."""
    REJECTION = enum.auto()


def kind_of(entry: records.AuditEntry) -> Kind:
    if entry.outcome != OK:
        return Kind.REJECTION
    return Kind.COMMAND if entry.verb.startswith("exec.") or entry.verb in _COMMANDS else Kind.CHANGE


def operations(number: int, entry: records.AuditEntry, displaced: Sequence[int]) -> tuple[commands.Operation, ...]:
    """Return the writes that store an entry and delete the entries that it displaces."""
    return (
        commands.put(keys.audit(number), records.encode(entry)),
        commands.put(keys.AUDIT_NEXT, b"%d" % (number + 1)),
        *(commands.delete(keys.audit(one)) for one in displaced),
    )


class Index:
    """The numbers of the stored entries. The index is read from the store when it is first needed."""

    def __init__(self) -> None:
        self.numbers: list[int] = []
        self._by_kind = {kind: collections.deque[int]() for kind in Kind}
        self._next = 0
        self._reading = anyio.Lock(fast_acquire=True)

    async def catch_up(self, store: port.Store, audit_next: int) -> None:
        """Add the entries below `audit_next` that the index lacks."""
        async with self._reading:
            while self._next < audit_next:
                after = keys.audit(self._next - 1) if self._next else b""
                items = (await store.scan(keys.AUDIT, limit=BLOCK, after=after)).items
                for item in items:
                    self._add(int(item.key.removeprefix(keys.AUDIT)), records.AUDIT_ENTRY.decode(item.value))
                if not items:
                    self._next = max(self._next, audit_next)

    async def displaced_by(self, store: port.Store, number: int, entry: records.AuditEntry) -> tuple[int, ...]:
        """Return the numbers of the entries to delete when this entry is written."""
        if number < limits.AUDIT_ENTRIES:
            return ()
        await self.catch_up(store, number)
        kept = self._by_kind[kind_of(entry)]
        excess = len(kept) + 1 - limits.AUDIT_ENTRIES
        return tuple(itertools.islice(kept, max(0, min(excess, EXPIRED_AT_ONCE))))

    def record_write(self, number: int, entry: records.AuditEntry, displaced: Sequence[int]) -> None:
        """Note that the entry and the deletions have been committed."""
        if number == self._next:
            self._add(number, entry)
        for deleted in displaced:
            self._by_kind[kind_of(entry)].popleft()
            del self.numbers[bisect.bisect_left(self.numbers, deleted)]

    @property
    def complete_from(self) -> int:
        """The number from which on no entry has been deleted."""
        numbers, deleted = self.numbers, self._next - len(self.numbers)
        index = bisect.bisect_left(range(len(numbers)), deleted, key=lambda at: numbers[at] - at)
        return index + deleted

    def _add(self, number: int, entry: records.AuditEntry) -> None:
        if number >= self._next:
            self.numbers.append(number)
            self._by_kind[kind_of(entry)].append(number)
            self._next = number + 1
