"""How tests are run: what a failure makes of the tests after it, and of a test that is left out."""

import os
import pathlib
import subprocess
import sys

import pytest

from tests.tidy import tree

STORY = """
import pytest
{mark}
def test_begins(): pass
def test_breaks(): raise AssertionError
def test_goes_on(): raise AssertionError
def test_ends(): raise AssertionError
"""


def outcome(base: pathlib.Path, text: str) -> str:
    """The closing line of a run in CI, with our rules."""
    file = base / "tests" / "unit" / "test_told.py"
    file.parent.mkdir(parents=True)
    file.write_text(text, encoding="utf-8")
    (base / "pytest.ini").write_text("[pytest]\nmarkers = story\n", encoding="utf-8")
    words = [
        "-m",
        "pytest",
        "-p",
        "tests.conftest",
        "-p",
        "no:cacheprovider",
        "--import-mode=importlib",
        str(file),
    ]
    environment = {**os.environ, "CI": "true", "PYTHONPATH": str(tree.ROOT)}
    done = subprocess.run(
        [sys.executable, *words], cwd=base, env=environment, capture_output=True, text=True, check=False
    )
    return done.stdout.strip().splitlines()[-1]


@pytest.mark.parametrize(
    ("mark", "expected_text"),
    [("", "3 failed, 1 passed"), ("pytestmark = pytest.mark.story", "1 failed, 1 passed, 2 skipped")],
)
def test_one_failure_of_a_story_is_one_failure(tmp_path: pathlib.Path, mark: str, expected_text: str) -> None:
    assert expected_text in outcome(tmp_path, STORY.format(mark=mark))


def test_what_is_left_out_in_ci_is_a_failure(tmp_path: pathlib.Path) -> None:
    text = "import pytest\n@pytest.mark.skip('no etcd')\ndef test_etcd(): pass\n"
    assert "1 error" in outcome(tmp_path, text)
