"""Files that are written for a person: all of it, or none, so that a part never passes for a copy."""

import errno
import os
import pathlib
import types

import anyio
import msgspec
import pytest

from coordinator.runtime.store import control_socket
from coordinator.store import mvcc
from coordinator.store.backends.etcd import administration
from coordinator.store.backends.raft import log, store
from coordinator.store.backends.raft.disk import snapshot
from tiercast_core import names
from tiercast_core.support import new_file

HEADER = snapshot.Header(snapshot.FORMAT, names.ClusterId("c"), log.NOTHING, ("m",))


@pytest.fixture
def full(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_number: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", refuse)


def test_a_new_file_is_private_and_replaces_none(tmp_path: pathlib.Path) -> None:
    target = tmp_path / "new"
    with new_file.create(target) as file:
        file.write(b"whole")
    assert target.read_bytes() == b"whole"
    assert target.stat().st_mode & 0o777 == 0o600
    with pytest.raises(FileExistsError), new_file.create(target):
        pass
    assert target.read_bytes() == b"whole"


def test_an_interrupted_file_is_removed(tmp_path: pathlib.Path) -> None:
    def interrupted() -> None:
        with new_file.create(tmp_path / "new") as file:
            file.write(b"a part")
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert not list(tmp_path.iterdir())


@pytest.mark.usefixtures("full")
@pytest.mark.parametrize(("write", "about"), [(store._export, HEADER), (administration.write_snapshot, HEADER.cluster)])
def test_a_snapshot_that_finds_no_room_leaves_nothing_and_names_the_file(
    write: object, about: object, tmp_path: pathlib.Path
) -> None:
    target = tmp_path / "copy"

    async def save(file: pathlib.Path) -> int:
        write(file, about, mvcc.State())
        return 1

    request = msgspec.json.encode(control_socket.ControlRequest("snapshot", str(target)))
    answer = anyio.run(control_socket._handle_line, types.SimpleNamespace(member="m", snapshot=save), request)
    assert answer.detail == f"{target}: no space left on device"
    assert answer.hint == "free some space on that disk, or write to another disk"
    assert not list(tmp_path.iterdir())
