"""Tests that an unauthenticated client on a member's port can change nothing, and costs the member little."""

import pathlib
import subprocess
import sys
import tracemalloc
from collections.abc import Iterator

import pytest

from tests.contracts import holes, ports, stores
from tests.support import store_without_pickle

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning"),  # defined by pysyncobj
]

BOMB_BYTES = 32 << 20
CHEAP_BYTES = 2 << 20
TWO_GIB = (1 << 31) - 1


@pytest.fixture
def memory() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


def peak_bytes() -> int:
    """Return the peak memory use since the last call, relative to the current use."""
    held, peak = tracemalloc.get_traced_memory()
    tracemalloc.reset_peak()
    return peak - held


def asking_for(member: str) -> bytes:
    """The library's message that adds a member, as `pickle` writes it."""
    return b"(lS'add'\naS'" + member.encode() + b"'\na."


async def test_an_unauthenticated_peer_cannot_run_code(side: str, tmp_path: pathlib.Path) -> None:
    made = tmp_path / "made by a stranger"
    code = b"cposix\nmkdir\n(S'" + str(made).encode() + b"'\ntR."
    async with ports.PORTS[side](tmp_path / "store") as port:
        for outsider in port.hostile_peers:
            await outsider.say(outsider.frame(code))
        with holes.decisive():
            assert not made.exists()


def test_a_store_works_where_nothing_can_be_pickled(side: str, tmp_path: pathlib.Path) -> None:
    program = [sys.executable, "-m", store_without_pickle.__name__, side, str(tmp_path)]
    result = subprocess.run(program, stdout=subprocess.PIPE, check=True, text=True).stdout
    with holes.decisive():
        assert result != "pickled\n"
    assert result == f"{(store_without_pickle.KEYS + 1) + 3 * (store_without_pickle.KEYS + 3)} keys\n"


async def test_a_small_frame_of_an_unauthenticated_peer_uses_little_memory(
    side: str, tmp_path: pathlib.Path, memory: None
) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        for outsider in port.hostile_peers:
            bomb = outsider.frame(bytes(BOMB_BYTES))
            peak_bytes()
            await outsider.say(bomb)
            with holes.decisive():
                assert peak_bytes() < CHEAP_BYTES


async def test_a_length_of_two_gib_is_not_waited_for(side: str, tmp_path: pathlib.Path, memory: None) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        for outsider in port.hostile_peers:
            peak_bytes()
            piece = bytes(ports.PIECE_BYTES)
            await outsider.say(outsider.head(TWO_GIB), *[piece] * (2 * CHEAP_BYTES // len(piece)))
            with holes.decisive():
                assert peak_bytes() < CHEAP_BYTES


async def test_an_unauthenticated_peer_cannot_add_a_member(side: str, tmp_path: pathlib.Path) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        for outsider in port.hostile_peers:
            await outsider.say(outsider.frame(asking_for("127.0.0.1:9")))
        await port.join()
        with holes.decisive():
            assert await stores.SIDES[side].acknowledges(port.store, b"/k")


async def test_members_are_not_added_three_at_a_time(side: str, tmp_path: pathlib.Path) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        before = len((await port.store.status()).members)
        for outsider in port.hostile_peers:
            await outsider.say(*[outsider.frame(asking_for(f"127.0.0.1:{at}")) for at in (9, 10, 11)])
        with holes.decisive():
            assert len((await port.store.status()).members) <= before + 1
