"""Decides which of the users' leases count against an account's limit, and which leases the coordinator must end. This
module does no I/O.

Both stores give every lease its whole TTL again after a restart or an election, so the coordinator keeps the time of
long leases itself. It uses the *lease clock*, which runs only while a coordinator is active and continues from its last
checkpoint. A lease's record contains the time of its last renewal on that clock.

Invariants:

- The lease clock never runs faster than real time, so a lease never expires early.
- A key lease, which a put with a TTL has created, ends early only if it has no key and no write may attach one.
"""

import heapq
import itertools
import math
from collections.abc import Callable
from typing import Final

from coordinator.keyspace import ceilings, quota
from coordinator.state import records
from tiercast import errors
from tiercast.common import limits

LATE_S: Final = 2.0  # lets the store expire a lease first, and covers the time that a renewal takes to commit


class _Lease:
    __slots__ = ("account", "created", "deadline", "is_key_lease", "record", "ttl_s")

    def __init__(self, record: records.UserLease, created: int) -> None:
        self.record, self.ttl_s = record, record.ttl_s
        self.is_key_lease = bool(record.key_writer)
        self.created = created
        """The revision that created the lease's record."""
        self.deadline = -math.inf
        self.account = ""
        """The account against whose limit the lease counts, if any."""


def is_long(ttl_s: float) -> bool:
    """Return whether a lease with this TTL keeps its remaining time. Any other lease starts again with a new leader."""
    return ttl_s > limits.KV_LEASE_GRACE_S


def gone_error(lease: int) -> errors.NotFoundError:
    return errors.NotFoundError(f"lease {lease} does not exist or has expired")


class LeaseTable:
    """The users' leases during one leadership term. `now` is always the monotonic time."""

    def __init__(self, ceiling: ceilings.Ceiling, usage: quota.Usage, epoch: int, now: float) -> None:
        self.epoch = epoch
        self.on_work: Callable[[], None] = lambda: None
        """Called when `take_ended` may have a new result."""
        self.saved_at = -math.inf
        """When this leader last saved a checkpoint."""
        self.unsaved: set[int] = set()
        """The leases whose last renewal a full disk has kept out of their records."""
        self._ceiling, self._usage = ceiling, usage
        self._leases: dict[int, _Lease] = {}
        self._clock_zero = now
        self._long_leases = 0
        self._due_soon: list[tuple[float, int]] = []
        self._next_search = -math.inf
        self._emptied: dict[int, None] = {}
        """The key leases that may have no key, oldest first."""
        self._ending: set[int] = set()
        self._to_revoke: dict[int, None] = {}
        usage.attachments.on_emptied = self._check_later

    def ids(self) -> set[int]:
        return set(self._leases)

    def record(self, number: int) -> records.UserLease | None:
        """Return the first known record of a lease. Only the time of its renewal can be outdated."""
        return lease.record if (lease := self._leases.get(number)) is not None else None

    # --- the lease clock ----------------------------------------------------------------------------------------------

    def resume(self, checkpoint: records.LeaseTime, now: float) -> None:
        """Continue the lease clock from an earlier leader's checkpoint."""
        self._clock_zero = now - self._seconds(checkpoint)

    def time(self, now: float) -> records.LeaseTime:
        return records.LeaseTime(self.epoch, now - self._clock_zero)

    def _seconds(self, time: records.LeaseTime) -> float:
        """A release before 0.8.0 may have renewed any lease before this epoch, which began at 0."""
        return time.seconds if time.epoch == self.epoch else 0.0

    @property
    def has_long_leases(self) -> bool:
        return self._long_leases > 0

    # --- the leases ---------------------------------------------------------------------------------------------------

    def add(self, number: int, record: records.UserLease, created: int, now: float) -> None:
        """Take note of a lease's record, which may be known already."""
        if (lease := self._leases.get(number)) is None:
            lease = self._leases[number] = _Lease(record, created)
            self._long_leases += is_long(lease.ttl_s)
            if not self._usage.attachments.has_keys(number):
                self._check_later(number)
        left_s = self._clock_zero + self._seconds(record.renewed) + lease.ttl_s - now
        lease.deadline = max(lease.deadline, now + min(lease.ttl_s, max(left_s, limits.KV_LEASE_GRACE_S)))
        if record.renewed.epoch:  # earlier releases left a lease behind with every put that had a TTL
            self._count(lease, record)

    def renew(self, number: int, record: records.UserLease, now: float) -> None:
        """Give a lease its whole TTL again. Raises `NotFoundError` if the lease is ending."""
        self.check_usable(number)
        if (lease := self._leases.get(number)) is not None:
            lease.deadline = now + lease.ttl_s
            self._count(lease, record)

    def remove(self, number: int) -> None:
        """Forget a lease that no longer exists."""
        self._ending.discard(number)
        self.unsaved.discard(number)
        self._emptied.pop(number, None)
        self._to_revoke.pop(number, None)
        if (lease := self._leases.pop(number, None)) is not None:
            self._long_leases -= is_long(lease.ttl_s)
            if lease.account:
                self._ceiling.release(lease.account)

    def _count(self, lease: _Lease, record: records.UserLease) -> None:
        if not lease.account and not lease.is_key_lease:
            lease.account = record.holder
            self._ceiling.by_account[lease.account] += 1

    def left_s(self, number: int, record: records.UserLease, now: float) -> float:
        lease = self._leases.get(number)
        deadline = self._clock_zero + self._seconds(record.renewed) + record.ttl_s if lease is None else lease.deadline
        return max(0.0, min(record.ttl_s, deadline - now))

    def check_usable(self, number: int) -> None:
        """Raise `NotFoundError` if the coordinator has decided to end the lease."""
        if number in self._ending:
            raise gone_error(number)

    # --- ending leases ------------------------------------------------------------------------------------------------

    @property
    def backlog(self) -> int:
        """The number of leases that are waiting to be ended."""
        return len(self._emptied) + len(self._to_revoke)

    def expire(self, now: float) -> float:
        """Mark the long leases whose time is up, and return the seconds until the next call is due."""
        if now >= self._next_search:  # a lease that is added or renewed before the next search lasts beyond it
            self._next_search = now + limits.KV_LEASE_CHECKPOINT_S
            self._due_soon = sorted(
                (lease.deadline + LATE_S, number)
                for number, lease in self._leases.items()
                if lease.deadline < self._next_search and is_long(lease.ttl_s)
            )
        while self._due_soon and self._due_soon[0][0] <= now:
            number = heapq.heappop(self._due_soon)[1]
            if (lease := self._leases.get(number)) is not None and lease.deadline <= now:
                self.end(number)
        return min(self._next_search, self._due_soon[0][0] if self._due_soon else math.inf) - now

    def end(self, number: int) -> None:
        """Reject every further use of a lease, and queue its revocation."""
        if number in self._leases:
            self._ending.add(number)
            self._to_revoke[number] = None
            self.on_work()

    def take_ended(self, limit: int) -> list[int]:
        """Return leases to revoke. The caller must pass each of them to `remove`, or after a failure to `end`."""
        reserved = self._usage.reserved_leases()
        for number in list(itertools.islice(self._emptied, limit)):
            del self._emptied[number]
            if self._usage.attachments.has_keys(number):
                continue
            if number in reserved or self._usage.revision < self._leases[number].created:
                self._emptied[number] = None  # the count of its keys may lack a write
            elif number not in self._ending:
                self.end(number)
        taken = list(itertools.islice(self._to_revoke, limit))
        for number in taken:
            del self._to_revoke[number]
        return taken

    def _check_later(self, number: int) -> None:
        if (lease := self._leases.get(number)) is not None and lease.is_key_lease:
            self._emptied[number] = None
            self.on_work()
