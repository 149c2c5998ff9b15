"""Programs and data of the released version go on working with this version.

As root each test has a network namespace of its own. Other users run them one after the other on loopback addresses.
"""

import json
import pathlib
import subprocess
import sys

import pytest

from tests.released import check, releases, surface, surface_diff
from tests.support import installation

END_S = 30.0


def run(module: str, *words: object) -> tuple[int, str]:
    """A module of this folder as a program, which ends its servers also where the test is interrupted."""
    command = [sys.executable, "-m", f"tests.released.{module}", *map(str, words)]
    root = pathlib.Path(__file__).parents[2]
    with subprocess.Popen(command, cwd=root, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as running:
        try:
            out, _ = running.communicate()
        finally:
            if running.poll() is None:
                running.terminate()
                running.wait(END_S)
    return running.returncode, out


@pytest.mark.parametrize("name", sorted({*check.fixtures()} - {surface.FIXTURE}))
def test_stored_data_opens_complete_and_can_be_changed(name: str) -> None:
    if reason := check.missing_requirement(name):
        pytest.skip(reason)
    code, out = run("check", installation.command(), name)
    assert code == 0, out


@pytest.mark.parametrize("session", [f"{one}{more}" for one in releases.ALL for more in ("", " --states")])
def test_the_recorded_session_of_a_release_gives_the_same_results(session: str) -> None:
    code, out = run("session", installation.command(), *session.split())
    assert code == 0, out


def test_a_system_with_every_kind_of_object_opens_and_offers_callers_what_it_did(
    tmp_path: pathlib.Path,
) -> None:
    code, out = run("surface", installation.command(), tmp_path / "surface.json")
    assert code == 0, out
    now = json.loads((tmp_path / "surface.json").read_text(encoding="utf-8"))
    for release in releases.ALL:
        assert not sorted(set(surface_diff.differences(release.read("surface"), now))), release
