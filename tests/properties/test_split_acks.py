"""Split acks leave the same state as whole ones, in an IC and in MIC."""

import dataclasses
import functools

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordinator.ic import timed_relay
from tests.security import cluster
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.parent import ack_table
from tiercast_core.propagation.protocol import ack_bounds, events, messages, objects, split_acks, wire

LEVEL = messages.Level
NUMBER = st.sampled_from((0, 1, 255, 256, 2**32 - 1))
EDGE = NUMBER | st.sampled_from((-1, 2**32, 2**63))
CHILDREN = {1: "n1", 2: "n2", 3: "p1"}
CHANGES = st.sampled_from(
    [{}] * 4
    + [{"level": level} for level in LEVEL]
    + [{"version": names.Version(1, 0)}, {"digest": "other"}, {"issuer": "x" * 99}, {"code": "stale"}]
    + [{"outcome": outcome} for outcome in messages.Outcome]
)
signed = functools.cache(cluster.Cluster)


def own(seq):
    return split_acks.OWN.pack(1, seq, 1, 9 - seq)


def shared_with(changes):
    return signed().ack(epoch=names.Epoch(0, 0), **changes)


@given(CHANGES, st.builds(names.Epoch, EDGE, EDGE), st.builds(names.Serial, EDGE, EDGE))
def test_an_ack_arrives_as_it_was(changes, epoch, admission):
    serials = objects.SerialNumbers(names.Serial(1, 7), names.Serial(1, 2), admission)
    ack = signed().ack(
        **{"epoch": epoch, "stored_serials": serials, "issuer": "ca", "program": "9", "max_protocol": 2} | changes
    )
    assert wire.decode_ack_frame(wire.encode(split_acks.split(ack))) == ack


@given(st.lists(st.tuples(NUMBER, NUMBER, NUMBER), min_size=2, max_size=2))
def test_the_frames_of_healthy_servers_differ_in_their_last_bytes_alone(numbers):
    starts, orders = set(), []
    for boot, seq, admission in numbers:
        serials = objects.SerialNumbers(admission=names.Serial(1, admission))
        ack = signed().ack(epoch=names.Epoch(boot, seq), stored_serials=serials)
        frame = split_acks.split(ack)
        starts.add(wire.encode(frame)[: -messages.OWN_BYTES])
        orders.append((ack.epoch, frame.own[: split_acks.EPOCH_BYTES]))
        assert ack_bounds.truncate_ack(ack) is ack
    assert [wire.decode_shared_ack_part(start) for start in starts] == [shared_with({})]
    assert sorted(orders) == sorted(orders, key=lambda pair: pair[1])


PARTS = st.lists(st.tuples(st.integers(1, 4), st.integers(1, 6), st.integers(0, 1)), min_size=1, max_size=4)
STEP = st.tuples(st.sampled_from(["split"] * 5 + ["whole", "gone", "come", "expired", "again"]), CHANGES, PARTS)


def ic_states(steps, *, split):
    """After each step: what the IC knows, and what it has reported."""
    made, now, reported = signed(), 2.0, {}
    relay = made.ic()
    machine, parent = timed_relay.TimedRelay(relay), cluster.linked_upwards(relay, made)
    machine.watch.record_stored(names.Version(1, 1), now)
    for word, changes, reports in [*(("come", {}, [(link, 0, 0)]) for link in CHILDREN), *steps]:
        now += 0.1
        shared, link = shared_with(changes), reports[0][0]
        parts = [(to, split_acks.OWN.pack(1, seq, 1, admission), now) for to, seq, admission in reports]
        if word == "split" and split:
            outputs = machine.take_group(shared, parts, now)
        elif word in {"split", "whole"}:
            acks = [(to, split_acks.join(messages.SplitAck(shared, part)), at) for to, part, at in parts]
            outputs = machine.take_acks(acks, now)
        elif word == "again":
            outputs = machine.handle(events.FrameReceived(parent, messages.Newest(objects.SerialNumbers())), now)
        else:
            outputs = machine.handle(events.Disconnected(link, "lost"), now)
            if word != "gone" and (name := CHILDREN.get(link)):
                hello, proof = (
                    made.hello(cluster.KINDS.SHELL, "", name),
                    cluster.proof(name, expired=word == "expired"),
                )
                outputs += cluster.come(machine, link, cluster.sid(name), hello, now, proof)
        due = machine.deadline
        for rollup in cluster.sent_frames(
            (*(outputs or ()), *machine.handle(events.Tick(), now + 0.06)), messages.Rollup
        ):
            reported |= {row.server: row for row in split_acks.with_full_acks(rollup).rows}
        assert reported == relay.table.rows
        children = [dataclasses.replace(child, told=child.ack) for child in relay.publisher.children.values()]
        yield dict(reported), children, machine.awaited, due, dict(machine.watch.times(names.Version(1, 1)))


@given(st.lists(STEP, max_size=12))
def test_an_ic_knows_and_reports_the_same(steps):
    assert list(ic_states(steps, split=True)) == list(ic_states(steps, split=False))


NAMED = st.dictionaries(
    st.sampled_from(["n1", "n2"] * 6 + [*cluster.MEMBERS, "unknown"]), st.integers(1, 6), max_size=3
)


@given(st.lists(st.tuples(st.sampled_from([False] * 4 + [True]), CHANGES, NAMED), max_size=8))
def test_mic_believes_the_same_of_a_group_as_of_its_rows(steps):
    made, machines = signed(), [signed().mic(), signed().mic()]
    for mic in machines:
        cluster.come(mic, 1, cluster.sid("n1"), made.hello(cluster.KINDS.IC, "icn1", "n1"))
    first = (True, {"level": LEVEL.HELD}, {"n1": 0, "n2": 0})
    for seq, (full, changes, named) in enumerate([first, *steps], 1):
        group = messages.Group(tuple(map(cluster.sid, named)), shared_with(changes), b"".join(map(own, named.values())))
        rollup, states = messages.Rollup(seq, full, (), (group,)), []
        for mic, frame in zip(machines, (rollup, split_acks.with_full_acks(rollup)), strict=True):
            outputs, observed = cluster.hear(mic, 1, frame), mic.convergence
            known = (vars(mic.sightings), mic._reused_epochs, mic.publisher.children)
            states.append((outputs, observed.facts, observed.summary, observed.index, known))
        assert states[0] == states[1]


def table_of(servers, shared, awaited=0):
    table = ack_table.Table()
    acks = {f"{number:064}": messages.SplitAck(shared, b"\x7f" * messages.OWN_BYTES) for number in range(servers)}
    table.record_group(shared, acks, 0.0, awaited)
    return table


@pytest.mark.parametrize("servers", [1, 600, 1300, limits.LINKS])
@pytest.mark.parametrize("letter", ["", "\U0001f600"])
def test_groups_fit_a_frame(servers, letter):
    table = table_of(servers, ack_bounds.truncate_ack(shared_with({"issuer": letter * 99, "program": letter * 99})))
    rollups = [wire.decode(wire.encode(one)[wire.HEADER_BYTES :]) for one in table.flush(0.0, answered=True)]
    assert all(len(one.groups) == 1 and not one.rows for one in rollups)
    assert [row for one in rollups for row in split_acks.with_full_acks(one).rows] == list(table.rows.values())


@pytest.mark.parametrize(
    ("before", "wait_s"), [(LEVEL.ACCEPTED, limits.ROLLUP_PROGRESS_S), (LEVEL.READY, limits.ROLLUP_FLUSH_S)]
)
def test_a_server_that_falls_back_does_not_wait_for_many_others(before, wait_s):
    table, applied = table_of(1, shared_with({"level": before})), shared_with({"level": LEVEL.APPLIED})
    table.flush(0.0, answered=True)
    table.record_group(applied, dict.fromkeys(table.rows, messages.SplitAck(applied, own(2))), 0.0, limits.ROLLUP_MANY)
    assert table.deadline == wait_s


def test_acks_that_trickle_in_need_few_reports_and_the_last_one_does_not_wait():
    table, ready, sent_at = table_of(100, shared_with({})), shared_with({}), []
    table.flush(0.0, answered=True)
    for number, server in enumerate(table.rows):
        now, awaited = number / 100, 100 - number
        table.record_group(ready, {server: messages.SplitAck(ready, own(2))}, now, awaited)
        sent_at += [now for _ in table.flush(now, answered=awaited == 1)]
    assert len(sent_at) <= 7
    assert sent_at[-1] == now


def test_a_server_that_falls_back_is_reported_before_the_ready_ones():
    table, applied = table_of(1, shared_with({})), shared_with({"level": LEVEL.APPLIED})
    table.record_group(applied, {"other": messages.SplitAck(applied, own(2))}, 0.0)
    (rollup,) = table.flush(0.0, answered=True)
    assert [group.shared.level for group in rollup.groups] == [LEVEL.APPLIED, LEVEL.READY]


def test_an_unreadable_group_costs_its_own_servers():
    good = messages.Group(("s1",), shared_with({}), own(1))
    groups = [[["s2"], "never", own(1)], good, [["s3", "s4"], good.shared, own(1)], [], 7, [[7]]]
    found = wire.decode(msgspec.msgpack.encode([7, 1, False, [], groups]))
    assert found.groups == (good,)
    assert found.rows == tuple(messages.Row(name, True, None, wire.UNREADABLE) for name in ("s2", "s3", "s4"))


def test_groups_are_cut_to_the_number_of_servers_of_a_system():
    many = limits.SERVERS - 5
    group = messages.Group(("s",) * many, shared_with({}), own(1) * many)
    cut = ack_bounds.truncate_rollup(messages.Rollup(1, False, (messages.Row("s", True, None),), (group,) * 3))
    assert [len(one.servers) for one in cut.groups] == [many, 4]
