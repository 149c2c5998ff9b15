"""Provides packages for an interpreter other than that of the tests.

`python -m tests.support.other_python` downloads what the client needs on the Python of the operating system, because
the tests have no network.
"""

import fcntl
import importlib.metadata
import pathlib
import subprocess
import sys

FOLDER = pathlib.Path(__file__).resolve().parents[2] / "build" / "packages"
SYSTEM = pathlib.Path("/usr/bin/python3").resolve()
SYSTEM_VERSION = SYSTEM.name.removeprefix("python")


def folder_with(package, python):
    """Return a folder that has only the locked version of a package, for a version of Python such as `3.11`."""
    version = importlib.metadata.version(package)
    target = FOLDER / f"{package}-{version}-python{python}"
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / "lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (target / "installed").exists():
            pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--no-input", "--quiet", "--quiet"]
            options = ["--upgrade", "--no-deps", "--no-compile", "--only-binary=:all:", f"--python-version={python}"]
            subprocess.run([*pip, "install", *options, "--target", target, f"{package}=={version}"], check=True)
            (target / "installed").touch()
    return target


if __name__ == "__main__":
    folder_with("msgspec", SYSTEM_VERSION)
