"""An etcd of one member below the directory of a system, started from a snapshot where there is one."""

import pathlib
import shutil
import subprocess

from tests.released import system


def installed() -> bool:
    return shutil.which("etcd") is not None and shutil.which("etcdctl") is not None


def start(running: system.System, address: str, snapshot: pathlib.Path | None = None) -> subprocess.Popen[bytes]:
    """Returns once it answers."""
    place = running.root / "etcd"
    client, peer = (f"http://{address}:{port}" for port in (2379, 2380))
    own = {**running.environment, "ETCDCTL_API": "3"}
    member = ["--name", "one", "--data-dir", str(place), "--initial-cluster", f"one={peer}"]
    member += ["--initial-advertise-peer-urls", peer]
    if snapshot is not None:
        tool = shutil.which("etcdutl") or "etcdctl"
        subprocess.run([tool, "snapshot", "restore", str(snapshot), *member], env=own, capture_output=True, check=True)
    urls = ["--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer]
    with (running.root / "logs" / "etcd.log").open("ab") as log:
        made = subprocess.Popen(
            ["etcd", *member, *urls],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env=own,
            cwd=running.root,
            start_new_session=True,
        )
    argv = ["etcdctl", "--endpoints", client, "endpoint", "health"]
    system.until(
        lambda: subprocess.run(argv, env=own, capture_output=True, check=False).returncode == 0,
        "etcd answers",
    )
    return made
