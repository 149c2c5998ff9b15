"""Counts the users' keys that are attached to each lease. This module does no I/O."""

from collections import Counter
from collections.abc import Callable, Iterable

from coordinator.store import port


class Attachments:
    """The lease of each key that has one."""

    def __init__(self) -> None:
        self.on_emptied: Callable[[int], None] = lambda _lease: None
        """Called with each lease that has lost its last key."""
        self._leases: dict[bytes, int] = {}
        self._counts: Counter[int] = Counter()

    def has_keys(self, lease: int) -> bool:
        return lease in self._counts

    def update(self, item: port.KeyValue) -> None:
        """Record a change of a key. The item of a deletion has no lease."""
        previous = self._leases.pop(item.key, 0)
        if item.lease:
            self._leases[item.key] = item.lease
            self._counts[item.lease] += 1
        if previous:
            self._counts[previous] -= 1
            if not self._counts[previous]:
                del self._counts[previous]
                self.on_emptied(previous)

    def reset(self, items: Iterable[port.KeyValue]) -> None:
        """Replace everything that is known with the current keys."""
        previous = self._counts
        self._leases = {item.key: item.lease for item in items if item.lease}
        self._counts = Counter(self._leases.values())
        for lease in previous.keys() - self._counts.keys():
            self.on_emptied(lease)
