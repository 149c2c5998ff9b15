"""Builds the image of the Dockerfile on base images that are assembled here, so that no registry is contacted.

`python -m tests.support.server_image FILE` saves that image as `localhost/tiercast:dev`, for a trial on a cluster.
"""

import importlib.metadata
import pathlib
import re
import shutil
import sys
import tempfile

import trustme

from distribution import client_wheel, interpreter, wheels
from tests.support import containers, installation, release_builds, used_checkout
from tiercast_core import program

CHECKOUT = release_builds.CHECKOUT
BUILD_OPTIONS = ("--pull-never", "--network=none", "--layers=false")


def name_base(argument):
    return re.search(rf"^ARG {argument}=(.*)", (CHECKOUT / "Dockerfile").read_text(), re.MULTILINE)[1]


def import_bases(podman):
    """Create both bases from BusyBox and glibc. That with Python also has pip, and wheels instead of an index."""
    root, (python, platform) = podman.folder / "root", release_builds.pinned()
    (root / "etc").mkdir(parents=True)
    shutil.copy("/etc/os-release", root / "etc")
    podman.import_image(root, name_base("BASE"))
    assert f":{python.version}-" in name_base("INSTALLER")
    interpreter.copy(python, root / "usr")
    (root / "usr/bin/python3").symlink_to(f"python{python.version}")
    (root / "etc/ssl/certs").mkdir(parents=True)
    trustme.CA().cert_pem.write_to_path(str(root / "etc/ssl/certs/ca-certificates.crt"))
    pip, packages = importlib.metadata.distribution("pip"), root / f"usr/lib/python{python.version}/site-packages"
    shutil.copytree(pip.locate_file("pip"), packages / "pip", ignore=shutil.ignore_patterns("__pycache__"))
    (root / "wheels").mkdir()
    for path in wheels.fetch(CHECKOUT, release_builds.WHEELS, [platform])[platform]:
        if path.name.startswith("msgspec"):
            shutil.copy(path, root / "wheels")
    settings = ("PATH=/usr/bin:/bin", "PIP_NO_INDEX=1", "PIP_FIND_LINKS=/wheels", "PIP_COMPILE=0")
    podman.import_image(root, name_base("INSTALLER"), settings)


def create_context(folder, archive):
    """Return a checkout after `make dist`, with Windows line endings and private files."""
    used_checkout.create(folder, b"\r\n")
    (folder / "dist").mkdir()
    shutil.copy(archive, folder / "dist")
    client_wheel.build(CHECKOUT, program.VERSION, folder / "dist")
    return folder


def _save(path):
    with tempfile.TemporaryDirectory() as name:
        podman = containers.Podman(pathlib.Path(name))
        import_bases(podman)
        context = create_context(podman.folder / "checkout", installation.archive())
        podman("build", *BUILD_OPTIONS, "--tag=localhost/tiercast:dev", context)
        podman("save", f"--output={podman.folder}/image.tar", "localhost/tiercast:dev")
        shutil.move(podman.folder / "image.tar", path)


if __name__ == "__main__":
    _save(sys.argv[1])
