"""Finds the installation of Tiercast that the system tests, the drill, the soak suites and the benchmarks run.

By default, this is the release archive of the checkout, with its own Python, which its installer has put below
`build/installed`. `TIERCAST_TEST_INSTALLATION=pip` selects the development environment instead.
`python -m tests.support.installation` prints the path of the command.

Many servers share the installation, whereas a launcher manages the version of one server. The command is therefore
the one that the launcher would run. The tests of the launcher and of upgrades install a release for each server.
"""

import contextlib
import fcntl
import functools
import hashlib
import importlib.util
import os
import pathlib
import shutil
import subprocess
import sys

import pytest

from bench.demo import cluster
from tests.support import packages, release_builds
from tiercast_core import program

VARIABLE = "TIERCAST_TEST_INSTALLATION"
FOLDER = release_builds.CHECKOUT / "build" / "installed"
SOURCES = (*packages.SHIPPED, "examples", "distribution", "pyproject.toml", "requirements.lock")
ETCD_CLIENTS = ("etcd3", "pyetcd", "six", "tenacity")
"""The peers of `bench kv --python` that a release does not carry, and their dependencies. All are pure Python."""


def command():
    """Return the path of the selected `tiercast` command."""
    return python().with_name("tiercast")


def python():
    """Return the path of the interpreter that runs the selected command."""
    selected = os.environ.get(VARIABLE) or "archive"
    if selected not in {"archive", "pip"}:
        raise ValueError(f"{VARIABLE} must be archive or pip, not {selected!r}")
    return pathlib.Path(sys.executable) if selected == "pip" else release_python()


def release_python():
    """Return the path of the installed archive's interpreter, whichever installation is selected."""
    return _prefix() / "versions" / program.VERSION / "bin" / "python"


def archive():
    """Return the path of the archive that was installed."""
    return _prefix() / f"tiercast-{program.VERSION}.tar.zst"


@contextlib.contextmanager
def used_by_clusters():
    """Make `bench.demo.cluster` run the selected command. Nothing is built until a cluster needs the command."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster, "command", lambda: str(command()))
        yield


def fingerprint(checkout):
    """Return a digest of the files from which a release is built."""
    digest = hashlib.sha256(os.fsencode(checkout))  # an installation contains its own path
    for source in (checkout / name for name in SOURCES):
        for path in sorted((source, *source.rglob("*"))):
            is_left_out = "__pycache__" in path.parts or path.is_relative_to(checkout / "bench" / "results")
            if path.is_file() and not is_left_out:
                digest.update(os.fsencode(path) + hashlib.sha256(path.read_bytes()).digest())
    return digest.hexdigest()[:12]


@functools.cache
def _prefix():
    """Install the current source unless another process has, and keep that installation until this process exits."""
    prefix = FOLDER / fingerprint(release_builds.CHECKOUT)
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / "lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "installed").exists():  # the installer writes this file last
            _remove_unused()
            prefix.mkdir(exist_ok=True)
            installer = [release_builds.PYTHON, "-I", release_builds.with_python(prefix)]
            options = ["--prefix", prefix, "--dir", prefix]
            result = subprocess.run([*installer, *options], capture_output=True, text=True, check=False)
            assert result.returncode == 0, result.stderr
        _link_etcd_clients(prefix / "site-packages")
        fcntl.flock(os.open(prefix, os.O_RDONLY), fcntl.LOCK_SH)
    return prefix


def _remove_unused():
    for prefix in filter(pathlib.Path.is_dir, FOLDER.iterdir()):
        descriptor = os.open(prefix, os.O_RDONLY)
        with contextlib.suppress(BlockingIOError):  # an earlier run still uses it
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            (prefix / "installed").unlink(missing_ok=True)
            shutil.rmtree(prefix)
        os.close(descriptor)


def _link_etcd_clients(user_packages):
    for spec in filter(None, map(importlib.util.find_spec, ETCD_CLIENTS)):
        path = pathlib.Path(spec.origin).parent if spec.submodule_search_locations else pathlib.Path(spec.origin)
        if not (link := user_packages / path.name).exists():
            link.unlink(missing_ok=True)
            link.symlink_to(path)


if __name__ == "__main__":
    print(command())
