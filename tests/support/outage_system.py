"""Five servers on two sites, three of them with `mic`, each in a network of its own, and a monitor that asks the
programs.

The store is MIC's own, or an etcd whose members stand on the machines of the MICs.

Needs root. The greeters are queried on their own machines, so that a server without a network still reports what it
runs.
"""

import contextlib
import ctypes
import os
import pathlib
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent import futures
from typing import Any, Self

import msgspec

from bench.demo import addresses, cluster, observe
from tests.support import conditions, etcd_cluster, store_network
from tiercast import errors
from tiercast.connection import api_client, contexts, https

SITES = {"c1": "central", "c2": "central", "c3": "central", "n1": "north", "n2": "north"}
MICS = ("c1", "c2", "c3")
OPERATOR = "w1"
PORT = 9000
PASSWORD = "pw-" + etcd_cluster.RANDOM.token(8)
BEGUN = 3
"""The revision at which the system has come up."""
POLL_S = 0.1
READY_S = 12.0
"""For so long status may call a program ready that has ended: every hop is silent for 5 s before that is noticed."""
CLONE_NEWNET = 0x40000000
DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}, branch: {{fqdn: branch.acme.example}}}}
sites:
  central: {{type: master_communication, domains: [acme]}}
  north: {{type: communication, domains: [branch]}}
servers:
{servers}
roles:
  dc1: {{type: dc, order: 1}}
  icc1: {{type: ic, order: 1}}
  icn1: {{type: ic, order: 1}}
{roles}
structure:
  central:
    c1: [dc1, icc1, mic1, ws1, greetc1]
    c2: [{second}greetc2]
    c3: [{third}greetc3]
  north:
    n1: [icn1, greetn1]
    n2: [greetn2]
"""


def enter(space: str) -> None:
    """Move the calling thread into a network namespace."""
    opened = os.open(space, os.O_RDONLY)
    try:
        if ctypes.CDLL(None, use_errno=True).setns(opened, CLONE_NEWNET):
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
    finally:
        os.close(opened)


class Reply(msgspec.Struct, frozen=True):
    """What a program answered, and when."""

    at: float = 0.0
    revision: int = 0
    """0 where nothing answered."""


class Monitor:
    """Asks every program on its own machine, and whether `status` says more than they do."""

    def __init__(self, network: store_network.Network, status: Callable[[], dict[str, Any]]) -> None:
        self._network = network
        self._status = status
        self._over = threading.Event()
        self.replies: dict[str, Reply] = {name: Reply() for name in SITES}
        self.alive: dict[str, float] = dict.fromkeys(SITES, 0.0)
        """When each answered last."""
        self.lies: list[str] = []
        self.converged = 0
        """The revision on which `status` last reported all servers as converged."""
        self.comparisons = 0
        """How often `status` reported a server as converged and the server's program was then queried."""
        requests = [threading.Thread(target=self._ask, args=(name,), daemon=True) for name in SITES]
        self._threads = [*requests, threading.Thread(target=self._compare, daemon=True)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join(observe.TIMEOUT_S + 10)

    def _ask(self, name: str) -> None:
        enter(self._network.space(name))
        while not self._over.wait(POLL_S):
            begun, revision = time.monotonic(), 0
            try:
                revision = int(observe.line(self._network.hosts[name], PORT).rpartition(" ")[2])
                self.alive[name] = begun
            except OSError, ValueError:
                revision = 0
            self.replies[name] = Reply(begun, revision)

    def _compare(self) -> None:
        enter(self._network.space(OPERATOR))
        while not self._over.wait(POLL_S):
            try:
                status = self._status()
            except errors.TiercastError, OSError:
                continue
            self.compare(status, time.monotonic())
            rollout, version = status["rollout"] or {}, int(status["version"][1])
            whole = rollout.get("state") == "converged" and rollout.get("ready") == len(SITES)
            self.converged = version if whole else 0

    def shows(self, revision: int) -> bool:
        """Whether every program says this revision, and `status` that all have converged at it."""
        return self.converged == revision and {one.revision for one in self.replies.values()} == {revision}

    def compare(self, reported: Mapping[str, Any], now: float) -> None:
        """Each server that has converged must say so by itself, in an answer to a later question."""
        if reported.get("as_of"):
            return
        version = int(reported["version"][1])
        rows = [row for site in reported["sites"] for row in site["servers"] if row["sync"] == "converged"]
        for name in (row["server"] for row in rows):
            while self.replies[name].at < now and not self._over.is_set():
                time.sleep(POLL_S / 4)
            reply = self.replies[name]
            self.comparisons += 1
            if 0 < reply.revision < version:
                self.lies.append(f"{name} counts as converged at r{version} and runs r{reply.revision}")
            elif not reply.revision and now - self.alive[name] > READY_S:
                self.lies.append(
                    f"{name} counts as converged, and its program ended {now - self.alive[name]:.0f} s ago"
                )


class System:
    """The running servers."""

    within_s = conditions.EFFECT_S
    """The deadline of each step of the start."""
    sites: Mapping[str, str] = SITES

    def __init__(self, small: Mapping[str, int], planted: str = "", *, in_etcd: bool = False) -> None:
        """`small` names servers with a disk of their own, of so many MiB; `planted` is run by every Python there."""
        self.etcd: etcd_cluster.Cluster | None = None
        self.in_etcd = in_etcd
        self.network = store_network.Network([*self.sites, OPERATOR])
        hosts = self.network.hosts
        places = {name: addresses.ServerAddress(name, site, hosts[name]) for name, site in self.sites.items()}
        self.world = cluster.World(places)
        self.small = small
        if planted:
            self.world.plant(planted)

    def __enter__(self) -> Self:
        self.network.__enter__()
        inside = self.network.inside()
        self.world.inside = {**inside}
        try:
            for name, size_mib in self.small.items():
                self.world.directory(name).mkdir(mode=0o700)
                size = f"size={size_mib}m,mode=700"
                mount = ["mount", "-t", "tmpfs", "-o", size, "none", str(self.world.directory(name))]
                subprocess.run(mount, check=True)
            self._begin()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.world.cut_power(list(self.world.shells))
        if self.etcd is not None:
            self.etcd.end()
        for name in self.small:
            place = str(self.world.directory(name))
            subprocess.run(["umount", "-l", place], check=False, capture_output=True)
        self.world.__exit__()
        self.network.__exit__()

    def _store(self) -> list[str]:
        """The words of `server init` that name the store; an etcd is started for it."""
        if not self.in_etcd:
            return []
        hosts = {name: self.network.hosts[name] for name in MICS}
        flags = ["--unsafe-no-fsync"]  # its members never lose their power, and share the disk of this machine
        flags += ["--bcrypt-cost", "4"]  # so that a login is quick on a busy machine
        made = etcd_cluster.Cluster(self.world.root / "etcd", hosts, tls=True, flags=flags, quick=False)
        self.etcd = made
        made.inside = self.network.inside()

        def begin() -> None:
            made.__enter__()
            etcd_cluster.guard(made, "mic", PASSWORD)

        self.there(begin)
        files = {"--store-ca": made.ca_pem, "--store-user-file": f"mic:{PASSWORD}\n"}
        words = ["--store", f"etcd://{','.join(map(made.endpoint, MICS))}/mine/system"]
        for option, text in files.items():
            file = self.world.root / option.strip("-")
            file.write_text(text, encoding="utf-8")
            words += [option, str(file)]
        return words

    def there(self, act: Callable[[], object]) -> None:
        """Do it in the operator's network. Raises what it raises."""
        with futures.ThreadPoolExecutor(1, initializer=enter, initargs=[self.network.space(OPERATOR)]) as one:
            one.submit(act).result()

    def _begin(self) -> None:
        """Start one server, then all, then three coordinators, as in docs/how-to/high-availability.md."""
        hosts, first = self.network.hosts, str(self.world.directory("c1"))
        words = ["--name", "c1", "--address", hosts["c1"], "--site", "central", "--master-domain", "acme"]
        words += self._store()
        self.world.inside[""] = self.world.inside["c1"]
        self.run("server", "init", *words, "--dir", first)
        self.world.inside[""] = self.world.inside[OPERATOR]
        self.world.start("c1")
        conditions.until(lambda: self.world.run("status").code == 0, "the API answers", self.within_s)
        for name in list(SITES)[1:]:
            identity = self.world.root / f"{name}.identity"
            self.run("server", "enroll", name, "-o", str(identity))
            self.world.start(name, identity)
        self.apply("one", mics=1)
        conditions.until(self.converged, "one MIC", self.within_s)
        self.run("server", "stop", "--dir", first)
        self.world.shells.pop("c1").wait()
        members = str(self.world.root / "members")
        named = ",".join(f"{name}={hosts[name]}" for name in MICS)
        self.run("store", "members", "--dir", first, "--set", named, "-o", members)
        for name in MICS[1:]:
            join = ["store", "join", members, "--dir", str(self.world.directory(name))]
            self.world.launch(f"join-{name}", [*self.world.inside[name], cluster.command(), *join])
        self.world.start("c1")
        conditions.until(lambda: self.world.run("status").code == 0, "the API answers again", self.within_s)
        self.apply("three")
        conditions.until(self.converged, "three MICs", self.within_s)
        servers = [f"https://{hosts[name]}:8443" for name in MICS]
        self.run("context", "servers", *servers)

    def run(self, *words: str) -> cluster.Ran:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran}"
        return ran

    def apply(self, word: str, *, mics: int = 3) -> None:
        """Make it active, and wait for nothing else. Raises `AssertionError` where it is refused."""
        roles = [f"  greet{name}: {{type: greeter, params: {{port: {PORT}, greeting: {word}}}}}" for name in SITES]
        for order in range(1, mics + 1):
            roles += [f"  {kind}{order}: {{type: {kind}, order: {order}}}" for kind in ("mic", "ws")]
        text = DOCUMENT.format(
            servers="\n".join(f'  {n}: {{interfaces: {{lan: "{self.network.hosts[n]}"}}}}' for n in SITES),
            roles="\n".join(roles),
            second="mic2, ws2, " if mics > 1 else "",
            third="mic3, ws3, " if mics > 1 else "",
        )
        file = self.world.root / f"{word}.yaml"
        file.write_text(text, encoding="utf-8")
        self.run("apply", str(file), "--yes", "--wait", "none")

    def status(self) -> dict[str, Any]:
        """As the API gives it, requested from the calling thread's network. Raises `TiercastError`."""
        known = contexts.read(self.world.context_file)
        client = https.HttpsClient(known.contexts[known.current])
        ask = api_client.Ask(path=f"{api_client.CFG}/status?details=true", timeout_s=5.0)
        response: dict[str, Any] = msgspec.json.decode(client.call(ask).body)
        return response

    def converged(self) -> bool:
        """Whether `status` says so of all servers."""
        status = self.world.run("status").out
        return f"converged: {len(SITES)}/{len(SITES)} servers ready" in status

    def fill(self, name: str) -> pathlib.Path:
        """Leave no room on the disk of a server; removing the file gives it back."""
        file = self.world.directory(name) / "filler"
        with file.open("wb", buffering=0) as filler:
            for size in (1 << 20, 4096, 1):
                try:
                    while filler.write(bytes(size)):
                        pass
                except OSError:
                    continue
        return file

    @contextlib.contextmanager
    def read_only(self, name: str) -> Iterator[None]:
        """All that runs on this server finds its directory read-only; the ServerShell must run on."""
        place = str(self.world.directory(name))
        there = ["nsenter", "--mount", "--target", str(self.world.shells[name].pid)]
        subprocess.run([*there, "mount", "--bind", place, place], check=True)
        try:
            subprocess.run([*there, "mount", "-o", "remount,bind,ro", place], check=True)
            yield
        finally:
            subprocess.run([*there, "umount", "--lazy", place], check=True)
