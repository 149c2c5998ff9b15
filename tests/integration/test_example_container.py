"""`tiercast example container` runs as printed, with an image that is made of BusyBox."""

import contextlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import tarfile
import urllib.request

import pytest

from bench.demo import addresses, cleanup, cluster
from nodeagent.supervision import memory_directory
from tests.integration import town
from tests.integration.test_example_chain_runs import run

pytestmark = [pytest.mark.root, pytest.mark.podman, pytest.mark.system]
PLACES = {
    "c1": addresses.Place("c1", "central", "127.0.64.1"),
    "n1": addresses.Place("n1", "north", "127.0.65.21"),
}
KIOSK = f"""
trap 'sleep 2; echo stop >> /data/journal; exit' TERM
echo "start as $(id -u) with $(wc -c < /run/secrets/password) bytes" >> /data/journal
echo kiosk is open
echo welcome > /data/index.html
httpd -p {PLACES["n1"].address}:8080 -h /data
while :; do sleep 1 & wait; done
"""
START = "start as 1000 with 32 bytes"


class Podman:
    """A Podman that keeps its files in one folder. A reboot empties the subfolder `run`."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "run").mkdir(parents=True)
        settings = {
            "CONTAINERS_STORAGE_CONF": f'[storage]\ndriver="vfs"\ngraphroot="{folder}/images"\nrunroot="{folder}/run/storage"\n',
            "CONTAINERS_CONF": f'[engine]\nruntime="runc"\ntmp_dir="{folder}/run/engine"\nlock_type="file"\nevents_logger="none"\n'
            f'[network]\nnetwork_config_dir="{folder}/networks"\n'
            '[containers]\ndefault_ulimits=["nofile=1024:1024", "nproc=4096:4096"]\n',  # a sandbox may not raise them
        }
        for name, text in settings.items():
            (folder / name).write_text(text)
        self.environment = {name: str(folder / name) for name in settings}

    def __call__(self, *words):
        done = subprocess.run(
            ["podman", *map(str, words)],
            env=os.environ | self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def build(self, image):
        (self.folder / "kiosk").write_text(KIOSK)
        (self.folder / "kiosk").chmod(0o644)
        with tarfile.open(self.folder / "root.tar", "w") as root:
            root.add(os.path.realpath(shutil.which("busybox")), "busybox")
            root.add(self.folder / "kiosk", "kiosk")
        changes = ("--change=USER 1000", '--change=CMD ["/busybox", "sh", "/kiosk"]')
        self("import", *changes, self.folder / "root.tar", image)


@pytest.fixture
def world():
    with cluster.World(PLACES) as running:
        running.podman = Podman(running.root / "podman")
        try:
            yield running
        finally:
            print(running.log_ends(10), *map(pathlib.Path.read_text, running.root.glob("**/logs/kiosk.log")))
            cleanup.sweep(running.root)
            running.podman("rm", "--all", "--force", "--time=0")
            for name in PLACES:
                memory_directory.remove_all(running.directory(name))


def serves():
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with contextlib.suppress(OSError), opener.open(f"http://{PLACES['n1'].address}:8080", timeout=20) as page:
        return page.read() == b"welcome\n"
    return False


def test_the_container_gets_its_secret_and_data_stops_cleanly_and_starts_after_an_offline_reboot(world):
    podman, branch = world.podman, world.directory("n1")
    run(world, f"server init --name c1 --address {PLACES['c1'].address} --dir {world.directory('c1')}")
    world.start("c1")
    printed = run(world, "example container")
    text = printed.replace("10.2.0.21", PLACES["n1"].address) + f"      environment: {podman.environment}\n"
    (world.root / "container.yaml").write_text(text)
    podman.build("localhost/kiosk")
    podman("save", "--output", world.root / "image.tar", "localhost/kiosk")
    podman("rmi", "localhost/kiosk")
    town.until(lambda: world.run("status").code == 0, "the API responds")
    run(world, "server enroll n1 -o n1.identity")
    world.start("n1", world.root / "n1.identity")
    *preparation, apply = re.findall(r"(?m)^#   tiercast (.*)", printed)
    for line in preparation:
        run(world, line)
    run(world, f"{apply} --yes --wait all")
    assert serves()
    assert "kiosk is open" in run(world, "logs kiosk")

    first_process = int(podman("inspect", "--format={{.State.Pid}}", "tiercast-kiosk"))
    world.cut_power(["c1", "n1"])
    cleanup.sweep(podman.folder)
    with contextlib.suppress(ProcessLookupError):
        os.kill(first_process, signal.SIGKILL)
    town.until(lambda: not serves(), "the container has gone")
    shutil.rmtree(podman.folder / "run")
    memory_directory.remove_all(branch)
    world.start("n1")
    town.until(serves, "the container serves without the head office")

    run(world, f"server stop --dir {branch}")
    assert (branch / "state/kiosk/data/journal").read_text().splitlines() == [START, START, "stop"]
    assert not serves()
    assert podman("ps", "--all", "--quiet") == podman("images", "--quiet") == ""
