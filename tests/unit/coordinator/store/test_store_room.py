"""Tests what a member accepts, rejects and reports while disk space or another resource is exhausted."""

import errno
import os

import pytest

from coordinator.store import commands
from coordinator.store.backends.raft import disk_space, log, messages
from coordinator.store.backends.raft.disk import files, journal
from tests.support import store_disk
from tiercast import errors
from tiercast_core import names

GROUP = journal.Identity(names.ClusterId("c1"), "m1", ("m1", "m2", "m3"))


def begun(disk: store_disk.FakeFiles) -> journal.Journal:
    return journal.create(disk, GROUP, store_disk.SeededRandom(1))


def appended(*sizes: int, term: int = 1, kind: int = log.COMMAND) -> messages.Received:
    entries = tuple(log.Entry(at, term, kind, bytes(size)) for at, size in enumerate(sizes, 1))
    return messages.Received("m2", messages.AppendEntries(term, log.NOTHING, entries, 0, 0))


def fill(disk: store_disk.FakeFiles, writer: journal.Journal, free_bytes: int) -> None:
    """Fill the reserved space until only the given amount is left before the safety margin."""
    disk.full = True
    used = writer._appender.reserved_bytes - writer._appender.offset - journal.MARGIN_BYTES - free_bytes
    writer._appender.write([bytes(used)])


def test_a_member_reports_a_full_disk_while_it_still_accepts_entries_in_flight() -> None:
    disk = store_disk.FakeFiles()
    writer = begun(disk)
    held = disk_space.DiskSpace(writer, alone=False)
    assert not held.needs_reservation(1000, 0.0)
    fill(disk, writer, disk_space.AHEAD_BYTES - 1)
    assert held.needs_reservation(0, 0.0)
    held.reserve(0, 0.0)
    assert (held.full, held.alarms) == (True, ("NOSPACE: the store's disk is full",))
    sent = appended(1000)
    assert held.filter_inputs([sent], 1064, 1) == [sent]
    assert not held.needs_reservation(1000, 0.5)
    assert held.needs_reservation(0, held.at), "it looks again by itself"
    disk.full = False
    held.reserve(0, held.at)
    assert (held.full, held.alarms) == (False, ())


def test_member_accepts_as_many_entries_as_fit_on_its_disk() -> None:
    disk = store_disk.FakeFiles()
    writer = begun(disk)
    held = disk_space.DiskSpace(writer, alone=False)
    fill(disk, writer, 1000)
    held.reserve(3000, 0.0)
    (taken,) = held.filter_inputs([appended(500, 200, 500, 10)], 1466, 1)
    assert taken == appended(500, 200)
    opening = appended(0, kind=log.NOOP)
    fill(disk, writer, 0)
    assert held.filter_inputs([appended(500), opening], 564, 1) == [opening], "it has room like a vote"


def test_member_without_a_safety_margin_skips_elections_and_keeps_running() -> None:
    disk = store_disk.FakeFiles()
    writer = begun(disk)
    held = disk_space.DiskSpace(writer, alone=False)
    fill(disk, writer, disk_space.HARD_STATE_BYTES - 1 - journal.MARGIN_BYTES)
    held.reserve(0, 0.0)
    vote = messages.Received("m2", messages.VoteRequest(7, log.NOTHING))
    beats = [appended(term=term) for term in (6, 7)]
    assert held.filter_inputs([vote, *beats, messages.Tick()], 0, 6) == [beats[0], messages.Tick()]
    disk.full = False
    held.reserve(0, 1.0)
    assert held.filter_inputs([vote, *beats], 0, 6) == [vote, *beats]


@pytest.mark.parametrize("code", [errno.EIO, errno.EROFS, errno.ENOMEM, errno.EDQUOT])
def test_any_failure_to_reserve_space_rejects_the_write_and_reports_the_cause(
    code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = begun(store_disk.FakeFiles())

    def refuse(_self: object, _size: int) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(store_disk.FakeAppender, "reserve", refuse)
    with pytest.raises(errors.NoSpaceError) as refused:
        writer.reserve(10**7)
    assert (os.strerror(code).lower() if code not in files.FULL else "is full") in str(refused.value)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EMFILE, errno.ENFILE, errno.ENOMEM])
def test_journal_continues_in_the_old_file_if_no_new_file_can_be_opened(
    code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = store_disk.FakeFiles()
    writer = begun(disk)

    def refuse(_name: str, _offset: int) -> None:
        raise OSError(code, os.strerror(code))

    with monkeypatch.context() as patch:
        patch.setattr(disk, "open", refuse)
        writer.start_new_file()
    writer.append(1, None, None, (log.Entry(1, 1, log.COMMAND, b"x"),))
    writer.sync()
    assert journal.check(disk).raft_log.last == log.Position(1, 1)


def test_failed_directory_sync_for_a_new_journal_file_is_not_treated_as_a_full_disk(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The old file must not grow any more, because the new file may exist after a power failure."""
    disk = store_disk.FakeFiles()
    writer = begun(disk)

    def refuse() -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(disk, "sync_directory", refuse)
    with pytest.raises(OSError, match="cannot sync the directory") as final:
        writer.start_new_file()
    assert final.value.errno not in files.SCARCE


def test_leases_are_kept_while_the_disks_of_too_many_members_are_full() -> None:
    assert disk_space._is_lease_upkeep(commands.encode(commands.LeaseKeepalive(7)))
    assert not disk_space._is_lease_upkeep(commands.encode(commands.Txn(success=(commands.put(b"k", b"v"),))))
