"""Two sites of two servers as real processes, for tests that break them: a document that changes with one word.

The tests query the programs directly, and read `status` only to check that it is accurate.
"""

import os
import pathlib
import signal
import threading
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Self

import msgspec

from bench.demo import addresses, cleanup, cluster, observe
from tests.support import conditions
from tiercast import errors
from tiercast.common import limits
from tiercast.connection import api_client, contexts, https
from tiercast_cli.console import exits

WAIT_S = 90.0
POLL_S = 0.05
PLACES = {
    at.name: at
    for at in (
        addresses.ServerAddress("c1", "central", "127.0.31.1"),
        addresses.ServerAddress("c2", "central", "127.0.31.2"),
        addresses.ServerAddress("n1", "north", "127.0.41.1"),
        addresses.ServerAddress("n2", "north", "127.0.41.2"),
    )
}
GREETER, STAYS, RESTARTS = 9000, 8000, 8001
"""Ports: a role in its node that takes every word hot, a program that never changes, one that each word restarts, and
that is not ready before its gate is opened: until then the word has not arrived everywhere, however slow or quick.
"""
MIC = (PLACES["c1"].address, limits.PORT_MIC)
CORE = (PLACES["c1"].address, limits.PORT_WS)
"""The node with WS, DC and central's IC."""
IC_NORTH = (PLACES["n1"].address, limits.PORT_IC)
PROCESSES = {"c1": 4, "c2": 6, "n1": 2, "n2": 6}
"""ServerShell, its nodes, and the programs in them."""

DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}, branch: {{fqdn: branch.acme.example}}}}
templates:
  stays:
    type: process
    params:
      command: [python3, -m, http.server, "8000", --bind, "{{address}}", --directory, "{{files}}"]
      files: {{index.html: "stays"}}
      ready: {{tcp: 8000}}
  restarts:
    type: process
    params:
      command:
        - sh
        - -c
        - until test -e {gate}; do sleep 0.05; done; exec python3 -m http.server 8001 --bind {{address}} --directory {{files}}
      files: {{index.html: "{word}"}}
      ready: {{tcp: 8001}}
sites:
  central: {{type: master_communication, domains: [acme]}}
  north: {{type: communication, domains: [branch]}}
servers:
  c1: {{interfaces: {{lan: "127.0.31.1"}}}}
  c2: {{interfaces: {{lan: "127.0.31.2"}}}}
  n1: {{interfaces: {{lan: "127.0.41.1"}}}}
  n2: {{interfaces: {{lan: "127.0.41.2"}}}}
roles:
  mic1: {{type: mic, order: 1}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc1: {{type: ic, order: 1}}
  icn1: {{type: ic, order: 1}}
  greetc1: {{type: greeter, params: {{port: 9000, greeting: {word}}}}}
  greetc2: {{type: greeter, params: {{port: 9000, greeting: {word}}}}}
  greetn2: {{type: greeter, params: {{port: 9000, greeting: {word}}}}}
  staysc2: {{like: stays}}
  staysn2: {{like: stays}}
  restartsc2: {{like: restarts}}
  restartsn2: {{like: restarts}}
structure:
  central:
    c1: [mic1, dc1, ws1, icc1, greetc1]
    c2: [greetc2, staysc2, restartsc2]
  north:
    n1: [icn1]
    n2: [greetn2, staysn2, restartsn2]
"""  # noqa: E501 verbatim text

Endpoint = observe.Endpoint


def at(server: str, port: int) -> Endpoint:
    return PLACES[server].address, port


SHELLS = {name: at(name, limits.PORT_SHELL) for name in PLACES}
GREETERS = {f"greet{name}": at(name, GREETER) for name in ("c1", "c2", "n2")}
PAGES = {
    **{f"stays{name}": at(name, STAYS) for name in ("c2", "n2")},
    **{f"restarts{name}": at(name, RESTARTS) for name in ("c2", "n2")},
}
EVERYBODY = {"mic": MIC, "core": CORE, "ic of north": IC_NORTH, **SHELLS, **GREETERS, **PAGES}
BY_CHANGE = frozenset({"restartsc2", "restartsn2"})
"""Whose pid changes with every word."""


def count_processes(directory: pathlib.Path) -> int:
    """Count a server's processes except its fork server, which runs only if this agent has started a worker."""
    return sum(not cleanup.is_fork_server(process.pid) for process in cleanup.belonging(directory))


class Cluster:
    """See the module."""

    def __init__(self, running: cluster.World) -> None:
        self.world = running
        self.revision = 1
        self.word = ""

    def begin(self) -> None:
        """From nothing to the first word."""
        words = ["--name", "c1", "--address", PLACES["c1"].address, "--site", "central"]
        self.run("server", "init", *words, "--master-domain", "acme", "--dir", str(self.world.directory("c1")))
        self.world.start("c1")
        until(lambda: self.world.run("status").code == 0, "the API answers")
        for name in ("c2", "n1", "n2"):
            identity = self.world.root / f"{name}.identity"
            self.run("server", "enroll", name, "-o", str(identity))
            self.world.start(name, identity)
        self.apply("first")
        self.settled()
        until(
            lambda: self.holders().keys() == EVERYBODY.keys(),
            lambda: f"every port is taken, those of ServerShells after their first revision: {self.holders()}",
        )

    def run(self, *words: str) -> cluster.Ran:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran}"
        return ran

    def document(self, word: str) -> str:
        return DOCUMENT.format(word=word, gate=self.world.root / f"{word}.gate")

    def apply(self, word: str) -> None:
        """Make it active; it does not arrive everywhere before `settled` opens its gate."""
        file = self.world.root / f"{word}.yaml"
        file.write_text(self.document(word), encoding="utf-8")
        self.run("apply", str(file), "--yes", "--wait", "none")
        self.revision += 1
        self.word = word

    def settled(self) -> None:
        """Everything runs the last word, nothing else runs, and status says so."""
        (self.world.root / f"{self.word}.gate").touch()
        until(lambda: not self.wrong(), lambda: f"every program says {self.word}: {self.wrong()}")
        until(lambda: self.state() == "converged", lambda: f"status says converged: {self.status()}")
        until(lambda: self.counts() == PROCESSES, lambda: f"no process too many: {self.counts()}")

    def wrong(self) -> list[str]:
        """Programs that do not answer what they must."""
        expected = {role: f"{self.word} from {role} revision {self.revision}" for role in GREETERS}
        expected |= {role: self.word if role in BY_CHANGE else "stays" for role in PAGES}
        return [f"{role}: {reported}" for role, reported in self.answers() if reported != expected[role]]

    def answers(self) -> Iterator[tuple[str, str]]:
        for ask, roles in ((observe.line, GREETERS), (observe.page, PAGES)):
            for role, endpoint in roles.items():
                try:
                    yield role, ask(*endpoint)
                except OSError as wrong:
                    yield role, str(wrong)

    def counts(self) -> Mapping[str, int]:
        return {name: count_processes(self.world.directory(name)) for name in PLACES}

    def holders(self) -> Mapping[str, observe.Process]:
        """Who everybody is."""
        held = observe.holders(EVERYBODY.values())
        return {name: held[endpoint] for name, endpoint in EVERYBODY.items() if endpoint in held}

    def status(self) -> dict[str, Any]:
        """As the API gives it. Raises `TiercastError`."""
        known = contexts.read(self.world.context_file)
        client = https.HttpsClient(known.contexts[known.current])
        response: dict[str, Any] = msgspec.json.decode(
            client.call(api_client.Ask(path=f"{api_client.CFG}/status?details=true", timeout_s=10.0)).body
        )
        return response

    def state(self) -> str:
        """Of the rollout of the last word; empty where nobody says."""
        try:
            status = self.status()
        except errors.TiercastError:
            return ""
        return str(status["rollout"]["state"]) if status["version"][1] == self.revision else ""

    def sync(self, server: str) -> str:
        """What status says of one server; empty where nobody says."""
        try:
            sites = self.status()["sites"]
        except errors.TiercastError:
            return ""
        return next((one["sync"] for site in sites for one in site["servers"] if one["server"] == server), "")

    def kill(self, endpoint: Endpoint) -> None:
        """Whoever listens there."""
        os.kill(observe.holder(endpoint).pid, signal.SIGKILL)

    def log(self) -> str:
        """What the servers wrote last, for a test that fails."""
        return self.world.log_ends(15)


class Truth:
    """Asks for status all the time: whenever it says that everything has converged, every program must say so too."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.lies: list[str] = []
        self.queries = 0

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._over.wait(POLL_S):
            self.lies += self._lies()
            self.queries += 1

    def _lies(self) -> list[str]:
        """Reported before and after the programs were queried, so a change in between is not a false status."""
        revision = self._cluster.revision
        if self._cluster.state() != "converged" or not (wrong := self._cluster.wrong()):
            return []
        still = self._cluster.state() == "converged" and self._cluster.revision == revision
        return wrong if still else []


def until(condition: Callable[[], object], what: conditions.Description, within_s: float = WAIT_S) -> None:
    conditions.until(condition, what, within_s, pause_s=POLL_S)


def mic_answers(world: cluster.World) -> bool:
    """Whether requests reach it: a web role finds a MIC a moment after it has become active."""
    return mic_says(world, "")


def mic_says(world: cluster.World, text: str) -> bool:
    """Whether `status` has this text, and from MIC itself: while it is away, a web role repeats its last answer."""
    ran = world.run("status")
    return ran.code != exits.Exit.NO_COORDINATOR and "no coordinator" not in ran.stderr and text in ran.out
