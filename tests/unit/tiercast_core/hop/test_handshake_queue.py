"""A parent that has more handshakes than it can compute keeps completing them at its full rate."""

import heapq
import itertools
import math
import random

import pytest

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import handshake_queue
from tiercast_core.propagation.child import parent_search
from tiercast_core.propagation.protocol import events

COMPUTE, REJECT = handshake_queue.HandshakeAction.COMPUTE, handshake_queue.HandshakeAction.REJECT
PARENT = events.Parent(names.ServerName("relay"), "10.0.0.1", 7401)
HANDSHAKE_S = 0.003
REJECTION_S = 0.0002
CHILDREN = 1000


class Herd:
    """Children with the product's back-off that all dial one parent with the product's queue, on a virtual clock."""

    def __init__(self, cost_s, round_trip_s=0.001, *, knows_busy=True):
        self.cost_s, self.round_trip_s, self.knows_busy = cost_s, round_trip_s, knows_busy
        self.queue, self.random = handshake_queue.HandshakeQueue(), random.Random(1)
        self.now, self.agenda, self.order = 0.0, [], itertools.count()
        self.gives_up, self.answered = {}, set()
        self.connected, self.wasted, self.rejected = [], 0, 0
        for _ in range(CHILDREN):
            search = parent_search.Search()
            search.set_parents((PARENT,), 0.0)
            self.dial(search)

    def later(self, delay_s, action, *arguments):
        heapq.heappush(self.agenda, (self.now + delay_s, next(self.order), action, arguments))

    def dial(self, search):
        (dial,) = search.seek(self.now, stale=False)
        self.later(self.random.uniform(0, dial.delay_s) + self.round_trip_s, self.arrive, (search, dial.dial))

    def arrive(self, handshake):
        self.gives_up[handshake] = self.now + limits.DIAL_TIMEOUT_S - 2 * self.round_trip_s
        self.queue.add_new(handshake, str(id(handshake[0])), self.now)

    def fail(self, handshake, busy):
        search, dial = handshake
        search.on_failure(search.by_dial(dial), self.now, busy=busy)
        self.dial(search)

    def step(self):
        handshake, verdict = self.queue.take(self.now)
        if verdict is REJECT:
            self.now, self.rejected = self.now + REJECTION_S, self.rejected + 1
            self.fail(handshake, self.knows_busy)
            return
        self.now += self.cost_s / 2
        if handshake in self.answered:
            self.connected.append(self.now)
        elif self.now > self.gives_up[handshake]:
            self.wasted += 1
            self.fail(handshake, False)
        else:
            self.answered.add(handshake)
            self.later(self.round_trip_s, self.queue.add_started, handshake)

    def run(self, until_s=60.0):
        while (self.agenda or self.queue) and self.now < until_s:
            if self.agenda and (self.agenda[0][0] <= self.now or not self.queue):
                due, _, action, arguments = heapq.heappop(self.agenda)
                self.now = max(self.now, due)
                action(*arguments)
            else:
                self.step()
        return self

    def counts(self, window_s, windows):
        return [sum(at // window_s == n for at in self.connected) for n in range(windows)]


@pytest.mark.parametrize(("round_trip_s", "knows_busy"), [(0.001, True), (0.6, True), (0.001, False)])
def test_handshakes_that_cost_ten_times_as_much_complete_at_a_steady_rate(round_trip_s, knows_busy):
    """A child of an earlier release does not know the alert, and keeps its short back-off."""
    cost_s = 10 * HANDSHAKE_S
    herd = Herd(cost_s, round_trip_s, knows_busy=knows_busy).run()
    assert len(herd.connected) == CHILDREN
    assert herd.wasted == 0
    assert min(herd.counts(5.0, 6)[1:]) >= 0.9 * 5.0 / cost_s


def test_without_rejections_the_same_herd_collapses(monkeypatch):
    monkeypatch.setattr(handshake_queue, "OVERLOAD", math.inf)
    herd = Herd(10 * HANDSHAKE_S).run()
    assert len(herd.connected) < CHILDREN / 4
    assert herd.wasted > CHILDREN


def test_children_that_know_of_the_overload_make_fewer_attempts():
    assert Herd(10 * HANDSHAKE_S).run().rejected < 0.6 * Herd(10 * HANDSHAKE_S, knows_busy=False).run().rejected


def test_the_longer_back_off_ends_with_the_overload():
    search = parent_search.Search()
    search.set_parents((PARENT,), 0.0)
    delays = []
    for busy in (True, True, True, True, False, False):
        (dial,) = search.seek(0.0, stale=False)
        delays.append(dial.delay_s)
        search.on_failure(search.by_dial(dial.dial), 0.0, busy=busy)
    assert delays == [0.0, 2.0, 4.0, limits.BACKOFF_BUSY_S, limits.BACKOFF_BUSY_S, limits.BACKOFF_CLAMP_MIN_S]


def test_started_handshakes_go_first_and_a_flood_from_one_source_does_not_delay_another():
    queue = handshake_queue.HandshakeQueue()
    for number in range(100):
        queue.add_new(number, "flood", 0.0)
    queue.add_new("good", "branch", 0.0)
    queue.add_started("started")
    assert [queue.take(0.1)[0] for _ in range(4)] == ["started", 0, "good", 1]


def test_closed_connections_leave_and_outgoing_handshakes_are_never_rejected():
    queue = handshake_queue.HandshakeQueue()
    for number in range(20):
        queue.add_new(number, str(number), 0.0)
    queue.add_new("outgoing", "")
    queue.add_started("started")
    for closed in (0, "started", "unknown"):
        queue.remove(closed)
    turns = [queue.take(100.0) for _ in range(len(queue))]
    assert turns == [*((number, REJECT) for number in range(1, 20)), ("outgoing", COMPUTE)]
