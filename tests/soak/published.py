"""Runs published keys on real servers through a line cut, a reboot, full disks, a restore and a coordinator failover.

traefik and CoreDNS read the keys from the site relay's etcd port. The suite needs root, and `nft`, `traefik` and
`coredns` on the PATH; conda-forge has both programs. Even seeds keep the coordinator's store in etcd.
"""

import contextlib
import http.client
import json
import pathlib
import shutil
import socket
import struct
import subprocess

import tiercast
from bench.demo import addresses, cluster
from tests.integration import two_site_cluster
from tests.soak import rounds
from tests.support import etcd_cluster
from tiercast.common import limits
from tiercast.connection import contexts

CENTRAL, NORTH = "127.0.65.", "127.0.66."
COORDINATORS, BRANCH = ["c1", "c2", "c3"], ["n1", "n2"]
PLACES = {
    **{name: addresses.ServerAddress(name, "central", f"{CENTRAL}1{name[1]}") for name in COORDINATORS},
    **{name: addresses.ServerAddress(name, "north", f"{NORTH}1{name[1]}") for name in BRANCH},
}
RELAY, CONSUMERS = f"{PLACES['n1'].address}:2479", PLACES["n2"].address
DNS_PORT, TRAEFIK_PORT = 5353, 8080
ROUTER, RECORD = "traefik/http/routers/shop", "/kv//skydns/example/shop"
WITHIN_S = 180
CUT = f"""
table ip published_soak {{
  chain line {{
    type filter hook input priority 0
    ip saddr {NORTH}0/24 ip daddr {CENTRAL}0/24 drop
    ip saddr {CENTRAL}0/24 ip daddr {NORTH}0/24 drop
  }}
}}
"""


def resolved() -> str:
    """Return the address that CoreDNS gives for shop.example."""
    query = struct.pack(">6H", 1, 0x100, 1, 0, 0, 0) + b"\4shop\7example\0\0\1\0\1"
    with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(2)
        client.sendto(query, (CONSUMERS, DNS_PORT))
        response = client.recv(512)
        return socket.inet_ntoa(response[-4:]) if response[7] else ""
    return ""


def routed() -> str:
    """Return the rule of traefik's router."""
    with (
        contextlib.suppress(OSError, http.client.HTTPException),
        contextlib.closing(http.client.HTTPConnection(CONSUMERS, TRAEFIK_PORT, timeout=2)) as client,
    ):
        client.request("GET", "/api/http/routers/shop@etcd")
        response = client.getresponse()
        return json.load(response)["rule"] if response.status == 200 else ""
    return ""


class Drill:
    def __init__(self, world: cluster.World) -> None:
        self.world = world
        self.client: tiercast.Client
        self.tokens: list[str] = []

    def run(self, *words: str) -> str:
        ran = self.world.run(*words)
        assert ran.code == 0, ran
        return ran.out

    def until(self, condition, what: str) -> None:
        two_site_cluster.until(condition, lambda: f"{what}\n{self.world.log_ends(6)}", within_s=WITHIN_S)

    def connect(self, servers: list[str]) -> None:
        known = contexts.read(self.world.context_file)
        self.client = tiercast.Client(
            servers=[f"https://{PLACES[name].address}:8443" for name in servers],
            ca=self.world.directory("c1") / "identity" / "ca.pem",
            token=known.contexts[known.current].token,
            retry=WITHIN_S,
        )

    def begin(self, store: list[str]) -> None:
        world, files = self.world, self.world.root / "app"
        names = ("--name", "c1", "--site", "central", "--master-domain", "acme")
        self.run(
            "server",
            "init",
            *names,
            "--address",
            PLACES["c1"].address,
            *store,
            "--dir",
            str(world.directory("c1")),
        )
        world.start("c1")
        self.connect(["c1"])
        self.client.put(f"{ROUTER}/service", "noop@internal")
        for name in list(PLACES)[1:]:
            self.run("server", "enroll", name, "-o", str(world.root / f"{name}.identity"))
            world.start(name, world.root / f"{name}.identity")
        self.run("admin", "add", "app", "--role", "viewer", "--no-password")
        self.run("admin", "token", "create", "app", "--ttl", "1d", "--certificate", str(files))
        tokens = json.loads(self.run("admin", "token", "list", "-o", "json"))["tokens"]
        self.tokens = [token["id"] for token in tokens if token["name"] == "app"]
        tls = f"tls {files}/cert.pem {files}/key.pem {files}/ca.pem"
        (world.root / "Corefile").write_text(
            f"example:{DNS_PORT} {{\n bind {CONSUMERS}\n etcd {{\n  endpoint https://{RELAY}\n  {tls}\n }}\n}}\n"
        )
        self.apply(coordinators=1)

    def apply(self, *, coordinators: int) -> None:
        files = self.world.root / "app"
        traefik = [
            shutil.which("traefik"), "--global.checkNewVersion=false", "--global.sendAnonymousUsage=false",
            "--api.insecure", f"--entrypoints.traefik.address={CONSUMERS}:{TRAEFIK_PORT}",
            f"--entrypoints.web.address={CONSUMERS}:{TRAEFIK_PORT + 1}", f"--providers.etcd.endpoints={RELAY}",
            *(f"--providers.etcd.tls.{part}={files}/{part}.pem" for part in ("ca", "cert", "key")),
        ]  # fmt: skip
        coredns = [shutil.which("coredns"), "-conf", str(self.world.root / "Corefile")]
        roles = {
            "dc1": {"type": "dc", "order": 1},
            "relay": {"type": "ic", "order": 1, "params": {"etcd_port": 2479, "etcd_tokens": self.tokens}},
            "traefik": {"type": "process", "params": {"command": traefik}},
            "coredns": {"type": "process", "params": {"command": coredns}},
        }
        roles["central-relay"] = {"type": "ic", "order": 1}
        central = {"c1": ["dc1", "central-relay"], "c2": [], "c3": []}
        for order in range(1, coordinators + 1):
            roles |= {f"{kind}{order}": {"type": kind, "order": order} for kind in ("mic", "ws")}
            central[f"c{order}"] += [f"mic{order}", f"ws{order}"]
        document = {
            "schema": "tiercast/2",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
            "keys": {"publish": ["traefik/", "/kv//skydns/"]},
            "sites": {
                "central": {"type": "master", "domains": ["acme"]},
                "north": {"type": "communication", "domains": ["branch"], "heartbeat": "30s"},
            },
            "servers": {name: {"interfaces": {"lan": place.address}} for name, place in PLACES.items()},
            "roles": roles,
            "structure": {"central": central, "north": {"n1": ["relay"], "n2": ["traefik", "coredns"]}},
        }
        (path := self.world.root / "system.json").write_text(json.dumps(document))
        outcome = self.client.wait(self.client.apply(path), timeout=2 * WITHIN_S)
        assert outcome.succeeded, outcome

    def write(self, number: int, padding: int = 0) -> int:
        record = json.dumps({"host": f"192.0.2.{number}"}) + " " * padding
        puts = [tiercast.Put(f"{ROUTER}/rule", f"Path(`/{number}`)"), tiercast.Put(RECORD, record)]
        return self.client.txn(success=puts).revision

    def local(self, server: str) -> int:
        """Return the number in a server's copy, or 0 if the server does not respond."""
        with contextlib.suppress(tiercast.UnreachableError):
            item = tiercast.Local(self.world.directory(server)).get(RECORD)
            return int(json.loads(item.text)["host"].rpartition(".")[2]) if item else 0
        return 0

    def consumers_show(self, number: int) -> None:
        self.until(lambda: resolved() == f"192.0.2.{number}", f"CoreDNS serves value {number}")
        self.until(lambda: routed() == f"Path(`/{number}`)", f"traefik serves value {number}")

    def deliver(self, number: int, servers=tuple(PLACES)) -> None:
        """Write a value, and check that no server is confirmed before it has the value."""
        revision = self.write(number)

        def is_delivered() -> bool:
            return self.client.wait_published(RECORD, revision, timeout=5).confirmed == len(servers)

        self.until(is_delivered, f"value {number} is delivered")
        assert {name: self.local(name) for name in servers} == dict.fromkeys(servers, number)
        self.consumers_show(number)

    def cut_and_reboot(self) -> None:
        self.deliver(1)
        subprocess.run(["nft", "-f", "-"], input=CUT, text=True, check=True)
        try:
            self.world.cut_power(BRANCH)
            assert (resolved(), routed()) == ("", ""), "the consumers survived the power cut"
            self.write(2)
            for name in BRANCH:
                self.world.start(name)
            self.consumers_show(1)
        finally:
            subprocess.run(["nft", "delete", "table", "ip", "published_soak"], check=True)
        self.consumers_show(2)

    def fill_disk(self, server: str, number: int) -> None:
        """A server with a full disk keeps its old keys and is not confirmed, and its relay still forwards."""
        self.deliver(number)
        filler = self.world.directory(server) / "filler"
        with contextlib.suppress(OSError), filler.open("wb", buffering=0) as file:
            while file.write(bytes(65536)):
                pass
        revision = self.write(number + 1, padding=200_000)
        self.until(
            lambda: self.client.wait_published(RECORD, revision, timeout=2).waiting == (server,),
            f"only {server} lacks the value",
        )
        assert self.local(server) == number
        self.consumers_show(number if server == "n1" else number + 1)
        if server == "n1":
            self.until(lambda: "out of date" in self.world.run("status").out, "the status reports the relay")
        filler.unlink()
        self.until(lambda: self.local(server) == number + 1, f"{server} catches up")
        self.consumers_show(number + 1)

    def restore(self) -> None:
        """Restore a snapshot whose store revision is far lower than that of the servers' copies."""
        directory, snapshot = ("--dir", str(self.world.directory("c1"))), str(self.world.root / "snapshot")
        self.deliver(20)
        self.run("store", "snapshot", "-o", snapshot, *directory)
        for _ in range(50):
            self.write(21)
        self.deliver(22)
        self.world.cut_power(["c1"])
        shutil.rmtree(self.world.directory("c1") / "store", ignore_errors=True)
        assert "store recover --snapshot" in self.world.run("store", "restore", snapshot, *directory).stderr
        self.run("store", "recover", "--snapshot", snapshot, "--yes", *directory)
        self.world.start("c1")
        self.until(lambda: all(self.local(name) == 20 for name in PLACES), "the servers have the restored keys")
        self.consumers_show(20)
        self.deliver(23)

    def fail_over(self) -> None:
        self.apply(coordinators=3)
        self.connect(COORDINATORS)
        self.deliver(30)
        (leader,) = (name for name in COORDINATORS if self.is_leader(name))
        self.write(31)
        self.world.cut_power([leader])
        self.deliver(32, [name for name in PLACES if name != leader])
        self.world.start(leader)
        self.deliver(33)

    def is_leader(self, server: str) -> bool:
        """Return whether the relay is connected to this coordinator."""
        connections = [
            "ss",
            "-Htn",
            "state",
            "established",
            "src",
            f"{PLACES[server].address}:{limits.PORT_MIC}",
        ]
        return PLACES["n1"].address in subprocess.check_output(connections, text=True)

    def remove_token(self) -> None:
        self.tokens = []
        self.apply(coordinators=3)
        self.until(lambda: not resolved(), "the relay rejects a token that is no longer listed")


def _store_in_etcd(stack: contextlib.ExitStack, directory: pathlib.Path) -> list[str]:
    """Start etcd, and return the options of `server init` that select it."""
    etcd = stack.enter_context(etcd_cluster.Cluster(directory / "etcd", tls=True))
    password = etcd_cluster.RANDOM.token(8)
    etcd_cluster.guard(etcd, "mic", password)
    (directory / "ca.pem").write_text(etcd.ca_pem)
    (directory / "user").write_text(f"mic:{password}\n")
    url = f"etcd://{etcd.endpoint(etcd.names[0])}/mine/system"
    return [
        "--store",
        url,
        "--store-ca",
        str(directory / "ca.pem"),
        "--store-user-file",
        str(directory / "user"),
    ]


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    if missing := [program for program in ("nft", "traefik", "coredns") if shutil.which(program) is None]:
        return rounds.Round(seed, 0.0, {}, (f"not on the PATH: {', '.join(missing)}",))
    with contextlib.ExitStack() as stack:
        store = [] if seed % 2 else _store_in_etcd(stack, base)
        world = stack.enter_context(cluster.World(PLACES))
        for name in BRANCH:
            directory = world.directory(name)
            directory.mkdir(mode=0o700)
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m,mode=700", "none", directory], check=True)
            stack.callback(subprocess.run, ["umount", "-l", directory], check=False)
        drill, passed = Drill(world), 0
        steps = {
            "start": lambda: drill.begin(store),
            "line cut and reboot": drill.cut_and_reboot,
            "full disk of a server": lambda: drill.fill_disk("n2", 10),
            "full disk of a relay": lambda: drill.fill_disk("n1", 12),
            "restore": drill.restore,
            "failover": drill.fail_over,
            "removed token": drill.remove_token,
        }
        for name, step in steps.items():
            print(f"seed {seed}: {name}", flush=True)
            try:
                step()
            except (AssertionError, tiercast.TiercastError) as error:
                return rounds.Round(seed, 0.0, {"steps": passed}, (f"{name}: {error}",))
            passed += 1
    return rounds.Round(seed, 0.0, {"steps": passed})


SUITE = rounds.Suite("published keys with traefik and CoreDNS: line cut, reboot, full disks, restore, failover", play)
