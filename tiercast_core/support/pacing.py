"""Spreads data over time, so that its senders together stay within a bandwidth limit. The module is pure."""

import enum
import math

import msgspec

CATCH_UP_S = 0.05  # of unused bandwidth, which makes up for late timers
EARLY_S = 0.001  # a timer can fire this much before its time
PIECE_S = 0.5  # how long one piece may occupy a line, and so delay a small message
LONGEST_PAUSE_S = 10.0  # transfers continue slowly, and do not time out, while other traffic fills a line
URGENT_WEIGHT = 8


class Pacer:
    """The schedule of one line. Senders are served in the order of their reservations."""

    def __init__(self) -> None:
        self._free_at = -math.inf

    def reserve(self, size_bytes: int, bytes_per_s: float | None, now: float) -> float:
        """Reserve the line for some data, and return how many seconds the sender must wait before it sends them."""
        if bytes_per_s is None:
            return 0.0
        start = max(now - CATCH_UP_S, self._free_at)
        self._free_at = start + size_bytes / bytes_per_s
        return max(0.0, start - now)


class SharedUplinkSchedule(Pacer):
    """The schedule that all transfers from a coordinator to other sites share."""


class TrafficKind(enum.Enum):
    """The kinds of transfer that share a site's line."""

    URGENT = enum.auto()
    """The artifacts of an urgent change."""
    ARTIFACTS = enum.auto()
    """All other artifacts, including installations and restores."""
    SESSIONS = enum.auto()
    """The data of `tiercast exec`, `cp` and `port-forward`."""
    OUTBOX = enum.auto()


class PendingChunk(msgspec.Struct, frozen=True, eq=False):
    """A part of a transfer that waits for a budget."""

    traffic: TrafficKind
    size_bytes: int
    is_metered: bool = False
    """Whether the piece travels on a connection whose bytes are also passed to `BandwidthBudget.charge`."""


class BandwidthBudget:
    """The bandwidth of one site's line in one direction.

    The kinds of traffic take turns by the bytes that they have had, as in start-time fair queueing, and urgent traffic
    gets `URGENT_WEIGHT` times the share of another kind. The pieces of one kind keep their order. A kind that has been
    idle is served next, which keeps a shell responsive.
    """

    def __init__(self) -> None:
        self._free_at = self._granted_at = -math.inf
        self._waiting: dict[PendingChunk, float] = {}
        """The time at which each piece began to wait, in that order."""
        self._served_bytes = dict.fromkeys(TrafficKind, 0.0)
        """The weighted bytes of each kind. No kind falls behind the one that was served last."""
        self._prepaid_bytes = 0

    def join(self, piece: PendingChunk, now: float) -> None:
        self._waiting[piece] = now

    def leave(self, piece: PendingChunk) -> None:
        self._waiting.pop(piece, None)

    def request(self, piece: PendingChunk, bytes_per_s: float, now: float) -> float:
        """Grant a waiting piece and return 0, or return the seconds after which to ask again. The result is infinite if
        another piece must leave first.
        """
        if piece is not min(self._waiting, key=lambda one: self._served_bytes[one.traffic]):
            return math.inf
        oldest = next(iter(self._waiting.values()))
        self._free_at = min(self._free_at, max(self._granted_at, oldest) + LONGEST_PAUSE_S)
        if now < self._free_at - EARLY_S:
            return self._free_at - now
        self.leave(piece)
        self._free_at = max(self._free_at, now - CATCH_UP_S) + piece.size_bytes / bytes_per_s
        self._granted_at, start = now, self._served_bytes[piece.traffic]
        self._served_bytes = {traffic: max(served, start) for traffic, served in self._served_bytes.items()}
        weight = URGENT_WEIGHT if piece.traffic is TrafficKind.URGENT else 1
        self._served_bytes[piece.traffic] += piece.size_bytes / weight
        self._prepaid_bytes += piece.size_bytes if piece.is_metered else 0
        return 0.0

    def charge(self, size_bytes: int, bytes_per_s: float, since: float) -> None:
        """Count the bytes that have crossed the line without waiting since a given time."""
        prepaid_bytes = min(size_bytes, self._prepaid_bytes)
        self._prepaid_bytes -= prepaid_bytes
        if size_bytes > prepaid_bytes:
            self._free_at = max(self._free_at, since) + (size_bytes - prepaid_bytes) / bytes_per_s
