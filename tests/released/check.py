"""Opens data of a released version with a later program: `python -m tests.released.check TIERCAST [NAME...]`, exit 0 or
1.

Each `NAME.tar.gz` is unpacked and started, compared with `NAME.json.xz`, changed once more, stopped, and read by
`store check`. One line per fixture, with the differences below it; `--keep` leaves the directories. As root it runs in
a network namespace of its own (`--here`: in this one); only loopback addresses are used. Items that expire are judged
by the present date.
"""

import contextlib
import json
import os
import pathlib
import shutil
import socket
import sys
import tarfile
import tempfile
import time
from typing import Any

from tests.released import (
    changed_behaviour,
    check_0_1,
    check_0_2,
    check_0_3,
    check_0_4,
    check_0_5,
    check_0_6,
    check_0_7,
    check_0_8,
    check_0_9,
    check_0_10,
    check_0_11,
    check_0_12,
    check_0_13,
    etcd,
    fixture,
    records,
    releases,
    system,
)

SHOWN = 12
NEEDING_ROOT = (check_0_7.NAME, "volume", "volumes")
"""The first runs a program as another user. The second listens on fixed ports of every address of its network. The
third creates namespaces.
"""
PARTS = {
    releases.V0_1.commit: check_0_1.parts,
    releases.V0_2.commit: check_0_2.parts,
    releases.V0_3.commit: check_0_3.parts,
    releases.V0_4.commit: check_0_4.parts,
    releases.V0_5.commit: check_0_5.parts,
    releases.V0_6.commit: check_0_6.parts,
    releases.V0_7.commit: check_0_7.parts,
    releases.V0_8.commit: check_0_8.parts,
    releases.V0_9.commit: check_0_9.parts,
    releases.V0_10.commit: check_0_10.parts,
    releases.V0_11.commit: check_0_11.parts,
    releases.V0_12.commit: check_0_12.parts,
    releases.V0_13.commit: check_0_13.parts,
}


def fixtures() -> dict[str, pathlib.Path]:
    """Return the archives of all releases by name."""
    paths = (path for release in releases.ALL for path in release.folder.glob("*.tar.gz"))
    return {path.name.removesuffix(".tar.gz"): path for path in paths}


def unpack(name: str, root: pathlib.Path) -> dict[str, Any]:
    """The files, and the sockets that a killed server leaves; what is expected of them."""
    place = fixtures()[name]
    with tarfile.open(place) as packed:
        has_artifacts = place.parent not in {releases.V0_1.folder, releases.V0_2.folder}
        kind = "tar" if has_artifacts else "data"  # artifacts must stay read-only
        safe: dict[str, Any] = {"filter": kind} if hasattr(tarfile, "data_filter") else {}
        packed.extractall(root, **safe)
    manifest: dict[str, Any] = json.loads(records.read(place.with_name(f"{name}{records.SUFFIX}")))
    for one in manifest.get("sockets", ()):
        (root / one).parent.mkdir(mode=0o700, exist_ok=True)
        with socket.socket(socket.AF_UNIX) as left:
            left.bind(str(root / one))
    return manifest


def missing_requirement(name: str) -> str:
    """Return what this machine lacks to open a fixture, or an empty string."""
    if name in {"etcd", check_0_12.WITH_ETCD} and not etcd.installed():
        return "needs Debian's etcd-server"
    return "needs root" if name in NEEDING_ROOT and os.geteuid() != 0 else ""


def _nothing(_check: fixture.Check) -> None:
    return


def role_errors(running: system.System) -> list[str]:
    """What the servers say of roles that do not run."""
    found = []
    for name in running.shells:
        with contextlib.suppress(system.WrongError):
            roles = [one for node in running.own(name)["nodes"] for one in node["roles"] if one["code"]]
            found += [f"{name}: {one['role']} is {one['health']}: {one['code']}: {one['detail']}" for one in roles]
    return found


def check_fixture(program: str, name: str, root: pathlib.Path, more: fixture.Part | None = None) -> fixture.Check:
    """Everything about one fixture; `more` runs while the system still has all of its servers."""
    manifest = unpack(name, root)
    with system.System(program, root) as running:
        check = fixture.Check(running, manifest)
        parts = changed_behaviour.parts if name in changed_behaviour.STEPS else PARTS[fixtures()[name].parent.name]
        for index, part in enumerate(parts(name, more or _nothing)):
            with check.part(part.__name__):
                part(check)
            if index == 0 and check.differences:
                check.differences += role_errors(running)
                break
        return check


def run(program: str, name: str, more: fixture.Part | None = None, *, keep: bool = False) -> bool:
    """Print the result; whether there is no difference."""
    begun, root = time.monotonic(), pathlib.Path(tempfile.mkdtemp(prefix="tf-"))
    compared = 0
    try:
        check = check_fixture(program, name, root, more)
        differences, compared = check.differences, check.compared
        if differences:
            differences = [*differences[:SHOWN], *system.problems(root)]
    except Exception as broken:  # noqa: BLE001 as above
        differences = [f"{type(broken).__name__}: {broken}"]
    finally:
        system.sweep(root)
        if not keep:
            shutil.rmtree(root, ignore_errors=True)
    text = f"FAILED, {len(differences)} differences" if differences else "ok"
    where = f", in {root}" if keep else ""
    print(f"{name}: {text} ({compared} values compared, {time.monotonic() - begun:.0f} s{where})")
    for one in differences:
        print(f"  {one}"[:600])
    return not differences


def main() -> int:
    system.isolate()
    arguments = sys.argv[1:]
    program, *wanted = [one for one in arguments if one != "--keep"]
    good = True
    for name in wanted or sorted(fixtures()):
        if reason := missing_requirement(name):
            print(f"{name}: skipped, {reason}")
            continue
        good = run(str(pathlib.Path(program).absolute()), name, keep="--keep" in arguments) and good
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
