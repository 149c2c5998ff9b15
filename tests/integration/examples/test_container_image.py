"""The Dockerfile and examples/compose run unchanged, on base images that are built here. No registry is contacted.

The images are built from a checkout that has Windows line endings and private files.
"""

import contextlib
import http.client
import json
import os
import pathlib
import re
import shutil
import subprocess

import pytest

import tiercast.testing
from bench import ports
from bench.demo import cleanup
from tests.released import releases
from tests.support import containers, installation, release_builds, server_image, used_checkout
from tests.support.conditions import until

pytestmark = [pytest.mark.root, pytest.mark.podman, pytest.mark.etcd, pytest.mark.system, pytest.mark.timeout(1200)]
SERVER, APP = "compose_tiercast_1", "compose_app_1"
IMAGE = "compose_tiercast"
RESTRICTIONS = ("--read-only", "--read-only-tmpfs=false", "--cap-drop=all", "--security-opt=no-new-privileges")
START_S = 300
COPY_BYTES = 60 * 2**20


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
            server_image.import_bases(own)
            server_image.create_context(own.folder / "checkout", installation.archive())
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
def test_an_image_has_no_private_file(podman, image):
    root = pathlib.Path(podman("image", "mount", image))
    small = [path for path in root.rglob("*") if path.is_file(follow_symlinks=False) and path.stat().st_size < 100]
    assert [path for path in small if used_checkout.PRIVATE_TEXT in path.read_bytes()] == []
    podman("image", "unmount", image)


def test_the_image_has_the_commands_that_scripts_in_a_pod_need(podman):
    script = "id -u; python3 -c 'import tiercast, ssl; print(len(ssl.create_default_context().get_ca_certs()))'"
    assert podman("run", "--rm", "--network=none", *RESTRICTIONS, IMAGE, "sh", "-c", script).split() == ["10001", "1"]


@pytest.fixture(scope="module")
def copy(podman):
    """The volume that an init container has filled. It does so twice, as after a restart of its pod."""
    (volume := podman.folder / "copy").mkdir()
    volume.chmod(0o777)
    twice = "umask 077; tiercast copy-exec /tiercast && tiercast copy-exec /tiercast"
    podman("run", "--rm", "--network=none", *RESTRICTIONS, f"--volume={volume}:/tiercast", IMAGE, "sh", "-c", twice)
    return volume


def test_the_copy_of_kv_exec_is_small_and_has_its_licences(copy):
    assert sum(path.stat().st_blocks * 512 for path in copy.rglob("*")) < COPY_BYTES
    assert (copy / "tiercast").stat().st_uid == 10001
    assert {"LGPL", "openssl"} <= set(re.findall(r"\w+", (copy / "tiercast-runtime/NOTICES.txt").read_text()))


def import_application(podman, kind):
    """Create an image with one static program. A foreign one also has libraries and a Python that do not fit ours."""
    (root := podman.folder / "root").mkdir()
    shutil.copy(shutil.which("busybox"), root)
    if kind == "glibc":
        podman.import_image(root, kind)
        return
    variables = ("LD_LIBRARY_PATH=/lib", "PYTHONHOME=/usr", "PYTHONPATH=/lib") if kind == "foreign" else ()
    if kind == "foreign":
        (root / "lib").mkdir()
        for name in ("libc.so.6", "librt.so.1", "libgcc_s.so.1", "libz.so.1", "libssl.so.3", "click.py"):
            (root / "lib" / name).write_text("made for musl")
    podman.import_image(root, kind, variables, is_bare=True)


def fetch(port):
    """Return the status and the text of the page, or None if there is no response."""
    with (
        contextlib.suppress(OSError, http.client.HTTPException),
        contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection,
    ):
        connection.request("GET", "/")
        with connection.getresponse() as response:
            return response.status, response.read().decode()


@pytest.mark.parametrize("kind", ["empty", "foreign", "glibc"])
def test_the_copy_gives_a_program_its_settings_in_any_image(podman, copy, kind):
    import_application(podman, kind)
    port, ready_port = ports.several(2, "")
    serve = f'echo "$SHOP_COLOUR$LD_LIBRARY_PATH" >/dev/shm/index.html; exec /busybox httpd -f -p {port} -h /dev/shm'
    checks = (f"--ready=http://localhost:{port}/", f"--ready-port={ready_port}", "--stop-delay=0.1s")
    command = ("kv", "exec", "shop/", "--restart", *checks, f"--metrics=http://localhost:{port}/", "--cache=/dev/shm/c")
    with tiercast.testing.server() as client:
        server = os.environ["TIERCAST_SERVER"].replace("127.0.0.1", "localhost")
        ca = pathlib.Path(os.environ["TIERCAST_CA"]).read_text()
        access = (f"--env=TIERCAST_SERVER={server}", f"--env=TIERCAST_CA={ca}", "--env=TIERCAST_TOKEN")
        user = "--user=20002" if kind == "foreign" else "--user=10001"
        options = (*RESTRICTIONS, user, "--network=host", f"--volume={copy}:/tiercast:ro", *access)
        client.put("shop/colour", "green")
        program = ("/busybox", "sh", "-c", serve)
        podman("run", "--detach", f"--name={kind}", *options, kind, "/tiercast/tiercast", *command, "--", *program)
        for colour in ("green", "red"):
            client.put("shop/colour", colour)
            page = f"{colour}{'/lib' if kind == 'foreign' else ''}\n"
            until(
                lambda page=page: (fetch(port), fetch(ready_port)) == ((200, page), (200, "")),
                lambda: read_log(podman, kind),
                START_S,
            )
        podman("stop", "--time=120", kind)
    assert "Traceback" not in read_log(podman, kind)


def read_log(podman, name):
    argv, environment = ["podman", "logs", name], os.environ | podman.environment
    return subprocess.check_output(argv, env=environment, stderr=subprocess.STDOUT, text=True)


def test_a_volume_that_the_previous_release_has_written_as_root_opens(podman, tmp_path):
    old, previous = tmp_path / "old", releases.PREVIOUS
    installer = [release_builds.PYTHON, "-I", release_builds.released(previous, None), "--prefix", old, "--dir", old]
    subprocess.run(installer, capture_output=True, check=True)
    show = ["git", "-C", release_builds.CHECKOUT, "show", f"{previous.commit}:distribution/entrypoint.sh"]
    (old / "entrypoint.sh").write_bytes(subprocess.check_output(show))
    place = ("--network=none", "--hostname=tiercast", "--volume=of-root:/var/lib/tiercast")
    as_previous = (
        *("--user=0", f"--volume={old}:{old}:ro", f"--volume={old}/entrypoint.sh:/opt/tiercast/entrypoint.sh:ro"),
        f"--env=PATH={old}/versions/{previous.version}/bin:/bin",
    )

    def start_and_add_key(name, *options):
        podman("run", "--detach", f"--name={name}", *place, *options, IMAGE)
        put = ("exec", name, "tiercast", "kv", "put", f"starts/{name}", "1")
        until(lambda: podman(*put) is not None, lambda: read_log(podman, name), START_S, ignoring=(AssertionError,))
        result = podman("exec", name, "sh", "-c", "id -u; tiercast --version; tiercast kv get --prefix starts/")
        podman("stop", "--time=120", name)
        podman("rm", name)
        return result.split()[0], previous.version in result, re.findall(r"starts/(\w+)", result)

    assert start_and_add_key("a", *as_previous) == ("0", True, ["a"])
    assert start_and_add_key("b", "--user=0") == ("0", False, ["a", "b"])
    with pytest.raises(AssertionError, match="belongs to root") as refusal:
        podman("run", "--rm", *place, IMAGE)
    podman("run", "--rm", "--user=0", *place, IMAGE, *re.search(r"chown .*", str(refusal.value))[0].split())
    assert start_and_add_key("c", *RESTRICTIONS) == ("10001", False, ["a", "b", "c"])
    assert start_and_add_key("d", *as_previous, "--user=10001") == ("10001", True, ["a", "b", "c", "d"])


@pytest.mark.extended
def test_the_server_runs_without_privileges_on_a_volume_of_its_group(podman, tmp_path):
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(mode=0o700, parents=True)
    options = (*RESTRICTIONS, "--user=10001:10001", "--group-add=2000", "--network=none", "--hostname=tiercast")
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
    log = read_log(podman, SERVER)
    assert "created cluster" in log
    assert "tca_" not in log

    podman("stop", "--time=120", APP, SERVER)
    assert podman("inspect", "--format={{.State.ExitCode}}", APP, SERVER).split() == ["0", "0"]
    compose(podman, "down")
    certificate = (credentials / "cert.pem").read_bytes()
    compose(podman, "up", "--detach")
    wait_for_output(podman, "app/starts 2")
    assert address(podman) != first_address
    until(lambda: (credentials / "cert.pem").read_bytes() != certificate, "the certificate is renewed", START_S)
    assert token in (credentials / "contexts.yaml").read_text()
    assert (credentials / "cert.pem").stat().st_uid == 10001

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
