"""A server's outbox keeps every acknowledged entry, and never uses an ID twice."""

import errno
import os
import shutil

import anyio
import pytest

from nodeagent.servershell.outbox import log, spool
from tests.support import mic_world
from tiercast import errors
from tiercast.common import limits
from tiercast_core.host import disk
from tiercast_core.propagation.outbox import messages, receiving, records

SALES, LOGS = "/kv/sales/{server}/", "/kv/logs/{server}/"


class Machine:
    def __init__(self, root):
        self.root, self.clock, self.random = root, mic_world.Clock(), mic_world.Random()

    def open(self):
        return log.Log(self.root, SALES, self.clock, self.random)

    def files(self):
        return sorted(self.root.glob("*/*-*[0-9]"))


@pytest.fixture
def machine(tmp_path):
    return Machine(tmp_path / "outbox")


def undelivered(outbox):
    position, values = messages.START, []
    while (found := outbox.read(position))[1]:
        values += (entry.value for entry in found[1])
        position = messages.Position(found[0], found[1][-1].number)
    assert outbox.backlog_after(messages.START).entries == len(values)
    return values


def test_a_power_cut_at_any_byte_of_a_write_keeps_the_earlier_entries(machine):
    outbox = machine.open()
    outbox.append([b"first"])
    (file,) = machine.files()
    size = file.stat().st_size
    outbox.append([b"second"])
    whole = file.read_bytes()
    for end in range(size, len(whole)):
        for tail in (b"", bytes(len(whole) - end)):
            file.write_bytes(whole[:end] + tail)
            assert (undelivered(reopened := machine.open()), reopened.damaged_files()) == ([b"first"], 0)


def test_ids_grow_across_restarts_even_if_the_clock_goes_back(machine):
    ids = []
    for step_s in (0, -900, 0, 5):
        machine.clock.wall = lambda step_s=step_s: 1e9 + step_s
        ids += (one.id for one in machine.open().append([b"a", b"b"]))
    assert ids == sorted(set(ids))
    assert len(undelivered(machine.open())) == 8


def test_an_old_disk_image_delivers_its_new_entries_and_no_old_ones(machine, tmp_path):
    outbox = machine.open()
    outbox.append([b"in the image"])
    shutil.copytree(machine.root, tmp_path / "image")
    cursors = dict([*outbox.append([b"after the image"]), *machine.open().append([b"after a restart"])])
    machine.root = tmp_path / "image"
    restored = machine.open()
    restored.append([b"new"])
    restored.confirm(cursors)
    assert undelivered(restored) == [b"new"]


@pytest.mark.parametrize("broken", range(3))
def test_a_damaged_entry_is_reported_and_does_not_block_the_others(machine, broken):
    values = [b"one", b"two", b"three"]
    machine.open().append(values)
    (file,) = machine.files()
    file.write_bytes(file.read_bytes().replace(values[broken], values[broken].upper()))
    outbox = machine.open()
    assert (undelivered(outbox), outbox.damaged_files()) == (values[:broken] + values[broken + 1 :], 1)


def test_a_rejected_entry_never_appears_and_its_id_is_not_used(machine, monkeypatch):
    outbox = machine.open()
    (first,) = outbox.append([b"first"])

    def fail(_descriptor):
        raise OSError(errno.ENOSPC, "full")

    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", fail)
        with pytest.raises(OSError, match="full"):
            outbox.append([b"rejected"])
    assert outbox.append([b"third"])[0].run > first.run
    assert undelivered(outbox) == undelivered(machine.open()) == [b"first", b"third"]


def test_delivered_entries_are_kept_from_their_delivery_on_and_undelivered_ones_for_ever(machine, monkeypatch):
    monkeypatch.setattr(log, "FILE_ENTRIES", 1)
    outbox, start = machine.open(), machine.clock.wall()
    positions = [outbox.append([b"%d" % number])[0] for number in range(4)]
    for weeks, files in ((2, 4), (2.9, 4), (3.1, 2)):
        machine.clock.wall = lambda weeks=weeks: start + weeks * limits.OUTBOX_KEPT_S
        outbox.confirm(dict([positions[1]]))
        assert (len(machine.files()), undelivered(outbox)) == (files, [b"2", b"3"])


def test_a_restored_store_gets_the_delivered_entries_again(machine):
    outbox = machine.open()
    first, second = outbox.append([b"before the backup", b"after the backup"])
    outbox.confirm(dict([second]))
    outbox.save()
    outbox = machine.open()
    assert undelivered(outbox) == []
    outbox.confirm(dict([first]))
    assert undelivered(outbox) == [b"after the backup"]


@pytest.mark.anyio
async def test_a_full_outbox_rejects_entries_until_some_are_delivered(machine, monkeypatch):
    monkeypatch.setattr(limits, "OUTBOX_BYTES", 5 * (100 + records.OVERHEAD_BYTES))
    stored, results = spool.Spool(machine.root, machine.clock, machine.random), []

    async def send():
        try:
            results.append(await stored.append(SALES, bytes(100)))
        except errors.NoSpaceError:
            results.append(None)

    async with anyio.create_task_group() as tasks:
        for _ in range(8):
            tasks.start_soon(send)
    accepted = sorted(filter(None, results))
    assert ([one.number for one in accepted], stored.logs[SALES].is_full) == ([1, 2, 3, 4, 5], True)
    stored.logs[SALES].confirm(dict(accepted[:1]))
    assert (await stored.append(SALES, bytes(100))).number == 6


def test_an_outbox_counts_as_full_until_it_has_room_for_any_entry(machine, monkeypatch):
    monkeypatch.setattr(limits, "OUTBOX_BYTES", 2500)
    monkeypatch.setattr(limits, "OUTBOX_ENTRY_BYTES", 1000)
    outbox = machine.open()
    first, _second = outbox.append([bytes(1000)] * 3)
    assert outbox.append([b"a small entry"])
    assert (outbox.is_full, machine.open().is_full) == (True, True)
    outbox.confirm(dict([first]))
    assert not outbox.is_full


def deliver(outbox, cursors):
    """Deliver everything to a store that has these cursors. Return the new entries and the new cursors."""
    values = []
    outbox.confirm(cursors)
    while (found := outbox.read(messages.START))[1]:
        part = messages.EntryRange(SALES, messages.START, found[0], [(one.number, one.value) for one in found[1]])
        accepted, cursors = receiving.select_new_entries(messages.Outbox(cursors, messages.Capacity(10**9), 40), part)
        values += (value for _position, value in accepted)
        outbox.confirm(cursors)
    return values, cursors


@pytest.mark.parametrize("restarts", [1, receiving.RUNS_KEPT + 3])
def test_entries_copied_from_a_dead_machine_are_delivered_once_after_its_replacement_has_sent(
    machine, tmp_path, monkeypatch, restarts
):
    monkeypatch.setattr(limits, "OUTBOX_KEPT_S", 0)
    cursors = {}
    for _ in range(restarts):
        (outbox := machine.open()).append([b"delivered"])
        _values, cursors = deliver(outbox, cursors)
    outbox.append([b"same run"])
    machine.open().append([b"later run"])
    old, machine.root = machine.root, tmp_path / "replacement"
    machine.clock.wall = lambda: 4e9
    (outbox := machine.open()).append([b"new"])
    _values, cursors = deliver(outbox, cursors)
    outbox.append([b"not yet delivered"])
    shutil.copytree(old, machine.root, dirs_exist_ok=True)
    values, cursors = deliver(machine.open(), cursors)
    assert values == [b"same run", b"later run", b"not yet delivered"]
    assert deliver(machine.open(), cursors)[0] == []


def test_runs_that_the_store_has_forgotten_are_not_sent_again_but_those_that_a_restore_has_lost_are(machine):
    cursors, backups = {}, []
    for number in range(receiving.RUNS_KEPT + 5):
        (outbox := machine.open()).append([b"%d" % number])
        values, cursors = deliver(outbox, cursors)
        assert values == [b"%d" % number]
        backups.append(cursors)
    assert deliver(machine.open(), backups[-3])[0] == [b"%d" % (number - 1), b"%d" % number]


def test_the_single_position_of_an_earlier_release_covers_all_earlier_runs(machine):
    machine.open().append([b"first run"])
    position, _later = machine.open().append([b"delivered", b"waiting"])
    (machine.files()[0].parent / log.DELIVERED).write_text(position.id)
    assert undelivered(machine.open()) == [b"waiting"]


@pytest.mark.anyio
async def test_a_full_disk_evicts_copies_of_delivered_entries_but_no_undelivered_entry(machine, monkeypatch):
    monkeypatch.setattr(log, "FILE_ENTRIES", 1)
    write = disk.DirectoryDisk.write

    def write_to_small_disk(self, name, data):
        if len(machine.files()) >= 4:
            raise OSError(errno.ENOSPC, "full")
        write(self, name, data)

    monkeypatch.setattr(disk.DirectoryDisk, "write", write_to_small_disk)
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    positions = [await stored.append(SALES, b"%d" % number) for number in range(4)]
    stored.logs[SALES].confirm(dict([positions[1]]))
    await stored.append(LOGS, b"another outbox")
    await stored.append(SALES, b"4")
    with pytest.raises(errors.NoSpaceError):
        await stored.append(SALES, b"5")
    assert undelivered(stored.logs[SALES]) == [b"2", b"3", b"4"]


@pytest.mark.anyio
@pytest.mark.parametrize("origin", [log.SendIdentity(id="sale-1"), log.SendIdentity(request="abc")])
async def test_a_repeated_send_appends_nothing_even_after_a_restart_and_a_change_of_the_prefix(machine, origin):
    stored, results = spool.Spool(machine.root, machine.clock, machine.random), []

    async def send():
        results.append(await stored.send(SALES, b"sale", origin))

    async with anyio.create_task_group() as tasks:
        for _ in range(3):
            tasks.start_soon(send)
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    await send()
    results.append(await stored.send(LOGS, b"sale", origin))
    assert sorted(results) == [results[0]._replace(is_repeated=index > 0) for index in range(5)]
    with pytest.raises(errors.ConflictError):
        await stored.send(SALES, b"another sale", origin)
    assert undelivered(stored.logs[SALES]) == [b"sale"]
    stored.listed = (SALES, LOGS)
    assert not (await stored.send(LOGS, b"sale", origin)).is_repeated


def test_an_id_whose_entry_a_crash_has_lost_can_be_used_again(machine):
    outbox = machine.open()
    (kept,) = outbox.append([b"kept"], [log.SendIdentity("1")])
    (file,) = machine.files()
    before = file.read_bytes()
    outbox.append([b"lost", b"lost too"], [log.SendIdentity("2"), log.SendIdentity("3")])
    file.write_bytes(before)
    machine.open().append([b"later"], [log.SendIdentity("4")])
    outbox = machine.open()
    assert [bool(outbox.find(log.SendIdentity(one), b"")) for one in "1234"] == [True, False, False, True]
    assert outbox.find(log.SendIdentity("1"), b"kept") == (kept, True)


def test_only_the_newest_ids_are_kept(machine, monkeypatch):
    monkeypatch.setattr(log, "IDS_KEPT", 3)
    outbox = machine.open()
    for number in range(8):
        outbox.append([b""], [log.SendIdentity(str(number))])
    for one in (outbox, machine.open()):
        assert [number for number in range(8) if one.find(log.SendIdentity(str(number)), b"")] == [5, 6, 7]


@pytest.mark.anyio
async def test_ids_grow_across_changes_of_the_prefix(machine):
    stored, positions = spool.Spool(machine.root, machine.clock, machine.random), []
    for template in (SALES, LOGS, SALES, LOGS):
        stored.listed = (template,)
        positions += [await stored.append(template, b"") for _ in range(2)]
    assert positions == sorted(set(positions))


@pytest.mark.anyio
async def test_reported_keys_outlast_a_restart_and_have_a_limit(machine, monkeypatch):
    monkeypatch.setattr(limits, "REPORT_KEYS", 1)
    await spool.Spool(machine.root, machine.clock, machine.random).report("t", b"till", b"open")
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    with pytest.raises(errors.NoSpaceError):
        await stored.report("t", b"door", b"shut")
    assert stored.reports["t"].values == {b"till": b"open"}


def batch(**values):
    return [(value, log.SendIdentity(sender_id)) for sender_id, value in values.items()]


@pytest.mark.anyio
async def test_a_batch_stops_at_a_conflict_and_its_repetition_appends_only_the_rest(machine):
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    await stored.send_many(SALES, batch(b=b"2"))
    with pytest.raises(errors.ConflictError):
        await stored.send_many(SALES, batch(a=b"1", b=b"other", c=b"3"))
    assert undelivered(machine.open()) == [b"2", b"1"]
    appended = await stored.send_many(SALES, batch(a=b"1", b=b"2", c=b"3"))
    assert [one.is_repeated for one in appended] == [True, True, False]
    assert undelivered(machine.open()) == [b"2", b"1", b"3"]


@pytest.mark.anyio
@pytest.mark.parametrize("file_entries", [1, 100])
async def test_a_small_entry_does_not_overtake_one_of_its_batch_that_did_not_fit(machine, monkeypatch, file_entries):
    monkeypatch.setattr(limits, "OUTBOX_BYTES", 1000)
    monkeypatch.setattr(log, "FILE_ENTRIES", file_entries)
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    with pytest.raises(errors.NoSpaceError):
        await stored.send_many(SALES, batch(a=b"1", b=bytes(1000), c=b"3"))
    assert undelivered(machine.open()) == [b"1"]


@pytest.mark.anyio
async def test_a_batch_that_a_power_cut_has_torn_is_completed_by_its_repetition(machine):
    entries = batch(a=b"1", b=b"2", c=b"3")
    await spool.Spool(machine.root, machine.clock, machine.random).send_many(SALES, entries)
    (file,) = machine.files()
    os.truncate(file, file.stat().st_size // 2)
    await spool.Spool(machine.root, machine.clock, machine.random).send_many(SALES, entries)
    assert undelivered(machine.open()) == [b"1", b"2", b"3"]


def test_an_entry_with_an_id_takes_one_sync(machine, monkeypatch):
    outbox, syncs = machine.open(), []
    outbox.append([b"first"], [log.SendIdentity("1")])
    monkeypatch.setattr(os, "fdatasync", syncs.append)
    monkeypatch.setattr(os, "fsync", syncs.append)
    outbox.append([b"second"], [log.SendIdentity("2")])
    assert len(syncs) == 1


@pytest.mark.parametrize("file_entries", [2, 100])
def test_ids_outlast_a_power_cut_that_loses_everything_unsynced(machine, monkeypatch, file_entries):
    monkeypatch.setattr(log, "FILE_ENTRIES", file_entries)
    outbox, synced = machine.open(), [b""]
    ids = next(machine.root.iterdir()) / log.IDS

    def sync(descriptor):
        if ids.exists() and os.path.samestat(os.fstat(descriptor), ids.stat()):
            synced.append(ids.read_bytes())

    monkeypatch.setattr(os, "fdatasync", sync)
    positions = [outbox.append([b"%d" % number], [log.SendIdentity(str(number))])[0] for number in range(5)]
    ids.write_bytes(synced[-1])
    for _restart in range(2):
        outbox = machine.open()
        found = [outbox.find(log.SendIdentity(str(number)), b"%d" % number) for number in range(5)]
        assert found == [(position, True) for position in positions]
        assert (len(undelivered(outbox)), outbox.damaged_files()) == (5, 0)


def test_a_power_cut_at_any_byte_keeps_an_entry_and_its_id_together(machine):
    outbox = machine.open()
    outbox.append([b"first"], [log.SendIdentity("1")])
    (file,) = machine.files()
    size = file.stat().st_size
    outbox.append([b"second"], [log.SendIdentity("2")])
    whole, ids = file.read_bytes(), (file.parent / log.IDS).read_bytes()
    for end in range(size, len(whole)):
        for tail in (b"", bytes(len(whole) - end)):
            file.write_bytes(whole[:end] + tail)
            (file.parent / log.IDS).write_bytes(ids)
            assert (undelivered(reopened := machine.open()), reopened.damaged_files()) == ([b"first"], 0)
            assert [bool(reopened.find(log.SendIdentity(one), b"")) for one in "12"] == [True, False]


@pytest.mark.parametrize("broken", [b"one", b"two"])
def test_a_damaged_entry_with_an_id_is_reported_and_its_file_is_kept(machine, broken):
    machine.open().append([b"one", b"two"], [log.SendIdentity("1"), log.SendIdentity("2")])
    (file,) = machine.files()
    file.write_bytes(damaged := file.read_bytes().replace(broken, broken.upper()))
    outbox = machine.open()
    assert (len(undelivered(outbox)), outbox.damaged_files(), file.read_bytes()) == (1, 1, damaged)


@pytest.mark.anyio
async def test_the_ids_of_senders_do_not_count_towards_the_backlog(machine, monkeypatch):
    monkeypatch.setattr(log, "FILE_ENTRIES", 2)
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    for number in range(3):
        await stored.send(SALES, b"sale", log.SendIdentity(str(number)))
    assert stored.logs[SALES].backlog_after(messages.START).size_bytes == 12
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    await stored.load()
    assert stored.logs[SALES].backlog_after(messages.START).size_bytes == 12
    assert (await stored.send(SALES, b"sale", log.SendIdentity("2"))).is_repeated
    await stored.send(SALES, b"later", log.SendIdentity("3"))
    assert undelivered(machine.open()) == [b"sale"] * 3 + [b"later"]
