"""Gives a new process on this server the keys that its siblings keep while they reject the current ones. The module
is pure. A server's copy has no history, so the keys are remembered when a program confirms them.

Invariant: the keys come from the server's copy, and only the user who has confirmed them gets them.
"""

import collections
import dataclasses
from collections.abc import Callable, Sequence

from tiercast.api import readers
from tiercast.common import key_names
from tiercast_core.propagation.keys import hash_tree, reader_table

PER_USER = 32  # each record holds the keys of a folder


@dataclasses.dataclass
class Record:
    entries: Sequence[hash_tree.Entry]
    first: int
    revision: int
    """The folder has had these entries from the revision `first` until this one."""
    rejected_until: float = 0.0
    pid: int = 0
    """The last process that has reported a rejection. The record outlasts it, as a recycled worker needs."""


class KeptKeys:
    """The keys that each program of each user has confirmed last."""

    def __init__(self, read_folder: Callable[[bytes], Sequence[hash_tree.Entry]]) -> None:
        self._read_folder = read_folder
        self._by_user = collections.defaultdict[int, dict[tuple[str, str], Record]](dict)

    def note(self, uid: int, pid: int, ack: readers.Ack, now: float) -> None:
        """Take note of a report that the agent has accepted."""
        if ack.closed or ack.restarts or not ack.revision:
            return
        own, key = self._by_user[uid], (key_names.absolute(ack.prefix), ack.program)
        record = own.pop(key, None)
        if ack.rejected:
            if record is not None and record.first <= ack.revision <= record.revision:
                record.rejected_until, record.pid = now + reader_table.SILENT_S, pid
        elif record is None or not record.first <= ack.revision <= record.revision:
            entries = self._read_folder(key[0].encode())
            folder = reader_table.summarize(entries, ack.revision)
            if folder.last_put <= ack.revision and folder.keys == ack.keys:
                record = Record(entries, folder.last_put, ack.revision)
            elif record is not None:
                record.rejected_until = 0.0
        if record is not None:
            own[key] = record
            if len(own) > PER_USER:
                del own[next(iter(own))]

    def find(self, uid: int, pid: int, prefix: str, program: str, now: float) -> Record | None:
        record = self._by_user.get(uid, {}).get((prefix, program))
        return record if record is not None and now < record.rejected_until and record.pid != pid else None
