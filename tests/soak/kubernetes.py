"""Runs a real kube-apiserver on the etcd API: it creates, watches and pages objects, compacts, and restarts.

The suite needs `kube-apiserver` on the PATH. conda-forge has it in the package `kubernetes-server`.
"""

import base64
import contextlib
import http.client
import json
import pathlib
import shutil
import ssl
import time

from bench import ports
from bench.demo import addresses, cluster
from tests.integration import two_site_cluster
from tests.soak import rounds
from tiercast_core.trust import certificates

SECRETS = "/api/v1/namespaces/default/secrets"
LARGE_SECRETS = 36  # of 512 KiB each: together more than one response of the etcd API can hold
TOKEN = "soak"
SCOPES = ("--scope", "kv:/kv//registry/:rw", "--scope", "kv:/kv/compact_rev_key:rw")  # as in the manual
SERVER = addresses.FIRST


def start_tiercast(world: cluster.World) -> pathlib.Path:
    """Start one server with an etcd port, and return the folder with the credentials of an operator."""
    directory, credentials = str(world.directory(SERVER.name)), world.root / "credentials"
    names = ["--name", SERVER.name, "--site", "central", "--master-domain", "acme"]
    assert world.run("server", "init", "--dir", directory, "--address", SERVER.address, *names).code == 0
    world.start(SERVER.name)
    two_site_cluster.until(lambda: world.run("status").code == 0, "the coordinator responds")
    roles = {name: {"type": name[:-1], "order": 1} for name in ("mic1", "dc1", "ws1")}
    roles["mic1"]["params"] = {"etcd_port": 2379}
    document = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}},
        "sites": {"central": {"type": "master", "domains": ["acme"]}},
        "servers": {SERVER.name: {"interfaces": {"lan": SERVER.address}}},
        "roles": roles,
        "structure": {"central": {SERVER.name: list(roles)}},
    }
    (world.root / "system.json").write_text(json.dumps(document))
    for command in (
        ("apply", "system.json", "--yes"),
        ("admin", "add", "kube", "--role", "operator", "--no-password"),
        ("admin", "token", "create", "kube", *SCOPES, "--certificate", str(credentials)),
    ):
        result = world.run(*command)
        assert result.code == 0, result.stderr
    return credentials


class ApiServer:
    def __init__(self, world: cluster.World, credentials: pathlib.Path) -> None:
        self._world, self._port = world, ports.free()
        key, tokens = world.root / "accounts.pem", world.root / "tokens.csv"
        key.write_bytes(certificates.new_key())
        key.with_suffix(".pub").write_bytes(certificates.public_pem(key.read_bytes()))
        tokens.write_text(f"{TOKEN},admin,1,system:masters\n")
        self._argv = [
            str(shutil.which("kube-apiserver")),
            f"--etcd-servers=https://{SERVER.address}:2379",
            *(f"--etcd-{option}file={credentials}/{option}.pem" for option in ("ca", "cert", "key")),
            "--etcd-compaction-interval=5s",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--secure-port={self._port}",
            f"--cert-dir={world.root}/kubernetes",
            f"--token-auth-file={tokens}",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--service-account-issuer=https://kubernetes.example",
            f"--service-account-key-file={key.with_suffix('.pub')}",
            f"--service-account-signing-key-file={key}",
            "--v=4",
        ]

    def start(self) -> None:
        self._world.launch("kube-apiserver", self._argv)
        log = self._world.log("kube-apiserver")
        two_site_cluster.until(self._ready, lambda: f"kube-apiserver is ready: {log.read_text()[-1500:]}", within_s=120)

    @contextlib.contextmanager
    def request(self, method, path, body=None):
        context = ssl.create_default_context(cafile=self._world.root / "kubernetes" / "apiserver.crt")
        with contextlib.closing(
            http.client.HTTPSConnection("127.0.0.1", self._port, context=context, timeout=60)
        ) as client:
            headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
            client.request(method, path, body and json.dumps(body), headers)
            with client.getresponse() as response:
                yield response

    def call(self, method, path, body=None):
        with self.request(method, path, body) as response:
            assert response.status in {200, 201}, response.read(500)
            return json.load(response)

    def create(self, name: str, size: int) -> None:
        data = {"data": base64.b64encode(bytes(size)).decode()}
        self.call("POST", SECRETS, {"metadata": {"name": name}, "data": data})

    def names(self) -> list[str]:
        """List the secrets in pages of ten."""
        names, cursor = [], ""
        while True:
            page = self.call("GET", f"{SECRETS}?limit=10&continue={cursor}")
            names += [item["metadata"]["name"] for item in page["items"]]
            if not (cursor := page["metadata"].get("continue")):
                return names

    def _ready(self) -> bool:
        try:
            with (
                self.request("GET", "/readyz") as ready,
                self.request("GET", "/api/v1/namespaces/default") as default,
            ):
                return ready.status == default.status == 200
        except OSError, http.client.HTTPException:
            return False


def play(seed: int, _base: pathlib.Path) -> rounds.Round:
    if shutil.which("kube-apiserver") is None:
        return rounds.Round(seed, 0.0, {}, ("kube-apiserver is not on the PATH",))
    with cluster.World() as world:
        server = ApiServer(world, start_tiercast(world))
        server.start()
        expected = [f"large-{number:02}" for number in range(LARGE_SECRETS)]
        for name in expected:
            server.create(name, 512 * 1024)
        version = server.call("GET", f"{SECRETS}?limit=1")["metadata"]["resourceVersion"]
        with server.request("GET", f"{SECRETS}?watch=1&resourceVersion={version}") as watch:
            server.create("largest", 1024 * 1024)  # the most that Kubernetes allows
            watched = json.loads(watch.readline())["object"]["metadata"]["name"]
        listed = server.names()
        log = world.log("kube-apiserver")
        two_site_cluster.until(
            lambda: "compacted rev" in log.read_text().lower(), "kube-apiserver compacts", within_s=60
        )
        world.stop_helpers()
        started = time.monotonic()
        server.start()
        restart_s = time.monotonic() - started
        checks = {
            "the watch missed a new secret": watched == "largest",
            "paging did not list each secret once": listed == [*expected, "largest"],
            "secrets were missing after the restart": server.names() == listed,
        }
    counts = {"secrets": len(listed), f"{rounds.TIME}restart": restart_s}
    return rounds.Round(seed, 0.0, counts, tuple(problem for problem, passed in checks.items() if not passed))


SUITE = rounds.Suite("a real kube-apiserver on the etcd API: create, watch, page, compact, restart", play)
