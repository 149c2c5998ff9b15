"""Starting or ending the history of one folder reads only that folder, and holds up no other writer."""

import anyio
import pytest

from coordinator.state import keys
from coordinator.store import commands, port
from tests.support import conditions, history_world
from tiercast.api import base, kv, staged_changes

pytestmark = pytest.mark.anyio
OTHER_KEYS = 500


class World(history_world.World):
    """Counts the keys of `data/` that the coordinator reads from the store."""

    def count_reads(self, monkeypatch):
        scan, watch, self.keys_read = self.store.scan, self.store.watch, 0
        self.before_scan = anyio.lowlevel.checkpoint

        async def counting_scan(prefix, **options):
            if options.get("revision"):
                await self.before_scan()
            found = await scan(prefix, **options)
            self.keys_read += sum(one.key.startswith(b"/kv/data/") for one in found.items)
            return found

        def counting_watch(prefix, from_revision=0, **options):
            self.keys_read += OTHER_KEYS * (not from_revision and b"/kv/data/".startswith(prefix))
            return watch(prefix, from_revision, **options)

        monkeypatch.setattr(self.store, "scan", counting_scan)
        monkeypatch.setattr(self.store, "watch", counting_watch)

    async def apply_folder(self, folder, value):
        found = await self.store.scan(keys.KV + folder.encode())
        guard = kv.FolderGuard(prefix=folder, revision=found.revision, count=len(found.items))
        write = staged_changes.Write(key=f"{folder}size", value=value)
        await self.call(base.Verb.KV_STAGE, staged_changes.NewChange(folder=guard, writes=(write,), keeps_history=True))


@pytest.fixture
async def world(monkeypatch):
    made = World()
    await made.write_directly(*(commands.put(b"/kv/data/%d" % one, b"x") for one in range(OTHER_KEYS)))
    async with made.leader():
        await made.put("shop/size", "1")
        made.count_reads(monkeypatch)
        yield made


async def test_the_first_apply_of_a_folder_reads_no_other_keys(world):
    await world.apply_folder("shop/", "2")
    assert await world.changes("shop/size") == [("2", "admin"), ("1", "")]
    assert world.keys_read == 0


async def test_many_folders_can_be_applied_at_once(world):
    async with anyio.create_task_group() as tasks:
        for number in range(20):
            tasks.start_soon(world.apply_folder, f"team{number}/", "1")
    assert [await world.changes(f"team{number}/size") for number in range(20)] == [[("1", "admin")]] * 20
    assert world.keys_read == 0


async def test_other_writes_continue_while_a_new_folder_is_read(world):
    async def write_elsewhere():
        world.before_scan = anyio.lowlevel.checkpoint
        await world.put("flags/sale", "on")

    world.before_scan = write_elsewhere
    await world.apply_folder("shop/", "2")
    assert await world.changes("flags/sale") == [("on", "admin")]


async def test_a_change_during_the_read_of_a_new_prefix_is_in_its_history_once(world):
    async def write_unrecorded():
        await world.write_directly(commands.put(b"/kv/shop/size", b"2"))

    world.before_scan = write_unrecorded
    await world.list_prefixes("flags/", "shop/")
    await world.put("shop/size", "3")
    assert await world.changes("shop/size") == [("3", "admin"), ("2", ""), ("1", "")]


async def test_a_history_ends_and_widens_without_reading_other_keys(world):
    await world.list_prefixes("flags/", "shop/", "team/a/")
    await world.put("team/a/size", "1")
    await world.put("team/b/size", "1")
    await world.list_prefixes("flags/", "team/")
    for key in ("team/a/size", "team/b/size"):
        await world.put(key, "2")
    assert await world.changes("team/a/size") == [("2", "admin"), ("1", "admin")]
    assert await world.changes("team/b/size") == [("2", "admin"), ("1", "")]
    assert (await world.changes("shop/size"), world.keys_read) == ([], 0)


async def test_all_keys_are_read_again_if_the_store_has_forgotten_the_revision_of_the_watch(world):
    async def fail():
        raise port.unreadable_revision_error(1, is_future=False)

    world.before_scan = fail
    await world.apply_folder("shop/", "2")
    await conditions.eventually(lambda: world.keys_read)
    assert await world.changes("shop/size") == [("2", "admin"), ("1", "")]
