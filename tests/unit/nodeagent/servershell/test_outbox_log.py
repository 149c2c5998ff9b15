"""A server's outbox keeps every acknowledged entry, and never uses an ID twice."""

import errno
import os
import shutil

import anyio
import pytest

from coordinator import errors, limits
from coordinator.propagation.outbox import messages, records
from nodeagent.servershell.outbox import log, spool
from tests.support import mic_world

SALES = "/kv/sales/{server}/"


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
    position, values = outbox.delivered, []
    while (found := outbox.read(position))[1]:
        values += (entry.value for entry in found[1])
        position = messages.Position(found[0], found[1][-1].number)
    assert outbox.after(outbox.delivered).entries == len(values)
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


def test_delivered_entries_are_kept_from_their_delivery_on_and_undelivered_ones_for_ever(
    machine, monkeypatch
):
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


@pytest.mark.anyio
async def test_reported_keys_outlast_a_restart_and_have_a_limit(machine, monkeypatch):
    monkeypatch.setattr(limits, "REPORT_KEYS", 1)
    await spool.Spool(machine.root, machine.clock, machine.random).report("t", b"till", b"open")
    stored = spool.Spool(machine.root, machine.clock, machine.random)
    with pytest.raises(errors.NoSpaceError):
        await stored.report("t", b"door", b"shut")
    assert stored.reports["t"].values == {b"till": b"open"}
