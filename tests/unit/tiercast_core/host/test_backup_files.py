"""Which passphrase files may encrypt a backup, and what an interrupted backup leaves behind."""

import io
import os

import pytest

from tiercast import errors
from tiercast_cli.console import passphrase_option
from tiercast_core.support import new_file

WORDS = "green table river stone"


def read(data, *, new):
    warnings = []
    return passphrase_option.read("-", io.BytesIO(data), new=new, warn=warnings.append), len(warnings)


@pytest.mark.parametrize("heading", ["# backup passphrase", "-----BEGIN PRIVATE KEY-----", "[backup secrets]"])
@pytest.mark.parametrize(
    ("encoding", "end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n"), ("utf-8", "\r")]
)
def test_a_heading_encrypts_no_new_backup_but_opens_an_old_one(heading, encoding, end):
    data = f"{heading}{end}{WORDS}{end}".encode(encoding)
    with pytest.raises(errors.UsageError):
        read(data, new=True)
    assert read(data, new=False) == (heading, 1)


@pytest.mark.parametrize(
    ("text", "warnings"), [(f"{WORDS}\n\n \r\n", 0), (f"{WORDS}\nurl: x\n", 1), (f"# {WORDS}\n", 0)]
)
def test_other_lines_are_ignored_with_a_warning(text, warnings):
    assert read(text.encode(), new=True) == (text.partition("\n")[0], warnings)


def test_a_pipe_that_stays_open_does_not_block():
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as source, os.fdopen(writing, "wb", buffering=0) as sink:
        sink.write(f"{WORDS}\n".encode())
        assert passphrase_option.read("-", source, new=True) == WORDS


@pytest.mark.parametrize("has_unnamed_files", [True, False])
def test_a_file_is_published_whole_and_never_replaces_another(tmp_path, monkeypatch, has_unnamed_files):
    if not has_unnamed_files:
        monkeypatch.delattr(os, "O_TMPFILE")
    target = tmp_path / "hq.tcb"
    with new_file.create_atomically(target, "1") as file:
        file.write(b"first")
        assert [one.name for one in tmp_path.iterdir()] == ([] if has_unnamed_files else ["hq.tcb.1.partial"])
    with pytest.raises(FileExistsError), new_file.create_atomically(target, "2") as file:
        file.write(b"second")
    with pytest.raises(KeyboardInterrupt), new_file.create_atomically(tmp_path / "other", "3"):
        raise KeyboardInterrupt
    assert {one.name: one.read_bytes() for one in tmp_path.iterdir()} == {"hq.tcb": b"first"}
