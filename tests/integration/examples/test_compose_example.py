"""The Dockerfile and examples/compose run unchanged, on a base image that is built here. No registry is contacted.

The images are built from a checkout that has Windows line endings and private files.
"""

import importlib.metadata
import json
import os
import pathlib
import re
import shutil
import subprocess

import pytest
from hatchling.builders import wheel

from bench.demo import cleanup
from distribution import interpreter, wheels
from tests.support import containers, release_builds, used_checkout
from tests.support.conditions import until

pytestmark = [pytest.mark.root, pytest.mark.podman, pytest.mark.etcd, pytest.mark.system, pytest.mark.timeout(1200)]
CHECKOUT = release_builds.CHECKOUT
BUILD_TOOLS = ("pip", "hatchling", "packaging", "pathspec", "pluggy", "tomlkit", "trove-classifiers")
SERVER, APP = "compose_tiercast_1", "compose_app_1"
IMAGE = "compose_tiercast"
START_S = 300


def import_base_image(podman):
    """Build the base image of the Dockerfiles: BusyBox, a release's Python, pip, and wheels instead of an index."""
    root, (python, platform) = podman.folder / "root", release_builds.pinned()
    name = re.search(r"^ARG BASE=(.*)", (CHECKOUT / "Dockerfile").read_text(), re.MULTILINE)[1]
    assert f":{python.version}-" in name
    interpreter.copy(python, root / "usr")
    (root / "usr/bin/python3").symlink_to(f"python{python.version}")
    packages = root / f"usr/lib/python{python.version}/site-packages"
    for tool in map(importlib.metadata.distribution, BUILD_TOOLS):
        for folder in {file.parts[0] for file in tool.files} - {".."}:
            shutil.copytree(tool.locate_file(folder), packages / folder, ignore=shutil.ignore_patterns("__pycache__"))
    (root / "wheels").mkdir()
    for path in wheels.fetch(CHECKOUT, release_builds.WHEELS, [platform])[platform]:
        shutil.copy(path, root / "wheels")
    # pip reads `false` as "no isolation". Compiling only the modules that are used saves most of the time.
    settings = (
        "PATH=/usr/bin:/bin",
        "PIP_NO_INDEX=1",
        "PIP_FIND_LINKS=/wheels",
        "PIP_NO_BUILD_ISOLATION=false",
        "PIP_COMPILE=0",
    )
    podman.import_image(root, name, settings)


def compose(podman, *words):
    """Run podman-compose, which does not report the failures of Podman in its exit code."""
    environment = os.environ | podman.environment | {"BUILDAH_LAYERS": "false"}
    argv = ["podman-compose", "--podman-build-args=--pull-never --network=none", *words]
    subprocess.run(argv, cwd=podman.folder / "checkout/examples/compose", env=environment, check=True)


@pytest.fixture(scope="module")
def podman(tmp_path_factory):
    with containers.private_shared_state():
        own = containers.Podman(tmp_path_factory.mktemp("podman"))
        try:
            import_base_image(own)
            used_checkout.create(own.folder / "checkout", b"\r\n")
            compose(own, "build")
            yield own
        finally:
            own("rm", "--all", "--force", "--depend", "--time=0")
            own("network", "prune", "--force")
            cleanup.sweep(own.folder)
            shutil.rmtree(own.folder)


def address(podman):
    (network,) = json.loads(podman("inspect", "--format={{json .NetworkSettings.Networks}}", SERVER)).values()
    return network["IPAddress"]


def wait_for_output(podman, line):
    until(lambda: line in podman("logs", APP), f"the application prints {line}", START_S, pause_s=1)


@pytest.mark.parametrize("image", [IMAGE, "compose_app"])
def test_an_image_has_every_file_of_the_wheel_and_no_private_file(podman, image):
    source = pathlib.Path(podman("image", "mount", image), "src")
    files = {str(path.relative_to(source)): path.read_bytes() for path in source.rglob("*") if path.is_file()}
    podman("image", "unmount", image)
    assert [name for name, data in files.items() if used_checkout.PRIVATE_TEXT in data] == []
    assert {one.relative_path for one in wheel.WheelBuilder(str(CHECKOUT)).recurse_included_files()} <= {*files, ""}


@pytest.mark.extended
def test_the_server_runs_without_privileges_on_a_volume_of_its_group(podman, tmp_path):
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(mode=0o700, parents=True)
    restrictions = ("--read-only", "--read-only-tmpfs=false", "--cap-drop=all", "--security-opt=no-new-privileges")
    options = (*restrictions, "--user=10001:10001", "--group-add=2000", "--network=none", "--hostname=tiercast")
    for value in ("first", "second"):
        # Kubernetes prepares a volume in this way at each mount, if the pod has an `fsGroup`.
        subprocess.run(["chgrp", "-R", "2000", volume], check=True)
        subprocess.run(["chmod", "-R", "g+rwX", volume], check=True)
        subprocess.run(["find", volume, "-type", "d", "-exec", "chmod", "g+s", "{}", "+"], check=True)
        podman("run", "--detach", "--name=restricted", *options, f"--volume={volume}:/var/lib/tiercast", IMAGE)
        put = ("exec", "restricted", "tiercast", "kv", "put", value, value)
        until(lambda put=put: podman(*put) is not None, "the server stores a key", START_S, ignoring=(AssertionError,))
        assert podman("exec", "restricted", "tiercast", "kv", "get", "first") == "first"
        assert (volume / "identity").stat().st_mode & 0o077 == 0
        podman("stop", "--time=120", "restricted")
        assert podman("inspect", "--format={{.State.ExitCode}}", "restricted") == "0"
        podman("rm", "restricted")


def test_one_up_creates_the_system_and_the_next_reuses_it_at_another_address(podman):
    compose(podman, "up", "--detach")
    wait_for_output(podman, "app/starts 1")
    podman("healthcheck", "run", SERVER)
    podman("exec", SERVER, "tiercast", "kv", "put", "app/colour", "green")
    wait_for_output(podman, "app/colour green")
    first_address = address(podman)
    credentials = pathlib.Path(podman("volume", "inspect", "--format={{.Mountpoint}}", "compose_credentials"))
    token = re.search(r"tca_\w+", (credentials / "contexts.yaml").read_text())[0]
    log = subprocess.check_output(
        ["podman", "logs", SERVER], env=os.environ | podman.environment, stderr=subprocess.STDOUT
    )
    assert b"created cluster" in log
    assert b"tca_" not in log

    podman("stop", "--time=120", APP, SERVER)
    assert podman("inspect", "--format={{.State.ExitCode}}", APP, SERVER).split() == ["0", "0"]
    compose(podman, "down")
    certificate = (credentials / "cert.pem").read_bytes()
    compose(podman, "up", "--detach")
    wait_for_output(podman, "app/starts 2")
    assert address(podman) != first_address
    until(lambda: (credentials / "cert.pem").read_bytes() != certificate, "the certificate is renewed", START_S)
    assert token in (credentials / "contexts.yaml").read_text()
    assert (credentials / "cert.pem").stat().st_uid == 1000

    files = [
        f"--{option}={credentials / name}.pem" for option, name in (("cacert", "ca"), ("cert", "cert"), ("key", "key"))
    ]
    for host in ("127.0.0.1", address(podman)):
        etcdctl = ["etcdctl", f"--endpoints=https://{host}:2379", "--dial-timeout=60s", "--command-timeout=60s", *files]
        assert subprocess.check_output([*etcdctl, "get", "app/colour"], text=True) == "app/colour\ngreen\n"
    assert "https://tiercast:2379" in subprocess.check_output([*etcdctl, "member", "list"], text=True)
    status = ("exec", SERVER, "tiercast", "status", "--exit-code", "--server", f"https://{address(podman)}:8443")
    until(lambda: podman(*status), "the system converges", ignoring=(AssertionError,))
    assert f"{address(podman)}:7401" in podman("exec", APP, "netstat", "-tn"), "the client connects directly"
