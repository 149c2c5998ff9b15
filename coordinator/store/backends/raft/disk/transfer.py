"""Transfers a snapshot from the leader to another member. A member needs a snapshot if the leader has already
compacted the entries that the member lacks.

The functions block and run in the disk thread.

Invariants:

- A received snapshot is durable and fully verified before it replaces the log.
- A crash at any point leaves either the old state or the new one.
"""

import contextlib
from collections.abc import Callable
from typing import Final, NamedTuple

from coordinator.store import mvcc
from coordinator.store.backends.raft import log, messages
from coordinator.store.backends.raft.disk import files, journal, snapshot
from tiercast import errors

CHUNK_BYTES: Final = 256 * 1024
PREFIX: Final = "incoming-"


class _OpenTransfer(NamedTuple):
    end: log.Position
    reader: files.Reader


class SnapshotSender:
    """Reads the snapshot chunks that the leader sends to other members. If a newer snapshot is taken during a
    transfer, the transfer continues with the older snapshot.
    """

    def __init__(self, directory: files.Files, chunk_bytes: int = CHUNK_BYTES) -> None:
        self._files = directory
        self._chunk_bytes = chunk_bytes
        self._open: dict[str, _OpenTransfer] = {}

    def read_chunk(self, request: messages.SendChunk) -> messages.InstallSnapshot | None:
        """Return the requested snapshot chunk. If the requested snapshot is not being transferred, return the first
        chunk of the newest snapshot. Return None if there is no snapshot or no free file descriptor.
        """
        try:
            return self._read_chunk(request)
        except OSError as error:
            if error.errno not in files.SCARCE:
                raise
            return None

    def _read_chunk(self, request: messages.SendChunk) -> messages.InstallSnapshot | None:
        transfer = self._open.get(request.to)
        offset = request.offset
        if transfer is None or transfer.end != request.end:
            transfer, offset = self._begin(request.to), 0
        if transfer is None:
            return None
        data = transfer.reader.read(offset, self._chunk_bytes + 1)
        last = len(data) <= self._chunk_bytes
        return messages.InstallSnapshot(request.term, transfer.end, offset, data[: self._chunk_bytes], last)

    def close(self) -> None:
        for transfer in self._open.values():
            transfer.reader.close()
        self._open.clear()

    def _begin(self, to: str) -> _OpenTransfer | None:
        name = snapshot.newest_name(self._files)
        if name is None:
            return None
        before = self._open.pop(to, None)
        if before is not None:
            before.reader.close()
        reader = self._files.reader(name)
        transfer = _OpenTransfer(snapshot.last_position(name, reader.read(0, snapshot.HEADER_BYTES)), reader)
        self._open[to] = transfer
        return transfer


class SnapshotReceiver:
    """Collects the chunks of a snapshot from the leader in a file. Only one snapshot is received at a time."""

    def __init__(self, directory: files.Files, current_state: Callable[[], mvcc.State | None] = lambda: None) -> None:
        """A received snapshot shares its unchanged items with the result of `current_state`."""
        self._files, self._current_state = directory, current_state
        self._end: log.Position | None = None
        self._file: files.Appender | None = None

    def save_chunk(
        self, term: int, chunk: messages.InstallSnapshot
    ) -> messages.InstallResponse | snapshot.LoadedSnapshot | None:
        """Save a snapshot chunk from the leader. Return the transfer's progress or, after the last chunk, the
        loaded snapshot.

        Return None if disk space or file descriptors are exhausted. The leader then gets no response, and waits
        before it retries. If this member responded instead, the leader would resend the chunk in a tight loop.
        """
        try:
            return self._save_chunk(term, chunk)
        except OSError as error:
            if error.errno not in files.SCARCE:
                raise
            self.close()
            with contextlib.suppress(OSError):  # a leftover file is overwritten, or removed at the next start
                remove_partial(self._files)
            return None

    def _save_chunk(
        self, term: int, chunk: messages.InstallSnapshot
    ) -> messages.InstallResponse | snapshot.LoadedSnapshot:
        if self._file is None or self._end != chunk.end:
            if chunk.offset:
                return messages.InstallResponse(term, chunk.end, 0)
            self._begin(chunk.end)
        file = self._file
        assert file is not None, "the file for the incoming snapshot must be open"
        if chunk.offset == file.offset:
            file.write([chunk.data])
            if chunk.last:
                return self._finish(term, chunk.end, file)
        return messages.InstallResponse(term, chunk.end, file.offset)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None

    def _begin(self, end: log.Position) -> None:
        self.close()
        self._file = self._files.open(_name(end), 0)
        self._file.truncate(0)
        self._end = end

    def _finish(
        self, term: int, end: log.Position, file: files.Appender
    ) -> messages.InstallResponse | snapshot.LoadedSnapshot:
        file.sync()
        self.close()
        try:
            loaded = snapshot.load(self._files, _name(end), self._current_state())
        except errors.DamagedError:
            return messages.InstallResponse(term, end, 0)
        return loaded if loaded.header.end == end else messages.InstallResponse(term, end, 0)


def install(directory: files.Files, writer: journal.Journal, end: log.Position, last: log.Position) -> None:
    """Install the snapshot from the leader in place of the log entries that it covers.

    The snapshot covers the log up to the position `end`. If the log keeps any newer entries, `last` is the position
    of the newest entry. Otherwise `last` equals `end`.
    """
    directory.sync_directory()
    writer.record_snapshot(end, last)
    rename_received_snapshot(directory, end)


def rename_received_snapshot(directory: files.Files, end: log.Position) -> bool:
    """Rename the received snapshot that ends at `end` to its final name. Return False if there is no such snapshot.
    The function is also called at start-up, to complete an installation that a crash interrupted.
    """
    name = _name(end)
    if name not in directory.names():
        return False
    snapshot.verify(directory, name)
    directory.rename(name, snapshot.file_name(end.index))
    directory.sync_directory()
    return True


def remove_partial(directory: files.Files) -> None:
    """Remove the files of any snapshot that was only partly received or installed."""
    for name in directory.names():
        if name.startswith(PREFIX):
            directory.remove(name)


def _name(end: log.Position) -> str:
    return f"{PREFIX}{end.index:020d}-{end.term:020d}"
