"""Stores snapshots of the published keys in one file. The methods block, so callers run them in a thread."""

import os
import pathlib

from tiercast_core.host import disk
from tiercast_core.propagation.keys import history, records, snapshot

FILE = "keys.log"
SLACK_BYTES = 1024 * 1024  # the file is rewritten once it exceeds twice its content by this much


class Journal:
    """The file in which one relay or server stores its copy of the published keys."""

    def __init__(self, directory: pathlib.Path) -> None:
        self._path = directory / FILE
        self._trees: snapshot.Trees | None = None
        """The keys in the file, or None if the file must be rewritten."""
        self._size_bytes = self._last_purge = 0

    def load(self, wall_offset: float, past: history.History | None = None) -> snapshot.Snapshot | None:
        """Return the stored snapshot of the published keys, or None if there is none. Raises `DamagedError` if the
        file is corrupt, and `OSError` if the file cannot be read.
        """
        try:
            data = self._path.read_bytes()
        except FileNotFoundError:
            return None
        stored, is_complete = records.decode(data, wall_offset, past)
        if stored is not None and is_complete:
            self._append(b"")  # the previous process may have been killed before its last fsync
            self._trees, self._size_bytes = stored.trees, len(data)
            self._last_purge = stored.head.last_purge
        return stored

    def store(self, new: snapshot.Snapshot, wall_offset: float) -> None:
        """Write a snapshot of the published keys durably to disk. Raises `OSError` on failure."""
        old, self._trees = self._trees, None
        is_too_large = self._size_bytes > 2 * snapshot.size_bytes(new.trees) + SLACK_BYTES
        if old is None or is_too_large or new.head.last_purge != self._last_purge:
            data = records.encode({}, new, wall_offset)
            disk.DirectoryDisk(self._path.parent).write(FILE, data)
            self._size_bytes = len(data)
        else:
            data = records.encode(old, new, wall_offset)
            self._append(data)
            self._size_bytes += len(data)
        self._trees, self._last_purge = new.trees, new.head.last_purge

    def _append(self, data: bytes) -> None:
        with self._path.open("r+b") as file:  # unlike "ab", this fails if the file was removed
            file.seek(0, os.SEEK_END)
            file.write(data)
            file.flush()
            os.fdatasync(file.fileno())

    def remove(self) -> None:
        """Delete the file of published keys if it exists. Raises `OSError` on failure."""
        self._trees = None
        self._path.unlink(missing_ok=True)
