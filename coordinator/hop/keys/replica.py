"""The copy of the published keys that a relay or server offers to its readers.

Invariant: a snapshot is on disk before any reader sees its revision, so no reader goes backwards after a restart.
"""

import bisect
import math
import pathlib
from collections.abc import Callable

import anyio
import anyio.to_thread

from coordinator import effects, errors
from coordinator.hop.keys import journal
from coordinator.host import logs
from coordinator.propagation.keys import hash_tree, history, snapshot
from coordinator.support import redaction

CONFIRMATION_SAVED_S = 60.0  # after a restart, the reported age is too high by at most this much
RESORT_CHANGES = 1000  # above this, sorting all keys is faster than inserting each one

_LOG = logs.Log("keys")


class Replica:
    """The current snapshot, with its keys in order."""

    def __init__(self, directory: pathlib.Path, clock: effects.Clock, *, keeps_history: bool = False) -> None:
        self.history = history.History() if keeps_history else None
        self.clock = clock
        self.current: snapshot.Snapshot | None = None
        self.cannot_store = False
        """Whether the last attempt to store a snapshot failed, as it does on a full disk."""
        self.loaded = anyio.Event()
        self.listeners: list[Callable[[], None]] = []
        """Called after each new snapshot, including one that only confirms the same keys."""
        self._journal = journal.Journal(directory)
        self._keys: list[bytes] = []
        self._saved_at = -math.inf
        self._changed = anyio.Event()
        self._last_step: tuple[snapshot.Trees, list[snapshot.Change]] = {}, []

    @property
    def _wall_offset(self) -> float:
        return self.clock.wall() - self.clock.monotonic()

    async def load(self) -> None:
        """Read the copy from disk. A copy that cannot be read counts as missing, and is fetched again."""
        try:
            self._show(await anyio.to_thread.run_sync(self._journal.load, self._wall_offset, self.history))
        except (errors.DamagedError, OSError) as error:
            _LOG.error("cannot read the stored copy of the published keys", reason=redaction.reason(error))
            self._show(None)
        self.loaded.set()

    async def accept(self, new: snapshot.Snapshot) -> None:
        """Store a verified snapshot, and then show it to the readers. Raises `OSError`."""
        with anyio.CancelScope(shield=True):
            if not self._has_keys_of(new) or new.confirmed - self._saved_at > CONFIRMATION_SAVED_S:
                try:
                    await anyio.to_thread.run_sync(self._journal.store, new, self._wall_offset)
                except OSError:
                    self.cannot_store = True
                    raise
                self._saved_at, self.cannot_store = new.confirmed, False
            self._show(new)

    async def clear(self) -> None:
        """Remove the copy, because nothing is published any more. Raises `OSError`."""
        if self.current is not None:
            self._show(None)
            await anyio.to_thread.run_sync(self._journal.remove)

    def _has_keys_of(self, new: snapshot.Snapshot) -> bool:
        old = self.current
        return old is not None and (old.stored, old.head.digests) == (new.stored, new.head.digests)

    def _show(self, new: snapshot.Snapshot | None) -> None:
        is_confirmation = new is not None and self._has_keys_of(new)
        old, self.current = self._trees, new
        if not is_confirmation:
            if self.history is not None:
                self.history.add(new)
            self._last_step = old, snapshot.changes(old, self._trees)
            self._index(self._last_step[1])
            self._changed.set()
            self._changed = anyio.Event()
        for listener in self.listeners:
            listener()

    @property
    def _trees(self) -> snapshot.Trees:
        return {} if self.current is None else self.current.trees

    def _index(self, changes: list[snapshot.Change]) -> None:
        if len(changes) > RESORT_CHANGES:
            touched = {key for key, _ in changes}
            kept = [key for key in self._keys if key not in touched]
            self._keys = sorted(kept + [key for key, entry in changes if entry is not None])
            return
        for key, entry in changes:
            index = bisect.bisect_left(self._keys, key)
            is_listed = self._keys[index : index + 1] == [key]
            if entry is None and is_listed:
                del self._keys[index]
            elif entry is not None and not is_listed:
                self._keys.insert(index, key)

    @property
    def changed(self) -> anyio.Event:
        """Return an event that is set when the current revision is replaced."""
        return self._changed

    def since(self, earlier: snapshot.Snapshot) -> list[snapshot.Change]:
        """Return the changes between an earlier snapshot and the current one."""
        base, changes = self._last_step
        return changes if earlier.trees == base else snapshot.changes(earlier.trees, self._trees)

    def span(self, start: bytes, end: bytes) -> range:
        """Return the positions of the keys from `start` up to, but not including, `end`."""
        return range(bisect.bisect_left(self._keys, start), bisect.bisect_left(self._keys, end))

    def entries(self, positions: range) -> list[hash_tree.Entry]:
        """Return the entries at these positions."""
        current = self.current
        found = () if current is None else map(current.get, self._keys[positions.start : positions.stop])
        return [entry for entry in found if entry is not None]
