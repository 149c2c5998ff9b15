"""Detects a coordinator store that was restored to an older state, by keeping the store positions that servers have
seen in coordinator heartbeats.

A store whose disks were restored from old copies has no trace of the data that it lost, but the servers do. Each
server keeps the newest signed coordinator heartbeat from each of the store's last few terms, and reports those
heartbeats to every parent. A site relay forwards a reported heartbeat only if it shows a later store position than
the relay knows for that term.

Invariants:

- A heartbeat is trusted because the coordinator signed it, regardless of which server reports it.
- At most `KEPT` heartbeats are kept.
"""

from collections.abc import Iterable

import msgspec

from tiercast import errors
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

KEPT = 4  # terms; an old copy is usually restored within one or two


class TermHeartbeats:
    """Keeps the newest signed coordinator heartbeat from each of the store's last few Raft terms.

    Each heartbeat proves that the store once reached a certain commit position. If the store is later restored to
    an older state, the heartbeats reveal the loss.
    """

    def __init__(self) -> None:
        self._kept: dict[tuple[str, int], tuple[objects.StorePoint, bytes]] = {}

    @property
    def signed_heartbeats(self) -> tuple[bytes, ...]:
        return tuple(raw for _point, raw in self._kept.values())

    @property
    def points(self) -> tuple[objects.StorePoint, ...]:
        return tuple(point for point, _raw in self._kept.values())

    def record(self, fresh: objects.CoordinatorHeartbeat, raw: bytes) -> bool:
        """Keep a verified coordinator heartbeat if it has the latest store position seen so far in its Raft term.
        Return whether the heartbeat was kept.
        """
        point = fresh.store
        if point is None or not self._is_newer(point):
            return False
        self._kept.pop((point.group, point.term), None)
        self._kept[point.group, point.term] = point, raw
        while len(self._kept) > KEPT:
            del self._kept[next(iter(self._kept))]
        return True

    def verify_and_record(self, raw: bytes, keyring: signing.Keyring) -> bool:
        """Verify and keep a coordinator heartbeat that a child has reported. Return False if the heartbeat is
        invalid or does not show a later store position than is already known.
        """
        try:
            claimed = objects.decode_heartbeat(signing.decode_envelope(raw).payload)
            if claimed.store is None or not self._is_newer(claimed.store):
                return False
            return self.record(objects.decode_heartbeat(keyring.verify(raw, objects.Kind.FRESH)), raw)
        except errors.SignatureError, msgspec.DecodeError:
            return False

    def _is_newer(self, point: objects.StorePoint) -> bool:
        known = self._kept.get((point.group, point.term))
        return known is None or known[0].index < point.index

    def load(self, raws: Iterable[bytes], keyring: signing.Keyring) -> None:
        """Verify and load the coordinator heartbeats that were saved on disk."""
        for raw in raws:
            self.verify_and_record(raw, keyring)
