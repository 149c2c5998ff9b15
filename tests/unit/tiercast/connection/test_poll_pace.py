"""How often a waiting client polls a system whose state changes all the time."""

import itertools

import msgspec
import pytest

from tiercast.connection import api_client, polling

RESPONSE_S = 0.02


class View(msgspec.Struct):
    index: int


class BusySystem:
    def __init__(self):
        self.now, self.polled_at = 0.0, []

    def monotonic(self):
        return self.now

    def sleep(self, duration_s):
        self.now += duration_s

    def call(self, _ask):
        self.polled_at.append(self.now)
        self.sleep(RESPONSE_S)
        return api_client.Answer(200, msgspec.json.encode(View(len(self.polled_at))))


def test_only_a_long_wait_pauses_between_polls_and_it_still_sees_the_state_at_its_deadline():
    system = BusySystem()
    list(polling.Poller(system, system, system.sleep).watch("/view", View, 100.0, lambda: 5.0))
    gaps_s = {first: second - first for first, second in itertools.pairwise(system.polled_at)}
    assert max(gap_s for at, gap_s in gaps_s.items() if at < polling.BRISK_S) == pytest.approx(RESPONSE_S)
    assert {round(gap_s, 3) for at, gap_s in gaps_s.items() if 20 < at < 90} == {polling.PAUSE_MAX_S}
    assert system.polled_at[-1] == pytest.approx(100.0, abs=2 * RESPONSE_S)
