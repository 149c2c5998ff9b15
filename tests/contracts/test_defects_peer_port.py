"""Tests that an unauthenticated client on a member's port can change nothing, and costs the member little."""

import pathlib
import subprocess
import sys
import tracemalloc
from collections.abc import Iterator

import pytest

from tests.contracts import defects, ports, stores
from tests.support import store_without_pickle

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning"),  # pysyncobj leaves files open
]

BOMB_BYTES = 32 << 20
MEMORY_LIMIT_BYTES = 2 << 20
TWO_GIB = (1 << 31) - 1


@pytest.fixture
def memory() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


def peak_bytes() -> int:
    """Return the peak memory use since the last call, relative to the current use."""
    current, peak = tracemalloc.get_traced_memory()
    tracemalloc.reset_peak()
    return peak - current


def add_member_message(member: str) -> bytes:
    """Return pysyncobj's pickled message that adds a member."""
    return b"(lS'add'\naS'" + member.encode() + b"'\na."


async def test_an_unauthenticated_peer_cannot_run_code(side: str, tmp_path: pathlib.Path) -> None:
    marker = tmp_path / "created by the peer"
    code = b"cposix\nmkdir\n(S'" + str(marker).encode() + b"'\ntR."
    async with ports.PORTS[side](tmp_path / "store") as port:
        for peer in port.hostile_peers:
            await peer.send(peer.frame(code))
        with defects.fails_on_pysyncobj():
            assert not marker.exists()


def test_the_store_works_without_pickle(side: str, tmp_path: pathlib.Path) -> None:
    program = [sys.executable, "-m", store_without_pickle.__name__, side, str(tmp_path)]
    result = subprocess.run(program, stdout=subprocess.PIPE, check=True, text=True).stdout
    with defects.fails_on_pysyncobj():
        assert result != "pickled\n"
    assert result == f"{(store_without_pickle.KEYS + 1) + 3 * (store_without_pickle.KEYS + 3)} keys\n"


async def test_a_compression_bomb_from_an_unauthenticated_peer_uses_little_memory(
    side: str, tmp_path: pathlib.Path, memory: None
) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        for peer in port.hostile_peers:
            bomb = peer.frame(bytes(BOMB_BYTES))
            peak_bytes()
            await peer.send(bomb)
            with defects.fails_on_pysyncobj():
                assert peak_bytes() < MEMORY_LIMIT_BYTES


async def test_a_frame_that_announces_two_gib_is_not_buffered(side: str, tmp_path: pathlib.Path, memory: None) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        for peer in port.hostile_peers:
            peak_bytes()
            piece = bytes(ports.PIECE_BYTES)
            await peer.send(peer.header(TWO_GIB), *[piece] * (2 * MEMORY_LIMIT_BYTES // len(piece)))
            with defects.fails_on_pysyncobj():
                assert peak_bytes() < MEMORY_LIMIT_BYTES


async def test_an_unauthenticated_peer_cannot_add_a_member(side: str, tmp_path: pathlib.Path) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        for peer in port.hostile_peers:
            await peer.send(peer.frame(add_member_message("127.0.0.1:9")))
        await port.start_quorum()
        with defects.fails_on_pysyncobj():
            assert await stores.SIDES[side].acknowledges(port.store, b"/k")


async def test_members_are_added_at_most_one_at_a_time(side: str, tmp_path: pathlib.Path) -> None:
    async with ports.PORTS[side](tmp_path / "store") as port:
        before = len((await port.store.status()).members)
        for peer in port.hostile_peers:
            await peer.send(*[peer.frame(add_member_message(f"127.0.0.1:{number}")) for number in (9, 10, 11)])
        with defects.fails_on_pysyncobj():
            assert len((await port.store.status()).members) <= before + 1
