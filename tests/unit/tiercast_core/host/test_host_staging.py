"""A new server's directory is filled whole or not at all, wherever it is."""

import pathlib
import subprocess
from collections.abc import Iterator

import pytest

from coordinator.runtime.store import control_socket
from nodeagent.servershell import shell
from nodeagent.servershell.local import view_socket
from tiercast import errors
from tiercast.common import limits, settings
from tiercast_core.host import staging

WRITTEN = {
    "store/journal": b"log",
    "artifacts/name": b"shop",
    "identity/server.pem": b"a",
    "ledger/head": b"b",
    "store.json": b"c",
    "contexts.yaml": b"d",
}


class KilledError(BaseException):
    """The command ends here."""


@pytest.fixture
def mounted(tmp_path: pathlib.Path) -> Iterator[pathlib.Path]:
    """A file system of its own, as a server's directory often is."""
    place = tmp_path / "mounted"
    place.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "none", str(place)], check=True)
    (place / "lost+found").mkdir()
    yield place
    subprocess.run(["umount", str(place)], check=True)


def fill(root: pathlib.Path) -> None:
    with staging.stage_files(root) as stage:
        for name, data in WRITTEN.items():
            stage.write(name, data)


def held(root: pathlib.Path) -> dict[str, bytes]:
    return {one.relative_to(root).as_posix(): one.read_bytes() for one in sorted(root.rglob("*")) if one.is_file()}


def test_a_directory_is_made_or_an_empty_one_is_filled_for_its_owner_alone(tmp_path: pathlib.Path) -> None:
    (tmp_path / "empty").mkdir(mode=0o755)
    for name in ("empty", "missing"):
        fill(tmp_path / name)
        assert held(tmp_path / name) == WRITTEN
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o700
        assert {one.name for one in (tmp_path / name).iterdir()} == set(staging.ENTRIES)


@pytest.mark.root
def test_a_mount_point_with_lost_and_found_is_filled(mounted: pathlib.Path) -> None:
    fill(mounted)
    assert held(mounted) == WRITTEN
    assert (mounted / "lost+found").is_dir()
    assert mounted.is_mount()


@pytest.mark.root
def test_what_fails_in_a_mount_point_leaves_it_as_it_was(mounted: pathlib.Path) -> None:
    with pytest.raises(ValueError, match="not a valid file name"), staging.stage_files(mounted) as stage:
        list(map(stage.write, ("identity/server.pem", "../out"), (b"a", b"b"), strict=False))
    assert [one.name for one in mounted.iterdir()] == ["lost+found"]


@pytest.mark.parametrize("name", ["notes", "identity", "ledger", ".hidden"])
def test_what_stands_there_is_named_and_left_alone(tmp_path: pathlib.Path, name: str) -> None:
    (tmp_path / name).write_bytes(b"mine")
    with pytest.raises(errors.InUseError, match=name):
        fill(tmp_path)
    assert held(tmp_path) == {name: b"mine"}


def test_a_file_in_its_place_is_named(tmp_path: pathlib.Path) -> None:
    (tmp_path / "c1").write_bytes(b"mine")
    with pytest.raises(errors.InUseError, match="is not a directory"):
        fill(tmp_path / "c1")


def test_an_attempt_that_crashed_leaves_no_server_and_blocks_no_retry(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(staging, "undo_creation", lambda *_given, **_named: None)  # a crash tidies nothing
    rename, points = pathlib.Path.rename, len(WRITTEN)
    for until in range(points):
        root, done = tmp_path / str(until), iter(range(points))

        def until_killed(
            path: pathlib.Path, target: pathlib.Path, done: Iterator[int] = done, until: int = until
        ) -> pathlib.Path:
            if next(done) == until:
                raise KilledError
            return rename(path, target)

        monkeypatch.setattr(pathlib.Path, "rename", until_killed)
        with pytest.raises(KilledError):
            fill(root)
        assert not (root / "identity").exists()
        monkeypatch.setattr(pathlib.Path, "rename", rename)
        fill(root)
        assert held(root) == WRITTEN


def test_a_directory_too_deep_for_a_socket_is_known_before_anything_runs_in_it() -> None:
    assert {shell.SOCKET, view_socket.SOCKET, control_socket.NAME} == set(settings.SOCKETS)
    longest = limits.UNIX_PATH_BYTES - len("/run/shell.sock")
    settings.ServerDirectoryLayout("/" + "x" * (longest - 1)).check()
    with pytest.raises(errors.UsageError, match="is too long"):
        settings.ServerDirectoryLayout("/" + "x" * longest).check()
