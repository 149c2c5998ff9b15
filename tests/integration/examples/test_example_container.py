"""`tiercast example container` and `containers` run as printed, with images that are made of BusyBox."""

import contextlib
import gzip
import os
import pathlib
import shutil
import signal
import subprocess
import tarfile

import pytest

from bench.demo import cleanup
from nodeagent.supervision import memory_directory
from tests.integration import printed_examples, two_site_cluster
from tests.integration.command_lines import run
from tests.integration.printed_examples import page
from tests.support import containers

pytestmark = [pytest.mark.root, pytest.mark.podman, pytest.mark.system]
KIOSK = """
trap 'sleep 2; echo stop >> /data/journal; exit' TERM
echo "start as $(id -u) with $(wc -c < /run/secrets/password) bytes" >> /data/journal
echo kiosk is open
echo welcome > /data/index.html
httpd -p 8080 -h /data
while :; do sleep 1 & wait; done
"""
BROKER = """
[ -e /data/index.html ] || chown 1000 /data
exec su service -c 'echo start >> /data/index.html || exit; trap exit TERM; httpd -f -p 6379 -h /data & wait'
"""
APP = """
trap exit TERM
if [ "$1" = work ]; then
  echo "working for $(wget -q -O - http://$BROKER | wc -l)"
else
  echo "$(wget -q -O - http://$BROKER | wc -l) ${#SECRET_KEY}" >> /srv/media/index.html
  httpd -p 8000 -h /srv/media
fi
while :; do sleep 1 & wait; done
"""


class Podman(containers.Podman):
    def save(self, path, script, user):
        """Write the archive of an image whose entry point is a shell script."""
        root = self.folder / "root"
        shutil.rmtree(root, ignore_errors=True)
        files = {
            "bin/entry": f"#!/bin/sh{script}",
            "bin/redis-cli": "#!/bin/sh\nwget -q -O - http://localhost:6379",
            "etc/passwd": "root:x:0:0::/:/bin/sh\nservice:x:1000:1000::/:/bin/sh\n",
        }
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        shutil.copy(shutil.which("busybox"), root / "bin")
        for one in (root, *root.rglob("*")):
            one.chmod(0o755)
        for name in ("sh", "su", "id", "wc", "chown", "httpd", "sleep", "wget"):
            (root / "bin" / name).symlink_to("busybox")
        with tarfile.open(self.folder / "root.tar", "w") as archive:
            archive.add(root, ".")
        changes = (f"--change=USER {user}", '--change=ENTRYPOINT ["/bin/entry"]', "--change=ENV PATH=/bin")
        self("import", *changes, self.folder / "root.tar", f"localhost/{path.name}")
        self("save", "--output", path, f"localhost/{path.name}")
        self("rmi", f"localhost/{path.name}")
        if path.suffix == ".gz":
            path.write_bytes(gzip.compress(path.read_bytes(), 1))

    def configured(self, text):
        """Return an example whose last template uses this Podman."""
        return f"{text}      environment: {self.environment}\n"


@pytest.fixture
def world():
    with containers.private_shared_state(), contextlib.ExitStack() as stack:
        running = stack.enter_context(printed_examples.servers())
        podman = running.podman = Podman(running.root / "podman")
        try:
            yield running
        finally:
            running.run("server", "stop", "--dir", str(running.directory("n1")))
            podman("network", "prune", "--force")


def reboot_offline(world):
    """Cut the power of both servers, and start only the branch again."""
    podman = world.podman
    running = podman("ps", "--quiet").split()
    details = podman("inspect", "--format={{.State.Pid}} {{.NetworkSettings.SandboxKey}}", *running)
    world.cut_power(["c1", "n1"])
    cleanup.sweep(podman.folder)
    for process, network in map(str.split, details.splitlines()):
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(process), signal.SIGKILL)
        subprocess.run(["umount", "--lazy", network], check=False)  # Podman may have cleaned up first
        pathlib.Path(network).unlink(missing_ok=True)
    for memory in podman.folder.glob("images/*-containers/*/userdata/shm"):
        subprocess.run(["umount", "--lazy", memory], check=False)  # it may be mounted only for Podman
    shutil.rmtree(podman.folder / "run")
    shutil.rmtree(containers.SHARED_STATE / "networks")
    memory_directory.remove_all(world.directory("n1"))
    world.start("n1")


def test_the_container_gets_its_secret_and_data_and_stops_cleanly(world):
    podman, branch = world.podman, world.directory("n1")
    podman.save(world.root / "image.tar", KIOSK, 1000)
    printed_examples.apply(world, "container", podman.configured)
    assert page(8080) == "welcome\n"
    assert "kiosk is open" in run(world, "logs kiosk")
    run(world, f"server stop --dir {branch}")
    journal = (branch / "state/kiosk/volumes/data/journal").read_text()
    assert journal.splitlines() == ["start as 1000 with 32 bytes", "stop"]
    assert podman("ps", "--all", "--quiet") == podman("images", "--quiet") == ""


def test_three_containers_share_a_private_network_and_survive_a_restart_and_an_offline_reboot(world):
    podman = world.podman
    podman.save(world.root / "app.tar.gz", APP, 1000)
    podman.save(world.root / "broker.tar.gz", BROKER, 0)
    printed_examples.apply(world, "containers", podman.configured)
    assert (page(8000), page(6379)) == ("1 32\n", None)

    run(world, "restart broker app")
    assert page(8000) == "1 32\n2 32\n"

    reboot_offline(world)
    two_site_cluster.until(lambda: page(8000) == "1 32\n2 32\n3 32\n", "the containers serve without the head office")
    log = world.directory("n1") / "logs/worker.log"
    two_site_cluster.until(lambda: "working for 3" in log.read_text(), "the worker reaches the broker")
