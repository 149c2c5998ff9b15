"""Opens a Raft member's directory. The module loads the member's state and log from the files, and reopens the
journal. All functions block.

Invariant: opening either loads everything that was acknowledged, or fails with an error that gives the location and
the cause of the damage. Missing data is never invented.
"""

from pathlib import Path

import msgspec

from coordinator.store import mvcc
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import files, journal, snapshot, transfer
from tiercast import errors
from tiercast_core import effects, names


class OpenedMember(msgspec.Struct, frozen=True):
    """A Raft member's identity, log and state as loaded from its directory, together with its open journal."""

    directory: files.Files
    writer: journal.Journal
    identity: journal.Identity
    term: int
    vote: str | None
    raft_log: log.Log
    state: mvcc.State
    committed: int = 0
    """The last commit index that the journal recorded."""


def create_member(directory: files.Files, identity: journal.Identity, random: effects.Random) -> None:
    """Create a member in an empty directory. Raises `InUseError` if the directory already contains a store, and
    `DamagedError` if existing files are corrupt.
    """
    if journal.exists(directory):
        raise errors.InUseError("the store directory already contains a store")
    _reject_orphaned_files(directory)
    journal.create(directory, identity, random).close()


def create_from_snapshot(
    directory: files.Files,
    identity: journal.Identity,
    random: effects.Random,
    loaded: snapshot.LoadedSnapshot,
) -> None:
    """Create a member of a new Raft group from a snapshot. The snapshot may come from a group that was sealed
    (permanently closed).

    All members of the new group must start from the same snapshot. Raises `InUseError` if the directory already
    contains a store, and `DamagedError` if the snapshot is corrupt.
    """
    if directory.names():
        raise errors.InUseError(
            "the store directory already contains a store or part of one",
            hint="move the directory aside first",
        )
    end = loaded.header.end
    header = snapshot.Header(snapshot.FORMAT, identity.cluster, end, identity.members)
    state = msgspec.structs.replace(loaded.state, sealed=())
    # A snapshot without a journal is rejected, so a crash between these two steps leaves no usable member.
    snapshot.write(directory, header, snapshot.encode(header, state))
    journal.create(directory, identity, random, end).close()


def open_member(directory: files.Files, cluster: names.ClusterId, random: effects.Random) -> OpenedMember:
    """Load an existing member from its snapshot and journal. Raises `NotFoundError` if there is no store,
    `DamagedError` if it is corrupt, `IdentityError` if it belongs to another cluster, and `NoSpaceError` if the
    disk is full.
    """
    if not journal.exists(directory):
        _reject_orphaned_files(directory)
        raise errors.NotFoundError(
            "there is no store in this directory",
            hint="check that this is the right directory; a store member cannot start from an empty disk",
        )
    writer, recovered = journal.open_journal(directory, random)
    if recovered.identity.cluster != cluster:
        raise errors.IdentityError(
            f"the store belongs to another cluster: {recovered.identity.cluster} (expected {cluster})",
            hint="use the directory that belongs to this cluster",
        )
    if recovered.raft_log.prev.index > _newest_end(directory).index:
        transfer.rename_received_snapshot(directory, recovered.raft_log.prev)
    end = _newest_end(directory)
    raft_log = log_after_snapshot(recovered, end)  # frees the entries that the snapshot covers before it is loaded
    loaded = load_snapshot(directory)
    transfer.remove_partial(directory)
    raft_log.restore_term_starts(loaded.header.terms if loaded else ())
    snapshot.drop_before(directory, end.index)
    state = loaded.state if loaded else mvcc.State()
    return OpenedMember(
        directory,
        writer,
        recovered.identity,
        recovered.term,
        recovered.vote,
        raft_log,
        state,
        recovered.committed,
    )


def load_snapshot(directory: files.Files) -> snapshot.LoadedSnapshot | None:
    """Load the newest snapshot, or return None if there is none. Raises `DamagedError` if the snapshot is
    corrupt.
    """
    name = snapshot.newest_name(directory)
    return snapshot.load(directory, name) if name else None


def _newest_end(directory: files.Files) -> log.Position:
    name = snapshot.newest_name(directory)
    return snapshot.read_end(directory, name) if name else log.NOTHING


def log_after_snapshot(recovered: journal.JournalContent, end: log.Position) -> log.Log:
    """Return the part of the journal's log that follows the snapshot ending at `end`. Raises `DamagedError` if the
    journal does not continue from that snapshot.
    """
    raft_log = recovered.raft_log
    if raft_log.term_at(end.index) != end.term:
        raise errors.DamagedError(
            "the store's journal and its snapshot do not line up: the journal has entries "
            f"{raft_log.prev.index + 1} to {raft_log.last.index}, and the snapshot ends at {end.index}",
            hint="a file of the store is missing; restore it, or run `tiercast store recover`",
        )
    raft_log.compact(end.index)
    return raft_log


def lock(path: Path) -> files.DiskFiles:
    """Lock the member's directory. Raises `InUseError` if another process has locked it."""
    return files.DiskFiles(path)


def _reject_orphaned_files(directory: files.Files) -> None:
    if snapshot.newest_name(directory) is not None:
        raise errors.DamagedError(
            "the store has a snapshot, but its journal is missing",
            hint="the snapshot alone may lack acknowledged changes; restore the journal, or run "
            "`tiercast store recover`",
        )
