import errno
import os
import pathlib
import stat
import types

import pytest

from coordinator.runtime import server_state
from tiercast_core.hop import ledger
from tiercast_core.host import disk


def mode(path: pathlib.Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_files_are_private_and_replaced_whole(tmp_path: pathlib.Path) -> None:
    one = disk.DirectoryDisk(tmp_path / "a" / "b")
    assert one.read("x/y/z") is None
    one.write("x/y/z", b"old")
    one.write("x/y/z", b"")
    assert one.read("x/y/z") == b""
    assert mode(tmp_path / "a" / "b" / "x" / "y" / "z") == 0o600
    assert {mode(tmp_path / path) for path in ("a", "a/b", "a/b/x", "a/b/x/y")} == {0o700}


def test_permissions_do_not_depend_on_what_a_crash_left(tmp_path: pathlib.Path) -> None:
    (tmp_path / "x.tmp~").write_bytes(b"half")
    (tmp_path / "x.tmp~").chmod(0o666)
    one = disk.DirectoryDisk(tmp_path)
    assert one.names() == []
    one.write("x", b"new")
    assert mode(tmp_path / "x") == 0o600
    assert one.names() == ["x"]


def test_what_was_staged_needs_no_room_to_replace_the_old_file(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = disk.DirectoryDisk(tmp_path)
    one.write("x", b"old")
    one.stage("x", b"new")
    assert (one.read("x"), one.names()) == (b"old", ["x"])
    monkeypatch.setattr(disk, "_write_durably", lambda *_: pytest.fail("a full disk takes nothing"))
    one.swap("x")
    assert (one.read("x"), [path.name for path in tmp_path.iterdir()]) == (b"new", ["x"])


@pytest.mark.parametrize(
    ("files", "free", "expected_text"),
    [(100, 0, "No inode left"), (100, 7, "No space left"), (0, 0, "No space left")],
)
def test_a_disk_without_inodes_is_distinguished_from_one_without_space(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, files: int, free: int, expected_text: str
) -> None:
    one, real = disk.DirectoryDisk(tmp_path), os.open

    def full(path: str, flags: int, mode: int = 0o777, *, dir_fd: int | None = None) -> int:
        if flags & os.O_CREAT:
            raise OSError(errno.ENOSPC, "No space left on device")
        return real(path, flags, mode, dir_fd=dir_fd)

    counted = os.statvfs_result((4096, 4096, 100, 50, 50, files, free, free, 0, 255))
    with monkeypatch.context() as patch:
        patch.setattr(os, "open", full)
        patch.setattr(os, "fstatvfs", lambda _descriptor: counted)
        with pytest.raises(OSError, match=expected_text):
            one.write("x", b"new")


def test_names_are_sorted_and_filtered_by_prefix(tmp_path: pathlib.Path) -> None:
    one = disk.DirectoryDisk(tmp_path)
    for name in ("b", "bodies/2", "bodies/1", "bodies/deep/3", "a"):
        one.write(name, b"")
    assert one.names() == ["a", "b", "bodies/1", "bodies/2", "bodies/deep/3"]
    assert one.names("bodies/") == ["bodies/1", "bodies/2", "bodies/deep/3"]
    assert one.names("b") == ["b", "bodies/1", "bodies/2", "bodies/deep/3"]
    assert one.names("none/") == []


def test_removing_is_quiet_about_what_is_not_there(tmp_path: pathlib.Path) -> None:
    one = disk.DirectoryDisk(tmp_path)
    one.write("x/y", b"1")
    for _again in range(2):
        one.remove("x/y")
        one.remove("none/none")
    assert one.names() == []


@pytest.mark.parametrize("name", ["", "/etc/passwd", "../x", "a/../../x", "a//b", ".", "a/.", "a/", "a\0b", "x.tmp~"])
def test_names_that_lead_elsewhere_are_refused(tmp_path: pathlib.Path, name: str) -> None:
    one = disk.DirectoryDisk(tmp_path)
    for act in (one.read, one.remove, lambda name: one.write(name, b"")):
        with pytest.raises(ValueError, match="not a valid file name"):
            act(name)


def test_links_are_not_followed(tmp_path: pathlib.Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "secret").write_bytes(b"s")
    one = disk.DirectoryDisk(tmp_path / "root")
    (one.root / "folder").symlink_to(outside)
    (one.root / "file").symlink_to(outside / "secret")
    for name in ("folder/secret", "file"):
        with pytest.raises(OSError, match=r"Not a directory|symbolic links"):
            one.read(name)
    with pytest.raises(OSError, match=r"Not a directory|symbolic links"):
        one.write("folder/new", b"")
    one.write("file", b"ours")
    assert (outside / "secret").read_bytes() == b"s"
    assert one.names() == ["file"]


def test_bytes_are_synced_before_the_rename_and_the_directory_after(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, calls = disk.DirectoryDisk(tmp_path), []
    real_fsync, real_replace = os.fsync, os.replace

    def fsync(descriptor: int) -> None:
        calls.append("directory" if stat.S_ISDIR(os.fstat(descriptor).st_mode) else "file")
        real_fsync(descriptor)

    def replace(old: str, new: str, *, src_dir_fd: int, dst_dir_fd: int) -> None:
        calls.append("rename")
        real_replace(old, new, src_dir_fd=src_dir_fd, dst_dir_fd=dst_dir_fd)

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(os, "replace", replace)
    one.write("x", b"1")
    assert calls == ["file", "rename", "directory"]


def test_a_failing_fsync_is_reported_not_retried_and_keeps_the_old_content(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, calls = disk.DirectoryDisk(tmp_path), []
    one.write("x", b"old")

    def failing(descriptor: int) -> None:
        calls.append(descriptor)
        raise OSError(5, "input/output error")

    monkeypatch.setattr(os, "fsync", failing)
    with pytest.raises(OSError, match="input/output"):
        one.write("x", b"new")
    assert len(calls) == 1
    assert one.read("x") == b"old"
    assert one.names() == ["x"]


def test_a_reader_in_another_process_repeats_a_read_that_two_writes_overtook() -> None:
    reads = iter((b"old and ne", b"newest", b"newest"))
    below = types.SimpleNamespace(read=lambda _name: next(reads))
    assert server_state.ReadOnlyDisk(below).read(ledger.NEWEST) == b"newest"
