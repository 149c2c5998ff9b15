"""Decides which transfers a coordinator serves at a time. The module is pure.

If all sites download at the same time, each of them finishes last, and each transfer shrinks to small chunks that
cost CPU time. The coordinator therefore serves only the most urgent transfers, and the others wait or pause.

Nobody knows the speed of the uplink or of the sites' lines, so the number of slots is found by a search: it doubles
for as long as the total rate grows. The rates of single transfers are not used, because they do not show whether the
site's line or the uplink is the bottleneck. If slow or dead lines occupy the slots, the total rate falls, and a new
search adds slots.

Invariant: no slot is free while a transfer waits, and no transfer waits while a less urgent one is served.
"""

import heapq
from collections.abc import Hashable
from typing import NamedTuple

from tiercast_core.artifacts import transfer as artifact_transfer

ROUND_S = 2.0  # several round trips of a transfer, including its queueing delay
MIN_SLOTS = 2  # one transfer fills the uplink while the next one starts
GAIN = 1.2  # a smaller change of the total rate is noise
PATIENCE_ROUNDS = 2  # a single round can mislead, for example if all added sites have slow lines
REVIEW_S = 60.0  # how often a search starts from fewer slots, which is the only way to give slots up
FULL = 0.85  # the share of a configured limit from which more slots are pointless


class Rank(NamedTuple):
    """The urgency of a transfer. Lower ranks are served first, and equal ranks in the order of their arrival."""

    stage: int = 0
    """How many stages of the rollout come before the site's stage."""
    needed_at: float = 0.0
    """The Unix time from which the site may start the release, or 0 if it may do so now."""


class ConcurrencyTuner:
    """Searches for the number of transfers that fills the uplink."""

    def __init__(self, now: float) -> None:
        self.count = MIN_SLOTS
        self._is_searching = True
        self._best_bytes_per_s = 0.0
        self._enough = MIN_SLOTS
        """The result of the search so far: twice the number of slots with which the best rate was reached."""
        self._odd_rates: list[float] = []
        """The rates of the latest consecutive rounds that brought a search no gain, or that differ from its result."""
        self._review_at = now + REVIEW_S

    def measure(self, bytes_per_s: float, limit: float | None, *, has_waiting: bool, now: float) -> None:
        """Adjust the number of slots to the total rate of one round. `limit` is the configured limit of that rate."""
        if limit is not None and bytes_per_s >= FULL * limit and not self._is_search_due(now):
            self._best_bytes_per_s = bytes_per_s
            self._settle(self.count)
        elif self._is_searching:
            self._search(bytes_per_s, has_waiting=has_waiting)
        elif not has_waiting:
            self._odd_rates = []
        elif self._is_search_due(now):
            self._review_at = now + REVIEW_S
            self._begin(max(MIN_SLOTS, self.count // 4), 0.0)
        elif self._best_bytes_per_s / GAIN < bytes_per_s < self._best_bytes_per_s * GAIN:
            self._odd_rates = []
        else:
            self._odd_rates.append(bytes_per_s)
            if len(self._odd_rates) == PATIENCE_ROUNDS:
                self._begin(2 * self.count, max(self._odd_rates))
        if limit is not None:
            self.count = min(self.count, _max_transfers(limit))

    def _is_search_due(self, now: float) -> bool:
        return not self._is_searching and now >= self._review_at

    def _begin(self, count: int, bytes_per_s: float) -> None:
        self._is_searching, self._best_bytes_per_s, self._odd_rates = True, bytes_per_s, []
        self._enough, self.count = self.count, count

    def _search(self, bytes_per_s: float, *, has_waiting: bool) -> None:
        # Many transfers that start together send more than arrives, so a late gain has to be a clear one.
        if bytes_per_s > self._best_bytes_per_s * GAIN ** (1 + len(self._odd_rates)):
            self._best_bytes_per_s, self._odd_rates = bytes_per_s, []
            self._enough = 2 * self.count if has_waiting else self.count
        elif bytes_per_s or not has_waiting:  # dead lines say nothing about the uplink
            self._odd_rates.append(bytes_per_s)
        is_crowded = bool(self._odd_rates) and 2 * self.count > _max_transfers(self._best_bytes_per_s)
        if len(self._odd_rates) == PATIENCE_ROUNDS or is_crowded:
            self._settle(self._enough)
        elif has_waiting:
            self.count *= 2

    def _settle(self, count: int) -> None:
        self.count, self._is_searching, self._odd_rates = count, False, []


def _max_transfers(bytes_per_s: float) -> int:
    """Return for how many transfers a line can carry the smallest window in one round. More would delay heartbeats."""
    return max(MIN_SLOTS, int(bytes_per_s * ROUND_S / artifact_transfer.WINDOW_MIN_BYTES))


class Queue[Transfer: Hashable]:
    """The transfers that share one uplink. After each call, `served` holds those that may send."""

    def __init__(self, now: float) -> None:
        self.served: tuple[Transfer, ...] = ()
        self._ranks: dict[Transfer, Rank] = {}
        """The rank of each transfer, in the order of arrival."""
        self._slots = ConcurrencyTuner(now)
        self._round_began = now
        self._sent_bytes = 0
        self._unproven_bytes: dict[Transfer, int] = {}

    @property
    def deadline(self) -> float:
        """When `end_round` must be called."""
        return self._round_began + ROUND_S

    def join(self, transfer: Transfer, rank: Rank) -> None:
        """Add a transfer, or change its rank."""
        if self._ranks.get(transfer) != rank:
            self._ranks[transfer] = rank
            self._choose()

    def leave(self, transfer: Transfer) -> None:
        if self._ranks.pop(transfer, None) is not None:
            self._choose()

    def record_sent(self, transfer: Transfer, sent_bytes: int) -> None:
        """Record sent data. A client requests its first window before anything has arrived, so that data says nothing
        about the uplink. On a thin uplink, it would make every added slot look like a gain.
        """
        unproven_bytes = self._unproven_bytes.get(transfer, 0)
        self._sent_bytes += max(0, sent_bytes - unproven_bytes)
        if unproven_bytes:
            self._unproven_bytes[transfer] = max(0, unproven_bytes - sent_bytes)

    def end_round(self, limit: float | None, now: float) -> None:
        """Adjust the number of slots. `limit` is the configured limit of the uplink in bytes per second."""
        bytes_per_s = self._sent_bytes / (now - self._round_began)
        self._round_began, self._sent_bytes = now, 0
        self._slots.measure(bytes_per_s, limit, has_waiting=len(self._ranks) > len(self.served), now=now)
        self._choose()

    def _choose(self) -> None:
        self.served = tuple(heapq.nsmallest(self._slots.count, self._ranks, key=self._ranks.__getitem__))
        self._unproven_bytes = {
            one: self._unproven_bytes.get(one, artifact_transfer.WINDOW_MIN_BYTES) for one in self.served
        }
