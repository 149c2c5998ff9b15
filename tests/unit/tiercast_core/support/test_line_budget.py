"""The transfers of a site share one budget, and traffic that does not wait is taken from their share."""

import collections
import math

import pytest

from tiercast_core.support import pacing
from tiercast_core.support.pacing import TrafficKind

BYTES_PER_S = 32_000


def compete(piece_bytes, other_bytes_per_s=0, seconds=200):
    """Return the rate of each kind of traffic, which always has a piece of the given size waiting."""
    budget, now, sent = pacing.BandwidthBudget(), 0.0, collections.Counter()
    pieces = [pacing.PendingChunk(traffic, size_bytes) for traffic, size_bytes in piece_bytes.items()]
    for piece in pieces:
        budget.join(piece, now)
    while now < seconds:
        for piece in pieces:
            if not budget.request(piece, BYTES_PER_S, now):
                sent[piece.traffic] += piece.size_bytes / seconds
                budget.join(piece, now)
        budget.charge(other_bytes_per_s // 50, BYTES_PER_S, now)
        now += 0.02
    return sent


def test_kinds_of_traffic_get_equal_shares_whatever_the_size_of_their_pieces():
    rates = compete({TrafficKind.ARTIFACTS: 4000, TrafficKind.SESSIONS: 16_000, TrafficKind.OUTBOX: 1000})
    assert list(rates.values()) == pytest.approx([BYTES_PER_S / 3] * 3, rel=0.02)


def test_an_urgent_change_gets_most_of_the_line():
    rates = compete({TrafficKind.ARTIFACTS: 4000, TrafficKind.URGENT: 4000})
    assert rates[TrafficKind.URGENT] == pytest.approx(BYTES_PER_S * 8 / 9, rel=0.02)


def test_transfers_get_what_other_traffic_leaves():
    rates = compete({TrafficKind.ARTIFACTS: 4000}, other_bytes_per_s=24_000)
    assert rates[TrafficKind.ARTIFACTS] == pytest.approx(8000, rel=0.02)


def test_transfers_continue_slowly_while_other_traffic_exceeds_the_limit():
    rates = compete({TrafficKind.ARTIFACTS: 4000}, other_bytes_per_s=10 * BYTES_PER_S)
    assert rates[TrafficKind.ARTIFACTS] == pytest.approx(4000 / pacing.LONGEST_PAUSE_S, rel=0.1)


def test_a_kind_that_was_idle_overtakes_the_pieces_that_wait():
    budget, shell = pacing.BandwidthBudget(), pacing.PendingChunk(TrafficKind.SESSIONS, 2000)
    first, second = (pacing.PendingChunk(TrafficKind.ARTIFACTS, 4000) for _ in range(2))
    for piece in (first, second):
        budget.join(piece, 0.0)
    assert budget.request(first, BYTES_PER_S, 0.0) == 0
    budget.join(shell, 0.0)
    assert budget.request(second, BYTES_PER_S, 1.0) == math.inf
    assert budget.request(shell, BYTES_PER_S, 1.0) == 0


def test_a_piece_on_a_metered_connection_counts_once():
    budget = pacing.BandwidthBudget()
    first, second = (pacing.PendingChunk(TrafficKind.SESSIONS, BYTES_PER_S, is_metered=True) for _ in range(2))
    budget.join(first, 0.0)
    assert budget.request(first, BYTES_PER_S, 0.0) == 0
    budget.charge(BYTES_PER_S, BYTES_PER_S, 0.0)
    budget.join(second, 1.0)
    assert budget.request(second, BYTES_PER_S, 1.0) == 0
