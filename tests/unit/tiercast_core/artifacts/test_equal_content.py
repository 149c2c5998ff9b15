"""Equal content is stored once in a store and in a series of increments, and damage never spreads."""

import errno
import os
import random

import pytest

from tests.support import artifact_trees
from tiercast import errors
from tiercast_core.artifacts import content, increments, sharing, store

A, B, C = (random.Random(seed).randbytes(50_000) for seed in range(3))
RELEASES = {
    "shop/1": {"a": A, "b": B, "empty": b"", "now": "a"},
    "till/1": {"lib/other-name": B, "c": C},
    "shop/2": {"b": B[:99] + b"changed" + B[99:], "c": (C, 0o755)},
    "shop/3": {"a": A, "b": B, "twin": A},
}


class HeadOffice:
    def __init__(self, root):
        self.root, self.store = root, store.Store(root / "office")
        self.digests = {name: self.upload(name) for name in RELEASES}

    def upload(self, name, folder="builds"):
        return artifact_trees.stored(
            self.store, artifact_trees.write_tree(self.root / folder / name, RELEASES[name]), name
        )

    def file(self, name, path):
        return self.store.files(self.digests[name]) / path

    def trees(self, artifacts=None):
        artifacts = artifacts or self.store
        return {
            name: artifact_trees.read_tree(artifacts.files(digest))
            for name, digest in self.digests.items()
            if artifacts.has(digest)
        }

    def back_up_and_restore(self):
        """Return the size of the increments, and the restored store."""
        folder, restored = self.root / "increments", store.Store(self.root / "restored")
        folder.mkdir()
        increments.write(self.store, [(digest, name) for name, digest in self.digests.items()], folder)
        importer = increments.Importer(restored)
        for name, digest in self.digests.items():
            if (folder / digest).stat().st_size:
                importer.add(folder / digest, digest, name)
        return sum(path.stat().st_size for path in folder.iterdir()), restored


@pytest.fixture
def head_office(tmp_path):
    return HeadOffice(tmp_path)


def test_equal_files_become_one_file_whatever_their_names_and_applications(head_office):
    before = head_office.trees()
    sharing.link_identical_files(head_office.store)
    assert head_office.file("shop/1", "b").samefile(head_office.file("till/1", "lib/other-name"))
    assert head_office.file("shop/1", "a").samefile(head_office.file("shop/3", "twin"))
    assert (head_office.trees(), head_office.store.unshared_digests()) == (before, frozenset())
    head_office.store.remove(head_office.digests["shop/1"])
    assert content.verify(head_office.store, head_office.digests["shop/3"]).files == 3


def test_a_damaged_file_is_replaced_instead_of_shared(head_office):
    before = head_office.trees()
    for name in ("shop/3", "till/1"):
        artifact_trees.overwrite(head_office.file(name, "b" if name == "shop/3" else "lib/other-name"), C)
    sharing.link_identical_files(head_office.store)
    assert head_office.trees() == before


def test_repairing_one_artifact_repairs_all_that_share_the_damaged_file(head_office):
    before = head_office.trees()
    sharing.link_identical_files(head_office.store)
    artifact_trees.overwrite(head_office.file("shop/1", "b"), b"rot")
    head_office.upload("till/1", "again")
    sharing.link_identical_files(head_office.store)
    assert head_office.trees() == before


@pytest.mark.parametrize(("code", "is_repeated"), [(errno.EPERM, False), (errno.ENOSPC, True)])
def test_a_link_that_fails_leaves_the_copy(head_office, monkeypatch, code, is_repeated):
    def fail(*_paths):
        raise OSError(code, os.strerror(code))

    before = head_office.trees()
    monkeypatch.setattr(os, "link", fail)
    if is_repeated:
        with pytest.raises(OSError, match="No space"):
            sharing.link_identical_files(head_office.store)
    else:
        sharing.link_identical_files(head_office.store)
    assert (head_office.trees(), bool(head_office.store.unshared_digests())) == (before, is_repeated)


def test_increments_contain_equal_content_once_and_restore_every_artifact(head_office):
    size_bytes, restored = head_office.back_up_and_restore()
    assert size_bytes < len(A + B + C) + 4000
    assert head_office.trees(restored) == head_office.trees()
    assert not list(head_office.store.packs.iterdir())


@pytest.mark.parametrize("damage", ["rot", "file", "manifest", "folder"])
def test_a_damaged_artifact_takes_no_other_artifact_out_of_a_backup(head_office, damage):
    expected, digest = head_office.trees(), head_office.digests["shop/1"]
    del expected["shop/1"]
    match damage:
        case "rot":
            artifact_trees.overwrite(head_office.file("shop/1", "b"), C)
        case "file":
            head_office.file("shop/1", "b").unlink()
        case "manifest":
            head_office.store.mark_damaged(digest)
        case "folder":
            head_office.store.remove(digest)
    assert head_office.trees(head_office.back_up_and_restore()[1]) == expected
    assert not head_office.store.has(digest)


def test_a_base_that_is_damaged_only_in_omitted_content_is_not_used_for_a_patch(head_office):
    expected = head_office.trees()
    head_office.digests = {name: head_office.digests[name] for name in ("shop/1", "till/1", "shop/3", "shop/2")}
    artifact_trees.overwrite(head_office.file("shop/3", "b"), C)
    assert head_office.trees(head_office.back_up_and_restore()[1]) == expected
    assert not head_office.store.has(head_office.digests["shop/3"])


def test_an_increment_is_rejected_without_its_predecessors(head_office):
    head_office.back_up_and_restore()
    digest = head_office.digests["shop/3"]
    with pytest.raises(errors.DamagedError):
        increments.Importer(store.Store(head_office.root / "empty")).add(
            head_office.root / "increments" / digest, digest, "x"
        )
