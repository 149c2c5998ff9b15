"""`tiercast.testing` without the full package. tests/integration/keys/test_dev.py has the real server."""

import os

import pytest

import tiercast
from tiercast import testing
from tiercast_core.trust import authority


@pytest.fixture
def command(tmp_path, monkeypatch):
    """The path of the `tiercast` command, for a client that is installed on its own."""
    monkeypatch.setattr(testing, "__file__", str(tmp_path / "tiercast" / "testing.py"))
    monkeypatch.setenv("PATH", str(tmp_path))
    return tmp_path / "tiercast"


def write(command, script):
    command.write_text(f"#!/bin/sh\n{script}\n")
    command.chmod(0o755)


@pytest.mark.usefixtures("command")
def test_without_a_command_the_error_names_the_full_package():
    with pytest.raises(tiercast.UsageError, match="full package"), testing.server():
        pass


def test_a_failed_start_is_reported_with_its_cause(command):
    write(command, "echo 'error: the disk is full' >&2; exit 3")
    with pytest.raises(tiercast.TiercastError, match="exit code 3: the disk is full"), testing.server():
        pass


def test_the_variables_follow_the_newest_server_and_are_restored_in_any_order(command, monkeypatch):
    ca = command.with_name("ca.pem")
    ca.write_bytes(authority.create_authority("0" * 16, 1e9).ca_pem)
    write(command, f'shift 3; TIERCAST_SERVER=https://127.0.0.1:1 TIERCAST_CA={ca} TIERCAST_TOKEN=$$ exec "$@"')
    monkeypatch.setenv("TIERCAST_TOKEN", "own")
    before, first, second = dict(os.environ), testing.server(), testing.server()
    first.__enter__()
    of_first = os.environ["TIERCAST_TOKEN"]
    with second:
        of_second = os.environ["TIERCAST_TOKEN"]
        first.__exit__(None, None, None)
        assert os.environ["TIERCAST_TOKEN"] == of_second not in {of_first, "own"}
    assert dict(os.environ) == before
