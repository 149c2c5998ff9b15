"""A command of root leaves a server's directory usable by its owner."""

import os
import time

import pytest

from tiercast_cli.console import ownership
from tiercast_core.support import syscalls

pytestmark = pytest.mark.root
USER = 10001


@pytest.fixture(autouse=True, params=[True, False], ids=["birth times", "no birth times"])
def has_birth_times(request, monkeypatch):
    if not request.param:
        monkeypatch.setattr(syscalls, "birth_time_ns", lambda _: None)
    return request.param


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


@pytest.mark.parametrize("source", ["notes", "releases", "releases/1", "releases/1/app", "../other", "../other/key"])
def test_an_earlier_file_or_folder_stays_roots_when_it_is_moved(root, source, has_birth_times):
    for name in ("notes", "releases/1/app", "../other/key"):
        write(root / name)
    with ownership.kept(root):
        if has_birth_times or source != "releases/1":  # the owner cannot give a directory of root another parent
            write(root / "releases/1/unpacked")
        (root / source).rename(root / "moved")
        write(root / "new")
    assert owned_by_user(root) == {"new"}


def test_a_hard_link_stays_roots_when_the_original_name_is_gone(root, tmp_path):
    write(tmp_path / "key")
    with ownership.kept(root):
        (root / "hard").hardlink_to(tmp_path / "key")
        (tmp_path / "key").unlink()
    assert owned_by_user(root) == set()


def test_a_file_that_replaces_an_earlier_one_is_new(root):
    write(root / "notes")
    with ownership.kept(root):
        (root / "notes").unlink()
        write(root / "notes")
    assert owned_by_user(root) == {"notes"}


def test_an_earlier_file_stays_roots_when_it_is_written(root):
    write(root / "notes")
    with ownership.kept(root):
        write(root / "notes")
    assert owned_by_user(root) == set()


@pytest.mark.parametrize("error_s", [-3600, 3600])
def test_the_file_system_may_have_another_clock_than_the_command(root, monkeypatch, error_s):
    monkeypatch.setattr(time, "time_ns", lambda now=time.time_ns: now() + error_s * 10**9)
    with ownership.kept(root):
        write(root / "new")
    assert owned_by_user(root) == {"new"}
