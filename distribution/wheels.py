"""Finds the wheels that a server needs on each platform, in the versions of `requirements.lock` and with the digests
of `wheels.lock`. `python -m distribution.wheels` writes `wheels.lock`.
"""

import concurrent.futures
import importlib.metadata
import pathlib
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from packaging import requirements, tags, utils

from distribution import pins

LOCK = pathlib.Path(__file__).with_name("wheels.lock")
PYTHONS = ("3.15",)
ARCHITECTURES = ("x86_64", "aarch64")
EXTRAS = ("speed", "etcd-api", "pydantic")
GLIBC_MINOR = 28  # RHEL 8, the oldest system for which all dependencies have wheels


class Platform(NamedTuple):
    architecture: str
    python: str

    def __str__(self) -> str:
        return f"{self.architecture}-{self.python}"

    @property
    def systems(self) -> list[str]:
        """The platform tags of the wheels that run on this platform, best first."""
        recent = [f"manylinux_2_{minor}" for minor in range(GLIBC_MINOR, 4, -1)]
        return [f"{name}_{self.architecture}" for name in (*recent, "manylinux2014")]


def needed(checkout: pathlib.Path, platform: Platform) -> dict[str, str]:
    """Return the version of every package that Tiercast imports on a platform, directly or indirectly."""
    project = tomllib.loads((checkout / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    lines = (checkout / "requirements.lock").read_text(encoding="utf-8").splitlines()
    rows = [line.split("==") for line in lines if "==" in line]
    locked = {utils.canonicalize_name(name): version for name, version in rows}
    environment = {
        "python_version": platform.python,
        "python_full_version": f"{platform.python}.0",
        "platform_machine": platform.architecture,
        "extra": "",
    }
    extras = project["optional-dependencies"]
    waiting = [*project["dependencies"], *(text for extra in EXTRAS for text in extras[extra])]
    result: dict[str, str] = {}
    while waiting:
        wanted = requirements.Requirement(waiting.pop())
        name = utils.canonicalize_name(wanted.name)
        if name not in result and (wanted.marker is None or wanted.marker.evaluate(environment)):
            result[name] = locked[name]
            waiting += importlib.metadata.requires(name) or ()
    return result


def best(files: Iterable[str], platform: Platform, versions: dict[str, str]) -> dict[str, str]:
    """Return the name of the best wheel among `files` for each package that has one."""
    python = tuple(map(int, platform.python.split(".")))
    usable = (
        *tags.cpython_tags(python, [f"cp{python[0]}{python[1]}"], platform.systems),
        *tags.compatible_tags(python, platforms=platform.systems),
    )
    rank = {tag: -position for position, tag in enumerate(usable)}
    found = []
    for file in files:
        name, version, _, own = utils.parse_wheel_filename(file)
        if versions.get(name) == str(version):
            found += [(rank[tag], str(name), file) for tag in own if tag in rank]
    return {name: file for _, name, file in sorted(found)}


def _download(cache: pathlib.Path, platform: Platform, lines: Iterable[str]) -> None:
    """Download the wheels for the lines of a requirements file."""
    options = ["--quiet", "--disable-pip-version-check", "--no-input", "--no-deps", "--only-binary=:all:"]
    options += [f"--python-version={platform.python}", *(f"--platform={tag}" for tag in platform.systems)]
    with tempfile.TemporaryDirectory(dir=cache) as scratch:
        wanted = pathlib.Path(scratch, "requirements.txt")
        wanted.write_text("\n".join(lines), encoding="utf-8")
        command = [sys.executable, "-m", "pip", "download", *options, f"--dest={scratch}", "-r", str(wanted)]
        pip = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 names from the lock file
        if pip.returncode:
            sys.exit(f"{pip.stderr}error: the wheels for {platform} could not be downloaded")
        for path in pathlib.Path(scratch).glob("*.whl"):
            path.replace(cache / path.name)


def _fetch(checkout: pathlib.Path, cache: pathlib.Path, platform: Platform) -> list[pathlib.Path]:
    versions, digests = needed(checkout, platform), pins.read(LOCK)
    files = best(digests, platform, versions)
    if unpinned := sorted(versions.keys() - files.keys()):
        sys.exit(f"error: distribution/{LOCK.name} lacks {unpinned[0]} for {platform}\nhint: run `make lock`")
    missing = {name: file for name, file in files.items() if not (cache / file).exists()}
    if missing:
        lines = (f"{name}=={versions[name]} --hash=sha256:{digests[file]}" for name, file in missing.items())
        _download(cache, platform, lines)
    for file in files.values():
        pins.verify(cache / file, digests[file], LOCK)
    return sorted(cache / file for file in files.values())


def fetch(
    checkout: pathlib.Path, cache: pathlib.Path, platforms: Sequence[Platform]
) -> dict[Platform, list[pathlib.Path]]:
    """Return the wheels of each platform, and download those that the folder `cache` lacks."""
    cache.mkdir(parents=True, exist_ok=True)
    _fetch(checkout, cache, platforms[0])  # most of these wheels serve all platforms
    with concurrent.futures.ThreadPoolExecutor() as pool:
        wheels = pool.map(lambda platform: _fetch(checkout, cache, platform), platforms)
        return dict(zip(platforms, wheels, strict=True))


def lock(checkout: pathlib.Path) -> None:
    """Download the wheels of every platform, and write their digests to `wheels.lock`."""
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        for platform in (Platform(one, python) for one in ARCHITECTURES for python in PYTHONS):
            versions = needed(checkout, platform)
            present = best((path.name for path in folder.iterdir()), platform, versions)
            _download(folder, platform, (f"{one}=={versions[one]}" for one in versions.keys() - present.keys()))
        lines = [f"{pins.digest(path)}  {path.name}\n" for path in sorted(folder.iterdir())]
    LOCK.write_text("".join(["# Every wheel of a release. Made by `make lock`.\n", *lines]), encoding="utf-8")


if __name__ == "__main__":
    lock(LOCK.parent.parent)
