"""The records of the releases are stored compressed, and a command prints them."""

import json
import subprocess
import sys

import pytest

from tests.released import records, releases


def show(*arguments):
    command = [sys.executable, "-m", "tests.released.show", *arguments]
    return subprocess.run(command, cwd=releases.HERE.parents[1], capture_output=True, text=True, check=False)


@pytest.mark.parametrize("release", releases.ALL, ids=str)
def test_no_record_is_stored_uncompressed(release):
    assert list(release.folder.glob("*.json")) == []


def test_a_text_is_stored_as_the_same_bytes_under_any_name(tmp_path):
    text, first, second = '{"price": "7 €"}\r\n', tmp_path / "a.json.xz", tmp_path / "b.json.xz"
    records.write(first, text)
    records.write(second, text)
    assert first.read_bytes() == second.read_bytes() != text.encode()
    assert records.read(first) == text


def test_the_command_lists_and_prints_records():
    assert {"formats", "first"} <= set(show("0.1.0").stdout.split())
    assert json.loads(show("0.1.0", "first").stdout) == releases.V0_1.read("first")


def test_the_command_names_the_choices_for_an_unknown_record():
    result = show("0.1.0", "format")
    assert (result.returncode, result.stdout) == (2, "")
    assert "formats" in result.stderr
