"""The Python distributions have every source file, and none of the other files that a checkout may hold."""

import pathlib
import subprocess
import tarfile
import zipfile

import pytest
from hatchling.builders import sdist, wheel

from tests.support import packages, release_builds, used_checkout
from tiercast_core import program


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    return used_checkout.create(tmp_path_factory.mktemp("checkout"))


def build(builder, project, directory):
    (path,) = builder(str(project)).build(directory=str(directory), versions=["standard"])
    if builder is wheel.WheelBuilder:
        with zipfile.ZipFile(path) as archive:
            return {name: archive.read(name) for name in archive.namelist()}
    with tarfile.open(path) as archive:
        return {member.name.partition("/")[2]: archive.extractfile(member).read() for member in archive}


@pytest.mark.parametrize("builder", [wheel.WheelBuilder, sdist.SdistBuilder])
@pytest.mark.parametrize(("project", "packages"), [(".", packages.SHIPPED), ("client", ("tiercast",))])
def test_a_distribution_has_the_source_and_no_private_file(checkout, tmp_path, builder, project, packages):
    files = build(builder, checkout / project, tmp_path)
    assert [name for name, data in files.items() if used_checkout.PRIVATE_TEXT in data] == []
    tracked = subprocess.check_output(["git", "ls-files", *packages], cwd=release_builds.CHECKOUT, text=True).split()
    missing = {name for name in tracked if name not in files and not name.startswith("bench/results/")}
    assert missing <= {"bench/README.md"}
    if project == ".":
        examples = {path.name for path in (release_builds.CHECKOUT / "examples").iterdir() if path.is_file()}
        folder = "bench/demo/examples" if builder is wheel.WheelBuilder else "examples"
        assert {path.name for path in map(pathlib.PurePath, files) if str(path.parent) == folder} == examples


@pytest.mark.parametrize("name", ["Dockerfile", "examples/compose/app.Dockerfile"])
def test_an_image_is_built_from_the_current_version(name):
    assert f"\nARG VERSION={program.VERSION}\n" in (release_builds.CHECKOUT / name).read_text()
