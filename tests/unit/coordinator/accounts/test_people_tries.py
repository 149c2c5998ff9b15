"""Whoever guesses is slowed down, and nobody else is."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coordinator.auth import login_limits

ATTACKER, OWNER = "192.0.2.66", "198.51.100.7"


def test_one_source_gets_a_few_tries_at_an_account_and_then_one_every_half_minute() -> None:
    held = login_limits.LoginLimiter()
    assert [held.take("alice", ATTACKER, 0.0) for _ in range(5)] == [0.0] * 5
    assert held.take("alice", ATTACKER, 0.0) == pytest.approx(30.0)
    assert held.take("alice", ATTACKER, 29.0) == pytest.approx(1.0)
    assert held.take("alice", ATTACKER, 30.1) == 0.0


def test_one_source_may_not_go_through_all_accounts_either() -> None:
    held = login_limits.LoginLimiter()
    through = [account for account in range(100) if held.take(f"a{account}", ATTACKER, 0.0) == 0.0]
    assert len(through) == login_limits.OF_SOURCE.burst
    assert held.take("bob", OWNER, 0.0) == 0.0


@settings(max_examples=30)
@given(st.lists(st.floats(0.0, 5.0), min_size=50, max_size=400))
def test_whoever_hammers_an_account_from_one_or_two_places_never_keeps_others_out(
    pauses: list[float],
) -> None:
    held, now = login_limits.LoginLimiter(), 0.0
    for pause in pauses:
        now += pause
        held.take("alice", ATTACKER, now)
        held.take("alice", "192.0.2.67", now)
        assert login_limits.LoginLimiter().take("alice", OWNER, now) == 0.0
    assert held.take("alice", OWNER, now) == 0.0


def test_where_the_account_was_entered_before_a_thousand_places_do_not_keep_its_owner_out() -> None:
    held = login_limits.LoginLimiter()
    assert held.take("alice", OWNER, 0.0) == 0.0
    held.record_success("alice", OWNER, 0.0)
    blocked = [n for n in range(1000) if held.take("alice", f"10.0.{n // 250}.{n % 250}", 1.0)]
    assert len(blocked) > 900
    assert held.take("alice", OWNER, 1.0) == 0.0


def test_a_right_password_costs_nothing() -> None:
    held = login_limits.LoginLimiter()
    for n in range(200):
        assert held.take("alice", OWNER, 0.0) == 0.0, n
        held.record_success("alice", OWNER, 0.0)


def test_what_is_remembered_is_bounded() -> None:
    held = login_limits.LoginLimiter(kept=64)
    for n in range(1000):
        held.take(f"a{n}", f"10.1.{n // 250}.{n % 250}", float(n))
        held.record_success(f"a{n}", f"10.1.{n // 250}.{n % 250}", float(n))
    assert len(held._tries) <= 64
    assert len(held._entered) <= 64


def test_a_network_of_one_person_is_one_place() -> None:
    assert (
        login_limits.source_key_of("2001:db8:1:2:3::4")
        == login_limits.source_key_of("2001:db8:1:2::9%eth0")
        == "2001:db8:1:2::/64"
    )
    assert login_limits.source_key_of("::ffff:192.0.2.66") == ATTACKER
    assert login_limits.source_key_of("nonsense" * 100) == ("nonsense" * 100)[:64]


@settings(max_examples=50)
@given(
    st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 5), st.booleans()), max_size=80),
    st.floats(0.0, 100.0),
)
def test_a_successor_counts_what_was_counted_and_what_time_has_given_back(
    made: list[tuple[str, int, bool]], later: float
) -> None:
    held, successor = login_limits.LoginLimiter(), login_limits.LoginLimiter()
    for account, where, right in made:
        if held.take(account, f"10.0.0.{where}", 0.0) == 0.0 and right:
            held.record_success(account, f"10.0.0.{where}", 0.0)
    successor.restore(held.snapshot(0.0), 5000.0, later)
    for account in "abcd":
        for where in range(6):
            source = f"10.0.0.{where}"
            wanted = held.take(account, source, later)
            assert successor.take(account, source, 5000.0) == pytest.approx(wanted, abs=1e-6)


def test_a_clock_that_was_set_back_gives_nothing_back_and_nonsense_is_passed_over() -> None:
    held, successor = login_limits.LoginLimiter(), login_limits.LoginLimiter()
    assert [held.take("alice", ATTACKER, 0.0) for _ in range(5)] == [0.0] * 5
    kept = held.snapshot(0.0)
    successor.restore(login_limits.SavedLimits((*kept.spent, ((), 3.0), (("else", "x"), 3.0)), kept.entered), 0.0, -1e9)
    assert successor.take("alice", ATTACKER, 0.0) == pytest.approx(30.0)


def test_only_what_a_successor_must_know_is_marked() -> None:
    held = login_limits.LoginLimiter()
    held.take("alice", OWNER, 0.0)
    held.record_success("alice", OWNER, 0.0)
    before = held.marks
    for _ in range(10):
        held.take("alice", OWNER, 0.0)
        held.record_success("alice", OWNER, 0.0)
    assert held.marks == before
    held.take("alice", ATTACKER, 0.0)
    assert held.marks > before


def test_what_is_kept_is_bounded_and_what_waits_longest_is_kept() -> None:
    held = login_limits.LoginLimiter()
    for _ in range(5):
        held.take("alice", ATTACKER, 0.0)
    for n in range(1300):
        held.take(f"a{n}", f"10.1.{n // 250}.{n % 250}", 0.0)
    kept = held.snapshot(0.0)
    assert len(kept.spent) == login_limits.KEPT_MOST
    assert ("here", "alice", ATTACKER) in dict(kept.spent)


def test_a_successor_forgets_last_the_entries_that_it_received_first() -> None:
    """Else whoever comes from many places has the account that he tried forgotten before all else."""
    held, successor = login_limits.LoginLimiter(), login_limits.LoginLimiter(kept=12)
    for _ in range(5):
        held.take("alice", ATTACKER, 0.0)
    for n in range(3):
        held.take(f"a{n}", f"10.1.0.{n}", 0.0)
    successor.restore(held.snapshot(0.0), 0.0, 0.0)
    for n in range(3):
        successor.take(f"b{n}", f"10.2.0.{n}", 0.0)
    assert successor.take("alice", ATTACKER, 0.0) > 0
