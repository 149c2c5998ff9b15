"""Selects the Python of the installation under test for the simulation. The release's Python is the one that servers
run, and it needs less CPU time for a story than Python 3.11.

`python -m tests.simulation.chain.interpreter` downloads what is missing, because the tests have no network, and prints
the command that runs this Python.
"""

import fcntl
import importlib.metadata
import shlex
import subprocess
import sys

from tests.support import installation, release_builds

FOLDER = release_builds.CHECKOUT / "build" / "simulation"


def command():
    """Return the words that start the interpreter with the packages that the simulation needs."""
    python = str(installation.python())
    return [python] if python == sys.executable else ["env", f"PYTHONPATH={_install_greenlet()}", python]


def _install_greenlet():
    """Return a folder with greenlet for the release's Python. The installation itself must not gain the package."""
    version, python = importlib.metadata.version("greenlet"), release_builds.pinned()[0].version
    target = FOLDER / f"greenlet-{version}-python{python}"
    FOLDER.mkdir(parents=True, exist_ok=True)
    with (FOLDER / "lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (target / "installed").exists():
            pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--no-input", "--quiet", "--quiet"]
            options = ["--upgrade", "--no-deps", "--no-compile", "--only-binary=:all:", f"--python-version={python}"]
            subprocess.run([*pip, "install", *options, "--target", target, f"greenlet=={version}"], check=True)
            (target / "installed").touch()
    return target


if __name__ == "__main__":
    print(shlex.join(command()))
