"""Decides whether the coordinator may issue revisions.

The decision compares the store with three other sources: the high-water mark, this server's local configuration
cache (ledger), and the initial configuration (seed).

The high-water mark is the greatest version ever issued. It is kept outside the store to detect a store that was
lost, emptied or restored from an old copy. Such a store would issue a revision number twice (invariant I1).
Recovery is never automatic. The high-water mark never decreases, and the seed is adopted only if there is no
evidence that a revision was ever issued.
"""

import threading
from typing import Protocol, runtime_checkable

import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects, names
from tiercast_core.host import logs
from tiercast_core.propagation import mirror
from tiercast_core.support import format_number

NAME = "high-water"

_LOG = logs.Log("mic")


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """The high-water mark, which is the greatest configuration version that has ever been issued."""

    version: names.Version
    target: names.Serial
    reason: str = ""
    """Why the store needs recovery. If empty, the default reason is reported: that the store is outdated."""


@runtime_checkable
class StagingDisk(Protocol):
    """A disk that can replace a file in two steps: first write the new content to a staging file, and later swap
    that file in.
    """

    def stage(self, name: str, data: bytes) -> None: ...

    def is_staged(self, name: str) -> bool: ...

    def swap(self, name: str) -> None: ...


class HighWater:
    """The file that holds the high-water mark.

    The class is thread-safe, because two writes can overlap. While the coordinator prepares the mark for a change,
    it may also have to record that the store needs recovery.
    """

    def __init__(self, disk: effects.Disk) -> None:
        """Read the high-water mark from the disk. Raises `NewerError` if the file has a newer format."""
        self._disk = disk
        self._writing = threading.Lock()
        self.damaged = False
        self.mark = self._read()
        self._staged: Mark | None = None

    def _read(self) -> Mark | None:
        data = self._disk.read(NAME)
        if data is None:
            return None
        format_number.check_supported(NAME, format_number.read_version(data, msgspec.json))
        try:
            return msgspec.json.decode(data, type=Mark)
        except msgspec.DecodeError:
            _LOG.error("the high-water mark file is damaged", size=len(data))
            self.damaged = True
            return None

    def raise_to(self, mark: Mark) -> None:
        """Raise the high-water mark durably, blocking for an fsync. A value below the current one is ignored."""
        with self._writing:
            mark = self._merge_with_current(mark)
            if mark == self.mark and not self.damaged:
                return
            staged, self._staged = self._staged, None
            if staged != mark or not self._try_swap():
                self._disk.write(NAME, msgspec.json.encode(mark))
            self.mark, self.damaged = mark, False

    def _try_swap(self) -> bool:
        """Replace the high-water mark file with the staging file. Return False if the staging file is missing, for
        example because a cleanup job for temporary files has removed it.
        """
        assert isinstance(self._disk, StagingDisk)
        try:
            self._disk.swap(NAME)
        except FileNotFoundError:
            return False
        return True

    def is_prepared(self, mark: Mark) -> bool:
        """Return whether a call of `prepare` is unnecessary, for example because this mark is already in the
        staging file.

        The method also checks that the staging file still exists and is writable. The disk may have become
        read-only since the file was written.
        """
        mark = self._merge_with_current(mark)
        if mark == self.mark or not isinstance(self._disk, StagingDisk):
            return True
        return mark == self._staged and self._disk.is_staged(NAME)

    def prepare(self, mark: Mark) -> None:
        """Write the high-water mark to a staging file before a revision is issued, so that `raise_to` succeeds
        even if the disk fills up in between.

        Blocks for an fsync. Raises `NoSpaceError`, in which case the revision must not be issued.
        """
        with self._writing:
            if self.is_prepared(mark):
                return
            mark, self._staged = self._merge_with_current(mark), None
            assert isinstance(self._disk, StagingDisk)
            try:
                self._disk.stage(NAME, msgspec.json.encode(mark))
            except OSError as problem:
                raise errors.NoSpaceError(
                    "nothing can be changed, because the coordinator cannot write to its disk: "
                    f"{redaction.reason(problem)}",
                    hint=(
                        "free some space on the server of the active coordinator; programs keep running in the meantime"
                    ),
                ) from problem
            self._staged = mark

    def _merge_with_current(self, mark: Mark) -> Mark:
        if self.mark is None:
            return mark
        return Mark(max(mark.version, self.mark.version), max(mark.target, self.mark.target), mark.reason)


def mark_of(content: mirror.Content) -> Mark:
    """Return the high-water mark (the greatest version ever issued) to record once this configuration has been
    issued.
    """
    return Mark(content.version, content.numbers.target)


def outdated_mark(content: mirror.Content, version: names.Version, reason: str) -> Mark:
    """Return a high-water mark that makes the store count as outdated. The mark is higher than the store's
    configuration, `content`. Once the mark is saved, the store needs recovery.
    """
    serial = content.numbers.target
    return Mark(version, names.Serial(serial.generation, serial.seq + 1), reason)


class TakeSeed(msgspec.Struct, frozen=True):
    """The verdict that the store must be initialised with the initial configuration (the seed), because no revision
    was ever issued.
    """


class UpToDate(msgspec.Struct, frozen=True):
    """The verdict that the store is up to date, so the coordinator may issue revisions."""


class Recover(msgspec.Struct, frozen=True):
    """The verdict that the store is older than the high-water mark, so no revision may be issued until it is
    recovered.
    """

    reason: str


def evaluate_store(
    stored: mirror.Content | None,
    mark: HighWater,
    ledger: mirror.Content | None,
    seed: mirror.Content | None,
) -> TakeSeed | UpToDate | Recover:
    """Decide whether the coordinator can use its store, must initialise the store from the seed, or must wait for a
    recovery.

    `stored` is the configuration in the store, or None if the store is empty. `ledger` is the configuration that
    this server has accepted, and `seed` is the initial configuration from `server init`.
    """
    accepted_serial = names.NO_SERIAL if ledger is None else ledger.numbers.target
    if stored is None:
        return _evaluate_empty_store(mark, accepted_serial, seed)
    stored_serial = stored.numbers.target
    if mark.mark is not None and (mark.mark.target > stored_serial or mark.mark.version > stored.version):
        return Recover(
            mark.mark.reason
            or f"the store is outdated: it has {stored.version}, but {mark.mark.version} was already issued"
        )
    if accepted_serial > stored_serial:
        assert ledger is not None
        return Recover(f"the store is outdated: it has {stored.version}, but this server already has {ledger.version}")
    return UpToDate()


def _evaluate_empty_store(mark: HighWater, known: names.Serial, seed: mirror.Content | None) -> TakeSeed | Recover:
    if mark.mark is not None or mark.damaged:
        issued = "a revision" if mark.mark is None else str(mark.mark.version)
        return Recover(f"the store is empty, although {issued} was issued from it")
    if seed is None:
        return Recover("the store is empty, and the initial configuration from `server init` is missing")
    if known > seed.numbers.target:
        return Recover("the store is empty, but this server already has a newer revision than the initial one")
    return TakeSeed()


def recovery_error(reason: str) -> errors.NeedsRecoveryError:
    """Return the error that every change and every read of keys receives until the store is recovered."""
    return errors.NeedsRecoveryError(
        f"the store needs recovery: {reason}",
        hint="recover the store with `tiercast store recover`; programs keep running in the meantime",
    )
