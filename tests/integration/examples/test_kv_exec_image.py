"""examples/kubernetes/kv-exec.Dockerfile gives `kv exec` to an image without Python. No registry is contacted."""

import os
import re
import shutil

import pytest

import tiercast.testing
from bench.demo import cleanup
from distribution import interpreter
from tests.support import conditions, containers, installation, manifests, release_builds

pytestmark = [pytest.mark.root, pytest.mark.podman, pytest.mark.extended, pytest.mark.timeout(1200)]
DOCKERFILE = manifests.FOLDER / "kv-exec.Dockerfile"
RESTRICTIONS = ("--read-only", "--read-only-tmpfs=false", "--cap-drop=all", "--user=10001:10001")
PROGRAM = 'echo "colour $SHOP_COLOUR"; exec sleep 1000'
WAIT_S = 300


def build_image(podman):
    python, root, context = release_builds.pinned()[0], podman.folder / "root", podman.folder / "dist"
    interpreter.copy(python, root / "usr")
    (root / "usr/bin/python3").symlink_to(f"python{python.version}")
    podman.import_image(root, re.search(r"^FROM (\S+) AS installer", DOCKERFILE.read_text(), re.MULTILINE)[1])
    (root / "usr/bin").mkdir(parents=True)
    (root / "usr/bin/curl").write_text("#!/bin/sh\n")  # the readiness check succeeds
    (root / "usr/bin/curl").chmod(0o755)
    podman.import_image(root, "application")
    context.mkdir()
    shutil.copy(installation.archive(), context)
    options = ("--pull-never", "--network=none", "--layers=false", "--build-arg=APP=application", "--tag=shop")
    podman("build", *options, f"--file={DOCKERFILE}", context)


@pytest.fixture
def podman(tmp_path):
    with containers.private_shared_state():
        own = containers.Podman(tmp_path / "podman")
        try:
            build_image(own)
            yield own
        finally:
            own("rm", "--all", "--force", "--time=0")
            cleanup.sweep(own.folder)
            shutil.rmtree(own.folder)


def test_a_program_in_a_restricted_container_follows_its_keys(podman, tmp_path):
    sizes = [int(podman("image", "inspect", "--format={{.Size}}", name)) for name in ("application", "shop")]
    print(f"the image has grown by {(sizes[1] - sizes[0]) / 2**20:.0f} MiB")
    with tiercast.testing.server() as client:
        shutil.copyfile(os.environ["TIERCAST_CA"], tmp_path / "ca.pem")
        (tmp_path / "ca.pem").chmod(0o644)
        access = ("--env=TIERCAST_SERVER", "--env=TIERCAST_TOKEN", "--env=TIERCAST_CA=/ca.pem", "--network=host")
        options = (*RESTRICTIONS, *access, f"--volume={tmp_path}/ca.pem:/ca.pem:ro", "--tmpfs=/dev/shm:mode=1777")
        client.put("shop/colour", "green")
        podman("run", "--detach", "--name=shop", *options, "shop", "sh", "-c", PROGRAM)
        conditions.until(lambda: "colour green" in podman("logs", "shop"), "the program starts", WAIT_S, pause_s=1)
        client.put("shop/colour", "red")
        conditions.until(lambda: "colour red" in podman("logs", "shop"), "the program restarts", WAIT_S, pause_s=1)
