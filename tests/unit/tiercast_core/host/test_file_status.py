"""A path that cannot be examined is never reported as missing."""

import errno
import os

import pytest

from tests.support import terminal
from tiercast_core.host import file_status

CHECKS = (file_status.exists, file_status.is_dir, file_status.is_file, file_status.is_symlink)


def fail_below(monkeypatch, folder, number):
    """Let every look into a folder fail, even for root."""
    stat = os.stat

    def failing(path, **options):
        if str(path).startswith(f"{folder}/"):
            raise OSError(number, os.strerror(number), str(path))
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", failing)


def test_each_kind_of_path_is_recognised(tmp_path):
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    names = (".", "file", "loop", "absent", "file/below", "a\0b", "x" * 300)
    found = [[name for name in names if check(tmp_path / name)] for check in CHECKS]
    assert found == [[".", "file"], ["."], ["file"], ["loop"]]


@pytest.mark.parametrize("number", [errno.EACCES, errno.EIO])
@pytest.mark.parametrize("check", CHECKS)
def test_a_missing_permission_or_a_failing_disk_is_an_error(tmp_path, monkeypatch, check, number):
    fail_below(monkeypatch, tmp_path, number)
    with pytest.raises(OSError, match=os.strerror(number)):
        check(tmp_path / "store")


@pytest.mark.parametrize("words", ["server status", "server stop", "server leave --yes", "store check"])
def test_a_command_without_access_to_the_server_names_the_permission(tmp_path, monkeypatch, words):
    cli, directory = terminal.Terminal(tmp_path), tmp_path / "c1"
    directory.mkdir()
    fail_below(monkeypatch, directory, errno.EACCES)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    done = cli.run(*words.split(), "--dir", str(directory))
    assert "permission denied" in done.stderr.lower(), done
