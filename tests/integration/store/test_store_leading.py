"""Tests that leadership moves to the member that sends all commands, and away from a member with a full disk."""

import errno
import pathlib

import pytest

from coordinator.store.backends import raft
from coordinator.store.backends.raft import forwarding
from tests.support import conditions, store_group
from tiercast import errors

pytestmark = [pytest.mark.integration, pytest.mark.anyio]


async def test_member_that_sends_all_commands_eventually_becomes_the_leader(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forwarding, "TRANSFER_COMMANDS", 10)
    monkeypatch.setattr(forwarding, "TRANSFER_AFTER_S", 0.0)
    group = store_group.Group(tmp_path)
    await group.make()
    try:
        await group.open()
        leader = await group.leader()
        busy = next(name for name in group.members if name != leader)
        written = 0

        async def leads() -> bool:
            nonlocal written
            written += 1
            await group.put(busy, f"/{written}")
            return group.stores[busy]._member.core.leader_state is not None

        await conditions.eventually(leads)
        found = await group.stores[leader].scan(b"/")
        assert len(found.items) == written, "each was done once"
    finally:
        await group.close()


async def test_reads_attract_the_leadership_and_stay_current_during_the_transfer(tmp_path, monkeypatch):
    monkeypatch.setattr(forwarding, "TRANSFER_AFTER_S", 0.0)
    group = store_group.Group(tmp_path)
    await group.make()
    try:
        await group.open()
        leader = await group.leader()
        busy = next(name for name in group.members if name != leader)
        written = 0

        async def leads():
            nonlocal written
            written += 1
            assert written < forwarding.TRANSFER_COMMANDS / 4, "the reads have not moved the leadership"
            await group.put(busy, f"/{written}")
            for name in (*group.members, *[busy] * 50):
                assert await group.stores[name].get(b"/%d" % written) is not None
            return group.stores[busy]._member.core.leader_state is not None

        await conditions.eventually(leads)
    finally:
        await group.close()


async def test_a_leader_with_a_full_disk_transfers_the_leadership_or_reports_that_all_are_full(
    tmp_path: pathlib.Path,
) -> None:
    group = store_group.Group(tmp_path)
    await group.make()
    try:
        await group.open()
        first = await group.leader()
        fill(group.stores[first])
        written = 0

        async def another_leads() -> bool:
            nonlocal written
            written += 1
            await group.put(first, f"/{written}")
            return group.stores[first]._member.core.leader_state is None

        await conditions.eventually(another_leads)
        assert await group.leader() != first
        for store in group.stores.values():
            fill(store)

        async def refused() -> bool:
            try:
                await group.put(first, "/full")
            except errors.NoSpaceError as full:
                return "too many of the store's members have a full disk" in full.message
            return False

        await conditions.eventually(refused)
        assert len((await group.stores[first].scan(b"/")).items) >= written, "it can be read all the same"
        assert (await group.stores[first].status()).alarms == ("NOSPACE: the store's disk is full",)
        for store in group.stores.values():
            del store._member.opened.writer._try_reserve  # type: ignore[attr-defined]
            store._member.disk_space._ahead = 0

        async def goes_on() -> bool:
            try:
                await group.put(first, "/room")
            except errors.NoSpaceError:
                return False
            return not (await group.stores[first].status()).alarms

        await conditions.eventually(goes_on)
    finally:
        await group.close()


def fill(store: raft.RaftStore) -> None:
    """Prevent the member from reserving any more disk space."""
    held = store._member
    held.opened.writer._try_reserve = lambda _size: OSError(errno.ENOSPC, "full")  # type: ignore[method-assign]
    held.disk_space._ahead = 1 << 30
