"""How long a command tries where nobody listens, and what never makes it try again."""

import socket
import ssl

import pytest

from tests.support import terminal
from tiercast.common import limits
from tiercast.connection import retry


def test_it_tries_again_soon_and_for_a_bounded_time() -> None:
    clock = terminal.Clock()
    tried = retry.RetryBudget(clock, clock.sleep, limits.CONNECT_PATIENCE_S)
    while tried.wait_for_retry():
        pass
    assert set(clock.slept) == {limits.CONNECT_AGAIN_S}
    assert limits.CONNECT_PATIENCE_S - limits.CONNECT_AGAIN_S <= clock.now <= limits.CONNECT_PATIENCE_S
    assert tried.duration_suffix() == ", tried for 5.0 s"


def test_the_time_that_a_try_takes_counts() -> None:
    clock = terminal.Clock()
    tried = retry.RetryBudget(clock, clock.sleep, 1.0)
    assert tried.wait_for_retry()
    clock.now += 0.8  # a machine under load refuses slowly too
    assert not tried.wait_for_retry()


def test_who_has_none_tries_once_and_tells_of_no_time() -> None:
    clock = terminal.Clock()
    tried = retry.RetryBudget(clock, clock.sleep, 0.0)
    assert not tried.wait_for_retry()
    assert (clock.slept, tried.duration_suffix()) == ([], "")


@pytest.mark.parametrize(
    "wrong",
    [
        TimeoutError(),
        socket.gaierror(),
        OSError(),
        ssl.SSLError(),
        ssl.SSLCertVerificationError(),
        BrokenPipeError(),
    ],
)
def test_what_does_not_pass_by_itself_is_not_tried_again(wrong: Exception) -> None:
    assert not isinstance(wrong, retry.PASSING)
