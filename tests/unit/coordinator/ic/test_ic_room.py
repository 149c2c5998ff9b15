"""When an IC whose disk took nothing serves again."""

import errno
import os
import pathlib

import pytest

from coordinator.ic import ic
from tiercast_core.host import disk


def test_without_descriptors_there_is_no_room_yet(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert ic._has_room(str(tmp_path))
    assert list(tmp_path.iterdir()) == []

    def lacks(*_: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(disk, "DirectoryDisk", lacks)
    assert not ic._has_room(str(tmp_path))
