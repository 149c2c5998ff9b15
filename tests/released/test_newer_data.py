"""A server whose data a newer program wrote does not start, says so, and leaves every file as it is."""

import pathlib
import subprocess

import msgspec
import pytest

from tests.released import check
from tests.support import installation
from tiercast_core.hop import ledger

NEXT = msgspec.msgpack.encode([2, {"unknown": 1}])


def files(place: pathlib.Path) -> dict[str, bytes]:
    found = {str(one.relative_to(place)): one.read_bytes() for one in place.rglob("*") if one.is_file()}
    return {name: data for name, data in found.items() if name != "lock"}


@pytest.mark.parametrize(("name", "data"), [("ledger/head", ledger._add_checksum(NEXT)), ("identity/current", NEXT)])
def test_a_server_with_newer_data_does_not_start(name: str, data: bytes, tmp_path: pathlib.Path) -> None:
    check.unpack("first", tmp_path)
    server = tmp_path / "c1"
    (server / name).write_bytes(data)
    before = files(server)
    ran = subprocess.run(
        [installation.command(), "server", "run", "--dir", server, "--local-address", "127.0.52.1"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert ran.returncode == 10, ran.stderr
    assert f"{name} was written by a newer version of Tiercast" in ran.stderr
    assert files(server) == before
