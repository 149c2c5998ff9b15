"""Batched acks keep their order, both among themselves and relative to other inputs."""

import types

import anyio
import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tiercast.common import clock, limits
from tiercast_core import names
from tiercast_core.hop import ack_batch, driver, link
from tiercast_core.propagation.protocol import events, messages, objects, split_acks, wire
from tiercast_core.trust import peers

BEAT = messages.Heartbeat(b"", objects.SerialNumbers(), 7)
SIGN = messages.Heartbeat(b"sign", objects.SerialNumbers(), 7)
NO_BEAT = b"\0\0\0\5\x94\x08\xc4\0\xc1"
NO_ACK = b"\0\0\0\3\x92\x06\xc1"


def ack(seq: int) -> messages.AckState:
    version = names.Version(1, 2)
    return messages.AckState(version, names.Digest("d"), messages.Level.READY, messages.Outcome.OK, names.Epoch(1, seq))


class Machine:
    """A site relay that awaits `awaited` acks, and records the order of its inputs."""

    def __init__(self, awaited: int) -> None:
        self.awaited = awaited
        self.received: list[object] = []
        self.taken = anyio.Event()

    @property
    def deadline(self) -> float:
        return clock.SystemClock().monotonic() + 60.0

    def handle(self, event: object, _now: float) -> tuple[object, ...]:
        match event:
            case events.ChildConnected(number):
                return (events.Authenticated(number),)
            case events.FrameReceived(number, frame):
                self.received.append((number, frame))
            case events.Disconnected(number):
                self.received.append((number, "gone"))
        return ()

    def take_acks(self, acks: ack_batch.Acks, _now: float) -> None:
        self.received.append([(number, state.epoch.seq) for number, state, _ in acks])
        self.taken.set()

    def take_group(self, shared, parts, _now):
        self.received.append((shared.level, [(number, split_acks.epoch_of(own).seq) for number, own, _ in parts]))

    def take_beats(self, beats: ack_batch.Beats) -> None:
        self.received.append([(number, beat) for number, beat, _ in beats])
        self.taken.set()

    def drained(self, _link: names.LinkId, _now: float) -> tuple[object, ...]:
        return ()


class Transport:
    def get_extra_info(self, name: str, default: object = None) -> object:
        return default

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None: ...

    def write(self, data: bytes) -> None: ...

    def abort(self) -> None: ...


def linked(machine: Machine, count: int) -> tuple[driver.Driver, list[link.Link]]:
    """Set up the state machine's driver with this many authenticated children."""
    made = driver.Driver(
        machine, driver.DriverEnv(clock.SystemClock(), clock.SystemRandom(), None), lambda _output: None
    )
    links = []
    for number in range(count):
        peer = peers.PeerIdentity(names.ServerId(f"s{number}"), names.ClusterId("c"), False)
        one = link.Link(driver.EventForwarder(made, None), lambda _, peer=peer: peer)  # type: ignore[misc]
        one.connection_made(Transport())  # type: ignore[arg-type]
        links.append(one)
    return made, links


def received(one: link.Link, seq: int) -> None:
    one.data_received(wire.encode(messages.Ack(ack(seq))))


def test_acks_are_handled_as_one_batch_once_all_awaited_acks_have_arrived() -> None:
    async def main() -> None:
        machine = Machine(awaited=3)
        made, (a, b, c) = linked(machine, 3)
        received(c, 1)
        received(a, 2)
        assert machine.received == []
        received(b, 3)
        assert machine.received == [[(c.id, 1), (a.id, 2), (b.id, 3)]]
        assert made.traffic.frames_in == 3
        assert made.traffic.bytes_in == 3 * len(wire.encode(messages.Ack(ack(1))))

    anyio.run(main)


def test_an_ack_that_is_not_awaited_does_not_wait() -> None:
    async def main() -> None:
        machine = Machine(awaited=0)
        _, (a,) = linked(machine, 1)
        received(a, 1)
        assert machine.received == [[(a.id, 1)]]

    anyio.run(main)


def test_acks_do_not_wait_for_a_server_that_does_not_answer() -> None:
    async def main() -> None:
        machine = Machine(awaited=2)
        _, (a, _b) = linked(machine, 2)
        received(a, 1)
        with anyio.fail_after(60):
            await machine.taken.wait()
        assert machine.received == [[(a.id, 1)]]

    anyio.run(main)


def test_an_input_that_arrives_after_an_ack_is_handled_after_it() -> None:
    async def main() -> None:
        machine = Machine(awaited=9)
        made, (a, b) = linked(machine, 2)
        received(a, 1)
        b.data_received(wire.encode(SIGN))
        received(a, 2)
        made.feed(events.FrameReceived(b.id, SIGN))
        received(a, 3)
        a.connection_lost(None)
        first, then = (b.id, SIGN), (a.id, "gone")
        assert machine.received == [[(a.id, 1)], first, [(a.id, 2)], first, [(a.id, 3)], then]

    anyio.run(main)


def test_a_heartbeat_waits_with_the_acks_and_keeps_its_order_within_its_connection() -> None:
    async def main() -> None:
        machine = Machine(awaited=3)
        made, (a, b, c) = linked(machine, 3)
        received(a, 1)
        b.data_received(wire.encode(BEAT))
        a.data_received(wire.encode(BEAT))
        assert machine.received == []
        received(c, 2)
        received(b, 3)
        received(c, 4)
        received(a, 5)
        beats = [(b.id, BEAT), (a.id, BEAT)]
        assert machine.received == [[(a.id, 1), (c.id, 2)], beats, [(b.id, 3), (c.id, 4), (a.id, 5)]]
        assert made.traffic.frames_in == 7

    anyio.run(main)


def test_heartbeats_wait_for_those_of_others_and_come_before_any_other_input() -> None:
    async def main() -> None:
        machine = Machine(awaited=0)
        made, (a, b, *_) = linked(machine, ack_batch.FEW + 1)
        a.data_received(wire.encode(BEAT))
        b.data_received(wire.encode(BEAT))
        assert machine.received == []
        with anyio.fail_after(60):
            await machine.taken.wait()
        both = [(a.id, BEAT), (b.id, BEAT)]
        assert machine.received == [both]
        b.data_received(wire.encode(BEAT))
        made.feed(events.FrameReceived(a.id, SIGN))
        assert machine.received == [both, [(b.id, BEAT)], (a.id, SIGN)]

    anyio.run(main)


def test_the_heartbeats_of_a_few_children_need_no_timer() -> None:
    async def main() -> None:
        machine = Machine(awaited=0)
        _, (a, _b) = linked(machine, 2)
        a.data_received(wire.encode(BEAT))
        assert machine.received == [[(a.id, BEAT)]]

    anyio.run(main)


def test_waiting_heartbeats_do_not_extend_the_wait_of_acks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ack_batch, "BEATS_WAIT_S", 3600.0)

    async def main() -> None:
        machine = Machine(awaited=2)
        _, (a, b, *_) = linked(machine, ack_batch.FEW + 1)
        b.data_received(wire.encode(BEAT))
        received(a, 1)
        with anyio.fail_after(60):
            await machine.taken.wait()
        assert machine.received == [[(a.id, 1)], [(b.id, BEAT)]]

    anyio.run(main)


def test_two_heartbeats_of_a_link_are_both_handled() -> None:
    async def main() -> None:
        machine = Machine(awaited=3)
        made, (a, b) = linked(machine, 2)
        received(a, 1)
        b.data_received(wire.encode(BEAT))
        b.data_received(wire.encode(BEAT))
        made.feed(events.Tick())
        assert machine.received == [[(a.id, 1)], [(b.id, BEAT)], [(b.id, BEAT)]]

    anyio.run(main)


def test_an_ack_that_arrives_in_two_parts_or_with_another_frame_is_handled_in_order() -> None:
    async def main() -> None:
        machine = Machine(awaited=9)
        _, (a,) = linked(machine, 1)
        whole = wire.encode(messages.Ack(ack(2)))
        received(a, 1)
        a.data_received(whole[:20])
        a.data_received(whole[20:])
        a.data_received(wire.encode(BEAT) + whole)
        second = (a.id, messages.Ack(ack(2)))
        assert machine.received == [[(a.id, 1)], second, (a.id, BEAT), second]

    anyio.run(main)


def test_acks_of_a_link_that_arrive_at_once_wait_with_the_others():
    async def main():
        machine = Machine(awaited=4)
        _, (a, b) = linked(machine, 2)
        a.data_received(b"".join(wire.encode(messages.Ack(ack(seq))) for seq in (1, 2, 3)))
        assert machine.received == []
        received(b, 4)
        assert machine.received == [[(a.id, 1), (a.id, 2), (a.id, 3), (b.id, 4)]]

    anyio.run(main)


def test_data_is_split_only_if_it_consists_of_several_whole_acks():
    one = wire.encode(messages.Ack(ack(1)))
    found = {size: parts for size in range(3 * len(one)) if (parts := wire.split_ack_frames((one * 3)[:size]))}
    assert found == {2 * len(one): [one, one]}
    assert wire.split_ack_frames(one + wire.encode(BEAT)) == wire.split_ack_frames(one + bytes(4) + one) == []


def test_data_that_only_starts_like_an_ack_ends_its_link_and_no_other() -> None:
    async def main() -> None:
        machine = Machine(awaited=3)
        made, (a, b, c) = linked(machine, 3)
        received(a, 1)
        b.data_received(NO_ACK)
        received(c, 2)
        assert machine.received == [[(a.id, 1)], [(c.id, 2)]]
        c.data_received(NO_BEAT)
        made.feed(events.Tick())
        assert (a.open, b.open, c.open) == (True, False, False)

    anyio.run(main)


def split(seq, level=messages.Level.READY):
    return split_acks.split(msgspec.structs.replace(ack(seq), level=level))


def test_split_acks_go_to_the_machine_by_their_shared_part_and_ready_servers_last():
    async def main():
        machine, applied = Machine(awaited=5), messages.Level.APPLIED
        _, (a, b, c) = linked(machine, 3)
        a.data_received(wire.encode(split(1)) + wire.encode(split(2, applied)))
        received(c, 3)
        b.data_received(wire.encode(split(4, applied)))
        b.data_received(wire.encode(split(5)))
        groups = [(applied, [(a.id, 2), (b.id, 4)]), (messages.Level.READY, [(a.id, 1), (b.id, 5)])]
        assert machine.received == [[(c.id, 3)], *groups]

    anyio.run(main)


def framed(*items):
    payload = msgspec.msgpack.encode(items)
    return len(payload).to_bytes(wire.HEADER_BYTES, "big") + payload


def test_a_split_ack_in_parts_or_with_a_field_of_a_newer_program_is_handled_whole():
    async def main():
        machine = Machine(awaited=1)
        _, (a,) = linked(machine, 1)
        a.data_received(framed(13, split(1).shared, split(1).own, split(99).own))
        a.data_received(wire.encode(split(2))[:20])
        a.data_received(wire.encode(split(2))[20:])
        assert machine.received == [(a.id, messages.Ack(ack(seq))) for seq in (1, 2)]

    anyio.run(main)


@pytest.mark.parametrize(
    "fields",
    [(None, bytes(size)) for size in range(20)] + [(ack(0), bytes(size)) for size in (0, 15, 17, 32)],
)
def test_a_malformed_split_ack_ends_its_link_and_no_other(fields):
    async def main():
        machine = Machine(awaited=2)
        _, (a, b) = linked(machine, 2)
        b.data_received(wire.encode(split(1)))
        a.data_received(framed(13, *fields))
        assert machine.received == [(messages.Level.READY, [(b.id, 1)])]
        assert (a.open, b.open) == (False, True)

    anyio.run(main)


def flat(received: list[object]) -> list[tuple[names.LinkId, int]]:
    """Return the inputs by connection and number, in the order in which the state machine received them."""
    entries = [one for some in received for one in (some if isinstance(some, list) else [some])]
    return [(link, getattr(what, "seq_or_interval", what)) for link, what in entries]


@given(
    st.integers(0, 5),
    st.lists(st.tuples(st.integers(0, 3), st.sampled_from(["ack", "beat", "beat", "sign"]))),
)
def test_in_every_history_each_link_keeps_its_order_and_nothing_overtakes_another_input(
    awaited: int, history: list[tuple[int, str]]
) -> None:
    async def main() -> None:
        machine = Machine(awaited)
        made, links = linked(machine, 4)
        sent = [(links[which].id, number) for number, (which, _) in enumerate(history)]
        for number, (which, what) in enumerate(history):
            if what == "ack":
                received(links[which], number)
                continue
            links[which].data_received(
                wire.encode(messages.Heartbeat(b"s" if what == "sign" else b"", objects.SerialNumbers(), number))
            )
            if what == "sign":
                assert flat(machine.received)[-1] == sent[number]
                assert sorted(flat(machine.received)) == sorted(sent[: number + 1])
        made.feed(events.Tick())
        for one in links:
            assert [entry for entry in flat(machine.received) if entry[0] == one.id] == [
                entry for entry in sent if entry[0] == one.id
            ]

    anyio.run(main)


@pytest.mark.parametrize(
    ("awaited", "a_turn", "apart_s", "paused_after"),
    [
        (100, 25, 0.0, [25, 50, 75]),
        (16, 1, 0.0001, [4, 5, 6, 7]),
        (12, 1, 0.0, []),
        (100, 1, 1 / limits.FRAMES_PER_S, []),
    ],
    ids=["once a turn", "not before the last ones", "not in a small site", "not at the pace of one child"],
)
def test_the_process_pauses_only_while_many_acks_arrive_densely(monkeypatch, awaited, a_turn, apart_s, paused_after):
    sent, taken, pauses = [], [], []
    monkeypatch.setattr(ack_batch, "WAIT_S", 3600.0)
    monkeypatch.setattr(ack_batch, "time", types.SimpleNamespace(sleep=lambda _s: pauses.append(len(sent))))

    async def main():
        batch = ack_batch.AckBatch(lambda: awaited, taken.extend, print, print, print, lambda: len(sent) * apart_s)
        for number in range(awaited):
            sent.append(number)
            batch.add(names.LinkId(number), wire.encode(messages.Ack(ack(1))))
            if len(sent) % a_turn == 0:
                await anyio.lowlevel.checkpoint()

    anyio.run(main)
    assert pauses == paused_after
    assert [number for number, _, _ in taken] == sent
