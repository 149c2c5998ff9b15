"""Builds releases of the checkout for this machine, some of them with a fault.

`python -m tests.support.release_builds` downloads what the builds need, because the tests have no network.
"""

import pathlib
import platform
import shutil
import subprocess
import sys
import tempfile

from distribution import archive, build, interpreter, wheels
from tests.released import releases
from tiercast_core import program

CHECKOUT, WHEELS = build.CHECKOUT, build.WHEELS
PLATFORM = wheels.Platform(platform.machine(), f"{sys.version_info[0]}.{sys.version_info[1]}")
PYTHON = str(pathlib.Path(sys.executable).resolve())
"""An interpreter without the packages of the checkout."""
LEFT_OUT = ("aetcd", "grpcio", "protobuf", "pydantic")
"""Optional packages that would double the time of every transfer."""
TOO_OLD = releases.ALL[-2]
"""The newest release whose servers are refused."""
_BUILD_QUICKLY = """
from distribution import archive, wheels
wheels.EXTRAS = ("speed",)
wheels.PYTHONS = tuple({*wheels.PYTHONS, "3.15"})
archive.write.__defaults__ = (1,)  # the level of compression
import distribution.__main__
"""


def download_wheels():
    """Fill build/wheels from the package index. A build needs no network after that."""
    return wheels.fetch(CHECKOUT, WHEELS, [PLATFORM])


def has_wheels():
    """Return whether a `Builder` needs no network."""
    needed = wheels.needed(CHECKOUT, PLATFORM)
    return len(wheels.best((path.name for path in WHEELS.glob("*.whl")), PLATFORM, needed)) == len(needed)


def pinned():
    """Return the interpreter that a release carries, and its platform."""
    python = interpreter.pinned(build.INTERPRETERS, PLATFORM.architecture)
    return python, PLATFORM._replace(python=python.version)


def with_python(directory):
    """Return the archive that `make dist` builds, without the manual and with faster compression."""
    python, served = pinned()
    with tempfile.TemporaryDirectory(dir=directory) as name:
        index = build.fill(pathlib.Path(name), program.VERSION, [served], {served.architecture: python})
        return archive.write(pathlib.Path(name), index, directory, level=1)


def released(release, python=PYTHON):
    """Return the archive that the source of a release builds for an interpreter, without the packages in `LEFT_OUT`.
    If `python` is None, the archive carries the Python that the release pinned. It is built only once.
    """
    version = pathlib.Path(python).resolve().name.removeprefix("python") if python else ""
    path = CHECKOUT / "build" / "releases" / (version or "own") / f"tiercast-{release.version}.tar.zst"
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=path.parent) as name:
            source = ["git", "-C", CHECKOUT, "archive", release.commit, "--", ".", ":!tests"]
            subprocess.run(["tar", "-x"], input=subprocess.check_output(source), cwd=name, check=True)
            shutil.copytree(WHEELS, pathlib.Path(name, "build", "wheels"))  # most are the same
            if python is None:
                shutil.copytree(build.INTERPRETERS, pathlib.Path(name, build.INTERPRETERS.relative_to(CHECKOUT)))
            if release == releases.V0_12:  # it pinned no wheels for this Python
                for lock in ("requirements.lock", "distribution/wheels.lock"):
                    shutil.copyfile(CHECKOUT / lock, pathlib.Path(name, lock))
            command = [sys.executable, "-c", _BUILD_QUICKLY, "--pythons", version]
            subprocess.run(command, cwd=name, stdout=subprocess.DEVNULL, check=True)
            pathlib.Path(name, "dist", path.name).replace(path)
    return path


class Builder:
    def __init__(self, directory):
        self._directory, self._folder = directory, directory / "files"
        needed = [path for path in download_wheels()[PLATFORM] if not path.name.startswith(LEFT_OUT)]
        archive.assemble(CHECKOUT, {PLATFORM: needed}, program.VERSION, self._folder)

    def build(self, version, *edits):
        """Return the path of a new archive. Each edit is a module's path, a text in it, and the text's replacement."""
        edits = (("tiercast_core/program.py", program.VERSION, version), *edits)
        paths = [self._folder / "lib" / "any" / name for name, _, _ in edits]
        originals = [path.read_text(encoding="utf-8") for path in paths]
        for path, text, (_, old, new) in zip(paths, originals, edits, strict=True):
            assert old in text, (path, old)
            path.write_text(text.replace(old, new, 1), encoding="utf-8")
        try:
            index = archive.write_index(self._folder, version, [PLATFORM])
            return archive.write(self._folder, index, self._directory, level=1)
        finally:
            for path, text in zip(paths, originals, strict=True):
                path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    wheels.fetch(CHECKOUT, WHEELS, [pinned()[1], PLATFORM])
    released(releases.PREVIOUS, None)
    for one in (releases.PREVIOUS, TOO_OLD):
        released(one)
