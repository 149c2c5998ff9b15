"""Invariants of a site relay's fast path for acks: the steps that the fast path skips have no effect."""

import functools

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from coordinator.ic import timed_relay
from tests.security import cluster
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import stopwatch
from tiercast_core.propagation.protocol import events, messages, objects

CHILDREN = {1: "n1", 2: "n2", 3: "p1"}
ACK = st.tuples(
    st.sampled_from((1, 2, 3, 9)),
    st.sampled_from((messages.Level.READY, messages.Level.READY, messages.Level.APPLIED)),
    st.sampled_from((messages.Outcome.OK, messages.Outcome.OK, messages.Outcome.REFUSED)),
    st.integers(1, 6),
    st.sampled_from((0.0, 0.0, 0.01, limits.ROLLUP_FLUSH_S)),
)


@functools.cache
def signed() -> cluster.Cluster:
    return cluster.Cluster()


@given(st.lists(ACK, max_size=12), st.booleans())
def test_an_ack_without_outputs_changes_neither_what_is_due_nor_when(
    reports: list[tuple[int, messages.Level, messages.Outcome, int, float]], draining: bool
) -> None:
    made, now = signed(), 2.0
    machine = made.ic()
    parent = cluster.linked_upwards(machine, made)
    for link, name in CHILDREN.items():
        cluster.come(machine, link, f"id-{name}", made.hello(cluster.KINDS.SHELL, "", name))
    machine.handle(events.Tick(), now)
    if draining:
        machine.drain(now)
    reported: dict[names.ServerId, messages.AckState | None] = {}
    for link, level, outcome, seq, later in reports:
        now += later
        ack, due = made.ack(level=level, outcome=outcome, epoch=names.Epoch(1, seq)), machine.deadline
        outputs = machine.take_acks([(names.LinkId(link), ack, now)], now)
        if outputs is None:
            assert machine.deadline == due
            assert machine._flush(now) == ()
        for output in outputs or ():
            if isinstance(output, events.Send) and isinstance(output.frame, messages.Rollup):
                assert output.links == (parent,)
                reported |= {row.server: row.ack for row in output.frame.rows}
    for output in machine.handle(events.Tick(), now + 1.0):
        if isinstance(output, events.Send) and isinstance(output.frame, messages.Rollup):
            reported |= {row.server: row.ack for row in output.frame.rows}
    greatest = {
        cluster.sid(name): max((seq for to, _, _, seq, _ in reports if to == link), default=0)
        for link, name in CHILDREN.items()
    }
    for server, seq in greatest.items():
        ack = reported.get(server)
        assert (0 if ack is None else ack.epoch.seq) == seq, msgspec.json.encode(ack)


@given(st.lists(ACK, max_size=8))
def test_the_fast_and_the_general_path_time_an_ack_alike(
    reports: list[tuple[int, messages.Level, messages.Outcome, int, float]],
) -> None:
    made, took = signed(), []
    for shortest in (True, False):
        machine, now = timed_relay.TimedRelay(made.ic()), 2.0
        machine.watch.record_stored(names.Version(1, 1), now)
        for link, name in CHILDREN.items():
            cluster.come(machine, link, f"id-{name}", made.hello(cluster.KINDS.SHELL, "", name))
        for link, level, outcome, seq, later in reports:
            now += later
            ack = made.ack(level=level, outcome=outcome, epoch=names.Epoch(1, seq))
            if shortest:
                machine.take_acks([(names.LinkId(link), ack, now)], now)
            else:
                machine.handle(events.FrameReceived(names.LinkId(link), messages.Ack(ack)), now)
        requests = [stopwatch.TraceRequest(names.Version(1, 1), cluster.sid(name)) for name in CHILDREN.values()]
        took.append([machine.watch.timings(one) for one in requests])
    assert took[0] == took[1]


@given(st.lists(ACK, max_size=12), st.lists(st.integers(1, 12), max_size=12))
def test_batched_acks_have_the_same_result_as_sequential_acks(
    reports: list[tuple[int, messages.Level, messages.Outcome, int, float]], sizes: list[int]
) -> None:
    made = signed()
    acks, now = [], 2.0
    for link, level, outcome, seq, later in reports:
        now += later
        ack = made.ack(level=level, outcome=outcome, epoch=names.Epoch(1, seq))
        acks.append((names.LinkId(link), ack, now))
    left = []
    for cuts in ([1] * len(acks), sizes):
        machine, rest = made.ic(), list(acks)
        for link, name in CHILDREN.items():
            cluster.come(machine, link, f"id-{name}", made.hello(cluster.KINDS.SHELL, "", name))
        for size in (*cuts, len(acks)):
            batch, rest = rest[:size], rest[size:]
            machine.take_acks(batch, now)
        children = [(c.peer, c.ack, c.holds, c.heard) for c in machine.publisher.children.values()]
        left.append((machine.table.rows, machine.awaited, children))
    assert left[0] == left[1]


BEAT = st.tuples(st.sampled_from(sorted(CHILDREN)), st.integers(0, 2), st.integers(0, 2), st.floats(0.0, 2.0))


@given(st.lists(BEAT, max_size=8))
def test_the_fast_and_the_general_path_handle_a_heartbeat_alike(
    reports: list[tuple[int, int, int, float]],
) -> None:
    made, left = signed(), []
    for shortest in (True, False):
        machine, now, outputs = made.ic(), 2.0, list[object]()
        for link, name in CHILDREN.items():
            cluster.come(machine, link, f"id-{name}", made.hello(cluster.KINDS.SHELL, "", name))
        for link, serial, acked, later in reports:
            now += later
            beat = messages.Heartbeat(b"", objects.SerialNumbers(names.Serial(1, serial)), acked)
            if shortest:
                outputs += machine.take_beats([(names.LinkId(link), beat, now)]) or ()
            else:
                outputs += machine.handle(events.FrameReceived(names.LinkId(link), beat), now)
        left.append((outputs, list(machine.publisher.children.values())))
    assert left[0] == left[1]


@given(st.lists(st.tuples(st.sampled_from(sorted(CHILDREN)), *[st.booleans()] * 3), max_size=12))
def test_both_paths_handle_heartbeats_of_acknowledged_servers_alike(reports):
    made, left = signed(), []
    for shortest in (True, False):
        machine, outputs = made.ic(), []
        for link, name in CHILDREN.items():
            cluster.come(machine, link, f"id-{name}", made.hello(cluster.KINDS.SHELL, "", name))
            machine.take_acks([(link, made.ack(epoch=names.Epoch(1, 1)), 2.0)], 2.0)
        for link, behind, lost_ack, other_body in reports:
            child = machine.publisher.children[link]
            child.holds = "other" if other_body else child.holds
            beat = messages.Heartbeat(b"", objects.SerialNumbers() if behind else child.sent, 1 + lost_ack)
            if shortest:
                outputs += machine.take_beats([(link, beat, 3.0)]) or ()
            else:
                outputs += machine.handle(events.FrameReceived(link, beat), 3.0)
        left.append((outputs, machine.publisher.children))
    assert left[0] == left[1]


def test_assigned_servers_share_a_heartbeat_and_still_get_a_lost_membership_record():
    made = signed()
    machine, admission = made.ic(), made.admissions[cluster.sid("n2")]
    for link, name in CHILDREN.items():
        cluster.come(machine, link, f"id-{name}", made.hello(cluster.KINDS.SHELL, "", name))

    def beats(now):
        sent = [one for one in machine.handle(events.Tick(), now) if isinstance(one, events.Send)]
        return {one.links: one.frame.numbers for one in sent if isinstance(one.frame, messages.Heartbeat)}

    without = objects.SerialNumbers(made.content.numbers.target, made.content.numbers.trust)
    assert beats(2.0)[1, 2] == without
    assert machine.take_beats([(2, messages.Heartbeat(b"", without, 0), 3.0)]) is None
    assert beats(4.0)[2,].admission == admission.content.serial
    (offer,) = cluster.sent_frames(machine.take_beats([(2, messages.Heartbeat(b"", without, 0), 5.0)]), messages.Offer)
    assert offer.objects == (admission.raw,)
