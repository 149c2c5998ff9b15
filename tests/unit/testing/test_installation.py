"""The selection of the installation that the system tests run."""

import pathlib
import sys

import pytest

from tests.support import installation


def test_the_variable_selects_the_pip_installation(monkeypatch):
    monkeypatch.setenv(installation.VARIABLE, "pip")
    assert installation.command() == pathlib.Path(sys.executable).with_name("tiercast")
    monkeypatch.setenv(installation.VARIABLE, "wheel")
    with pytest.raises(ValueError, match=installation.VARIABLE):
        installation.command()


@pytest.mark.parametrize(
    ("name", "is_source"),
    [
        ("coordinator/api/pages/app.js", True),
        ("distribution/python.lock", True),
        ("pyproject.toml", True),
        ("coordinator/__pycache__/names.pyc", False),
        ("bench/results/two-cores/kv.jsonl", False),
        ("tests/conftest.py", False),
    ],
)
def test_only_a_change_of_the_source_needs_a_new_installation(tmp_path, name, is_source):
    (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
    (tmp_path / name).write_text("old")
    before = installation.fingerprint(tmp_path)
    (tmp_path / name).write_text("new")
    assert (installation.fingerprint(tmp_path) != before) == is_source
