"""Tracks how long the members of a Raft group need to sync their journals. This module does no I/O.

Each member times its own syncs. Followers report their times to the leader, which passes all times on with its
heartbeats. The times lengthen timeouts and decide who should lead, so a wrong time never endangers data.

Invariants:

- A disk counts as slow only after most of its syncs have been slow for `LASTING_S`.
- A disk counts as outpaced only if a majority of the members has much faster disks, so equal disks never do.
- A member whose times are unknown never counts as fast.
"""

import operator
from collections import deque
from typing import Final

from coordinator.store.backends.raft import messages

RECENT_SYNCS: Final = 5
SLOW_SYNCS: Final = 3  # among the recent ones
SLOW_S: Final = 0.1  # a rotating disk needs a tenth of this
LASTING_S: Final = 3.0
OUTPACED_RATIO: Final = 4.0
WARNING_S: Final = 10.0
# A busy machine may slow down equal disks for a while, so the warning is later unless the syncs take `SEVERE_S`.
MILD_WARNING_S: Final = 60.0
SEVERE_S: Final = 0.4
# Leases allow for syncs up to `LEASE_SYNC_S`. Above it, they get the time of two writes, which take up to four syncs.
LEASE_SYNC_S: Final = 0.2
LEASE_SYNCS: Final = 8
SYNC_GAP_S: Final = 2.0  # a member that can take part in an election starts its next sync within this time
MAX_SYNC_S: Final = 5.0  # no timeout allows for more
SYNC_BYTES: Final = 1024 * 1024  # a larger write counts as several syncs
_LONGEST_S: Final = operator.attrgetter("longest_s")
_SLOW_S: Final = operator.attrgetter("slow_s")


def adjust_duration_s(duration_s: float, size_bytes: int, wake_up_s: float) -> float:
    """Return the part of a sync's duration that shows the speed of the disk.

    `wake_up_s` is how long the disk thread waited for the processor before the sync. On a busy machine, the thread
    waits about as long again before it notices the end of the sync.
    """
    if duration_s < SLOW_S:
        return duration_s
    return max(duration_s - wake_up_s, 0.0) / max(size_bytes / SYNC_BYTES, 1.0)


def describe(sync_s: float) -> str:
    """Return the note about a member with a slow disk."""
    return f"its disk needs {sync_s:.1f} s for a sync"


class DiskSpeeds:
    """What one member knows about its own disk and the disks of the other members."""

    def __init__(self, member: str, majority: int) -> None:
        self._member, self._majority = member, majority
        self._recent_s: deque[float] = deque(maxlen=RECENT_SYNCS)
        self._next_slow_sync_by = 0.0
        self.own: messages.SyncTimes | None = None
        self.others: dict[str, messages.SyncTimes] = {}
        """The times of the other members that are responding to the leader."""
        self.slow_since: float | None = None
        """The time since which most syncs of this member have been slow."""

    def record_sync(self, duration_s: float, now: float) -> None:
        self._recent_s.append(duration_s)
        self._next_slow_sync_by = now + SYNC_GAP_S + 2 * duration_s if duration_s >= LEASE_SYNC_S else 0.0
        longest_s = max(self._recent_s)
        if longest_s < SLOW_S or len(slow := sorted(one for one in self._recent_s if one >= SLOW_S)) < SLOW_SYNCS:
            self.own, self.slow_since = messages.SyncTimes(longest_s), None
            return
        if self.slow_since is None:
            self.slow_since = now - sum(slow)
        is_lasting = self.slow_s(self._member) or (duration_s >= SLOW_S and now - self.slow_since >= LASTING_S)
        slow_s = slow[-SLOW_SYNCS] if is_lasting else 0.0
        delay_s = WARNING_S if slow_s >= SEVERE_S or self.is_outpaced(self._member) else MILD_WARNING_S
        has_warning = (self.own is not None and self.own.has_warning) or now - self.slow_since >= delay_s
        self.own = messages.SyncTimes(longest_s, slow_s, has_warning and bool(slow_s))

    def report(self, member: str, running_s: float) -> messages.SyncTimes | None:
        """Return a member's times for an operator. This member's times include a sync that has been running for
        `running_s`.
        """
        times = self.known.get(member)
        if member != self._member or running_s < WARNING_S:
            return times
        return messages.SyncTimes(running_s, running_s, has_warning=True)

    @property
    def has_recent_slow_sync(self) -> bool:
        return self.own is not None and self.own.longest_s >= SLOW_S

    @property
    def known(self) -> dict[str, messages.SyncTimes]:
        """Return the times of all members, as far as they are known."""
        return self.others if self.own is None else self.others | {self._member: self.own}

    def longest_s(self, member: str) -> float:
        """Return the longest recent sync of a member for use in a timeout, or 0 if it is unknown."""
        times = self.known.get(member)
        return 0.0 if times is None else min(MAX_SYNC_S, times.longest_s)

    def slow_s(self, member: str) -> float:
        """Return the usual sync time of a member whose disk is slow, and 0 for any other member."""
        times = self.known.get(member)
        return 0.0 if times is None else times.slow_s

    def faster_majority(self, member: str) -> list[str]:
        """Return the members whose longest syncs are much shorter than the usual sync of a slow member. If they are no
        majority, or if the member is not slow, the list is empty.
        """
        slow_s = self.slow_s(member)
        faster = [other for other, times in self.known.items() if OUTPACED_RATIO * times.longest_s < slow_s]
        return faster if len(faster) >= self._majority else []

    def is_outpaced(self, member: str) -> bool:
        """Return whether the group is much faster if `member` neither leads nor runs the active coordinator."""
        return bool(self.faster_majority(member))

    @property
    def followers_sync_s(self) -> float:
        """Return the sync time of the slowest follower that the leader needs for a majority. If too few followers have
        reported, they may be as slow as any known disk.
        """
        needed = self._majority - 1
        if 0 < needed <= len(self.others):
            return sorted(map(self.longest_s, self.others))[needed - 1]
        return max(map(self.longest_s, self.known), default=0.0)

    @property
    def lease_delay_s(self) -> float:
        """Return by how much leases are lengthened, because even the fastest majority may renew them late."""
        if len(self.others) + 1 < self._majority or self.own is None:
            return 0.0
        sync_s = sorted(map(_LONGEST_S, (self.own, *self.others.values())))[self._majority - 1]
        return LEASE_SYNCS * min(MAX_SYNC_S, sync_s) if sync_s >= LEASE_SYNC_S else 0.0

    def reliable_lease_delay_s(self, now: float, *, has_leader: bool) -> float:
        """Return the part of `lease_delay_s` on which the holder of a lease may rely.

        Without a leader, a member cannot learn that the other disks have recovered. It then relies on the delay only
        while it keeps syncing slowly itself, as it does in an election on slow disks.
        """
        return self.lease_delay_s if has_leader or now < self._next_slow_sync_by else 0.0

    def write_sync_s(self, leader: str | None) -> float:
        """Return the sync time of the slowest disk for which a write through this member waits, or 0 if no such disk is
        slow.
        """
        if not (any(map(_SLOW_S, self.others.values())) or self.slow_since is not None):
            return 0.0  # every read asks
        majority_s = sorted(map(self.slow_s, self.known))[: self._majority]
        return min(MAX_SYNC_S, max(self.slow_s(self._member), self.slow_s(leader or self._member), *majority_s))
