"""Compacts a Raft member's journal, and transfers snapshots to and from other members. The module makes no Raft
decisions.

Invariants:

- Only one snapshot operation runs at a time, from the first byte written to the last file removed.
- Snapshot operations run outside the event loop.
- The files that a snapshot replaces are removed only after the snapshot is durable.
"""

import asyncio
from collections.abc import Callable

from coordinator.store import mvcc
from coordinator.store.backends.raft import log, messages
from coordinator.store.backends.raft.disk import recovery, snapshot, transfer
from tiercast_core.support import disk_thread, syscalls


class Compactor:
    """Manages the snapshots and the journal in one member's directory."""

    def __init__(
        self,
        opened: recovery.OpenedMember,
        disk: disk_thread.Worker,
        current_state: Callable[[], mvcc.State | None] = lambda: None,
    ) -> None:
        self._opened = opened
        self._disk = disk
        self._incoming = transfer.SnapshotReceiver(opened.directory, current_state)
        self._outgoing = transfer.SnapshotSender(opened.directory)
        self._lock = asyncio.Lock()
        self.recipients: set[str] = set()
        """The members for which a snapshot may be open."""

    @property
    def is_busy(self) -> bool:
        return self._lock.locked()

    async def take_snapshot(self, header: snapshot.Header, state: mvcc.State) -> None:
        """Write a snapshot and remove the journal files that it covers. Raises `OSError` on failure."""

        def write() -> None:
            syscalls.release_free_memory()  # freed log entries leave gaps of a quarter of the size of large values
            snapshot.write(self._opened.directory, header, snapshot.encode(header, state))

        async with self._lock:
            await asyncio.to_thread(write)
            await self._disk.run(lambda: self._remove_covered_files(header.end.index))

    async def save_for_downgrade(self, level: int, header: snapshot.Header, state: mvcc.State) -> None:
        """Save a snapshot of the state from before the upgrade to feature level `level`. Older versions of Tiercast
        can read this snapshot, so it allows a downgrade. Raises `OSError` on failure.
        """
        async with self._lock:
            await asyncio.to_thread(snapshot.save_for_downgrade, self._opened.directory, level, header, state)

    async def run_exclusive[T](self, act: Callable[[], T]) -> T:
        """Run `act` in a thread, and prevent snapshot operations from changing the member's files until `act`
        returns.
        """
        async with self._lock:
            return await asyncio.to_thread(act)

    async def read_chunk(self, request: messages.SendChunk) -> messages.InstallSnapshot | None:
        """Return the snapshot chunk to send, or None if there is no snapshot."""
        return await self._disk.run(lambda: self._outgoing.read_chunk(request))

    def start_reading(self, request: messages.SendChunk) -> asyncio.Future[list[messages.InstallSnapshot]]:
        """Start reading the snapshot chunks to send, and return a future for them."""
        self.recipients.add(request.to)
        return self._disk.submit(lambda: self._outgoing.read_chunks(request))

    def describe_transfer(self, to: str, received_bytes: int) -> str:
        return transfer.describe_progress(received_bytes, self._outgoing.size_bytes(to))

    def end_transfer(self, to: str) -> None:
        """Start closing the snapshot that was sent to a member."""
        self.recipients.remove(to)
        self._disk.submit(lambda: self._outgoing.end(to))

    async def save_chunk(
        self, term: int, chunk: messages.InstallSnapshot
    ) -> messages.InstallResponse | snapshot.LoadedSnapshot | None:
        """Save a received chunk of a snapshot. Return the transfer's progress or, after the last chunk, the loaded
        snapshot. Return None if the disk is full.
        """
        return await self._disk.run(lambda: self._incoming.save_chunk(term, chunk))

    async def install(self, end: log.Position, last: log.Position) -> None:
        """Install the snapshot from the leader, and remove the files that the snapshot replaces.

        The snapshot covers the log up to the position `end`. If the log keeps any newer entries, `last` is the
        position of the newest entry. Otherwise `last` equals `end`.
        """

        def act() -> None:
            transfer.install(self._opened.directory, self._opened.writer, end, last)

        async with self._lock:
            await self._disk.run(act)
            await self._disk.run(lambda: self._remove_covered_files(end.index))

    async def close(self) -> None:
        async with self._lock:
            pass
        await self._disk.run(self._outgoing.close)  # after the reads that have started
        self._incoming.close()

    def _remove_covered_files(self, index: int) -> None:
        self._opened.writer.start_new_file()
        self._opened.writer.drop_before(index)
        snapshot.drop_before(self._opened.directory, index)
