"""A hold is exact and compact at any size, and an older agent never reads it as a smaller one."""

import random

import msgspec
import pytest

from tiercast.common import limits
from tiercast_core.propagation.protocol import objects

SIZES = (0, 1, 200, 257, 999, 1000)


class HoldOfRelease06(msgspec.Struct, array_like=True):
    everyone: bool = False
    servers: tuple[str, ...] = ()
    for_replicas: bool = False


def fleet(rng, count):
    ids = [f"{rng.getrandbits(64):016x}" for _ in range(count - 3)]
    return [*ids, "name:a", "name:a1", "name:b"]  # the placeholders of servers that have not joined


@pytest.mark.parametrize("first_size", SIZES)
@pytest.mark.parametrize("second_size", SIZES)
def test_the_union_of_two_holds_has_exactly_their_servers(first_size, second_size):
    rng = random.Random(first_size + second_size)
    known = fleet(rng, 1000)
    selections = [rng.sample(known, size) for size in (first_size, second_size)]
    first, second = (objects.HeldServers.select(one, known) for one in selections)
    both, expected = first.union(second), set().union(*selections)
    assert set(filter(both.halts, known)) == expected
    assert both.union(first) == both.union(second) == both
    older = msgspec.msgpack.decode(objects.encode(both), type=HoldOfRelease06)
    assert older.everyone or set(older.servers) == expected


def test_a_hold_of_half_the_servers_needs_about_one_byte_for_each_server():
    rng = random.Random(0)
    known = fleet(rng, limits.SERVERS)
    hold = objects.HeldServers.select(rng.sample(known, len(known) // 2), known)
    assert len(objects.encode(hold)) < 1.2 * len(known)
