"""Tests recovery of a lost or outdated store from the configuration that the servers are running.

To replace a lost machine, the test runs the commands of docs/how-to/recovery.md.
"""

import hashlib
import shutil
from collections.abc import Iterator

import pytest

from bench.demo import addresses, cluster, observe
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands, store_page
from tiercast.common import limits
from tiercast_core.hop import ledger
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing

pytestmark = [pytest.mark.story, pytest.mark.integration, pytest.mark.timeout(480)]

PLACES = {
    "c1": addresses.ServerAddress("c1", "central", "127.0.71.1"),
    "n1": addresses.ServerAddress("n1", "north", "127.0.72.1"),
}
DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}, branch: {{fqdn: branch.acme.example}}}}
sites:
  central: {{type: master_communication, domains: [acme]}}
  north: {{type: communication, domains: [branch]}}
servers:
  c1: {{interfaces: {{lan: "127.0.71.1"}}}}
  n1: {{interfaces: {{lan: "127.0.72.1"}}}}
roles:
  mic1: {{type: mic, order: 1}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc1: {{type: ic, order: 1}}
  icn1: {{type: ic, order: 1}}
  greet: {{type: greeter, params: {{port: 9000, greeting: {word}}}}}
structure:
  central: {{c1: [mic1, dc1, ws1, icc1]}}
  north: {{n1: [icn1, greet]}}
"""
GREETER = (PLACES["n1"].address, 9000)


class Pair:
    def __init__(self, running: cluster.World) -> None:
        self.world = running

    def dir(self, name: str) -> str:
        return str(self.world.directory(name))

    def run(self, *words: str) -> cluster.Ran:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran}"
        return ran

    def apply(self, word: str) -> None:
        file = self.world.root / f"{word}.yaml"
        file.write_text(DOCUMENT.format(word=word), encoding="utf-8")
        self.run("apply", str(file), "--yes", "--wait", "none")
        clusters.until(lambda: clusters.mic_says(self.world, f": {READY}"), lambda: f"converged: {self.status()}")

    def status(self) -> str:
        return self.world.run("status").out

    def begin(self) -> None:
        words = ["--name", "c1", "--address", PLACES["c1"].address, "--site", "central"]
        self.run("server", "init", *words, "--master-domain", "acme", "--dir", self.dir("c1"))
        self.world.start("c1")
        clusters.until(lambda: self.world.run("status").code == 0, "the API answers")
        identity = self.world.root / "n1.identity"
        self.run("server", "enroll", "n1", "-o", str(identity))
        self.world.start("n1", identity)

    def stop(self) -> None:
        self.run("server", "stop", "--dir", self.dir("c1"))
        assert self.world.shells.pop("c1").wait(60) == 0


READY = "2/2 servers ready"


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    with loaded_commands.World(PLACES) as running:
        made = Pair(running)
        made.begin()
        yield made
        print(running.log_ends(25))


def test_outdated_store_is_recovered_from_the_servers_and_nothing_restarts(pair: Pair) -> None:
    pair.apply("first")
    old = pair.world.root / "old"
    pair.run("store", "snapshot", "-o", str(old), "--dir", pair.dir("c1"))
    pair.apply("second")
    greeter, port = observe.holder(GREETER), (PLACES["n1"].address, limits.PORT_SHELL)
    clusters.until(lambda: observe.answers(port), "n1's ServerShell listens after its first revision")
    shell = observe.holder(port)

    # The coordinator's machine restarts with an old copy of all its data.
    pair.stop()
    refused = pair.world.run("store", "recover", "--dir", pair.dir("c1"))
    assert refused.code == 64, refused
    assert "confirm with --yes" in refused.stderr
    assert "querying n1; this takes at most 15.0 s" in refused.stderr
    root = pair.world.directory("c1")
    for lost in ("store", "ledger", "state"):
        shutil.rmtree(root / lost)
    pair.run("store", "restore", str(old), "--dir", pair.dir("c1"))
    shown = pair.run("store", "recover", "--yes", "--dir", pair.dir("c1"))
    assert "server n1" in shown.out
    assert "adopt     r3 of server n1, as g2.r3" in shown.out
    assert "none: every queried server responded" in shown.out
    pair.run("store", "check", "--dir", pair.dir("c1"))
    held = ledger.ConfigCache(disk.DirectoryDisk(root / "ledger")).load().objects
    target = objects.decode_target(signing.decode_envelope(held[mirror.TARGET_KEY]).payload)
    assert target.record == hashlib.sha256(held[mirror.RECORD_KEY]).digest()
    pair.world.start("c1")
    clusters.until(lambda: clusters.mic_says(pair.world, READY), lambda: f"converged: {pair.status()}")
    assert "needs recovery" not in pair.status()
    assert observe.holder(GREETER) == greeter
    assert observe.holder(port) == shell
    assert observe.line(*GREETER) == "second from greet revision 3"
    pair.apply("third")
    assert observe.line(*GREETER) == "third from greet revision 4"


def test_store_is_recovered_from_the_servers_on_a_new_machine_that_has_only_the_keys(pair: Pair) -> None:
    greeter = observe.holder(GREETER)
    refused = pair.world.run("store", "recover", "--yes", "--dir", pair.dir("c1"))
    assert refused.code == 10, refused
    assert "is in use by process" in refused.stderr  # immediately, before other servers are queried
    operator = store_page.Operator(pair.world, {"10.2.0.21": PLACES["n1"].address})
    operator.types(store_page.block("tiercast server export-keys -o c1.keys"))
    pair.world.cut_power(["c1"])
    shutil.rmtree(pair.world.directory("c1"))
    operator.types(store_page.block("c1$ tiercast server import-keys c1.keys"))
    shown = operator.outputs["store recover"]
    assert "as g3.r4" in shown
    assert "lost      history" in shown
    clusters.until(lambda: clusters.mic_says(pair.world, READY), lambda: f"converged: {pair.status()}")
    assert observe.line(*GREETER) == "third from greet revision 4"
    assert observe.holder(GREETER) == greeter
    pair.apply("fourth")
