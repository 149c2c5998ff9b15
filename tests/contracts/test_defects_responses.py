"""Tests that each response arrives exactly once, reaches the right caller, and is correct when it is sent."""

import asyncio
import pathlib

import pytest

from coordinator.store.backends.raft import client_calls
from tests.contracts import defects, groups, stores
from tiercast import errors

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.filterwarnings("ignore:unclosed file:ResourceWarning"),  # pysyncobj leaves files open
]

READS = 800  # pysyncobj returns two stale reads in five on an idle machine, and far fewer on a busy one


async def test_a_command_that_cannot_be_applied_does_not_block_later_commands(
    side: str, tmp_path: pathlib.Path
) -> None:
    operations = stores.SIDES[side]
    async with await operations.opening(tmp_path / "store") as store:
        await stores.put(store, b"/before")
        await operations.append_invalid_command(store)
        with defects.fails_on_pysyncobj():
            assert await operations.acknowledges(store, b"/after")
    async with await operations.opening(tmp_path / "store") as store:
        await stores.put(store, b"/after a restart")
        assert len((await store.scan(b"/")).items) == 3


async def test_a_command_is_applied_once_even_if_its_callback_raises(side: str, tmp_path: pathlib.Path) -> None:
    operations = stores.SIDES[side]
    async with await operations.opening(tmp_path / "store") as store:
        await operations.put_with_failing_callback(store, b"/k")
        await stores.put(store, b"/after")
        item = await store.get(b"/k")
        assert item is not None
        with defects.fails_on_pysyncobj():
            assert item.version == 1


async def test_every_member_reads_an_acknowledged_write_immediately(side: str, tmp_path: pathlib.Path) -> None:
    async with groups.GROUPS[side](tmp_path) as group:
        leader = await group.leader()
        for number in range(READS):
            value = b"%d" % number
            await stores.put(group.stores[leader], b"/k", value)
            read = await asyncio.gather(*(groups.read(store, b"/k") for store in group.stores.values()))
            with defects.fails_on_pysyncobj():
                assert read == [value] * 3


async def test_a_partitioned_leader_does_not_return_a_stale_value(
    side: str, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with groups.GROUPS[side](tmp_path) as group:
        old = await group.leader()
        await stores.put(group.stores[old], b"/k", b"old")
        group.partition(old)
        new = await group.leader(old)
        await stores.put(group.stores[new], b"/k", b"new")
        monkeypatch.setattr(client_calls, "QUORUM_S", 0.5)
        read = await groups.read(group.stores[old], b"/k")
        with defects.fails_on_pysyncobj():
            assert read in (None, b"new")


async def test_a_write_whose_response_is_lost_reports_an_unknown_outcome(
    side: str, tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client_calls, "UNKNOWN_OUTCOME_S", 0.5)
    async with groups.GROUPS[side](tmp_path) as group:
        leader = await group.leader()
        follower = next(name for name in group.stores if name != leader)
        await stores.put(group.stores[follower], b"/before")
        group.drop_incoming(follower)
        with pytest.raises((errors.NoQuorumError, errors.UnknownOutcomeError)) as raised:
            await stores.put(group.stores[follower], b"/k")
        assert await groups.read(group.stores[leader], b"/k") is not None, "only the response must be lost"
        with defects.fails_on_pysyncobj():
            assert isinstance(raised.value, errors.UnknownOutcomeError)


async def test_a_value_of_any_size_is_replicated_without_errors(side: str, tmp_path: pathlib.Path) -> None:
    async with groups.GROUPS[side](tmp_path) as group:
        leader = await group.leader()
        for number, count in enumerate((4, 240, 260, 1200)):
            value = bytes(range(256)) * count
            await stores.put(group.stores[leader], b"/%d" % number, value)
            with defects.fails_on_pysyncobj():
                assert group.failures() == []
