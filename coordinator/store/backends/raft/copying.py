"""Copies the store to a server that will be a member of the next Raft group: first the state, and then the log as
it grows.

This module does no I/O. A `CopySender` (the sender) produces frames from one member's log and state, and a
`CopyReceiver` (the receiver) rebuilds the state from the frames. An interrupted copy can resume from any member that
still has the entries that the copy lacks.

Invariants:

- A receiver that has received every frame has the sender's state.
- The next group's initial state depends only on the old group's final (sealed) state, so all new members start from
  the same state, whichever member they copied from.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from coordinator.store import commands, image, mvcc
from coordinator.store.backends.raft import log
from coordinator.store.backends.raft.disk import snapshot
from tiercast import errors
from tiercast_core import names

BATCH_BYTES: Final = 1024 * 1024
BATCH_ENTRIES: Final = 1024
_FIRST_TERM: Final = 1


class CopyPosition(msgspec.Struct, frozen=True, array_like=True):
    """How much of the store the receiver of a copy (`CopyReceiver`) already has."""

    members: tuple[str, ...] = ()
    """The members of the group that the copy comes from."""
    end: log.Position = log.NOTHING


class BeginState(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The frame that starts the transfer of the store's full state. The new state replaces anything that the
    receiver got before.
    """

    members: tuple[str, ...]
    end: log.Position
    """The position of the last log entry that is included in the transferred state."""


class StateChunk(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A frame with one chunk of the store's encoded state. An empty chunk marks the end of the state."""

    data: bytes


class Entries(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A frame that carries the next log entries to a server that is copying the store."""

    entries: tuple[log.Entry, ...]
    last: int
    """The index of the last entry that the sender has applied."""


Frame = BeginState | StateChunk | Entries


class Source(msgspec.Struct, frozen=True):
    """A store member's log and state at one moment, from which another server can copy the store."""

    members: tuple[str, ...]
    raft_log: log.Log
    applied: int
    state: mvcc.State

    def can_resume_from(self, end: log.Position) -> bool:
        """Return whether this member's log has the entries that are needed to continue a partial copy of the store.
        `end` is the position of the copy's last entry.
        """
        return end.index <= self.applied and self.raft_log.term_at(end.index) == end.term


class CopySender:
    """Produces the frames that send a copy of the store to one server."""

    def __init__(self, position: CopyPosition) -> None:
        self._position = position
        self._parts: Iterator[bytes] | None = None

    def next_frame(self, source: Source) -> Frame | None:
        """Return the next frame to send to the server that is copying the store, or None if its copy is up to date."""
        if self._parts is not None:
            data = next(self._parts, b"")
            if not data:
                self._parts = None
            return StateChunk(data)
        if self._position.members != source.members or not source.can_resume_from(self._position.end):
            return self._begin(source)
        following = source.raft_log.batch(self._position.end.index + 1, BATCH_BYTES, BATCH_ENTRIES)
        entries = tuple(entry for entry in following if entry.index <= source.applied)
        if not entries:
            return None
        self._position = CopyPosition(source.members, entries[-1].position)
        return Entries(entries, source.applied)

    def _begin(self, source: Source) -> BeginState:
        term = source.raft_log.term_at(source.applied)
        assert term is not None, "the log must contain the last applied entry"
        end = log.Position(source.applied, term)
        self._position, self._parts = CopyPosition(source.members, end), image.encode(source.state)
        return BeginState(source.members, end)


class CopyReceiver:
    """Rebuilds a copy of the store from the frames that another server sends."""

    def __init__(self) -> None:
        self.state: mvcc.State | None = None
        self.position = CopyPosition()
        self.behind = 0
        """The number of log entries by which this copy of the store lags behind the sender."""
        self._begun: BeginState | None = None
        self._parts: list[bytes] = []

    @property
    def next_members(self) -> tuple[str, ...]:
        """Return the members of the next Raft group. The result is empty until the copy includes the `Seal` entry,
        which closes the old group and lists the new members.
        """
        return () if self.state is None else self.state.sealed

    def apply_frame(self, frame: Frame) -> None:
        """Apply a received frame to the copy of the store. Raises `DamagedError` for corrupt data, `ProtocolError`
        for a frame that is out of order, and `AboveLevelError` for data from a newer version.
        """
        match frame:
            case BeginState():
                self._begun, self._parts, self.state, self.position = frame, [], None, CopyPosition()
            case StateChunk(data) if self._begun is not None:
                if data:
                    self._parts.append(data)
                    return
                self.state = image.decode(self._parts.pop(0) for _ in range(len(self._parts)))  # frees each part
                self.position, self._begun, self._parts = (
                    CopyPosition(self._begun.members, self._begun.end),
                    None,
                    [],
                )
            case Entries(entries, last) if self.state is not None:
                self._apply(self.state, entries)
                self.behind = max(last - self.position.end.index, 0)
            case _:
                raise errors.ProtocolError(
                    "the sender violated the protocol for copying the store: data arrived before the start message"
                )

    def _apply(self, state: mvcc.State, entries: tuple[log.Entry, ...]) -> None:
        for entry in entries:
            if entry.index != self.position.end.index + 1:
                raise errors.ProtocolError(
                    f"the copy of the store has a gap: log entry {entry.index} arrived directly after entry "
                    f"{self.position.end.index}"
                )
            if entry.kind == log.COMMAND:
                state, _result = mvcc.apply(state, commands.decode_committed(entry.index, entry.data))
            self.position = CopyPosition(self.position.members, entry.position)
        self.state = state


def initial_snapshot(cluster: names.ClusterId, sealed: mvcc.State) -> snapshot.LoadedSnapshot:
    """Return the initial snapshot for every member of the next Raft group. `sealed` is the old group's final state.

    All members need the same log position for the snapshot, so the position is derived from the store's revision.
    The end of the old log can differ between members, because some of them may have no-op entries after the closing
    `Seal` entry.
    """
    assert sealed.sealed, "only a sealed group has a successor"
    end = log.Position(max(sealed.revision, 1), _FIRST_TERM)
    return snapshot.LoadedSnapshot(snapshot.Header(snapshot.FORMAT, cluster, end, sealed.sealed), sealed, 0)
