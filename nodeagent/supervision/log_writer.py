"""Appends to a program's log, records when each chunk of output arrived, and rotates the log at its size limit.

The log and its index together never exceed `limit_bytes`, and the same limit applies to the rotated log (`.1`).
Output that the disk cannot
store is dropped and counted, so the program never waits for free space.
"""

import contextlib
import os
import pathlib

from nodeagent.supervision import log_index

OLDER = ".1"
RENAME_CHECK_MS = 1000  # interval of the check whether the file was renamed


def rotated_path(log: pathlib.Path) -> pathlib.Path:
    return log.with_name(log.name + OLDER)


class Writer:
    """Appends to one program's log. A log must have only one writer."""

    def __init__(self, path: pathlib.Path, limit_bytes: int) -> None:
        """Create the writer. The files are opened on the first write."""
        self._path = path
        self._limit = limit_bytes
        self._text = self._times = -1
        self._end = self._entries = 0
        self._position = self._birth = 0
        self._looked_ms = 0
        self._lost = 0
        self.output_bytes = 0
        """The number of bytes that the program has printed since its latest start."""

    def write(self, data: bytes, wall_ms: int) -> None:
        """Append program output to the log. Bytes that cannot be written, for example on a full disk, are dropped,
        and a later line in the log reports their number.
        """
        try:
            self._prepare_write(len(data), wall_ms)
        except OSError:
            self._lost += len(data)
            self.close()
            return
        if self._lost:
            report = f"[{self._lost} bytes of output were lost, because they could not be written to disk]\n".encode()
            if not self._append(report, wall_ms):
                self._lost = 0
        self._lost += self._append(data, wall_ms)
        self.output_bytes += len(data)

    def begin_run(self, wall_ms: int) -> None:
        """Record in the log's index that a new run of the program begins. If the log ends with an incomplete line,
        add a line break first.
        """
        self.output_bytes = 0
        with contextlib.suppress(OSError):
            self._prepare_write(1, wall_ms)
            if self._end and os.pread(self._text, 1, self._end - 1) not in {b"\n", b""}:
                self._append(b"\n", wall_ms)
            self._append_index(log_index.ENTRY.pack(self._end, 0, wall_ms))

    def close(self) -> None:
        """Close the log and its index. The next write opens both files again."""
        for descriptor in (self._text, self._times):
            if descriptor != -1:
                os.close(descriptor)
        self._text = self._times = -1

    def _append(self, data: bytes, wall_ms: int) -> int:
        """Append the data, and return the number of bytes that could not be stored."""
        rest = memoryview(data)
        with contextlib.suppress(OSError):
            while rest:
                written = os.write(self._text, rest)
                end = os.lseek(self._text, 0, os.SEEK_CUR)
                if end < self._end + written:  # another program has truncated it
                    self._reset_index(0, wall_ms)
                self._end, rest = end, rest[written:]
                self._append_index(log_index.ENTRY.pack(end - written, written, wall_ms))
        return len(rest)

    def _append_index(self, entry: bytes) -> None:
        self._entries += os.write(self._times, entry)

    def _prepare_write(self, size: int, wall_ms: int) -> None:
        """Prepare the log and its index for a write of `size` bytes. Raises `OSError` on failure.

        Open the files if they are closed, or if the log has been renamed or deleted. Rotate the files if the write
        would exceed the size limit.
        """
        if self._text != -1 and not 0 <= wall_ms - self._looked_ms < RENAME_CHECK_MS:
            self._looked_ms = wall_ms
            if self._was_file_moved():
                self.close()
        if self._text == -1:
            self._open(wall_ms)
        if self._end and self._end + self._entries + size + 2 * log_index.ENTRY.size > self._limit:
            self._rotate()

    def _was_file_moved(self) -> bool:
        try:
            return self._path.stat().st_ino != os.fstat(self._text).st_ino
        except FileNotFoundError:
            return True

    def _open(self, wall_ms: int) -> None:
        self._path.parent.mkdir(mode=0o700, exist_ok=True)
        flags = os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC
        self._text = os.open(self._path, flags, 0o600)
        self._times = os.open(log_index.index_path(self._path), flags, 0o600)
        self._end, self._entries = os.fstat(self._text).st_size, os.fstat(self._times).st_size
        index = log_index.Index(self._times)
        self._position, self._birth = index.position, index.birth
        last = index[len(index) - 1] if len(index) else log_index.IndexEntry(0, 0, 0)
        torn = (self._entries - log_index.HEAD.size) % log_index.ENTRY.size
        if self._entries < log_index.HEAD.size or last.start + last.size > self._end:
            self._reset_index(0, wall_ms)
        elif torn:
            os.ftruncate(self._times, self._entries - torn)

    def _reset_index(self, position: int, birth: int) -> None:
        """Replace the log's index with an empty one. `position` is the number of bytes that the program printed
        before this log file began. `birth` is the log's creation time.
        """
        os.ftruncate(self._times, 0)
        self._position, self._birth, self._entries = position, birth, 0
        self._append_index(log_index.HEAD.pack(position, birth))

    def _rotate(self) -> None:
        position, birth, before = self._position + self._end, self._birth, rotated_path(self._path)
        self._path.replace(before)
        log_index.index_path(self._path).replace(log_index.index_path(before))
        self.close()
        self._open(birth)
        self._reset_index(position, birth)
