"""Keeps a write counter (called the *mark*) in etcd, so that servers can detect that etcd was restored from an
older copy.

etcd's own revision cannot reveal a restore. A restored cluster soon passes its earlier revision, or does so
immediately with `--bump-revision`, and other applications raise the revision too. The coordinator therefore
increments the write counter after its writes, and every server keeps the newest signed counter value that it has
seen.

Invariants:

- The counter is updated only by compare-and-swap.
- The counter records which process wrote each value. If etcd continues from an older copy, the same values
  therefore have different writers.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from coordinator.store import port
from coordinator.store.backends.etcd import gateway, keys, messages, transactions
from coordinator.store.backends.raft import log
from tiercast import errors
from tiercast_core import effects

WRITER_BYTES: Final = 6
WRITERS: Final = 64  # number of most recent writers that are remembered
LOST: Final = "servers have seen a newer store, so etcd was restored and has lost acknowledged writes"


class WriteCounter(msgspec.Struct, frozen=True):
    """The counter of the store's writes to etcd, and the processes that incremented the counter. The value is
    stored as JSON, so that etcdctl can display it.
    """

    number: int = 0
    writers: tuple[log.Position, ...] = ()
    """The first counter value that each writing process wrote, together with the process's random id. The id is
    stored in the `term` field because, like a Raft term, it distinguishes equal values in histories that have
    diverged.
    """

    def incremented_by(self, writer: int) -> WriteCounter:
        """Return the write counter after `writer` has incremented it."""
        writers = self.writers
        if not writers or writers[-1].term != writer:
            writers = (*writers, log.Position(self.number + 1, writer))[-WRITERS:]
        return WriteCounter(self.number + 1, writers)

    def is_missing(self, seen: port.CommitPoint) -> bool:
        """Return whether the write at the position `seen` is missing from etcd. A missing write means that etcd was
        restored from an older copy.

        A position consists of a value of the write counter and the process that wrote the value. Both are normally
        compared. If the writer of that value is no longer on record, only the value is compared.
        """
        writer = log.term_at_index(self.writers, seen.index)
        return seen.index > self.number or writer not in {None, seen.term}


def decode_counter(response: messages.Range) -> WriteCounter:
    """Decode the write counter from etcd's response. Raises `DamagedError` if the key has another content."""
    try:
        return msgspec.json.decode(response.kvs[0].value, type=WriteCounter) if response.kvs else WriteCounter()
    except msgspec.MsgspecError as problem:
        name = response.kvs[0].key.decode(errors="replace")
        raise errors.DamagedError(f"the etcd key {name} was not written by Tiercast") from problem


class WriteCounterTracker:
    """Reads and increments the write counter in etcd on behalf of one process. The counter reveals whether etcd was
    restored from an older copy.
    """

    def __init__(self, through: gateway.Gateway, random: effects.Random) -> None:
        self._gateway = through
        self._writer = int(random.token(WRITER_BYTES), 16)
        self._root = ""
        self._mark = WriteCounter()
        self._revision = 0
        self.point: port.CommitPoint | None = None
        """The newest counter value that this process has written."""
        self.due = True
        """Whether anything has been written since the counter was last incremented."""

    async def has_lost_writes(self, location: transactions.DataLocation, seen: Iterable[port.CommitPoint]) -> bool:
        """Return whether etcd has lost a write. The check covers this process's own writes and the positions in
        `seen`, which servers have recorded.

        If nothing is lost, the method also brings the write counter up to date: it increments the counter if the
        store has been written to since the last increment. Errors from etcd are propagated.
        """
        if location.root != self._root:
            self._root, self.point, self.due = location.root, None, True
            await self._read(location)
        known = [one for one in seen if one.group == location.root]
        if any(map(self._mark.is_missing, known)):
            await self._read(location)
        while not any(map(self._mark.is_missing, (*known, *self._own_points))):
            if not self.due or await self._write(location):
                return False
            await self._read(location)
        return True

    @property
    def _own_points(self) -> tuple[port.CommitPoint, ...]:
        return () if self.point is None else (self.point,)

    async def _read(self, location: transactions.DataLocation) -> None:
        response = await self._gateway.call(messages.RANGE, {"key": location.keys.counter_key}, messages.Range)
        self._mark, self._revision = decode_counter(response), response.kvs[0].mod_revision if response.kvs else 0

    async def _write(self, location: transactions.DataLocation) -> bool:
        """Increment the write counter. Return False if another process has changed the counter since this process
        read it.
        """
        self.due = False  # any later write needs another increment
        new_mark = self._mark.incremented_by(self._writer)
        key, guard = location.keys.counter_key, keys.guard_key(location.prefix)
        request = {
            "compare": [
                transactions.unchanged(guard, location.guard_revision),
                transactions.unchanged(key, self._revision),
            ],
            "success": [transactions.put_request(key, msgspec.json.encode(new_mark))],
            "failure": [transactions.range_request(guard)],
        }
        try:
            answer = await self._gateway.call(messages.TXN, request, messages.Txn, gateway.RetryMode.REPEATABLE)
        except errors.TiercastError:
            self.due = True
            raise
        if not answer.succeeded:
            self.due = True
            guard_range = answer.responses[0].response_range
            transactions.check_guard(guard_range.kvs if guard_range else (), location)
            return False
        self._mark, self._revision = new_mark, answer.header.revision
        self.point = port.CommitPoint(location.root, new_mark.number, self._writer)
        return True
