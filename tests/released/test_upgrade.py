"""Programs and data of the released version go on working with this version.

As root each test has a network namespace of its own. Other users run them one after the other on loopback addresses.
"""

import json
import pathlib
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.released import check, releases, surface, surface_diff
from tests.support import installation

END_S = 30.0
EVERYDAY_SEED = 2
IN_FIRST_TIER = {
    "kept",
    "branch",
    "archive",
    "chain",
    "teams",
    "grants",
    "cache",
    "settings",
    "owned",
    "sites",
    "shared",
    "fallback",
}
"""One stored system of each earlier release. The one of 0.1.0 is `surface.FIXTURE`, which has a test of its own."""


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


def stored_systems() -> Iterator[object]:
    for name, archive in sorted(check.fixtures().items()):
        if name != surface.FIXTURE:
            is_first_tier = name in IN_FIRST_TIER or archive.parent == releases.PREVIOUS.folder
            yield pytest.param(name, marks=() if is_first_tier else pytest.mark.extended)


def test_the_first_tier_has_a_stored_system_of_every_release() -> None:
    folders = {check.fixtures()[name].parent for name in (surface.FIXTURE, *IN_FIRST_TIER)}
    assert folders >= {release.folder for release in releases.ALL[:-1]}


@pytest.mark.parametrize("name", list(stored_systems()))
def test_stored_data_opens_complete_and_can_be_changed(name: str) -> None:
    if reason := check.missing_requirement(name):
        pytest.skip(reason)
    code, out = run("check", installation.command(), name)
    assert code == 0, out


@pytest.mark.parametrize("options", [(), ("--states",)], ids=["ordinary", "states"])
def test_the_recorded_commands_of_the_previous_release_give_the_same_results(options: tuple[str, ...]) -> None:
    code, out = run("session", installation.command(), *options)
    assert code == 0, out


def test_a_system_with_every_kind_of_object_opens_and_offers_callers_what_it_did(
    tmp_path: pathlib.Path,
) -> None:
    code, out = run("surface", installation.command(), tmp_path / "surface.json")
    assert code == 0, out
    now = json.loads((tmp_path / "surface.json").read_text(encoding="utf-8"))
    assert not sorted(set(surface_diff.differences(releases.PREVIOUS.read("surface"), now)))


def test_everyday_operations_differ_from_the_previous_release_only_by_corrections():
    code, out = run("everyday.compare", EVERYDAY_SEED)
    assert code == 0, out
