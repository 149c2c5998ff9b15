"""A server keeps some disk space with which it can start when the disk is full."""

import errno
import os

from nodeagent.main import reserve


def reserved_bytes(root):
    return sum(file.stat().st_blocks * 512 for file in (root / reserve.FOLDER).iterdir())


def test_each_start_on_a_full_disk_uses_a_part_of_the_reserve(tmp_path, monkeypatch):
    def no_space(*_arguments):
        raise OSError(errno.ENOSPC, "no space left on device")

    reserve.refill_if_space(tmp_path)
    whole = reserved_bytes(tmp_path)
    assert not reserve.release(tmp_path)
    with monkeypatch.context() as full:
        full.setattr(os, "posix_fallocate", no_space)
        full.setattr(reserve, "PLENTY_BYTES", 2**70)
        for starts in (1, 2):
            assert reserve.release(tmp_path)
            reserve.refill_if_space(tmp_path)
            assert reserved_bytes(tmp_path) == whole - starts * reserve.NEEDED_FILES * reserve.FILE_BYTES
    reserve.refill_if_space(tmp_path)
    assert reserved_bytes(tmp_path) == whole
