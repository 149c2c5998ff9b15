"""One kind of token bucket for frames, unauthenticated clients, keys and passwords."""

from hypothesis import given
from hypothesis import strategies as st

from tiercast_core.support import rate_limit

PACE = rate_limit.RateLimit(20, 0.1)


@given(st.lists(st.floats(0.0, 1.0), max_size=300))
def test_no_more_than_the_burst_and_what_time_gives_is_let_through(pauses):
    buckets, now, through = rate_limit.Buckets(), 0.0, 0
    for pause in pauses:
        now += pause
        through += buckets.try_acquire("a", PACE, now)
    assert through <= PACE.burst + now / PACE.every_s + 1e-6


def test_debt_is_bounded_and_paid_by_waiting():
    buckets = rate_limit.Buckets()
    assert buckets.try_acquire("a", PACE, 0.0)
    buckets.spend("a", PACE, 1e9, 0.0)
    assert not buckets.try_acquire("a", PACE, 1.9)
    assert buckets.try_acquire("a", PACE, 2.2)
    assert buckets.try_acquire("b", PACE, 0.0)


def test_the_key_used_longest_ago_makes_room_and_a_refused_one_is_still_in_use():
    buckets, once = rate_limit.Buckets(kept=3), rate_limit.RateLimit(1, 1e9)
    for key in ("busy", "b", "c", "busy", "d"):
        buckets.try_acquire(key, once, 0.0)
    assert list(buckets) == ["c", "busy", "d"]
    assert not buckets.try_acquire("busy", once, 0.0)


def test_peeking_at_a_bucket_stores_nothing():
    buckets = rate_limit.Buckets()
    assert buckets.peek("a", PACE, 0.0).wait_s == 0.0
    assert len(buckets) == 0
