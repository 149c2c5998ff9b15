"""A command of root leaves a server's directory usable by its owner."""

import os

import pytest

from coordinator.host import ownership

pytestmark = pytest.mark.root
USER = 10001


@pytest.fixture
def root(tmp_path):
    (tmp_path / "server/identity").mkdir(parents=True)
    os.chown(tmp_path / "server/identity", USER, USER + 1)
    return tmp_path / "server"


def write(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("x")


def owned_by_user(root):
    return {str(path.relative_to(root)) for path in root.rglob("*") if path.lstat().st_uid == USER} - {"identity"}


def test_new_files_go_to_the_owner_even_after_a_failure_but_earlier_files_and_those_of_programs_do_not(root):
    def fail():
        with ownership.kept(root):
            for name in ("store/deep/journal", "first-start", "state/db1/data"):
                write(root / name)
            raise RuntimeError

    write(root / "notes")
    with pytest.raises(RuntimeError):
        fail()
    assert owned_by_user(root) == {"store", "store/deep", "store/deep/journal", "first-start"}
    assert (root / "first-start").stat().st_gid == USER + 1


def test_no_link_gives_the_owner_a_file_outside_the_directory(root, tmp_path):
    write(tmp_path / "private/key")
    with ownership.kept(root):
        (root / "folder").symlink_to(tmp_path / "private")
        (root / "identity/soft").symlink_to(tmp_path / "private/key")
        (root / "identity/hard").hardlink_to(tmp_path / "private/key")
    assert owned_by_user(tmp_path) == {"server/identity"}


@pytest.mark.parametrize("is_new", [False, True])
def test_an_empty_directory_decides_the_owner_only_for_a_restore(tmp_path, is_new):
    os.chown(tmp_path, USER, USER)
    with ownership.kept(tmp_path, is_new=is_new):
        write(tmp_path / "store/journal")
    assert owned_by_user(tmp_path) == ({"store", "store/journal"} if is_new else set())
