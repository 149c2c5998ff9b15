"""A file is replaced completely or not at all."""

import errno
import os

import pytest

from tiercast.common import atomic_file


@pytest.mark.parametrize("mode", [0o600, 0o644])
def test_the_new_file_has_the_content_and_the_mode(tmp_path, mode):
    (tmp_path / "x").write_bytes(b"old and longer")
    atomic_file.replace(tmp_path, "x", b"new", durable=False, mode=mode)
    assert [(path.read_bytes(), path.stat().st_mode & 0o777) for path in tmp_path.iterdir()] == [(b"new", mode)]


@pytest.mark.parametrize("call", ["write", "fsync", "replace"])
def test_a_failure_keeps_the_old_content_and_leaves_no_temporary_file(tmp_path, monkeypatch, call):
    def full(*_arguments, **_options):
        raise OSError(errno.ENOSPC, "no space left on device")

    (tmp_path / "x").write_bytes(b"old")
    with monkeypatch.context() as patch:
        patch.setattr(os, call, full)
        with pytest.raises(OSError, match="no space"):
            atomic_file.replace(tmp_path, "x", b"new", durable=True)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"old"]


@pytest.mark.parametrize("link", ["x", "x.new"])
def test_a_planted_link_is_not_followed(tmp_path, link):
    (tmp_path / "other").write_bytes(b"other")
    (tmp_path / link).symlink_to("other")
    atomic_file.replace(tmp_path, "x", b"new", durable=False)
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == {"x": b"new", "other": b"other"}


def test_a_durable_file_is_synced_before_the_rename_and_its_folder_afterwards(tmp_path, monkeypatch):
    synced = []
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lambda number: synced.append((os.fstat(number).st_ino, (tmp_path / "x").exists())))
        atomic_file.replace(tmp_path, "x", b"new", durable=True)
    assert synced == [((tmp_path / "x").stat().st_ino, False), (tmp_path.stat().st_ino, True)]
