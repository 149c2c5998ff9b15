"""The files of a `process` role: what they own, and what happens to everything else."""

import errno
import os
import pathlib

import pytest

from nodeagent.roles import placeholders
from nodeagent.roles.programs import program_files

PLACE = {name: f"<{name}>" for name in placeholders.NAMES}


def texts(**given: str) -> dict[str, program_files.FileSpec]:
    return {name: program_files.FileSpec(text.encode()) for name, text in given.items()}


def put(files: program_files.Files, **given: str) -> None:
    files.stage(texts(**given))
    files.swap(texts(**given))


def present(files: program_files.Files) -> dict[str, str]:
    return {path.name: path.read_text(encoding="utf-8") for path in files.directory.iterdir() if path.is_file()}


def test_what_is_not_listed_any_more_goes_and_what_the_program_made_stays(tmp_path: pathlib.Path) -> None:
    files = program_files.Files(tmp_path, "app")
    put(files, one="1", two="2")
    (files.directory / "__pycache__").mkdir()
    (files.directory / "cache").write_text("made by the program", encoding="utf-8")
    put(files, two="3")
    assert present(files) == {"two": "3", "cache": "made by the program"}
    assert (files.directory / "__pycache__").is_dir()


def test_what_somebody_else_wrote_under_a_listed_name_is_set_aside(tmp_path: pathlib.Path) -> None:
    files = program_files.Files(tmp_path, "app")
    put(files, one="1", two="2")
    (files.directory / "one").write_text("edited", encoding="utf-8")
    (files.directory / "two").write_text("edited too", encoding="utf-8")
    (files.directory / "three").write_text("the program's", encoding="utf-8")
    assert files.changed_names(texts(one="1", two="2")) == ("one", "two")
    put(files, one="1", three="3")
    assert present(files) == {"one": "1", "three": "3"}
    aside = {path.read_text(encoding="utf-8") for path in (tmp_path / "files" / "app.aside").iterdir()}
    assert aside == {"edited", "edited too", "the program's"}


def test_a_conflicting_folder_of_the_program_is_refused_and_nothing_changes(tmp_path: pathlib.Path) -> None:
    files = program_files.Files(tmp_path, "app")
    put(files, one="1")
    (files.directory / "two").mkdir()
    with pytest.raises(IsADirectoryError):
        files.stage(texts(one="new", two="2"))
    assert present(files) == {"one": "1"}


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO, errno.EMFILE])
def test_a_failing_disk_leaves_the_old_files_and_no_temporary_ones(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    files = program_files.Files(tmp_path, "app")
    put(files, one="1", two="2")
    real, calls = os.fsync, []

    def failing(descriptor: int) -> None:
        calls.append(descriptor)
        if len(calls) == 3:
            raise OSError(number, os.strerror(number))
        real(descriptor)

    monkeypatch.setattr(program_files.os, "fsync", failing)
    with pytest.raises(OSError, match=r".*"):
        files.stage(texts(one="new", two="new", three="new"))
    assert present(files) == {"one": "1", "two": "2"}


def test_a_dry_run_shows_new_files_with_those_of_the_program_and_is_removed(tmp_path: pathlib.Path) -> None:
    files = program_files.Files(tmp_path, "app")
    put(files, one="1")
    (files.directory / "certs").mkdir()
    with files.scratch_directory() as place:
        files.fill_scratch(place, texts(one="new"))
        assert (place / "one").read_text(encoding="utf-8") == "new"
        assert (place / "certs").is_dir()
    assert not place.exists()
    assert present(files) == {"one": "1"}
    assert (files.directory / "certs").is_dir()


def test_a_file_has_the_requested_mode_and_a_change_of_it_is_seen(tmp_path: pathlib.Path) -> None:
    files = program_files.Files(tmp_path, "app")
    wanted = {"run.sh": program_files.FileSpec(b"#!/bin/sh\n", 0o750)}
    files.stage(wanted)
    files.swap(wanted)
    assert (files.directory / "run.sh").stat().st_mode & 0o777 == 0o750
    (files.directory / "run.sh").chmod(0o600)
    assert files.changed_names(wanted) == ("run.sh",)
    files.stage(wanted)
    files.swap(wanted)
    assert files.changed_names(wanted) == ()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{files}/nginx.conf", "<files>/nginx.conf"),
        ("{state}{role}", "<state><role>"),
        ('{"site": {site}}', '{"site": <site>}'),
        ("server { listen {address}; }", "server { listen <address>; }"),
        ("<h1>{{site}}</h1>", "<h1>{{site}}</h1>"),
        ("${role} %{server} {as it is} {} {flies}", "${role} %{server} {as it is} {} {flies}"),
    ],
)
def test_only_known_words_that_stand_alone_in_braces_are_replaced(text: str, expected: str) -> None:
    assert placeholders.substitute(text, PLACE) == expected


def test_what_was_put_in_is_not_looked_at_again() -> None:
    assert placeholders.substitute("{site}", {**PLACE, "site": "{role}"}) == "{role}"


def test_what_was_staged_for_another_change_is_never_put_into_place(tmp_path: pathlib.Path) -> None:
    files = program_files.Files(tmp_path, "app")
    put(files, one="1")
    files.stage(texts(one="never used", two="neither"))
    put(files, one="1")
    assert present(files) == {"one": "1"}
    put(files, one="1", two="2")
    assert present(files) == {"one": "1", "two": "2"}
