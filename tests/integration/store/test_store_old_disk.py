"""Tests store members whose disks were restored from an old copy or wiped."""

import pathlib
import shutil

import pytest

from coordinator.store import commands
from coordinator.store.backends.raft import catching_up, store
from coordinator.store.backends.raft.disk import files, journal, snapshot
from tests.support import conditions, store_disk, store_group, store_writer
from tiercast import errors

pytestmark = [pytest.mark.integration, pytest.mark.anyio]


async def started(base: pathlib.Path) -> store_group.Group:
    group = store_group.Group(base)
    await group.make()
    await group.open()
    await group.put(await group.leader(), "/before")
    return group


async def copied(group: store_group.Group, name: str) -> pathlib.Path:
    """Copy a member's disk, and let the member continue."""
    await group.close(name)
    copy = group.base / f"copy-of-{name}"
    shutil.copytree(group.base / name, copy)
    await group.open(name)
    return copy


def put_back(group: store_group.Group, name: str, copy: pathlib.Path) -> None:
    shutil.rmtree(group.base / name)
    shutil.copytree(copy, group.base / name)


async def test_returning_member_reports_and_keeps_the_entries_that_the_others_lost(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    group = await started(tmp_path)
    copy = await copied(group, "m3")
    await group.close("m2")
    leader = await group.leader()
    await group.put(leader, "/acknowledged", b"by m1 and m3 alone")
    committed = (await group.stores[leader].status()).committed

    async def noted() -> bool:
        """Idle members record their commit index."""
        return all(store._member._notes._noted >= committed for store in group.stores.values())

    await conditions.eventually(noted)
    await group.close("m3", "m1")
    put_back(group, "m3", copy)
    await group.open("m2", "m3")
    await group.put(await group.leader(), "/after")
    assert await group.stores["m2"].get(b"/acknowledged") is None

    await group.open("m1")

    async def noticed() -> bool:
        return all(
            [
                " ".join(await group.stores[one].lost()).startswith("store member m1 still has some")
                for one in ("m2", "m3")
            ]
        )

    await conditions.eventually(noticed)
    monkeypatch.undo()  # the check is repeated many times

    async def refused_by_name() -> bool:
        try:
            await group.stores["m1"].get(b"/acknowledged")
        except errors.NeedsRecoveryError as problem:
            return "this member still has the changes" in problem.message
        except errors.NoQuorumError:  # it may first campaign without success
            return False
        raise AssertionError("a read without a majority")

    await conditions.eventually(refused_by_name)
    assert any("acknowledged changes" in status for status in (await group.stores["m2"].status()).alarms)
    await group.close()
    assert b"by m1 and m3 alone" in b"".join(one.read_bytes() for one in (tmp_path / "m1").glob("journal-*"))


@pytest.mark.parametrize("empty", [False, True])
async def test_a_member_with_an_older_disk_follows_without_a_vote_until_it_has_caught_up(
    tmp_path: pathlib.Path, empty: bool
) -> None:
    group = await started(tmp_path)
    leader = await group.leader()
    name = next(one for one in group.members if one != leader)
    copy = await copied(group, name)
    for number in range(20):
        await group.put(await group.leader(), f"/later/{number}")

    async def acknowledged() -> bool:
        status = await group.stores[await group.leader()].status()
        return all(one.matched in {None, status.committed} for one in status.members)

    await conditions.eventually(acknowledged)
    await group.close(name)
    put_back(group, name, copy)
    if empty:
        shutil.rmtree(tmp_path / name)
        held = files.DiskFiles(tmp_path / name)
        identity = journal.Identity(store_group.CLUSTER, name, group.members)
        catching_up.recreate_member(held, identity, store_disk.SeededRandom(5))
        held.close()
    await group.open(name)

    async def is_noticed_and_repaired() -> bool:
        leader = group.stores[await group.leader()]
        is_noticed = bool(leader._member.core.leader_state.others[name].lost_index)
        return is_noticed and not any(one.note for one in await leader.members())

    await conditions.eventually(is_noticed_and_repaired)

    async def whole() -> bool:
        votes = not (await group.stores[name].status()).alarms
        return votes and not (tmp_path / name / catching_up.MARK).exists()

    await conditions.eventually(whole)
    assert await group.stores[name].get(b"/later/19") is not None
    await group.close()


async def test_an_emptied_member_waits_for_a_member_that_may_still_accept_its_old_disk(tmp_path):
    group = await started(tmp_path)
    await group.close("m3")
    shutil.rmtree(tmp_path / "m3")
    directory = files.DiskFiles(tmp_path / "m3")
    identity = journal.Identity(store_group.CLUSTER, "m3", group.members)
    catching_up.recreate_member(directory, identity, store_disk.SeededRandom(5))
    directory.close()
    group.revoked_keys |= {"m1": 1, "m3": 1}
    await group.open("m3")
    emptied, greetings = group.stores["m3"], []
    links = emptied._links[0]
    on_greeting = links.on_greeting
    links.on_greeting = lambda sender, greeting: (greetings.append(sender), on_greeting(sender, greeting))

    async def was_rejected_twice():
        return greetings.count("m2") > 1 and (await emptied.status()).alarms[-1].endswith("heard from m2")

    await conditions.eventually(was_rejected_twice)
    assert (await emptied.status()).term == 0
    group.revoked_keys["m2"] = 1

    async def has_caught_up():
        return not (await emptied.status()).alarms

    await conditions.eventually(has_caught_up)
    assert await emptied.get(b"/before") is not None
    await group.close()


def _delete(pattern):
    return lambda directory: [path.unlink() for path in directory.glob(pattern)]


def _swap_for_a_copy(directory):
    shutil.copytree(directory.rename(directory.with_name("moved")), directory)


@pytest.mark.parametrize(
    "damage",
    [shutil.rmtree, _swap_for_a_copy, _delete("*"), _delete(f"{journal.PREFIX}*"), _delete(f"{snapshot.PREFIX}*")],
)
async def test_a_running_member_reports_that_its_files_are_gone_and_keeps_serving(tmp_path, damage):
    options = {"clock": store_writer.RealClock(), "random": store_disk.SeededRandom(5), "create": True}
    async with await store.open_store(tmp_path / "store", cluster=store_group.CLUSTER, **options) as member:
        await member.commit(commands.Txn(success=(commands.put(b"/before", b"1"),)))
        await member.take_snapshot()
        member.check_files(pytest.fail)
        assert not (await member.status()).alarms
        damage(tmp_path / "store")
        changes = []
        for _ in range(2):
            member.check_files(lambda: changes.append(member.lost_files))
        (alarm,) = (await member.status()).alarms
        assert "tiercast backup create" in alarm
        assert changes == [(alarm,)]
        assert await member.snapshot(tmp_path / "export") == member.revision
