"""The emulated lines delay, limit and lose packets as configured."""

import random
import socket
import struct

import pytest

from bench.lines import emulator, model
from tiercast import errors

SYN, ACK = 0x02, 0x10
HERE, SECOND_SITE = socket.inet_aton("127.0.0.1"), socket.inet_aton("198.18.0.2")


def packet(source_port, port, flags):
    ip = struct.pack("!B8xB2x", 0x45, 6) + HERE + SECOND_SITE
    return ip + struct.pack("!HH9xB6x", source_port, port, flags)


def test_a_line_is_read_with_its_parts_in_any_order():
    assert model.parse("600ms,256kbit,1%") == model.parse("0.6s, 1%, 256kbit") == model.Line(0.6, 32_000, 0.01)


@pytest.mark.parametrize("text", ["", "80", "0ms", "1h", "80ms,", "80ms,0kbit", "80ms,nan%", "80ms,1%,2%", "80ms,90%"])
def test_an_invalid_line_is_rejected(text):
    with pytest.raises(errors.UsageError):
        model.parse(text)


def test_packets_queue_at_the_bandwidth_until_the_buffer_is_full():
    direction, line = model.Direction(random.Random(1)), model.Line(0.6, 32_000)
    arrivals = [direction.send(line, 1600, 0.0) for _ in range(42)]
    assert arrivals[:40] == pytest.approx([0.3 + 0.05 * n for n in range(1, 41)])
    assert arrivals[40:] == [None, None]


def test_the_given_share_of_packets_is_lost():
    direction, line = model.Direction(random.Random(1)), model.Line(0.08, 0, 0.1)
    assert 150 < [direction.send(line, 100, 0.0) for _ in range(2000)].count(None) < 250


def test_packets_come_back_from_the_sites_address_and_are_counted_by_direction():
    lines = emulator.Emulator(2)
    lines.respond({"line": {"round_trip_s": 0.5}})
    lines.take(packet(40000, 7401, SYN), 1.0)
    lines.take(packet(7401, 40000, SYN | ACK) + b"xx", 2.0)
    lines.respond({"cut": [1]})
    lines.take(packet(40000, 7401, ACK), 3.0)
    swapped = SECOND_SITE + HERE
    assert [(at, data[12:20]) for at, _, data in lines.in_flight] == [(1.25, swapped), (2.25, swapped)]
    assert lines.respond({}) == {"up": [0, 40], "down": [0, 42], "dialled_at": [0.0, 1.0]}
