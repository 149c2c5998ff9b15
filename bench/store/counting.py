"""Counts the fsyncs of this process, which shows that writes are durable."""

from coordinator.store.backends.raft.disk import files


class Counted(files.DiskAppender):
    count = 0

    def sync(self) -> None:
        Counted.count += 1
        super().sync()


def begin() -> None:
    """Start counting, for all files opened from here on."""
    files.DiskAppender = Counted  # type: ignore[misc]


def syncs() -> int:
    """Return the number of fsyncs of journals and snapshots so far."""
    return Counted.count
