"""A file that a newer program wrote is named so and stays as it is; an altered byte is still damage."""

import pathlib
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from coordinator.runtime.store import engine, handover
from coordinator.state import bootstrap, high_water_mark
from coordinator.store.backends.raft.disk import files, journal, records, snapshot
from tiercast import errors
from tiercast_cli.local.coordinator import key_backup
from tiercast_cli.releases import plan_file
from tiercast_core.hop import ledger
from tiercast_core.host import disk
from tiercast_core.support import format_number
from tiercast_core.trust import authority, passphrases

MESSAGE = "was written by a newer version of Tiercast"


def later(*values: object) -> bytes:
    """An array of the next format, with values that this program does not know."""
    return msgspec.msgpack.encode([2, {"unknown": values}])


def header_of(payload: bytes) -> bytes:
    return records.encode(records.Record(records.HEADER, 0, 0, payload), 0, 0)


def members_directory(place: pathlib.Path) -> None:
    held = files.DiskFiles(place)
    try:
        journal.check(held)
    finally:
        held.close()


READERS: dict[str, tuple[bytes, Callable[[pathlib.Path], Any]]] = {
    "journal-000000000001": (header_of(later()), members_directory),
    "snapshot-1": (
        header_of(later()),
        lambda place: snapshot.decode("snapshot-1", _read(place, "snapshot-1")),
    ),
    "head": (ledger._add_checksum(later()), lambda place: ledger.ConfigCache(disk.DirectoryDisk(place))),
    "newest": (ledger._add_checksum(later()), lambda place: ledger.ConfigCache(disk.DirectoryDisk(place))),
    "identity/current": (later(), lambda place: authority.Identity.load(disk.DirectoryDisk(place))),
    "identity/authority/current": (
        msgspec.msgpack.encode({"format": 2, "keys": []}),
        lambda place: authority.Authority.load(disk.DirectoryDisk(place)),
    ),
    "c2.identity": (
        b'{"tiercast": 2, "keys": []}',
        lambda place: authority.decode_bundle(_read(place, "c2.identity")),
    ),
    "identity/seed": (later(), lambda place: bootstrap.decode(_read(place, "identity/seed"))),
    "high-water": (
        b'[2, {"version": [1, 1]}]',
        lambda place: high_water_mark.HighWater(disk.DirectoryDisk(place)),
    ),
    "store.json": (
        b'{"format": 2, "engines": []}',
        lambda place: engine.load_etcd_settings(disk.DirectoryDisk(place)),
    ),
    "saved.plan": (
        b'{"tiercast_plan": 3, "steps": []}',
        lambda place: plan_file.read([str(place / "saved.plan")]),
    ),
    "members.file": (later(), lambda place: handover.decode(_read(place, "members.file"))),
    "c1.keys": (
        b"tiercast-sealed/2\nbytes",
        lambda place: passphrases.decrypt(_read(place, "c1.keys"), b"secret"),
    ),
    "backup": (
        msgspec.msgpack.encode({"format": 2}),
        lambda place: key_backup._decode_backup(_read(place, "backup")),
    ),
}


def _read(place: pathlib.Path, name: str) -> bytes:
    return (place / name).read_bytes()


def tree(place: pathlib.Path) -> dict[str, bytes]:
    return {str(one.relative_to(place)): one.read_bytes() for one in place.rglob("*") if one.is_file()}


@pytest.mark.parametrize("name", READERS)
def test_a_newer_file_is_named_and_nothing_is_changed(name: str, tmp_path: pathlib.Path) -> None:
    data, read = READERS[name]
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_bytes(data)
    with pytest.raises(errors.NewerError) as refused:
        read(tmp_path)
    assert MESSAGE in refused.value.message
    assert {one: text for one, text in tree(tmp_path).items() if one != "lock"} == {name: data}


def test_a_newer_ledger_is_seen_before_a_damaged_file_is_set_aside(tmp_path: pathlib.Path) -> None:
    (tmp_path / "head").write_bytes(b"TCL1 damaged")
    (tmp_path / "newest").write_bytes(ledger._add_checksum(later()))
    before = tree(tmp_path)
    with pytest.raises(errors.NewerError):
        ledger.ConfigCache(disk.DirectoryDisk(tmp_path))
    assert tree(tmp_path) == before


def test_a_ledger_with_another_mark_in_every_file_is_newer_and_in_one_file_damaged(
    tmp_path: pathlib.Path,
) -> None:
    for name in ("head", "boot"):
        (tmp_path / name).write_bytes(b"TCL2" + b"another checksum and payload")
    with pytest.raises(errors.NewerError):
        ledger.ConfigCache(disk.DirectoryDisk(tmp_path))
    (tmp_path / "boot").write_bytes(ledger._add_checksum(msgspec.msgpack.encode(7)))
    opened = ledger.ConfigCache(disk.DirectoryDisk(tmp_path))
    assert opened.load().damaged == ("head",)
    assert opened.load().boot == 7


@pytest.mark.parametrize(
    ("data", "codec", "number"),
    [
        (b"[1, 2]", msgspec.json, 1),
        (b"[3, 2]", msgspec.json, 3),
        (b'[["a"], 2]', msgspec.json, 1),
        (b"[]", msgspec.json, 1),
        (b'{"format": 4, "more": 5}', msgspec.json, 4),
        (b'{"more": 5}', msgspec.json, 1),
        (b"\xff damaged", msgspec.json, 1),
        (b"7", msgspec.json, 1),
        (msgspec.msgpack.encode([5]), msgspec.msgpack, 5),
        (b"", msgspec.msgpack, 1),
    ],
)
def test_the_number_of_a_format(data: bytes, codec: Any, number: int) -> None:
    assert format_number.read_version(data, codec) == number
