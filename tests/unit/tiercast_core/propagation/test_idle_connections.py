"""Idle connections need few timers and packets, and still notice silence in time."""

import itertools

import msgspec
import pytest

from coordinator.programs import active_roles
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.parent import failover_polls, publisher
from tiercast_core.propagation.protocol import activity, events, messages, objects, orders
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

CLUSTER, LINK, HOUR_S = names.ClusterId("c"), names.LinkId(1), 3600.0
TICK = events.Tick()


class Pair:
    """A parent and a child on a line without delay."""

    def __init__(self, now):
        content = mirror.Content(mirror.SignedTrust(b"", signing.TrustBody(1, 1, (), ())))
        admit = publisher.Admit(publisher.Scope.NODE, "n1")
        self.parent = publisher.Publisher(CLUSTER, "n1", content, encoding.BodyCache(), lambda *_: admit)
        taking = object_verifier.Verifier(content, encoding.BodyCache(), CLUSTER, lambda _body: None)
        self.child = subscriber.Subscriber(subscriber.Me(CLUSTER, messages.ChildKind.NODE, "w", ""), taking, 1)
        self.now, self.is_cut = now, False
        self.timers, self.beats, self.closed_at = {}, {}, {}
        (dial,) = self.child.set_parents((events.Parent("n1", "socket", 0),), now)
        self.feed(self.parent, events.ChildConnected(LINK, "process 1"))
        self.feed(self.child, events.Opened(dial.dial, LINK, "process 2"))

    def feed(self, end, event):
        for output in end.handle(event, self.now):
            if isinstance(output, events.Close):
                self.closed_at.setdefault(end, self.now)
            elif isinstance(output, events.Send):
                if isinstance(output.frame, messages.Heartbeat):
                    self.beats.setdefault(end, []).append(self.now)
                if not self.is_cut:
                    self.feed(
                        self.child if end is self.parent else self.parent,
                        events.FrameReceived(LINK, output.frame),
                    )

    def run(self, seconds):
        until, self.timers, self.beats = self.now + seconds, {self.parent: 0, self.child: 0}, {}
        while (end := min((self.parent, self.child), key=lambda one: one.deadline)).deadline <= until:
            self.now = max(self.now, end.deadline)
            self.timers[end] += 1
            self.feed(end, TICK)
        self.now = until


@pytest.mark.parametrize("start", [100.0, 100.3, 101.1, 101.8])
def test_an_idle_hour_costs_the_parent_one_timer_per_heartbeat_and_the_child_none(start):
    pair = Pair(start)
    pair.run(10)
    pair.run(HOUR_S)
    assert (pair.timers[pair.parent], pair.timers[pair.child]) == (HOUR_S / limits.HEARTBEAT_S, 0)
    assert pair.beats[pair.child] == pair.beats[pair.parent]
    assert not pair.closed_at


def test_both_ends_keep_sending_on_a_cut_line_and_close_it_within_a_second_of_the_timeout():
    pair = Pair(100.0)
    pair.run(10.5)
    last_contact, pair.is_cut = pair.beats[pair.parent][-1], True
    pair.run(10)
    for end in (pair.parent, pair.child):
        assert limits.SILENT_S < pair.closed_at[end] - last_contact <= limits.SILENT_S + 1
        assert pair.beats[end][0] - last_contact <= limits.HEARTBEAT_S + subscriber.PHASE_S


def test_a_heartbeat_that_has_travelled_with_a_poll_is_not_sent_again():
    pair = Pair(100.0)
    pair.run(10.5)
    assert pair.parent.send_heartbeat_early(LINK, 110.5) == ()
    assert [send.shares_packet for send in pair.parent.send_heartbeat_early(LINK, 111.75)] == [True]
    assert pair.parent.send_heartbeat_early(LINK, 111.76) == ()
    pair.run(4)
    assert pair.beats[pair.parent] == [114.0]


@pytest.mark.parametrize(("is_steady", "interval_s"), [(True, limits.HEARTBEAT_S), (False, active_roles.EVERY_S)])
def test_only_a_steady_set_is_polled_at_the_pace_of_the_heartbeats(is_steady, interval_s):
    polls = [0.0]
    for turn in range(400):
        now = 100 + turn * active_roles.TURN_S + (-0.001, 0.02)[turn % 7 < 3]
        polls += [now] if active_roles.is_poll_due(polls[-1], now, is_steady=is_steady) else []
    gaps = [after - before for before, after in itertools.pairwise(polls[2:])]
    assert all(interval_s - 0.1 < gap < interval_s + 0.3 for gap in gaps)
    assert not is_steady or all(now % interval_s > interval_s - publisher.EARLY_S for now in polls[2:])


def answer(number, *, last=True):
    return events.Send((LINK,), messages.Answer(number, "", last, b"report"))


def test_a_relay_sends_the_responses_and_its_heartbeat_together_when_the_last_server_has_responded():
    polls, beat = (
        failover_polls.ResponseBatcher(),
        events.Send((LINK,), messages.Heartbeat(b"", objects.SerialNumbers(), 0)),
    )
    for number in (1, 2):
        polls.expect(LINK, number, 100.0)
    assert polls.forward(beat) == polls.forward(answer(2)) == []
    assert polls.forward(answer(3)) == [answer(3)]  # another request may have a secret, and is not compressed
    assert polls.forward(answer(1)) == [
        failover_polls.mark_for_shared_packet(one) for one in (beat, answer(2), answer(1))
    ]
    assert polls.deadline is None


def test_a_silent_server_delays_the_other_responses_only_until_the_deadline():
    polls = failover_polls.ResponseBatcher()
    for number in (1, 2):
        polls.expect(LINK, number, 100.0)
    assert polls.forward(answer(1)) == []
    assert polls.deadline == 100.0 + failover_polls.GATHER_S
    assert polls.release() == [failover_polls.mark_for_shared_packet(answer(1))]
    assert polls.forward(answer(2)) == [answer(2)]


def test_the_parts_of_a_large_response_keep_their_order():
    polls, parts = failover_polls.ResponseBatcher(), [answer(1, last=False), answer(1)]
    for number in (1, 2):
        polls.expect(LINK, number, 100.0)
    assert [sent for part in parts for sent in polls.forward(part)] == parts


def test_a_shared_poll_is_valid_once_for_each_agent_that_it_names():
    signer = signing.Signer(CLUSTER, bytes(32))
    body = signing.TrustBody(1, 1, (signing.SigningKey(signer.key_id, signer.public),), ())
    poll = activity.Decisions("a", 3, orders.CommandSequenceNumber(1, 1, 1), 0.0, (), reports=b"", others=(("b", 7),))
    raw = signer.sign(activity.KIND, msgspec.msgpack.encode(poll))

    def accept(agent, boot):
        return agent.accept(raw, activity.KIND, activity.Decisions, signing.Keyring(CLUSTER, body), boot)

    first, second = orders.OrderVerifier("a"), orders.OrderVerifier("b")
    assert accept(first, 3) == accept(second, 7) == poll
    for agent, boot in (
        (second, 7),
        (orders.OrderVerifier("b"), 8),
        (orders.OrderVerifier("b"), 3),
        (orders.OrderVerifier("c"), 7),
    ):
        with pytest.raises(errors.ConflictError):
            accept(agent, boot)
