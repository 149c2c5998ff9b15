"""Packs between stores: deltas, verification and repair; and which versions are kept."""

import hashlib
import random
import shutil

import msgspec
import pytest

from tests.support import artifact_trees
from tiercast import errors
from tiercast_core.artifacts import content, manifest, pack, retention, sources, store

NOISE = random.Random(1).randbytes(200_000)
OLD = {
    "app.bin": NOISE,
    "shop-1.9.info/RECORD": NOISE[::-1],
    "same": NOISE[::3],
    "run": (b"#!/bin/sh\n", 0o644),
}
NEW = {
    "app.bin": NOISE[:999] + b"changed" + NOISE[999:],
    "shop-1.10.info/RECORD": NOISE[::-1] + b"more",
    "moved/same": NOISE[::3],
    "twin": NOISE[::3],
    "run": (b"#!/bin/sh\n", 0o755),
    "now": "run",
}


class Pair:
    """A sender with both versions, and a receiver with the old one."""

    def __init__(self, root, old=OLD, new=NEW):
        self.sender, self.receiver = (
            store.Store(root / "sender"),
            store.Store(root / "receiver", read_only=True),
        )
        self.old = artifact_trees.stored(self.sender, artifact_trees.write_tree(root / "old", old), "shop/1")
        self.new = artifact_trees.stored(self.sender, artifact_trees.write_tree(root / "new", new), "shop/2")
        self.expected = {
            name: value if isinstance(value, str) else (value[0], value[1] & 0o555)
            for name, value in artifact_trees.read_tree(root / "new").items()
        }
        self.ship(self.old)

    def ship(self, digest, base=""):
        path = content.export_pack(self.sender, digest, base)
        content.import_pack(self.receiver, path, digest, "shop")
        return path.stat().st_size


@pytest.fixture
def pair(tmp_path):
    return Pair(tmp_path)


def test_a_delta_contains_only_the_changes_and_leaves_the_old_version_alone(pair):
    before = artifact_trees.read_tree(pair.receiver.files(pair.old))
    assert pair.ship(pair.new, pair.old) < 1000
    assert artifact_trees.read_tree(pair.receiver.files(pair.new)) == pair.expected
    assert artifact_trees.read_tree(pair.receiver.files(pair.old)) == before
    assert pair.receiver.files(pair.new).stat().st_mode & 0o777 == 0o555
    assert (pair.receiver.files(pair.new) / "twin").samefile(pair.receiver.files(pair.old) / "same")
    pair.receiver.remove(pair.old)
    assert content.verify(pair.receiver, pair.new).files == len(NEW)


def test_a_file_of_many_blocks_is_patched_although_its_content_has_moved(tmp_path, monkeypatch):
    for name, value in {"SMALL_BYTES": 4096, "WRITTEN_BLOCK_BYTES": 32768, "DRIFT_BYTES": 16384}.items():
        monkeypatch.setattr(pack, name, value)
    pair = Pair(tmp_path, {"big": NOISE}, {"a": b"small", "big": bytes(10_000) + NOISE, "z": b"tail"})
    assert pair.ship(pair.new, pair.old) < 2000
    assert artifact_trees.read_tree(pair.receiver.files(pair.new)) == pair.expected


def test_no_damaged_pack_is_ever_installed_even_with_a_matching_checksum(pair, tmp_path):
    intact = content.export_pack(pair.sender, pair.new, pair.old).read_bytes()[: -pack.ID_BYTES]
    for position in range(0, len(intact), 7):
        body = intact[:position] + bytes([intact[position] ^ 0x55]) + intact[position + 1 :]
        (tmp_path / "pack").write_bytes(body + hashlib.sha256(body).digest())
        try:
            content.import_pack(pair.receiver, tmp_path / "pack", pair.new, "shop/2")
        except errors.DamagedError:
            assert not pair.receiver.folder(pair.new).exists()
        else:  # the byte had no effect on the result
            assert artifact_trees.read_tree(pair.receiver.files(pair.new)) == pair.expected
            pair.receiver.remove(pair.new)
    assert not store.listing(pair.receiver.scratch)


def test_a_pack_with_an_unsafe_manifest_writes_nothing(tmp_path):
    (tmp_path / "data").write_bytes(b"x")
    entry = msgspec.structs.replace(sources.read(tmp_path / "data").entries[0], path=b"../../../escaped")
    source = sources.Source((entry,), lambda _entry: bytes(tmp_path / "data"))
    path = artifact_trees.write_pack(tmp_path / "pack", source)
    with pytest.raises(errors.UsageError):
        content.import_pack(store.Store(tmp_path / "store"), path, manifest.digest(manifest.encode((entry,))), "x")
    assert not list(tmp_path.rglob("escaped"))


@pytest.mark.parametrize("name", ["app.bin", "same"])
def test_a_modified_base_is_distinguished_from_a_damaged_pack(pair, name):
    artifact_trees.overwrite(pair.receiver.files(pair.old) / name, bytes(len(OLD[name])))
    with pytest.raises(pack.DamagedBaseError):
        pair.ship(pair.new, pair.old)
    assert retention.patch_base_candidates(pair.receiver.list_artifacts(), pair.new, "shop") == ()
    pair.ship(pair.new)
    assert artifact_trees.read_tree(pair.receiver.files(pair.new)) == pair.expected


@pytest.mark.parametrize("version", ["old", "new"])
def test_a_sender_notices_its_own_damage_and_stops_offering_that_version(pair, version):
    digest = getattr(pair, version)
    artifact_trees.overwrite(pair.sender.files(digest) / "app.bin", b"rot")
    with pytest.raises(errors.DamagedError):
        content.export_pack(pair.sender, pair.new, pair.old)
    assert [held.digest for held in pair.sender.list_artifacts() if not pair.sender.has(held.digest)] == [digest]


def test_a_damaged_cached_pack_is_made_again(pair):
    path = content.export_pack(pair.sender, pair.new)
    intact = path.read_bytes()
    path.write_bytes(intact[:100] + intact[101:])
    assert content.export_pack(pair.sender, pair.new).read_bytes() == intact


def test_a_repair_replaces_only_the_damaged_files(pair):
    folder = pair.receiver.files(pair.old)
    inodes = [path.stat().st_ino for path in (folder, folder / "same")]
    artifact_trees.overwrite(folder / "app.bin", b"rot")
    store.make_folders_writable(folder)
    shutil.rmtree(folder / "shop-1.9.info")
    with pytest.raises(errors.DamagedError):
        content.verify(pair.receiver, pair.old)
    assert not pair.receiver.has(pair.old)
    pair.ship(pair.old)
    assert content.verify(pair.receiver, pair.old).files == len(OLD)
    assert [path.stat().st_ino for path in (folder, folder / "same")] == inodes


def test_an_import_that_would_fill_the_disk_is_not_begun(pair, monkeypatch):
    usage = shutil.disk_usage(pair.receiver.root)._replace(total=2**40, free=store.RESERVE_BYTES + 1000)
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: usage)
    with pytest.raises(errors.NoSpaceError):
        pair.ship(pair.new, pair.old)
    assert [held.digest for held in pair.receiver.list_artifacts()] == [pair.old]


def test_only_versions_of_the_same_application_are_offered_as_bases():
    held = [store.StoredArtifact(name, name, 0, 0) for name in ("shop/1", "till/1", "shop-2.0", "shop/3")]
    assert retention.patch_base_candidates(held, "shop/3", "shop/3") == ("shop/1", "shop-2.0")


def test_a_relay_keeps_pinned_and_recent_versions():
    now, hour = 1e6, 3600
    ages = {"shop/1": 99, "shop/2": 98, "shop/3": 97, "shop/4": 96, "shop/5": 1, "old/1": 25, "next/1": 2}
    held = [store.StoredArtifact(name, name, 0, now - age * hour) for name, age in ages.items()]
    assert sorted(retention.unused_at_relay(held, {"shop/1"}, now)) == ["old/1", "shop/2"]


def test_a_server_remembers_the_previous_version_and_forgets_a_removed_role_after_a_day():
    history = {}
    for version in "1223":
        history = retention.update_history(history, {"shop": (version,)}, {"shop"}, 0)
    assert history == {"shop": retention.RoleHistory(("3",), ("2",))}
    history = retention.update_history(history, {}, set(), 10)
    assert retention.update_history(history, {}, set(), retention.UNUSED_S)
    assert not retention.update_history(history, {}, set(), retention.UNUSED_S + 10)
