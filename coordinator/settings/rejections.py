"""Remembers which revision a program keeps while it rejects its settings. The module is pure.

Invariant: a record outlasts the process that has reported it, because a recycled worker ends before the next starts.
"""

import dataclasses
import math
from collections.abc import Callable, Iterator
from typing import NamedTuple

from coordinator.store import port
from tiercast.api import readers
from tiercast_core.propagation.keys import reader_table

PER_ACCOUNT = 32  # each record can hold the keys of a folder


class Program(NamedTuple):
    prefix: str
    name: str
    replica_set: str

    @classmethod
    def of(cls, ack: readers.Ack) -> Program:
        return cls(ack.prefix, ack.program, ack.turn.name if ack.turn else "")


@dataclasses.dataclass
class Record:
    revision: int
    rejected: int
    """The first revision that the program is known to have rejected since."""
    process: tuple[str, int] = "", 0
    """The host and the process ID of the last report."""
    until: float = 0.0
    is_outdated: bool = False
    """Whether a replica has accepted later keys since the last report."""
    items: tuple[port.KeyValue, ...] | None = None
    """A copy of the keys, because the store forgets old revisions, and not every folder has a history."""
    is_read: bool = False


class Rejections:
    """The programs whose replicas reject their settings, or have just done so."""

    def __init__(self) -> None:
        self._by_account: dict[str, dict[Program, Record]] = {}
        self.on_work: Callable[[], None] = lambda: None
        """Is called when a record needs its keys."""

    def note(self, account: str, ack: readers.Ack, now: float) -> None:
        if ack.closed or not ack.revision or not (ack.rejected or account in self._by_account):
            return
        own, program = self._by_account.get(account, {}), Program.of(ack)
        record = own.get(program)
        if ack.rejected <= ack.revision:
            if record is not None and ack.revision >= record.rejected:
                record.is_outdated = True
            return
        if record is None or ack.revision > record.revision:
            if record is None and len(own) >= PER_ACCOUNT:
                return
            record = self._by_account.setdefault(account, own)[program] = Record(ack.revision, ack.rejected)
            self.on_work()
        record.process, record.until, record.is_outdated = (ack.host, ack.pid), now + reader_table.SILENT_S, False

    def get(self, account: str, program: Program) -> Record | None:
        return self._by_account.get(account, {}).get(program)

    def drop_copies(self, key: bytes) -> None:
        """Forget the copies that may have a value of a purged key, or of a key with this prefix."""
        for program, record in (pair for own in self._by_account.values() for pair in own.items()):
            if key.startswith(folder := program.prefix.encode()) or folder.startswith(key):
                record.items, record.is_read = None, True

    def unread(self) -> Iterator[tuple[Program, Record]]:
        return (pair for own in self._by_account.values() for pair in own.items() if not pair[1].is_read)

    def expire(self, now: float) -> float:
        """Forget the records that no report has renewed, and return the time of the next expiry."""
        left = {
            account: {program: record for program, record in own.items() if now < record.until}
            for account, own in self._by_account.items()
        }
        self._by_account = {account: own for account, own in left.items() if own}
        return min((record.until for own in left.values() for record in own.values()), default=math.inf)
