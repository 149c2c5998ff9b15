"""What other tests rely on: a limit on idle time can fail, and a port is given only once."""

import time

import pytest

from bench import ports
from tests.support import idle_time


def test_a_sleep_exceeds_the_limit_on_idle_time() -> None:
    with pytest.raises(AssertionError, match="idle for too long"), idle_time.at_most(0.01):
        time.sleep(0.1)


def test_an_error_does_not_hide_an_exceeded_limit() -> None:
    def fail_slowly() -> None:
        time.sleep(0.1)
        raise ConnectionError

    with pytest.raises(AssertionError, match="idle for too long"), idle_time.at_most(0.01):
        fail_slowly()
    with pytest.raises(ConnectionError), idle_time.at_most(60.0):
        fail_slowly()


def test_no_port_is_given_twice() -> None:
    given = ports.several(20)
    assert len(set(given)) == 20
    assert all(ports.FIRST <= one < ports.LAST for one in given)
