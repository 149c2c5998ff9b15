"""Finds the wheels that a server needs on each platform, in the versions of `requirements.lock`."""

import concurrent.futures
import contextlib
import importlib.metadata
import pathlib
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Sequence
from typing import NamedTuple

from packaging import requirements, tags, utils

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
    pins = [line.partition(";")[0].split("==") for line in lines if "==" in line]
    locked = {utils.canonicalize_name(name): version for name, version in pins}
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
            with contextlib.suppress(
                importlib.metadata.PackageNotFoundError
            ):  # a backport for another Python
                waiting += importlib.metadata.requires(name) or ()
    return result


def _cached(cache: pathlib.Path, platform: Platform, versions: dict[str, str]) -> dict[str, pathlib.Path]:
    python = tuple(map(int, platform.python.split(".")))
    usable = (
        *tags.cpython_tags(python, [f"cp{python[0]}{python[1]}"], platform.systems),
        *tags.compatible_tags(python, platforms=platform.systems),
    )
    rank = {tag: -position for position, tag in enumerate(usable)}
    found = []
    for path in cache.glob("*.whl"):
        name, version, _, own = utils.parse_wheel_filename(path.name)
        if versions.get(name) == str(version):
            found += [(rank[tag], str(name), path) for tag in own if tag in rank]
    return {name: path for _, name, path in sorted(found)}


def _fetch(checkout: pathlib.Path, cache: pathlib.Path, platform: Platform) -> list[pathlib.Path]:
    versions = needed(checkout, platform)
    if missing := sorted(versions.keys() - _cached(cache, platform, versions).keys()):
        options = ["--quiet", "--disable-pip-version-check", "--no-input", "--no-deps", "--only-binary=:all:"]
        options += [f"--python-version={platform.python}", *(f"--platform={tag}" for tag in platform.systems)]
        with tempfile.TemporaryDirectory(dir=cache) as scratch:
            pins = [f"{name}=={versions[name]}" for name in missing]
            command = [sys.executable, "-m", "pip", "download", *options, f"--dest={scratch}", *pins]
            pip = subprocess.run(command, capture_output=True, text=True, check=False)  # noqa: S603 names from the lock file
            if pip.returncode:
                sys.exit(f"{pip.stderr}error: the wheels for {platform} could not be downloaded")
            for path in pathlib.Path(scratch).iterdir():
                path.replace(cache / path.name)
    return sorted(_cached(cache, platform, versions).values())


def fetch(
    checkout: pathlib.Path, cache: pathlib.Path, platforms: Sequence[Platform]
) -> dict[Platform, list[pathlib.Path]]:
    """Return the wheels of each platform, and download those that the folder `cache` lacks."""
    cache.mkdir(parents=True, exist_ok=True)
    _fetch(checkout, cache, platforms[0])  # most of these wheels serve all platforms
    with concurrent.futures.ThreadPoolExecutor() as pool:
        wheels = pool.map(lambda platform: _fetch(checkout, cache, platform), platforms)
        return dict(zip(platforms, wheels, strict=True))
