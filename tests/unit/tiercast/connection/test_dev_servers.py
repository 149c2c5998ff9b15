"""Clients without a context find a running `tiercast dev`, and nothing else."""

import os

import pytest

from tiercast import errors
from tiercast.connection import contexts, dev_servers, selection

FIRST, SECOND, THIRD = (contexts.Context(f"https://127.0.0.1:{port}", "ca", "token") for port in (1, 2, 3))


@pytest.fixture
def file(tmp_path):
    return tmp_path / "config" / "contexts.yaml"


def select(file, *arguments):
    return selection.select_context({contexts.VARIABLE: str(file)}, *arguments)


def test_the_oldest_server_without_a_command_is_chosen_and_no_file_remains(file):
    with dev_servers.announce(file, FIRST, runs_command=True):
        assert select(file) == FIRST
        with (
            dev_servers.announce(file, SECOND, runs_command=False),
            dev_servers.announce(file, THIRD, runs_command=False),
        ):
            assert select(file) == SECOND
    assert list(file.parent.iterdir()) == []


def test_a_context_a_name_or_an_address_takes_precedence(file):
    with dev_servers.announce(file, FIRST, runs_command=False):
        for arguments in (("production",), ("", "https://127.0.0.1:2")):
            with pytest.raises(errors.UsageError):
                select(file, *arguments)
        contexts.write(file, contexts.Contexts("real", {"real": SECOND}))
        assert select(file) == SECOND


def test_the_file_of_a_dead_server_is_ignored_and_later_removed(file):
    with dev_servers.announce(file, FIRST, runs_command=False):
        (stale,) = file.parent.iterdir()
        content = stale.read_bytes()
    stale.touch(0o600)
    stale.write_bytes(content)
    assert dev_servers.find(file) is None
    with dev_servers.announce(file, SECOND, runs_command=False):
        assert (select(file), stale.exists()) == (SECOND, False)


@pytest.mark.parametrize("fault", ["owner", "mode", "link", "pipe", "content"])
def test_a_file_that_is_foreign_or_damaged_is_ignored(file, fault, monkeypatch):
    with dev_servers.announce(file, FIRST, runs_command=False):
        (path,) = file.parent.iterdir()
        match fault:
            case "owner":
                monkeypatch.setattr(os, "geteuid", lambda: path.stat().st_uid + 1)
            case "mode":
                path.chmod(0o660)
            case "link":
                path.symlink_to(path.rename(file.with_name("target")))
            case "pipe":
                path.unlink()
                os.mkfifo(path, 0o600)
            case "content":
                path.write_bytes(b"\xff{")
        assert dev_servers.find(file) is None
