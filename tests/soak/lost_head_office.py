"""Loses a head office behind NAT and restores it at another address, with real servers and routers.

After the backup, the operator releases a version, rotates a secret and replaces a server. The branch b1 must not
restart a program because of the restore. The branch b2 is offline from the backup until after the restore, and must
catch up. The suite needs root and nftables.
"""

import contextlib
import json
import os
import pathlib
import random
import shutil
import subprocess
import time
from collections.abc import Iterator

from bench.demo import addresses, cluster
from tests.integration import two_site_cluster
from tests.soak import rounds
from tiercast_core.artifacts import store

NAME = "hq.acme.example"
WITHIN_S = 150.0
QUIET_S = 15.0
SITES = {
    "old": ("203.0.113.1", "10.0.0.11"),
    "new": ("203.0.113.2", "10.7.0.20"),
    "b1": ("203.0.113.101", "192.168.1.11", "192.168.1.12"),
    "b2": ("203.0.113.102", "192.168.1.11"),
}
"""For each site, the outside address of its router and the addresses of its machines."""
ROUTER = """table ip nat {
    chain in { type nat hook prerouting priority -100; %s }
    chain out { type nat hook postrouting priority 100; oifname wan masquerade; }
}"""
FORWARDS = "iifname wan tcp dport 17401 dnat to {0}:7401; iifname wan tcp dport 443 dnat to {0}:8443;"
DOCUMENT = """\
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}, branch: {fqdn: branch.acme.example}}
templates:
  shop:
    type: process
    params:
      command: [sh, -c, 'echo "$(cat $APP/version) $PASSWORD" >> ROOT/{role}.starts; exec sleep 9999']
      environment: {APP: "{artifact:app}"}
      artifacts: {app: shop/VERSION}
      secrets: {password: {from: password, environment: PASSWORD}}
site_templates:
  branch:
    type: communication
    domains: [branch]
    network: private
    servers: {a: 192.168.1.11}
    roles: {ic: {type: ic}, shop: {like: shop}}
    structure: {a: [ic, shop]}
sites:
  hq: {type: master_communication, domains: [acme]}
  b1:
    like: branch
    servers: {b: auto}
    roles:
      till: {like: shop}
      backup:
        type: job
        params:
          schedule: "0 2 1 1 *"
          secrets:
            token: {from: backup/token, environment: TIERCAST_TOKEN}
            passphrase: {from: backup/passphrase}
          environment: {TIERCAST_SERVER: "https://{address:ws1}:{port:ws1}", TIERCAST_CA: ROOT/ca.pem}
          command: [sh, -c, 'COMMAND backup create -o ROOT/hq.tcb --passphrase-file "$0"', "{secret:passphrase}"]
    structure: {a: [backup], b: [till]}
  b2: {like: branch}
servers:
  hq1: {interfaces: {lan: ADDRESS}, public: {address: hq.acme.example, ports: {mic: 17401, ws: 443}}}
roles: {mic1: {type: mic, order: 1}, dc1: {type: dc, order: 1}, ws1: {type: ws, order: 1}, ic1: {type: ic}}
structure: {hq: {hq1: [mic1, dc1, ws1, ic1]}}
"""


def _inside(name: str) -> tuple[str, ...]:
    return ("ip", "netns", "exec", f"tclost{os.getpid()}-{name}")


def _ip(name: str, *lines: str) -> None:
    subprocess.run([*_inside(name), "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


@contextlib.contextmanager
def _network() -> Iterator[None]:
    """Put every site behind its own router. Only the routers of the head offices forward ports."""
    spaces = {name: _inside(name)[-1] for name in ("wan", *SITES, *(f"{site}-router" for site in SITES))}
    try:
        for name, space in spaces.items():
            subprocess.run(["ip", "netns", "add", space], check=True)
            _ip(name, "link set lo up")
        _ip("wan", "link add wan type bridge", "link set wan up")
        for site, (outside, *machines) in SITES.items():
            router, gateway = f"{site}-router", machines[0].rpartition(".")[0] + ".1"
            _ip("wan", f"link add to-{site} type veth peer name wan netns {spaces[router]}")
            _ip("wan", f"link set to-{site} master wan up")
            _ip(router, f"link add lan type veth peer name lan netns {spaces[site]}", "link set lan up")
            _ip(router, f"addr add {outside}/24 dev wan", f"addr add {gateway}/24 dev lan", "link set wan up")
            _ip(site, *(f"addr add {one}/24 dev lan" for one in machines), "link set lan up")
            _ip(site, f"route add default via {gateway}")
            rules = ROUTER % (FORWARDS.format(machines[0]) if site in {"old", "new"} else "")
            route = "echo 1 > /proc/sys/net/ipv4/ip_forward && nft -f -"
            subprocess.run([*_inside(router), "sh", "-c", route], input=rules, text=True, check=True)
        yield
    finally:
        for space in spaces.values():
            subprocess.run(["ip", "netns", "del", space], check=False, capture_output=True)


class _Chain:
    def __init__(self, world: cluster.World, places: dict[str, addresses.ServerAddress]) -> None:
        self.world, self._places, self._head_office = world, places, "old"
        self.passphrase = self._file("passphrase", "a few words for the archive\n")

    def _file(self, name: str, text: str) -> str:
        (self.world.root / name).write_text(text, encoding="utf-8")
        return str(self.world.root / name)

    def _at(self, site: str) -> tuple[str, ...]:
        """Return the prefix of a command at a site. A file of the test replaces DNS."""
        with_hosts = 'mount --bind "$0" /etc/hosts && exec "$@"'
        return (*_inside(site), "sh", "-c", with_hosts, str(self.world.root / "hosts"))

    def _attempt(self, *words: str, site: str = "") -> cluster.Ran:
        self.world.inside[""] = self._at(site or self._head_office)
        return self.world.run(*words)

    def run(self, *words: str, site: str = "") -> str:
        result = self._attempt(*words, site=site)
        assert result.code == 0, f"{result}\n{self.world.log_ends(12)}"
        return result.out

    def local(self, server: str, *words: str, site: str = "") -> str:
        return self.run("server", *words, "--dir", str(self.world.directory(server)), site=site)

    def move_head_office(self, site: str) -> None:
        self._head_office = site
        self._file("hosts", f"127.0.0.1 localhost\n{SITES[site][0]} {NAME}\n")

    def start(self, server: str, site: str, address: str) -> None:
        self._places[server] = addresses.ServerAddress(server, site, address)
        self.world.inside[server] = self._at(site)
        self.world.start(server)

    def start_head_office(self) -> None:
        self.start("hq1", self._head_office, SITES[self._head_office][1])
        two_site_cluster.until(lambda: self._attempt("status").code == 0, "the API responds", WITHIN_S)

    def is_head_office_ready(self) -> bool:
        result = self._attempt("servers", "-o", "json")
        rows = [] if result.code else json.loads(result.out)
        return any((row["server"], row["sync"]) == ("hq1", "converged") for row in rows)

    def has_branches(self) -> bool:
        """Return whether the document with the branches is active. A join token takes its address from it."""
        return "b1-a" in self._attempt("servers", "-o", "json").out

    def join(self, server: str, address: str) -> None:
        site = server.partition("-")[0]
        self.local(server, *self.run("token", "create", "--server", server).split()[2:], site=site)
        self.start(server, site, address)

    def destroy(self, server: str) -> None:
        self.world.cut_power([server])
        store.make_folders_writable(self.world.directory(server))
        shutil.rmtree(self.world.directory(server))

    def put_secret(self, name: str, value: str, *options: str) -> None:
        self.run("secret", "put", name, "--from-file", self._file("value", value), *options)

    def release(self, version: int) -> None:
        folder = self.world.root / f"release{version}"
        folder.mkdir()
        (folder / "version").write_text(str(version), encoding="utf-8")
        (folder / "code").write_bytes(random.Random(version).randbytes(2_000_000))
        self.run("artifact", "put", str(folder), "--name", f"shop/{version}")
        values = {"ROOT": self.world.root, "VERSION": version, "COMMAND": cluster.command()}
        text = DOCUMENT.replace("ADDRESS", SITES[self._head_office][1])
        for word, value in values.items():
            text = text.replace(word, str(value))
        self.run("apply", self._file("system.yaml", text), "--yes", "--wait", "none")

    def starts(self, role: str) -> list[str]:
        """Return the version and the password with which each of a role's programs has started."""
        path = self.world.root / f"{role}.starts"
        return path.read_text(encoding="utf-8").splitlines() if path.exists() else []

    def await_start(self, line: str, *roles: str) -> None:
        two_site_cluster.until(
            lambda: all(self.starts(role)[-1:] == [line] for role in roles),
            lambda: f"{roles} run {line}\n{self.run('status')}\n{self.world.log_ends(12)}",
            WITHIN_S,
        )

    def await_status(self, **wanted: object) -> None:
        def is_reached() -> bool:
            if (result := self._attempt("status", "-o", "json")).code:
                return False
            status = json.loads(result.out)
            status["state"] = status["rollout"]["state"]
            return all(status[key] == value for key, value in wanted.items())

        two_site_cluster.until(is_reached, lambda: f"{wanted}\n{self.run('status')}", WITHIN_S)


def _found(chain: _Chain) -> None:
    chain.move_head_office("old")
    place = ("--name", "hq1", "--site", "hq", "--address", SITES["old"][1])
    chain.local("hq1", "init", *place, "--master-domain", "acme")
    chain.start_head_office()
    shutil.copy(chain.world.directory("hq1") / "identity/authority/ca.pem", chain.world.root / "ca.pem")
    chain.run("admin", "add", "nightly", "--role", "viewer", "--no-password")
    token = chain.run("admin", "token", "create", "nightly", "--scope", "backup", "--ttl", "365d")
    chain.put_secret("backup/token", token.strip())
    chain.run("secret", "put", "backup/passphrase", "--from-file", chain.passphrase)
    chain.put_secret("password", "first")
    chain.release(1)
    two_site_cluster.until(chain.has_branches, "the document is active", WITHIN_S)
    two_site_cluster.until(chain.is_head_office_ready, "the web role has restarted", WITHIN_S)
    for server, address in (("b1-a", "192.168.1.11"), ("b1-b", "192.168.1.12"), ("b2-a", "192.168.1.11")):
        chain.join(server, address)
    chain.await_start("1 first", "b1-shop", "b1-till", "b2-shop")
    chain.await_status(state="converged")


def _live(chain: _Chain) -> dict[str, float]:
    _found(chain)
    _ip("wan", "link set to-b2 down")
    chain.run("run", "b1-backup")
    chain.run("backup", "verify", "hq.tcb", "--passphrase-file", chain.passphrase)

    chain.release(2)
    chain.put_secret("password", "second", "--yes", "--wait", "none")
    chain.await_start("2 second", "b1-shop", "b1-till")
    chain.destroy("b1-b")
    (chain.world.root / "b1-till.starts").unlink()
    chain.run("server", "expel", "b1-b", "--yes", "-m", "disk failure")
    chain.join("b1-b", "192.168.1.12")
    chain.await_start("2 second", "b1-till")
    before = {role: chain.starts(role) for role in ("b1-shop", "b1-till")}

    chain.destroy("hq1")
    _ip("wan", "link set to-old down")
    chain.move_head_office("new")
    begun = time.monotonic()
    chain.local("hq1", "restore", "hq.tcb", "--passphrase-file", chain.passphrase, "--listen", "40s", "--yes")
    chain.run("context", "servers", f"https://{SITES['new'][1]}:8443")
    chain.start_head_office()
    two_site_cluster.until(chain.is_head_office_ready, "the head office is ready", WITHIN_S)
    chain.await_status(lost_secrets=["password"], missing_artifacts=[])
    restored = time.monotonic()
    chain.put_secret("password", "second", "--yes", "--wait", "none")

    _ip("wan", "link set to-b2 up")
    chain.await_start("2 second", "b2-shop")
    caught_up = time.monotonic()
    chain.await_status(state="converged", lost_secrets=[])
    time.sleep(QUIET_S)
    after = {role: chain.starts(role) for role in before}
    assert after == before, f"programs have restarted: {before} became {after}"
    assert chain.starts("b2-shop") == ["1 first", "2 second"], f"b2 has started {chain.starts('b2-shop')}"
    return {f"{rounds.TIME}restore": restored - begun, f"{rounds.TIME}catching up": caught_up - restored}


def play(seed: int, _base: pathlib.Path) -> rounds.Round:
    places: dict[str, addresses.ServerAddress] = {}
    with _network(), cluster.World(places) as world:
        try:
            return rounds.Round(seed, 0.0, _live(_Chain(world, places)))
        except AssertionError as error:
            return rounds.Round(seed, 0.0, {}, (str(error),))


SUITE = rounds.Suite("a head office behind NAT is lost, and is restored at another address", play)
