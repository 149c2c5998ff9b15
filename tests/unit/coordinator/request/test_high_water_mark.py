"""The mark of what was issued is raised after every commit, and most of that is done beforehand."""

import errno
import pathlib
import threading

import anyio
import pytest

from coordinator.state import high_water_mark
from tests.support import builders, mic_world
from tiercast_core import names
from tiercast_core.host import disk
from tiercast_core.propagation import master

OTHER = builders.modify(lambda plain: plain["roles"]["web1"]["params"].update(environment={"N": "1"}))

OVERTAKES_S = 0.1  # a thread that does not wait is done within this time


def full(_name: str, _data: bytes) -> None:
    raise OSError(errno.ENOSPC, "No space left on device")


def test_the_mark_of_the_next_revision_is_written_before_that_is_applied() -> None:
    world = mic_world.World()

    async def play() -> None:
        served, _ = await world.open()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(world.disk, "stage", full)
            await served.ctx.expect_revision()  # a full disk is a matter of the next change
        await served.ctx.expect_revision()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(world.disk, "stage", full)
            code, answer = await world.apply(served, builders.document(), keep=0)  # turns need a second target
            assert (code, answer["version"]) == ("", [1, 2]), "everything was there already"
            code, _ = await world.apply(served, OTHER)
            assert code == "no_space"
        issued = high_water_mark.mark_of(served.ctx.state.content)
        assert high_water_mark.HighWater(world.disk).mark == issued

    anyio.run(play)


def test_a_need_of_recovery_is_stored_after_the_mark_that_is_being_prepared() -> None:
    """Both write the same temporary file."""
    meanwhile: list[dict[str, bytes]] = []
    needed = high_water_mark.Mark(names.Version(1, 9), names.Serial(1, 9), "newer elsewhere")

    class Slow(mic_world.Disk):
        def stage(self, name: str, data: bytes) -> None:
            if not recovering.ident:
                recovering.start()
                recovering.join(OVERTAKES_S)
                meanwhile.append(dict(self.files))
            super().stage(name, data)

    slow = Slow()
    mark = high_water_mark.HighWater(slow)
    recovering = threading.Thread(target=mark.raise_to, args=(needed,))
    mark.prepare(high_water_mark.Mark(names.Version(1, 2), names.Serial(1, 2)))
    recovering.join()
    assert meanwhile == [{}]
    assert high_water_mark.HighWater(slow).mark == needed


def test_a_change_in_progress_does_not_hide_that_the_store_is_outdated() -> None:
    world = mic_world.World()

    async def play() -> None:
        served, _ = await world.open()
        newer = master.NeedsRecovery(names.Version(1, 2), "a server has a newer revision")
        world.store.after = lambda _txn: served.perform(newer)
        await world.apply(served, builders.document())
        world.store.after = lambda _txn: None
        again, _ = await world.open()
        assert (served.recovery, again.recovery) == (newer.reason, newer.reason)

    anyio.run(play)


def test_a_mark_is_raised_where_a_cleaner_has_removed_what_was_prepared(tmp_path: pathlib.Path) -> None:
    mark = high_water_mark.HighWater(disk.DirectoryDisk(tmp_path))
    for number in range(1, 4):
        following = high_water_mark.Mark(names.Version(1, number), names.Serial(1, number))
        assert not mark.is_prepared(following)
        mark.prepare(following)
        assert mark.is_prepared(following)
        for path in tmp_path.iterdir() if number == 2 else ():
            if path.name != high_water_mark.NAME:
                path.unlink()
        mark.raise_to(following)
        assert high_water_mark.HighWater(disk.DirectoryDisk(tmp_path)).mark == following
