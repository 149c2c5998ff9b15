"""Maintains the local copy of the published keys that a site relay or server offers to its readers.

Work that grows with the number of keys runs in a thread, so that it does not delay a configuration change.

Invariant: a snapshot is on disk before any reader sees its revision. After a restart, no reader therefore sees an
older revision than before.
"""

import asyncio
import bisect
import contextlib
import heapq
import math
import operator
import pathlib
from collections.abc import Callable

import anyio
import anyio.to_thread
import msgspec

from tiercast import errors
from tiercast.common import backoff, redaction
from tiercast_core import effects
from tiercast_core.hop.keys import journal, trial_file
from tiercast_core.host import logs
from tiercast_core.propagation.keys import hash_tree, history, snapshot, trials

CONFIRMATION_SAVED_S = 60.0  # after a restart, the reported age is too high by at most this much
RETRY_FIRST_S, RETRY_LIMIT_S = 0.5, 5.0  # after a write has failed
RESORT_CHANGES = 1000  # above this, rebuilding the list of keys is faster than inserting each one

_LOG = logs.Log("keys")
_STORED_FIELDS = operator.attrgetter("grants", "last_purge", "trials")  # of a head; a change is written at once
_Trials = tuple[trials.Trial, ...]  # within `Replica`, a property hides the module


class _SnapshotDiff(msgspec.Struct, frozen=True):
    """The difference between two consecutive snapshots of the published keys."""

    base: snapshot.Trees
    changes: list[snapshot.Change]
    replaced_bytes: int = 0
    keys: list[bytes] | None = None
    """All keys of the new snapshot in order, or None if there are few enough changes to update the old list."""


class Replica:
    """The local copy of the published keys: the current snapshot, and a sorted index of its keys."""

    def __init__(
        self,
        directory: pathlib.Path,
        clock: effects.Clock,
        *,
        keeps_history: bool = False,
        store_after_s: float = 0.0,
        tries_settings: bool = False,
    ) -> None:
        """Create a replica that stores the published keys in `directory`. For a replica without readers,
        `store_after_s` can delay each disk write, so that several updates are written together. With `tries_settings`,
        the replica can undo the values that its site has on trial.
        """
        self._store_after_s = store_after_s
        self.history = history.History() if keeps_history else None
        self.clock = clock
        self.current: snapshot.Snapshot | None = None
        """The snapshot that readers see. It is the one on disk, without the values of trials that were given up."""
        self._stored: snapshot.Snapshot | None = None
        self._trial_file = trial_file.TrialFile(directory) if tries_settings else None
        self.verified: snapshot.Snapshot | None = None
        """The newest verified snapshot, which may not be on disk yet. A site relay can safely forward this
        snapshot, because each server writes it to its own disk before showing it to readers.
        """
        self.problem: OSError | None = None
        """The error of the last attempt to store a snapshot, such as a full disk, or None if it succeeded."""
        self.on_problem: Callable[[], None] = lambda: None
        """A callback that is called when writing snapshots to disk starts to fail, and again when a write succeeds.
        """
        self.loaded = anyio.Event()
        self.listeners: list[Callable[[], None]] = []
        """The callbacks to call whenever `verified` is replaced, even if the new snapshot has the same keys."""
        self._journal = journal.Journal(directory)
        self._keys: list[bytes] = []
        self._saved_at = -math.inf
        self._writing = asyncio.Lock()
        self._offered = asyncio.Event()
        self._changed = anyio.Event()
        self._last_step = _SnapshotDiff({}, [])

    @property
    def _wall_offset(self) -> float:
        return self.clock.wall() - self.clock.monotonic()

    def configure(self, *, keeps_history: bool, store_after_s: float) -> None:
        """Change the settings of a replica in use. A new history begins with the current snapshot."""
        self._store_after_s = store_after_s
        if not keeps_history:
            self.history = None
        elif self.history is None:
            self.history = history.History()
            self.history.add(self.current)

    async def load(self) -> None:
        """Load the published keys from disk. If the file cannot be read, the replica starts empty, and the keys are
        fetched from the parent again.
        """
        try:
            stored = await anyio.to_thread.run_sync(self._journal.load, self._wall_offset, self.history)
        except (errors.DamagedError, OSError) as error:
            _LOG.error("cannot read the stored copy of the published keys", reason=redaction.reason(error))
            stored = None
        if self._trial_file is not None:
            await anyio.to_thread.run_sync(self._trial_file.load, stored)
        await self._show_again(stored)
        self.offer(stored)
        self.loaded.set()

    def offer(self, new: snapshot.Snapshot | None) -> None:
        """Set the newest verified snapshot of the published keys. Pass None if keys are no longer published.
        Readers see the snapshot after it has been written to disk.
        """
        self.verified = new
        for listener in self.listeners:
            listener()
        self._offered.set()

    async def run_writer(self) -> None:
        """Keep writing the newest snapshot to disk until cancelled. If the disk is too slow, intermediate
        snapshots are skipped.
        """
        failures = 0
        try:
            while True:
                await self._offered.wait()
                if self._store_after_s:
                    await asyncio.sleep(self._store_after_s)
                self._offered.clear()
                try:
                    await self.store()
                    failures = 0
                except OSError:
                    await asyncio.sleep(backoff.delay_s(failures, RETRY_FIRST_S, RETRY_LIMIT_S))
                    failures += 1
                    self._offered.set()
        finally:
            with anyio.CancelScope(shield=True), contextlib.suppress(OSError):
                await self.store()

    async def store(self) -> None:
        """Write the newest snapshot of the published keys to disk, and then make the snapshot visible to readers.
        Raises `OSError` on failure.
        """
        async with self._writing:
            new = self.verified
            if new is self._stored and self.problem is None:
                return
            if new is None:
                self._make_visible(None, _SnapshotDiff({}, [], keys=[]))
            elif self._is_saved(new):
                self._stored, self.current = new, trials.show(self.trials, new)
                return
            try:
                with anyio.CancelScope(shield=True):
                    step = await asyncio.get_running_loop().run_in_executor(None, self._write, new)
            except OSError as error:
                self._report(error)
                raise
            self._report(None)
            if new is not None:
                self._saved_at = new.confirmed
                self._make_visible(new, step)

    @property
    def trials(self) -> _Trials:
        return () if self._trial_file is None else self._trial_file.trials

    async def rescue(self, cause: str) -> None:
        """Show the readers the values from before the present trials."""
        assert self._trial_file is not None
        async with self._writing:
            await anyio.to_thread.run_sync(self._trial_file.rescue, cause)
            await self._show_again(self._stored)

    async def note_orderly_stop(self) -> None:
        """Let the next start resume the trials, even after a reboot."""
        if self._trial_file is not None:
            async with self._writing:
                await anyio.to_thread.run_sync(self._trial_file.note_orderly_stop)

    async def _show_again(self, stored: snapshot.Snapshot | None) -> None:
        self._make_visible(stored, await anyio.to_thread.run_sync(self._diff_to, stored))

    def _is_saved(self, new: snapshot.Snapshot) -> bool:
        is_recent = new.confirmed - self._saved_at <= CONFIRMATION_SAVED_S
        has_head = self._stored is not None and _STORED_FIELDS(self._stored.head) == _STORED_FIELDS(new.head)
        return is_recent and has_head and self.problem is None and _has_same_keys(self._stored, new)

    def _report(self, problem: OSError | None) -> None:
        had_problem, self.problem = self.problem is not None, problem
        if problem is not None and not had_problem:
            _LOG.warning("cannot store the published keys", reason=redaction.reason(problem))
            self.on_problem()
        elif problem is None and had_problem:
            _LOG.info("the published keys are stored again")
            self.on_problem()

    def _write(self, new: snapshot.Snapshot | None) -> _SnapshotDiff:
        with self._trial_file.advancing(self._stored, new) if self._trial_file else contextlib.nullcontext():
            if new is None:
                self._journal.remove()
            else:
                self._journal.store(new, self._wall_offset)
        return self._diff_to(new)

    def _diff_to(self, new: snapshot.Snapshot | None) -> _SnapshotDiff:
        """Return the differences between the current snapshot and `new`. This method changes nothing, so it can run
        in a thread.
        """
        old, new = self.current, new and trials.show(self.trials, new)
        base = {} if old is None else old.trees
        changes = snapshot.changes(base, {} if new is None else new.trees)
        replaced_bytes = 0 if old is None or self.history is None else history.replaced_size(old, changes)
        if len(changes) <= RESORT_CHANGES:
            return _SnapshotDiff(base, changes, replaced_bytes)
        touched = {key for key, _ in changes}
        unchanged = (key for key in self._keys if key not in touched)
        put = (key for key, entry in changes if entry is not None)
        return _SnapshotDiff(base, changes, replaced_bytes, list(heapq.merge(unchanged, put)))

    def _make_visible(self, new: snapshot.Snapshot | None, step: _SnapshotDiff) -> None:
        self._stored, new = new, new and trials.show(self.trials, new)
        is_confirmation = new is not None and _has_same_keys(self.current, new)
        self.current = new
        if is_confirmation:
            return
        if self.history is not None:
            self.history.add(new, step.replaced_bytes)
        self._last_step = step
        if step.keys is None:
            self._index(step.changes)
        else:
            self._keys = step.keys
        self._changed.set()
        self._changed = anyio.Event()

    def _index(self, changes: list[snapshot.Change]) -> None:
        for key, entry in changes:
            index = bisect.bisect_left(self._keys, key)
            is_listed = self._keys[index : index + 1] == [key]
            if entry is None and is_listed:
                del self._keys[index]
            elif entry is not None and not is_listed:
                self._keys.insert(index, key)

    @property
    def change_event(self) -> anyio.Event:
        """Return an event that is set the next time that readers get a new revision of the published keys."""
        return self._changed

    async def changes_between(
        self, old: snapshot.Snapshot, new: snapshot.Snapshot, start: bytes, end: bytes
    ) -> list[snapshot.Change]:
        """Return the changes between two snapshots, for the keys from `start` up to, but not including, `end`."""
        if old.trees == new.trees:
            return []
        if new is self.current and old.trees == self._last_step.base:
            changes = self._last_step.changes
        else:
            changes = await anyio.to_thread.run_sync(snapshot.changes, old.trees, new.trees)
        first, last = (bisect.bisect_left(changes, key, key=operator.itemgetter(0)) for key in (start, end))
        return changes[first:last]

    def index_range(self, start: bytes, end: bytes) -> range:
        """Return the range of indexes, in the sorted key list, of the keys from `start` up to but not including
        `end`.
        """
        return range(bisect.bisect_left(self._keys, start), bisect.bisect_left(self._keys, end))

    def keys(self, positions: range) -> list[bytes]:
        """Return the published keys at these indexes of the sorted key list."""
        return self._keys[positions.start : positions.stop]

    def entries(self, positions: range) -> list[hash_tree.Entry]:
        """Return the key-value entries at these indexes of the sorted key list."""
        entries = () if self.current is None else map(self.current.get, self.keys(positions))
        return [entry for entry in entries if entry is not None]


def _has_same_keys(old: snapshot.Snapshot | None, new: snapshot.Snapshot) -> bool:
    return old is not None and (old.stored, old.head.digests) == (new.stored, new.head.digests)
