"""What a coordinator logs while it has no quorum."""

import logging

import pytest

from coordinator.runtime.store import quorum_log
from tiercast_core.host import logs


class Clock:
    now = 0.0

    def monotonic(self):
        return self.now


class Recorder(logging.Handler):
    def __init__(self):
        super().__init__()
        self.clock, self.lines = Clock(), []

    def emit(self, record):
        self.lines.append((self.clock.now, record.levelname))


@pytest.fixture
def recorder():
    logger, handler = logging.getLogger(f"{logs.ROOT}.mic"), Recorder()
    level = logger.level
    logger.setLevel(logging.INFO)
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)
    logger.setLevel(level)


def outage(recorder, seconds, *, had_quorum):
    log = quorum_log.QuorumLog(recorder.clock)
    for recorder.clock.now in range(seconds):
        log.record_failure("no leader", had_quorum=had_quorum)
    log.record_success()
    log.record_success()
    return recorder.lines


def test_a_lost_quorum_is_a_warning_at_once_and_repeatedly_and_its_return_is_logged_once(recorder):
    assert outage(recorder, 25, had_quorum=True) == [(0, "WARNING"), (10, "WARNING"), (20, "WARNING"), (24, "INFO")]


@pytest.mark.parametrize(("seconds", "lines"), [(25, []), (35, [(30, "WARNING"), (34, "INFO")])])
def test_a_starting_coordinator_warns_only_if_the_quorum_does_not_come(recorder, seconds, lines):
    assert outage(recorder, seconds, had_quorum=False) == lines
