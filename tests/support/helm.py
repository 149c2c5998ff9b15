"""Provides Helm for the tests of the chart. `python -m tests.support.helm` installs it from conda-forge."""

import pathlib
import shutil
import subprocess
import sys
import time

import pytest

CHECKOUT = pathlib.Path(__file__).parents[2]
CHART, PREFIX = CHECKOUT / "chart", CHECKOUT / "build/helm"
PACKAGE = "kubernetes-helm=4"
PAUSES_S = (0, 5, 15, 30)
"""The pause before each attempt to install the package."""


def find():
    return shutil.which("helm", path=PREFIX / "bin") or shutil.which("helm")


def run(*arguments):
    """Run Helm without any cluster. Skips the test if Helm is missing."""
    if (program := find()) is None:
        pytest.skip("needs Helm: install it, or run `.venv/bin/python -m tests.support.helm` with micromamba")
    environment = {"HOME": str(PREFIX / "home"), "KUBECONFIG": "/dev/null"}
    return subprocess.run([program, *map(str, arguments)], env=environment, capture_output=True, text=True, check=False)


def render(*values, release="tiercast"):
    """Return the manifests of a release in the namespace shop. Each value is an argument of `--set`."""
    done = run("template", release, CHART, "--namespace=shop", *(f"--set={one}" for one in ("image=tiercast", *values)))
    assert done.returncode == 0, done.stderr
    return done.stdout


def main():
    if find() is not None:
        return
    if shutil.which("micromamba") is None:
        print("neither helm nor micromamba is installed: the tests of the chart are skipped")
        return
    options = ["--quiet", "--yes", f"--prefix={PREFIX}", "--override-channels", "--channel=conda-forge"]
    for pause_s in PAUSES_S:
        time.sleep(pause_s)
        shutil.rmtree(PREFIX, ignore_errors=True)
        if subprocess.run(["micromamba", "create", *options, PACKAGE], check=False).returncode == 0:
            return
    print("cannot install Helm: the tests of the chart are skipped", file=sys.stderr)


if __name__ == "__main__":
    main()
