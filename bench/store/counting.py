"""Counts the fsync calls of this process, so that the benchmark can show that its writes are durable."""

from coordinator.store.backends.raft.disk import files


class Counted(files.DiskAppender):
    count = 0

    def sync(self) -> None:
        Counted.count += 1
        super().sync()


def begin() -> None:
    """Start counting the fsyncs of all store files that are opened from now on."""
    files.DiskAppender = Counted  # type: ignore[misc]


def syncs() -> int:
    """Return the number of fsyncs of journals and snapshots so far."""
    return Counted.count
