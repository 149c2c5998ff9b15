"""Holds the keys of a staged change back until the coordinator grants this process its turn.

Invariant: a grant holds only for keys that are read after it, because the change may have gone back in between.
"""

from collections.abc import Callable

import msgspec

from tiercast.api import readers
from tiercast.settings import sources


class Turn:
    """The turns of one process. The thread of its reports calls `send`, and whoever reads the keys calls the rest."""

    def __init__(self, source: sources.Source, on_grant: Callable[[], None]) -> None:
        self._source, self._on_grant = source, on_grant
        self._wanted = self._waited_for = 0
        self.answered = 0
        """The last change for which the coordinator has answered a request."""
        self._granted = self._usable = frozenset[int]()

    @property
    def request(self) -> tuple[int, bool]:
        """The fields `staged` and `has_waited` of the next report."""
        wanted = self._wanted
        return (0, False) if wanted in self._granted or not wanted else (wanted, wanted == self._waited_for)

    def note_read(self) -> None:
        """Call this before the whole folder is read."""
        self._usable = self._granted

    def ask(self, snapshot: sources.Snapshot) -> int:
        """Ask for the first change in a snapshot that has no grant, and return its revision, or 0 if there is none."""
        self._wanted = min(set(snapshot.staged) - self._usable, default=0)
        return self._wanted

    def skip(self, snapshot: sources.Snapshot) -> None:
        """Take the changes in a snapshot without a turn."""
        self._granted, self._usable = self._granted.union(snapshot.staged), self._usable.union(snapshot.staged)

    def hold_back(self, old: sources.Texts, new: sources.Snapshot, uses: Callable[[str], bool]) -> sources.Snapshot:
        """Return the folder as it would be if the changes without a grant went back, and ask for a turn if that makes
        a difference to the program.
        """
        if held := set(new.staged) - self._usable:
            first = min(held)  # a listing does not say when a key has been deleted
            keys = {name: text for name, text in new.keys.items() if new.revisions.get(name) not in held}
            keys |= {name: text for name, text in old.items() if new.revisions.get(name, first) in held}
            if any(uses(name) for name, _ in keys.items() ^ new.keys.items()):
                return msgspec.structs.replace(new, keys=keys, revision=self.ask(new) - 1)
        self._wanted = 0
        return new

    def send(self, ack: readers.Ack) -> float:
        """The `reports.Send` of the process."""
        if not (ack.staged and isinstance(self._source, sources.Store)):
            assert self._source.send_report is not None
            return self._source.send_report(ack)
        acked = self._source.ask_for_turn(ack)
        if acked.turn and acked.turn.is_granted:
            self._granted |= {ack.staged}
            self._on_grant()
        elif acked.turn:
            self._waited_for = ack.staged
        self.answered = ack.staged
        return acked.next_s
