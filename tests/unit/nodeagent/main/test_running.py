"""Starting a server: a clearly wrong clock is reported and stops nothing. A full disk is reported and waited for."""

import errno
import pathlib
from collections.abc import Callable
from typing import Any

import pytest

from nodeagent.main import disk_space, repair_identity, run_server
from tiercast import errors
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.host import disk, event_loop
from tiercast_core.trust import authority, certificates

WALL = 1_790_000_000.0
DAY = 86_400.0


def test_a_clock_behind_the_making_of_the_own_identity_is_found() -> None:
    ours = authority.create_authority(names.ClusterId("aa"), WALL)
    identity = authority.create_identity(ours, names.ServerId("bb"), WALL)
    assert run_server.clock_behind_s(identity, WALL) == 0
    assert run_server.clock_behind_s(identity, WALL + 400 * DAY) == 0
    assert run_server.clock_behind_s(identity, WALL - 30 * DAY) == 30 * DAY - certificates.BACKDATED_S


FULL = OSError(errno.ENOSPC, "No space left on device")


@pytest.fixture
def layout(tmp_path: pathlib.Path) -> settings.ServerDirectoryLayout:
    held = authority.create_authority(names.ClusterId("aa"), WALL)
    root = disk.DirectoryDisk(tmp_path)
    authority.create_identity(held, names.ServerId("bb"), WALL).save(root)
    root.write(authority.TRUST_FILE, held.initial_trust_bundle())
    return settings.ServerDirectoryLayout(tmp_path)


def played(monkeypatch: pytest.MonkeyPatch, *lives: BaseException | bool | None) -> list[int]:
    """Each life of a ServerShell: how it ends, after it had begun; True: it ends well; a bare error: before
    it began.
    """
    left = list(lives)
    lived: list[int] = []

    def life(main: Any) -> None:
        how = left.pop(0)
        lived.append(len(lived))
        begun: Callable[[], None] = main.args[2]
        if isinstance(how, BaseExceptionGroup) or how is True:
            begun()
        if isinstance(how, BaseException):
            raise how

    monkeypatch.setattr(event_loop, "run", life)
    monkeypatch.setattr(run_server, "ROOM_S", 0.0)
    return lived


def test_a_disk_that_fills_up_while_it_runs_is_waited_for(
    layout: settings.ServerDirectoryLayout,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """It ended with nothing but the word ExceptionGroup, and nobody was left to see to its nodes."""
    group = BaseExceptionGroup("in a task", [BaseExceptionGroup("in a task", [FULL])])
    lived = played(monkeypatch, group, FULL, FULL, group, True)
    assert run_server.run(layout, None, "info") == 0
    assert len(lived) == 5
    captured = capsys.readouterr().err
    assert captured.count("the disk is full") == 2, "once for each time that it filled up"
    assert str(layout.root) in captured


def test_a_disk_that_is_full_at_the_start_is_an_error_that_says_what_to_do(
    layout: settings.ServerDirectoryLayout, monkeypatch: pytest.MonkeyPatch
) -> None:
    played(monkeypatch, FULL)
    with pytest.raises(errors.NoSpaceError, match=r"the disk that holds .* is full") as raised:
        run_server.run(layout, None, "info")
    assert "server run --dir" in raised.value.hint


def test_a_disk_that_becomes_read_only_and_want_of_descriptors_are_waited_for(
    layout: settings.ServerDirectoryLayout,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    """In a container, the end of ServerShell would end all programs."""
    read_only = OSError(errno.EROFS, "Read-only file system", "ledger/head")
    descriptors = OSError(errno.EMFILE, "Too many open files")
    one, other = (BaseExceptionGroup("in a task", [problem]) for problem in (read_only, descriptors))
    assert len(played(monkeypatch, one, read_only, other, True)) == 0
    assert run_server.run(layout, None, "info") == 0
    captured = capsys.readouterr().err
    assert captured.count("read-only file system") == 1
    assert captured.count("too many open files") == 1
    assert str(layout.root) in captured


def test_whatever_else_is_wrong_ends_it(
    layout: settings.ServerDirectoryLayout, monkeypatch: pytest.MonkeyPatch
) -> None:
    played(monkeypatch, BaseExceptionGroup("in a task", [OSError(errno.EIO, "Input/output error")]))
    with pytest.raises(BaseExceptionGroup):
        run_server.run(layout, None, "info")


def test_a_server_prefers_given_addresses_to_those_where_it_joined(
    layout: settings.ServerDirectoryLayout,
) -> None:
    file = layout.root / authority.JOINED_FILE
    with pytest.raises(errors.NotFoundError):
        run_server.save_parent_addresses(settings.ServerDirectoryLayout(layout.root / "nowhere"), ("10.1.0.99",))
    layout.identity.mkdir(parents=True, exist_ok=True)
    file.write_text('[["10.1.0.11",7401]]')
    run_server.save_parent_addresses(layout, ("10.1.0.99", "[fd00::9]:7402", "10.1.0.11:7401"))
    assert repair_identity.JOINED.decode(file.read_bytes()) == (
        ("10.1.0.99", 7401),
        ("fd00::9", 7402),
        ("10.1.0.11", 7401),
    )
    with pytest.raises(errors.UsageError):
        run_server.save_parent_addresses(layout, ("nowhere at all",))


def test_a_full_disk_is_reported_with_the_directory_and_the_command_to_repeat(tmp_path: pathlib.Path) -> None:
    with (
        pytest.raises(errors.NoSpaceError) as raised,
        disk_space.translate_full_disk(tmp_path, "say it again"),
    ):
        raise FULL
    assert str(tmp_path) in raised.value.message
    assert raised.value.hint == "free some space, then say it again"
    with pytest.raises(OSError, match="Read-only"), disk_space.translate_full_disk(tmp_path, "say it again"):
        raise OSError(errno.EROFS, "Read-only file system")
