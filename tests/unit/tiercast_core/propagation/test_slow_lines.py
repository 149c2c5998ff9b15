"""Heartbeats and roll-ups on slow and metered lines."""

import random

import pytest

from tests.unit.tiercast_core.propagation import greeted_parent, polling_child
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.child import freshness
from tiercast_core.propagation.protocol import events, messages, objects, packing, wire

LINK = names.LinkId(1)
IC = messages.ChildKind.IC


def frames(outputs):
    return [output.frame for output in outputs if isinstance(output, events.Send)]


def metered_parent(kind=IC):
    parent = greeted_parent.Parent().publisher
    parent.metered.intervals_s = {names.ServerName("s1"): 30}
    cluster = greeted_parent.CLUSTER
    hello = messages.Hello(
        messages.GREETING, cluster, kind, "ic1", 1, objects.SerialNumbers(), "", b"", None, messages.PROTOCOL
    )
    parent.handle(events.ChildConnected(LINK, names.ServerId("one")), 0.0)
    parent.handle(events.FrameReceived(LINK, hello), 0.0)
    return parent


def announcements(parent, seconds):
    """Return the intervals that the parent announces, second by second, to a child that keeps sending."""
    announced = {}
    for second in seconds:
        parent.handle(events.SlowFrameArriving(LINK), float(second))
        for beat in frames(parent.handle(events.Tick(), float(second))):
            announced[second] = beat.seq_or_interval
    return announced


def disconnected_at(parent, seconds):
    for second in seconds:
        parent.handle(events.Tick(), float(second))
        if not parent.children:
            return second
    return None


def test_an_idle_relay_of_a_metered_site_gets_one_heartbeat_per_interval():
    assert announcements(metered_parent(), range(100)) == {
        0: 0,
        2: 0,
        4: 0,
        6: 0,
        8: 0,
        10: 30,
        40: 30,
        70: 30,
    }


def test_server_agents_keep_the_usual_heartbeats():
    parent = metered_parent(messages.ChildKind.SHELL)
    assert announcements(parent, range(50)) == dict.fromkeys(range(0, 50, 2), 0)
    assert disconnected_at(parent, range(50, 100)) == 49 + limits.SILENT_S + 1


def test_a_silent_metered_site_is_disconnected_one_interval_later():
    parent = metered_parent()
    announcements(parent, range(21))
    assert disconnected_at(parent, range(21, 100)) == 20 + 30 + limits.SILENT_S + 1


def test_after_the_setting_is_removed_a_relay_has_the_usual_time_to_respond():
    parent = metered_parent()
    announcements(parent, range(21))
    assert disconnected_at(parent, range(21, 35)) is None
    parent.metered.intervals_s = {}
    assert disconnected_at(parent, range(35, 100)) == 35 + limits.SILENT_S + 1


def test_a_child_waits_for_a_slow_frame_without_asking_for_it_again():
    child = polling_child.Child("elsewhere", theirs=0).machine
    sent = []
    for second in range(1, 21):
        child.handle(events.SlowFrameArriving(LINK), float(second))
        sent += frames(child.handle(events.Tick(), float(second)))
    assert child.link == LINK
    assert sent == [messages.Offer((), None)] * 10
    child.handle(events.Tick(), 20 + limits.SILENT_S + 1)
    assert child.link is None


def test_a_packed_roll_up_does_not_repeat_the_ids_of_the_last_one():
    rng, packer, unpacker = random.Random(1), packing.Packer(), packing.Unpacker()
    rows = tuple(messages.Row(names.ServerId(rng.randbytes(16).hex()), True, None) for _ in range(100))
    for seq in (1, 2):
        rollup = messages.Rollup(seq, False, rows)
        packed = packer.pack(wire.encode(rollup))
        assert wire.decode(unpacker.unpack(packed[wire.HEADER_BYTES :], limits.FRAME_BYTES)) == rollup
    assert len(packed) < len(wire.encode(rollup)) / 20


@pytest.mark.parametrize(
    "payload",
    [b"\xc1\xff\xff", b"\xc1\x03\x00", packing.Packer().pack(bytes(10_000))[wire.HEADER_BYTES :]],
    ids=["damaged", "final block", "too large"],
)
def test_an_invalid_packed_frame_is_a_protocol_error(payload):
    with pytest.raises(errors.ProtocolError):
        packing.Unpacker().unpack(payload, limits.FRAME_BYTES_UNAUTHENTICATED)


def test_the_server_of_a_metered_relay_waits_longer_before_it_asks_other_sites():
    child = polling_child.Child("n1", theirs=7)
    child.machine.freshness.interval_s = 30
    child.passes(freshness.QUIET_S + 30)
    assert list(child.polled_at) == ["n1"]
