"""Reads a store member's files without changing them, while no process has the store open. All functions block.

Repairs, such as removing a torn journal tail or an unfinished snapshot, are left to the next start.

Invariant: the directory is locked while it is read, so no other process can write to it.
"""

import contextlib
import pathlib
from collections.abc import Iterator

import msgspec

from coordinator.store import commands, mvcc, port
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import files, journal, recovery, snapshot
from tiercast import errors
from tiercast_core import names
from tiercast_core.host import backup_archive, file_status


class MemberImage(msgspec.Struct, frozen=True):
    """The content of a store member's directory."""

    identity: journal.Identity
    term: int
    vote: str | None
    last: log.Position
    state: mvcc.State
    """The state after the last log entry. In a group with several members, that entry may not be committed."""
    records: int
    bytes_read: int

    @property
    def items(self) -> tuple[port.KeyValue, ...]:
        """Return all keys in sorted order."""
        return tuple(item for _key, item in self.state.keys.pairs())


@contextlib.contextmanager
def lock_directory(directory: pathlib.Path) -> Iterator[files.DiskFiles]:
    """Lock the store's directory and yield its files. Raises `NotFoundError` if there is no store, and
    `InUseError` if another process has it open.
    """
    if not file_status.is_dir(directory):
        raise errors.NotFoundError(
            f"there is no store in {directory}",
            hint="check --dir; if one of several members has lost its store, run `tiercast store rejoin`",
        )
    result = files.DiskFiles(directory)
    try:
        yield result
    finally:
        result.close()


def read(directory: files.Files, cluster: names.ClusterId) -> MemberImage:
    """Read a store member's directory, and verify the checksum or digest of every record. Raises `NotFoundError` if
    there is no store, `DamagedError` if a check fails, and `IdentityError` if the store belongs to another cluster.
    """
    if not journal.exists(directory):
        if snapshot.newest_name(directory) is not None:
            raise errors.DamagedError("the store has a snapshot, but its journal is missing")
        raise errors.NotFoundError("there is no store in this directory")
    recovered = journal.check(directory)
    if recovered.identity.cluster != cluster:
        raise errors.IdentityError(
            f"the store belongs to another cluster: {recovered.identity.cluster} (expected {cluster})"
        )
    loaded = recovery.load_snapshot(directory)
    end = loaded.header.end if loaded else log.NOTHING
    records = recovered.records + (loaded.chunks if loaded else 0)
    held_log = recovery.log_after_snapshot(recovered, end)
    state = loaded.state if loaded else mvcc.State()
    for entry in held_log.entries:
        if entry.kind == log.COMMAND:
            state, _result = mvcc.apply(state, commands.decode(entry.data))
    size = sum(len(directory.read(name)) for name in directory.names())
    return MemberImage(recovered.identity, recovered.term, recovered.vote, held_log.last, state, records, size)


def load_archived(reader: backup_archive.Reader) -> snapshot.LoadedSnapshot:
    """Read the snapshot that follows the manifest of a backup archive. Raises `DamagedError` if it is corrupt."""
    data = b"".join(reader.part())
    try:
        return snapshot.decode("the archive's store", data)
    except errors.DamagedError as error:
        raise errors.DamagedError(error.message, hint="use another backup") from error


def load_snapshot(file: pathlib.Path) -> snapshot.LoadedSnapshot:
    """Read a snapshot file. Raises `NotFoundError` if the file does not exist, and `DamagedError` if it is
    corrupt.
    """
    try:
        return snapshot.decode(file.name, file.read_bytes())
    except (FileNotFoundError, IsADirectoryError) as error:
        raise errors.NotFoundError(f"the file {file} does not exist") from error
