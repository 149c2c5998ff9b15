"""The file `newest` costs one sync per revision, and a torn write is told from later damage."""

import errno
import os
import pathlib
import shutil
import stat

import pytest

from coordinator.runtime import server_state
from tests.support import torn_files
from tests.support.cache_writer import open_cache, store, summary
from tiercast_core.hop import ledger
from tiercast_core.host import disk

DAMAGED = [None, ["newest"]]
MAIN, MARK = 0, 3


@pytest.fixture(autouse=True)
def calls(monkeypatch):
    """Record syncs and renames. No test of this file needs a real sync."""
    recorded, replace = [], os.replace
    monkeypatch.setattr(os, "fsync", lambda _descriptor: recorded.append("fsync"))
    monkeypatch.setattr(os, "fdatasync", lambda _descriptor: recorded.append("fdatasync"))
    monkeypatch.setattr(os, "replace", lambda *given, **named: recorded.append("rename") or replace(*given, **named))
    return recorded


@pytest.fixture
def newest(tmp_path):
    return tmp_path / "ledger" / "newest"


@pytest.fixture
def cache(newest):
    opened = open_cache(newest.parent)
    opened.store({"trust": b"t"})
    store(opened, 1, 2, 3)
    return opened


def failing(number):
    def fail(*_arguments):
        raise OSError(number, os.strerror(number))

    return fail


def test_a_revision_costs_one_sync_and_no_rename_even_after_a_restart(cache, newest, calls):
    calls.clear()
    store(cache, 4, 5)
    store(open_cache(newest.parent), 6)
    assert calls == ["fdatasync"] * 3
    assert summary(open_cache(newest.parent)) == [6, []]


@pytest.mark.parametrize("revision", [4, 5])
def test_a_torn_write_leaves_the_old_or_the_new_revision_and_is_repaired(cache, newest, revision):
    store(cache, *range(4, revision))
    before = newest.read_bytes()
    store(cache, revision)
    seen = set()
    for content in torn_files.torn(before, newest.read_bytes()):
        newest.write_bytes(content)
        started, damaged = summary(open_cache(newest.parent))
        seen.add(started)
        assert damaged == []
        newest.write_bytes(torn_files.damaged(newest.read_bytes())[MAIN,])
        assert summary(open_cache(newest.parent)) == [started, []]
    assert seen == {revision - 1, revision}


@pytest.mark.parametrize("revision", [4, 5])
def test_later_damage_never_brings_back_an_older_revision(cache, newest, revision):
    store(cache, *range(4, revision + 1))
    slot = 1 + (revision - 1) % 2
    for positions, content in torn_files.damaged(newest.read_bytes()).items():
        newest.write_bytes(content)
        is_lost = MAIN in positions and (slot in positions or (MARK in positions and len(positions) > 2))
        assert summary(open_cache(newest.parent)) == (DAMAGED if is_lost else [revision, []]), positions
        assert not is_lost or newest.with_suffix(".damaged").read_bytes() == content


def test_a_write_that_the_disk_has_lost_is_reported(cache, newest):
    *copies, _ = torn_files.split(newest.read_bytes())
    store(cache, 4)
    newest.write_bytes(b"".join(copies) + torn_files.split(newest.read_bytes())[MARK])
    assert summary(open_cache(newest.parent)) == DAMAGED


@pytest.mark.parametrize("size_bytes", [0, 12, 4096, 8192, 12288])
@pytest.mark.usefixtures("cache")
def test_a_truncated_file_is_damaged(newest, size_bytes):
    os.truncate(newest, size_bytes)
    assert summary(open_cache(newest.parent)) == DAMAGED


def test_the_file_grows_and_shrinks_with_its_content(cache, newest):
    small = newest.stat().st_size
    for revision, size_bytes in enumerate((3000, 60_000, 60_000, 300, 300, 300, 300), 4):
        store(cache, revision, size_bytes=size_bytes)
        assert summary(ledger.ConfigCache(disk.DirectoryDisk(newest.parent))) == [revision, []]
    assert newest.stat().st_size == small


@pytest.mark.usefixtures("cache")
def test_only_the_owner_repairs_the_file(newest):
    newest.write_bytes(content := torn_files.damaged(newest.read_bytes())[MAIN,])
    below = disk.DirectoryDisk(newest.parent)
    for reader in (below, server_state.ReadOnlyDisk(below)):
        assert summary(ledger.ConfigCache(reader)) == [3, []]
    assert newest.read_bytes() == content


@pytest.mark.usefixtures("cache")
def test_a_full_disk_postpones_the_repair_but_not_the_sync(newest, calls, monkeypatch):
    newest.write_bytes(torn_files.damaged(newest.read_bytes())[MAIN,])
    calls.clear()
    with monkeypatch.context() as patch:
        patch.setattr(os, "pwrite", failing(errno.ENOSPC))
        again = open_cache(newest.parent)
    assert (summary(again), calls) == ([3, []], ["fdatasync"])
    store(again, 4)
    assert ledger._strip_checksum(newest.read_bytes()) is not None


def test_a_failed_sync_is_not_repeated_on_the_same_file(cache, newest, calls, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", failing(errno.EIO))
        with pytest.raises(OSError, match="Input/output"):
            store(cache, 4)
    calls.clear()
    store(cache, 5)
    assert calls == ["fsync", "rename", "fsync"]
    assert summary(open_cache(newest.parent)) == [5, []]


@pytest.mark.parametrize("change", ["removed", "symbolic link", "hard link", "pipe", "mode", "truncated"])
def test_a_file_that_something_else_has_changed_is_replaced_and_not_overwritten(cache, newest, tmp_path, change):
    outside, content = tmp_path / "outside", newest.read_bytes()
    (os.link if change == "hard link" else shutil.copy)(newest, outside)
    {
        "removed": newest.unlink,
        "symbolic link": lambda: (newest.unlink(), newest.symlink_to(outside)),
        "hard link": lambda: None,
        "pipe": lambda: (newest.unlink(), os.mkfifo(newest)),
        "mode": lambda: newest.chmod(0o666),
        "truncated": lambda: os.truncate(newest, 100),
    }[change]()
    store(cache, 4)
    assert (outside.read_bytes(), newest.lstat().st_mode) == (content, stat.S_IFREG | 0o600)
    assert summary(open_cache(newest.parent)) == [4, []]


def test_a_revision_is_written_where_the_path_leads(cache, newest, tmp_path):
    aside = newest.parent.rename(tmp_path / "aside")
    with pytest.raises(FileNotFoundError):
        store(cache, 4)
    shutil.copytree(aside, newest.parent)  # as after a restored backup
    store(cache, 4, 5)
    assert [summary(open_cache(folder)) for folder in (aside, newest.parent)] == [[3, []], [5, []]]


def test_the_descriptor_is_closed_with_its_cache(cache, newest):
    store(cache, 4)
    before = sorted(pathlib.Path("/proc/self/fd").iterdir())
    for revision in range(5, 9):
        store(open_cache(newest.parent), revision)
    assert sorted(pathlib.Path("/proc/self/fd").iterdir()) == before
