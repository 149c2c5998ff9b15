"""Releases of etcd for the tests: the one that is installed, and those of newer suites of Debian below `build/etcd`.

`python -m tests.support.etcd_releases` fetches what is missing there, with lists of its own: the machine's packages and
sources stay as they are. Where a suite cannot be had, its tests are skipped by name; if Debian's sid has dropped its
pinned release, the older one stands in.
"""

import concurrent.futures
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

import pytest

VERSIONS = {"trixie": "3.5.16", "sid": "3.5.30"}
"""The pinned release of etcd, by the suite of Debian that has it."""
SUITES = tuple(VERSIONS)
BELOW = pathlib.Path(__file__).parents[2] / "build" / "etcd"
PAUSES_S = (0, 5, 15, 30)
"""Before each try."""
KEYS = pathlib.Path("/usr/share/keyrings/debian-archive-keyring.gpg")
ALL = [pytest.param(name, id=f"etcd {name}", marks=pytest.mark.etcd) for name in ("installed", *SUITES)]  # oldest first


def program(release: str) -> str:
    """The file to start. Skips the test where it is not there."""
    found = shutil.which("etcd") if release == "installed" else shutil.which("etcd", path=str(BELOW / release))
    if found is None:
        pytest.skip(f"needs etcd of Debian's {release}: .venv/bin/python -m tests.support.etcd_releases")
    return found


def newest() -> str:
    """The newest program that is here, of any release."""
    return next(filter(None, (shutil.which("etcd", path=str(BELOW / one)) for one in reversed(SUITES))), "etcd")


def _mirror() -> str:
    """Where the packages of this machine come from; empty where that is not Debian."""
    if not (found := _listed()) and os.geteuid() == 0:
        subprocess.run(["apt-get", "--quiet=2", "update"], check=False)  # a fresh machine has no lists
        found = _listed()
    return found


def _listed() -> str:
    wanted = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Identifier: Packages", "Component: main"]
    found = subprocess.run(wanted, capture_output=True, text=True, check=True).stdout.split()
    return next((one for one in found if one.endswith("/debian/")), "")


def _fetch(work: pathlib.Path, mirror: str, suite: str) -> None:
    (work / "sources.list").write_text(f"deb [signed-by={KEYS}] {mirror} {suite} main\n")
    (work / "status").touch()
    for made in ("lists/partial", "cache/archives/partial"):
        (work / made).mkdir(parents=True)
    places = {
        "Dir::Etc::sourcelist": work / "sources.list", "Dir::Etc::sourceparts": "/dev/null",
        "Dir::State::status": work / "status", "Dir::State::lists": work / "lists", "Dir::Cache": work / "cache",
        "APT::Sandbox::User": "", "Acquire::Languages": "none", "Acquire::Retries": "3",
    }  # fmt: skip
    apt = [
        "apt-get",
        "--quiet=2",
        *(word for name, value in places.items() for word in ("-o", f"{name}={value}")),
    ]
    subprocess.run([*apt, "update"], check=True)
    subprocess.run([*apt, "download", f"etcd-server={VERSIONS[suite]}-*"], check=True, cwd=work)
    (package,) = work.glob("*.deb")
    subprocess.run(["dpkg-deb", "--extract", package, work / "made"], check=True)
    (BELOW / suite).mkdir(exist_ok=True)
    (work / "made/usr/bin/etcd").replace(BELOW / suite / "etcd")


def fetched(mirror: str, suite: str) -> bool:
    """Again after a while: a mirror that is being renewed names packages that it does not have."""
    for pause_s in PAUSES_S:
        time.sleep(pause_s)
        try:
            with tempfile.TemporaryDirectory(dir=BELOW) as work:
                _fetch(pathlib.Path(work), mirror, suite)
        except (subprocess.CalledProcessError, OSError) as wrong:
            print(f"etcd of {suite} cannot be fetched now: {wrong}"[:300], file=sys.stderr)
        else:
            return True
    return False


def main() -> None:
    missing = [suite for suite in SUITES if not (BELOW / suite / "etcd").exists()]
    if not missing:
        return
    if shutil.which("apt-get") is None or not KEYS.exists() or not (mirror := _mirror()):
        print(f"no mirror of Debian among apt's sources: tests with etcd of {', '.join(missing)} are skipped")
        return
    BELOW.mkdir(parents=True, exist_ok=True)
    with concurrent.futures.ThreadPoolExecutor() as each:
        left = [
            suite
            for suite, good in zip(missing, each.map(lambda one: fetched(mirror, one), missing), strict=True)
            if not good
        ]
    stable, changing = SUITES
    if left == [changing]:
        (BELOW / changing).mkdir(exist_ok=True)
        shutil.copy(BELOW / stable / "etcd", BELOW / changing / "etcd")
        print(f"etcd of {changing} is that of {stable}", file=sys.stderr)
    elif left:
        print(f"tests with etcd of {', '.join(left)} are skipped", file=sys.stderr)


if __name__ == "__main__":
    main()
