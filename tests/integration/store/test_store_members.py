"""Tests three coordinator processes that share one store.

The store is handed over from a single member, the active coordinator is frozen and killed, and two of the three are
lost. The test runs the commands of docs/how-to/high-availability.md and docs/how-to/recovery.md.
"""

import os
import pathlib
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from bench.demo import addresses, cluster, observe
from coordinator.runtime.store import control_socket
from tests.integration import two_site_cluster as clusters
from tests.support import conditions, loaded_commands, store_page
from tiercast import errors
from tiercast.common import limits, settings

pytestmark = [pytest.mark.story, pytest.mark.integration, pytest.mark.timeout(480)]

PLACES = {
    name: addresses.ServerAddress(name, "central", f"127.0.61.{number}")
    for number, name in enumerate(("c1", "c2", "c3"), 1)
}
LATE = {name: addresses.ServerAddress(name, "central", f"127.0.61.{n}") for n, name in enumerate(("p1", "p2"), 4)}
"""This server is invited while c1 has the only coordinator, and started when there are three."""
MEANINGS = {f"10.1.0.1{at.address[-1]}": at.address for at in PLACES.values()}
ETCD_PORT = 2379

DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master_communication, domains: [acme]}}}}
servers:
  c1: {{interfaces: {{lan: "127.0.61.1"}}}}
  c2: {{interfaces: {{lan: "127.0.61.2"}}}}
  c3: {{interfaces: {{lan: "127.0.61.3"}}}}
roles:
{mics}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc2: {{type: ic, order: 1}}
  greet: {{type: greeter, params: {{port: 9000, greeting: {word}}}}}
  slow:
    type: process
    params:
      command:
        - sh
        - -c
        - until test -e {gate}; do sleep 0.05; done; exec python3 -m http.server 8001 --bind {{address}} --directory {{files}}
      files: {{index.html: "{word}"}}
      ready: {{tcp: 8001}}
structure:
  central:
{structure}
"""  # noqa: E501 verbatim text


def document(word: str, mics: tuple[str, ...], gate: pathlib.Path) -> str:
    """The program `slow` is not ready until the file `gate` exists."""
    others = {"c1": ["dc1", "ws1"], "c2": ["icc2", "greet"], "c3": ["slow"]}
    rows = {name: ([f"mic{name[1]}"] if name in mics else []) + roles for name, roles in others.items()}
    return DOCUMENT.format(
        word=word,
        gate=gate,
        mics="\n".join(
            f"  mic{name[1]}: {{type: mic, order: {name[1]}, params: {{etcd_port: {ETCD_PORT}}}}}" for name in mics
        ),
        structure="\n".join(f"    {name}: [{', '.join(roles)}]" for name, roles in rows.items()),
    )


class Trio:
    def __init__(self, running: cluster.World) -> None:
        self.world = running
        self.operator = store_page.Operator(running, MEANINGS)
        self.join_line: list[str] = []

    def dir(self, name: str) -> str:
        return str(self.world.directory(name))

    def run(self, *words: str) -> cluster.Ran:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran}"
        return ran

    def document(self, file: str, word: str, *mics: str) -> None:
        """Write the document to a file. The document can become ready on all servers immediately."""
        self.gate(word).touch()
        (self.world.root / file).write_text(document(word, mics, self.gate(word)), encoding="utf-8")

    def gate(self, word: str) -> pathlib.Path:
        """Return the gate file for this value. While the file is missing, the value's rollout cannot finish."""
        return self.world.root / f"{word}.gate"

    def apply(self, word: str, *mics: str, gate: bool = True) -> cluster.Ran:
        self.document(f"{word}.yaml", word, *mics)
        if not gate:
            self.gate(word).unlink()
        clusters.until(lambda: clusters.mic_answers(self.world), "MIC answers")
        return self.world.run("apply", f"{word}.yaml", "--yes", "--wait", "none")

    def to_three(self, word: str) -> None:
        """Hand the store over from a single member, as the manual describes."""
        self.document("three-mics.yaml", word, *PLACES)
        (self.world.root / "members.file").unlink(missing_ok=True)
        self.operator.types(
            store_page.block("c3$ tiercast store join members.file     # likewise"),
            lambda: self.active() == ["c1"] and clusters.mic_answers(self.world),
        )
        clusters.until(
            lambda: sorted(self.mics().values()) == ["active", "standby", "standby"],
            lambda: f"one is active, two stand by: {self.mics()}",
        )

    def begin(self) -> None:
        words = ["--name", "c1", "--address", PLACES["c1"].address, "--site", "central"]
        self.run("server", "init", *words, "--master-domain", "acme", "--dir", self.dir("c1"))
        self.world.start("c1")
        clusters.until(lambda: self.world.run("status").code == 0, "the API answers")
        for name in ("c2", "c3"):
            identity = self.world.root / f"{name}.identity"
            self.run("server", "enroll", name, "-o", str(identity))
            self.world.start(name, identity)
        self.run("server", "enroll", "p1", "-o", "p1.identity")
        self.join_line = self.run("token", "create", "--server", "p2").out.split()[1:]

    def stop(self, name: str) -> None:
        self.run("server", "stop", "--dir", self.dir(name))
        assert self.world.shells.pop(name).wait(60) == 0

    def mics(self) -> dict[str, str]:
        """Return the status that each responding coordinator reports."""
        found = {}
        for name in PLACES:
            at = settings.ServerDirectoryLayout(self.world.directory(name)).socket(control_socket.NAME)
            try:
                answer = control_socket.send_request(at, control_socket.ControlRequest("status"), timeout_s=0.5)
            except errors.TiercastError as problem:  # a frozen coordinator does not respond
                found[name] = problem.message
                continue
            if answer is not None:
                found[name] = answer.mic
        return found

    def active(self) -> list[str]:
        return [name for name, reported in self.mics().items() if reported == "active"]

    def the_active(self) -> str:
        """Return the active coordinator once all have responded. On a busy machine, one may respond late."""
        found: list[str] = []

        def one() -> bool:
            found[:] = self.active()
            return len(found) == 1 and len(self.mics()) == len(PLACES)

        clusters.until(one, lambda: f"one is active: {self.mics()}")
        return found[0]

    def status_text(self) -> str:
        try:
            return observe.line(PLACES["c2"].address, 9000)
        except OSError as wrong:
            return str(wrong)

    def converged(self) -> bool:
        return clusters.mic_says(self.world, " converged: 3/3 servers ready")


@pytest.fixture(scope="module")
def trio() -> Iterator[Trio]:
    with loaded_commands.World(PLACES | LATE) as running:
        made = Trio(running)
        made.begin()
        yield made


@pytest.fixture(autouse=True)
def logs_of_a_failure(trio: Trio) -> Iterator[None]:
    """pytest shows this output if the test fails."""
    yield
    print(trio.world.log_ends(25))


def mic_pid(name: str) -> int:
    return observe.holder((PLACES[name].address, limits.PORT_MIC)).pid


def test_store_is_handed_over_to_three_members_and_a_document_moves_the_coordinator_there(trio: Trio) -> None:
    trio.to_three("first")
    assert trio.operator.outputs["store members"].count("member ") == 3
    assert (trio.world.root / "members.file").stat().st_mode & 0o777 == 0o600
    clusters.until(trio.converged, lambda: f"converged: {trio.world.run('status')}")
    assert trio.status_text() == "first from greet revision 2"
    active = trio.the_active()
    other = next(name for name in PLACES if name != active)
    refused = trio.world.run("server", "rotation", "--dir", trio.dir(other))
    assert refused.code == 8, refused
    assert f"server {active} is active" in refused.stderr


@pytest.mark.etcd
def test_every_coordinator_serves_etcd_clients(trio: Trio) -> None:
    """etcd clients spread their requests over all members, so a standby forwards the requests."""
    trio.run("admin", "add", "tool", "--no-password", "--role", "operator")
    token = trio.run("admin", "token", "create", "tool", "--ttl", "1h").out.strip()
    identity = trio.world.directory("c2") / "identity"
    files = [
        f"--cacert={identity / 'ca.pem'}",
        f"--cert={identity / 'server.pem'}",
        f"--key={identity / 'server.key'}",
    ]

    def etcdctl(place: addresses.ServerAddress, *words: str) -> str:
        command = [
            "etcdctl",
            f"--endpoints={place.address}:{ETCD_PORT}",
            *files,
            "--dial-timeout=20s",
            "--command-timeout=20s",
            *words,
        ]
        environment = {**os.environ, "ETCDCTL_API": "3", "ETCDCTL_USER": f"tool:{token}"}
        ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
        return ran.stdout + ran.stderr

    for name, place in PLACES.items():
        clusters.until(
            lambda at=place: etcdctl(at, "put", "a", "1") == "OK\n",
            lambda at=place: etcdctl(at, "put", "a", "1"),
        )
        assert f"https://{place.address}:{ETCD_PORT}" in etcdctl(PLACES["c1"], "member", "list"), name
    assert etcdctl(PLACES["c3"], "endpoint", "health", "--cluster").count("is healthy") == len(PLACES)


def test_standby_takes_over_from_a_frozen_coordinator_during_a_rollout(trio: Trio) -> None:
    old = trio.the_active()
    pid = mic_pid(old)
    applied = trio.apply("second", "c1", "c2", "c3", gate=False)
    assert applied.code == 0, applied
    with conditions.frozen(pid):
        clusters.until(lambda: [n for n in trio.active() if n != old], lambda: f"another one: {trio.mics()}")
        trio.gate("second").touch()
        # The roles on the frozen coordinator's server cannot be ready. All others are ready, and are reported as ready.
        clusters.until(
            lambda: clusters.mic_says(trio.world, "2/3 servers ready"),
            lambda: f"goes on: {trio.world.run('status')}",
        )
        clusters.until(lambda: trio.status_text() == "second from greet revision 3", trio.status_text)
        applied = trio.apply("third", "c1", "c2", "c3")
        assert applied.code == 0, applied
    clusters.until(lambda: trio.mics().get(old) == "standby", lambda: f"{old} stands by: {trio.mics()}")
    trio.the_active()
    assert mic_pid(old) == pid  # the process did not exit because of that
    clusters.until(trio.converged, lambda: f"converged: {trio.world.run('status')}")
    assert trio.status_text() == "third from greet revision 4"


def test_servers_that_know_only_a_standby_find_the_active_mic(trio: Trio) -> None:
    if trio.the_active() == "c1":
        with conditions.frozen(mic_pid("c1")):
            clusters.until(lambda: set(trio.active()) - {"c1"}, lambda: f"another one: {trio.mics()}")
    clusters.until(lambda: trio.mics().get("c1") == "standby", lambda: f"c1 stands by: {trio.mics()}")
    active = f"{PLACES[trio.the_active()].address}:{limits.PORT_MIC}"
    assert trio.join_line[-2:] == ["--at", f"{PLACES['c1'].address}:{limits.PORT_MIC}"]
    trio.run(*trio.join_line, "--dir", trio.dir("p2"), "--timeout", "30s")
    trio.world.start("p1", trio.world.root / "p1.identity")
    clusters.until(
        lambda: active in trio.world.run("server", "status", "--dir", trio.dir("p1")).out,
        lambda: f"p1 is linked to {active}: {trio.world.run('server', 'status', '--dir', trio.dir('p1'))}",
    )
    trio.stop("p1")


def test_standby_takes_over_when_the_active_coordinators_machine_dies(trio: Trio) -> None:
    old = trio.the_active()
    trio.world.cut_power([old])
    clusters.until(trio.active, lambda: f"another one: {trio.mics()}")
    trio.world.start(old)
    clusters.until(
        lambda: sorted(trio.mics().values()) == ["active", "standby", "standby"],
        lambda: f"one is active, two stand by: {trio.mics()}",
    )
    clusters.until(trio.converged, lambda: f"converged: {trio.world.run('status')}")
    shown = trio.run("store", "status", "--dir", trio.dir(old))
    assert shown.out.count("member ") == 3


def test_one_command_rebuilds_a_member_from_the_others(trio: Trio) -> None:
    trio.world.cut_power(["c3"])
    shutil.rmtree(trio.world.directory("c3") / "store")
    trio.world.start("c3")
    clusters.until(lambda: "store rejoin" in trio.world.run("status").out, "the status names the command")
    trio.operator.types(store_page.block("tiercast store rejoin"))
    clusters.until(
        lambda: sorted(trio.mics().values()) == ["active", "standby", "standby"],
        lambda: f"one is active, two stand by: {trio.mics()}",
    )
    clusters.until(
        lambda: "no vote" not in trio.run("store", "status", "--dir", trio.dir("c3")).out,
        "the member has caught up, and votes again",
    )
    clusters.until(trio.converged, lambda: f"converged: {trio.world.run('status')}")


def test_recovery_from_a_lost_majority_gives_one_member_with_every_acknowledged_write(trio: Trio) -> None:
    trio.world.cut_power(["c2", "c3"])
    for name in ("c2", "c3"):
        shutil.rmtree(trio.world.directory(name))
    clusters.until(lambda: trio.mics().get("c1") != "active", lambda: f"no majority: {trio.mics()}")
    trio.document("one-mic.yaml", "alone", "c1")
    # The page describes this command in words, for a system that has a document.
    with_document = store_page.Line("", ("apply", "one-mic.yaml", "--strand", "c2,c3"))
    trio.operator.types(
        (*store_page.block("reports that c2 and c3 did not respond"), with_document),
        lambda: trio.mics().get("c1") == "active" and clusters.mic_answers(trio.world),
    )
    found = trio.operator.outputs["store recover"]
    assert "offline   c2, c3" in found
    assert "as g2.r4" in found
    clusters.until(
        lambda: clusters.mic_says(trio.world, "1/3 servers ready, 2 offline"),
        lambda: f"c1 goes on by itself: {trio.world.run('status')}",
    )
    shown = trio.run("store", "status", "--dir", trio.dir("c1"))
    assert shown.out.count("member ") == 1
    shown = trio.run("history")
    assert "g2.r5" in shown.out, shown
    assert "r2" in shown.out, "the history of the old group is there"
