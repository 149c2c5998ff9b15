"""Every kind of change in several steps on a real system, done by the command that its plan prints. After each step MIC
dies, or the old or the new machine, or the line between them is cut; the seed chooses.

Each change starts from the result of the one before it. The plan is requested first; what it says is compared with what
the servers run in the end.
"""

import contextlib
import json
import os
import pathlib
import random
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from bench.demo import addresses, cluster, observe
from tests.integration import two_site_cluster as clusters
from tests.soak import rounds
from tests.support import own_network
from tiercast import errors
from tiercast.common import limits
from tiercast_cli.console import exits

PLACES = {
    at.name: at
    for at in (
        addresses.ServerAddress("c1", "central", "127.0.33.1"),
        addresses.ServerAddress("c2", "central", "127.0.33.2"),
        addresses.ServerAddress("n1", "north", "127.0.43.1"),
        addresses.ServerAddress("n2", "north", "127.0.43.2"),
    )
}
GREETER = 9000
_APPLY = re.compile(r"^apply: tiercast (apply .*)$", re.MULTILINE)


def document() -> dict[str, Any]:
    """Two sites of two servers, with a program that says who it is."""
    core = {"mic1": "mic", "dc1": "dc", "ws1": "ws", "icc1": "ic", "icn1": "ic"}
    return {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
        "sites": {
            "central": {"type": "master_communication", "domains": ["acme"]},
            "north": {"type": "communication", "domains": ["branch"]},
        },
        "servers": {name: {"interfaces": {"lan": at.address}} for name, at in PLACES.items()},
        "roles": {name: {"type": kind, "order": 1} for name, kind in core.items()}
        | {"greet": {"type": "greeter", "params": {"port": GREETER}}},
        "structure": {
            "central": {"c1": ["mic1", "dc1", "ws1", "icc1"], "c2": []},
            "north": {"n1": ["icn1"], "n2": ["greet"]},
        },
    }


def _address(server: str, address: str) -> Callable[[Any], None]:
    def change(plain: Any) -> None:
        plain["servers"][server]["interfaces"]["lan"] = address

    return change


def _moved(role: str, site: str, old: str, new: str) -> Callable[[Any], None]:
    def change(plain: Any) -> None:
        plain["structure"][site][old].remove(role)
        plain["structure"][site][new].append(role)

    return change


def _renamed(plain: Any) -> None:
    for part in ("sites", "structure"):
        plain[part]["northern"] = plain[part].pop("north")


def _control(plain: Any) -> None:
    """Another interface of n1 becomes the one for control; its address before stays."""
    server = plain["servers"]["n1"]
    server["interfaces"]["wan"] = "127.0.43.21"
    server["control"] = "wan"


def _other_site(plain: Any) -> None:
    plain["structure"]["northern"]["c2"] = plain["structure"]["central"].pop("c2")


def _master_site(plain: Any) -> None:
    """The master site is the other one; administrators still come through the web role of the first."""
    plain["sites"] = {
        "central": {"type": "communication", "domains": []},
        "northern": {"type": "master_communication", "domains": ["acme", "branch"]},
    }
    plain["roles"]["dc2"] = {"type": "dc"}
    plain["roles"]["ws1"]["params"] = {"admin": True}
    plain["structure"]["central"]["c1"].remove("mic1")
    plain["structure"]["northern"]["n2"] += ["mic1", "dc2"]


CHANGES: Mapping[str, Callable[[Any], None]] = {
    "address of a server": _address("n2", "127.0.43.12"),
    "address of an ic": _address("n1", "127.0.43.11"),
    "interface of control": _control,
    "address of mic": _address("c1", "127.0.33.11"),
    "ic to another server": _moved("icn1", "north", "n1", "n2"),
    "dc to another server": _moved("dc1", "central", "c1", "c2"),
    "dc back": _moved("dc1", "central", "c2", "c1"),
    "mic to another server": _moved("mic1", "central", "c1", "c2"),
    "mic back": _moved("mic1", "central", "c2", "c1"),
    "name of a site": _renamed,
    "server to another site": _other_site,
    "mic to another site": _master_site,
}


BETWEEN: Mapping[str, tuple[str, str]] = {
    "address of a server": ("n2", "n1"),
    "address of an ic": ("n1", "n2"),
    "interface of control": ("n1", "n2"),
    "address of mic": ("c1", "n1"),
    "ic to another server": ("n1", "n2"),
    "dc to another server": ("c1", "c2"),
    "dc back": ("c2", "c1"),
    "mic to another server": ("c1", "c2"),
    "mic back": ("c2", "c1"),
    "name of a site": ("n2", "c1"),
    "server to another site": ("c2", "n2"),
    "mic to another site": ("c1", "n2"),
}
"""The old and the new machine of each change, or the one that changes and its parent."""
FAULTS = ("mic", "old machine", "new machine", "line")
INTERRUPTED = (exits.Exit.FAILED, exits.Exit.TIMED_OUT, exits.Exit.NO_COORDINATOR)
"""An apply may end so while a machine is away; the migration goes on."""
CHANGE_S = 120.0
DONE_S = limits.STALE_S + clusters.WAIT_S
"""A site that has missed where mic went asks others after a while; the last servers once they are stale."""


class System:
    """The running servers, and the document that was applied last."""

    def __init__(self, running: cluster.World) -> None:
        self.world = running
        self.plain = document()
        self.file = running.root / "system.json"

    def begin(self) -> None:
        first = ["--name", "c1", "--address", PLACES["c1"].address, "--site", "central"]
        self.run("server", "init", *first, "--master-domain", "acme", "--dir", str(self.world.directory("c1")))
        self.world.start("c1")
        clusters.until(lambda: self.world.run("status").code == 0, "the API answers")
        for name in ("c2", "n1", "n2"):
            identity = self.world.root / f"{name}.identity"
            self.run("server", "enroll", name, "-o", str(identity))
            self.world.start(name, identity)
        self.apply()

    def apply(self, *words: str) -> None:
        """Make the document active."""
        self.file.write_text(json.dumps(self.plain))
        self.run("apply", str(self.file), "--yes", *words)

    def run(self, *words: str) -> str:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran.code}\n{ran.out}\n{ran.stderr}"
        return ran.out + ran.stderr

    def change(self, name: str, rng: random.Random) -> int:
        """Do what the plan says, with a fault after each step, and check the result. The number of faults."""
        before = self._migration().get("id")
        CHANGES[name](self.plain)
        self.file.write_text(json.dumps(self.plain))
        result = self.run("plan", str(self.file))
        printed = _APPLY.search(result)
        assert printed, result
        assert " steps:" in result, result
        words = (*printed[1].split(), "--yes", "-m", name.replace(" ", "-"))
        started, begun = self.world.begin(*words), time.monotonic()
        suffered = self._suffered(name, rng, before, lambda: started.poll() is not None)
        ended = self.world.ended(started, words, begun)
        assert ended.code in (exits.Exit.OK, *INTERRUPTED), f"{name}: {ended}"
        clusters.until(
            lambda: self._is_done(before),
            lambda: f"{name} is done after {suffered}: {self.world.run('migration')}\n{self.world.run('status')}",
            DONE_S,
        )
        active = json.loads(self.run("show", "active", "--document").partition("\n---")[0])
        assert active == self.plain, name
        server = self.plain["servers"]["n2"]["interfaces"]["lan"]
        clusters.until(
            lambda: "greet" in observe.line(server, GREETER), f"the program answers after {name}, {suffered}"
        )
        return len(suffered)

    def _suffered(self, name: str, rng: random.Random, before: str | None, has_ended: Callable[[], bool]) -> list[str]:
        """A fault after each step, until the migration has ended."""
        faults, steps, until = list[str](), 0, time.monotonic() + CHANGE_S
        while time.monotonic() < until:
            view = self._migration()
            if view and view["id"] != before:
                if view["state"] == "done":
                    break
                if view["done"] > steps:
                    steps = view["done"]
                    faults.append(rng.choice(FAULTS))
                    self._strike(faults[-1], *BETWEEN[name], rng.uniform(0.0, 3.0))
            elif view and has_ended():  # without a view MIC is away
                break
        return faults

    def _strike(self, fault: str, old: str, new: str, for_s: float) -> None:
        if fault == "mic":
            self._kill_mic()
        elif fault == "line":
            with _cut(self._addresses(old), self._addresses(new)):
                time.sleep(for_s)  # how long it is cut is what the seed varies
        else:
            name = old if fault == "old machine" else new
            self.world.cut_power([name])
            time.sleep(for_s)  # likewise
            self.world.start(name)

    def _addresses(self, server: str) -> set[str]:
        return {PLACES[server].address, self.plain["servers"][server]["interfaces"]["lan"]}

    def _migration(self) -> dict[str, Any]:
        """The last migration; empty where there is none, or no answer."""
        ran = self.world.run("migration", "show", "-o", "json")
        return json.loads(ran.out) if ran.code == 0 else {}

    def _is_done(self, before: str | None) -> bool:
        view = self._migration()
        is_done = bool(view) and view["id"] != before and view["state"] == "done"
        return is_done and "ready 4 of" in self.world.run("status").out

    def _kill_mic(self) -> None:
        for address in sorted({address for name in PLACES for address in self._addresses(name)}):
            held = observe.holders([(address, limits.PORT_MIC)])
            for process in held.values():
                os.kill(process.pid, signal.SIGKILL)
                return


@contextlib.contextmanager
def _cut(some: Iterable[str], others: Iterable[str]) -> Iterator[None]:
    """Let every packet between these addresses vanish, in the network of this process."""
    pairs = [pair for one in some for other in others for pair in ((one, other), (other, one))]
    for sender, receiver in pairs:
        _ip("rule", "add", "pref", "10", "from", sender, "to", receiver, "blackhole")
    try:
        yield
    finally:
        for _ in pairs:
            _ip("rule", "del", "pref", "10")


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True)


def play(seed: int, base: pathlib.Path) -> rounds.Round:
    """Every change once; the seed chooses the faults. Needs root, for a network of its own."""
    begun, rng = time.monotonic(), random.Random(seed)
    counts: dict[str, float] = {}
    violations: list[str] = []
    own_network.enter()
    _ip("rule", "add", "pref", "100", "lookup", "local")  # behind the rules that cut a line
    _ip("rule", "del", "pref", "0")
    with cluster.World(PLACES) as running:
        system = System(running)
        try:
            system.begin()
            for name in CHANGES:
                since = time.monotonic()
                counts[rounds.FAULTS] = counts.get(rounds.FAULTS, 0) + system.change(name, rng)
                counts[f"{name}, s"] = round(time.monotonic() - since, 1)
        except (AssertionError, errors.TiercastError, OSError) as wrong:
            violations.append(str(wrong)[:2000])
            logs = (f"--- {log}\n{log.read_text(errors='replace')[-3000:]}" for log in running.telling_logs())
            (base / "logs").write_text("\n".join(logs))
    return rounds.Round(seed, round(time.monotonic() - begun, 1), counts, tuple(violations))


SUITE = rounds.Suite("changes in several steps, each as its plan prints it, with a fault after each step", play)
