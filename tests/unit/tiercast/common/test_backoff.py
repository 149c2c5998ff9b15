import itertools

from tiercast.common import backoff


def test_the_delay_doubles_up_to_its_limit():
    assert list(itertools.islice(backoff.delays_s(0.5, 3), 5)) == [0.5, 1, 2, 3, 3]


def test_the_delay_does_not_overflow_after_years_of_failures():
    assert backoff.delay_s(10**7, 0.5, 30) == 30
