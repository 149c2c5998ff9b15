"""A whole system whose MIC keeps its store in a guarded etcd: begun there, disturbed, moved away and back,
taken over.
"""

import pathlib
import shutil
from collections.abc import Iterator

import pytest

from bench.demo import addresses, cleanup, observe
from bench.demo import cluster as demo_cluster
from coordinator.runtime.store import control_socket
from tests.integration import key_histories
from tests.integration import two_site_cluster as clusters
from tests.support import conditions, etcd_cluster, etcd_releases, files_in_use, loaded_commands
from tiercast import errors
from tiercast.common import limits, settings

pytestmark = [
    pytest.mark.story,
    pytest.mark.integration,
    pytest.mark.etcd,
    pytest.mark.system,
    pytest.mark.timeout(480),
]

PLACES = {
    name: addresses.ServerAddress(name, "central", f"127.0.64.{number}")
    for number, name in enumerate(("c1", "c2", "c3"), 1)
}
PASSWORD = "pw-" + etcd_cluster.RANDOM.token(8)

DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master_communication, domains: [acme]}}}}
servers:
  c1: {{interfaces: {{lan: "127.0.64.1"}}}}
  c2: {{interfaces: {{lan: "127.0.64.2"}}}}
  c3: {{interfaces: {{lan: "127.0.64.3"}}}}
roles:
{mics}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc2: {{type: ic, order: 1}}
  greet: {{type: greeter, params: {{port: 9000, greeting: {word}}}}}
structure:
  central:
{structure}
"""


def document(word: str, mics: tuple[str, ...]) -> str:
    others = {"c1": ["dc1", "ws1"], "c2": ["icc2", "greet"], "c3": []}
    rows = {name: ([f"mic{name[1]}"] if name in mics else []) + roles for name, roles in others.items()}
    return DOCUMENT.format(
        word=word,
        mics="\n".join(f"  mic{name[1]}: {{type: mic, order: {name[1]}}}" for name in mics),
        structure="\n".join(f"    {name}: [{', '.join(roles)}]" for name, roles in rows.items()),
    )


class System:
    def __init__(self, running: demo_cluster.World, cluster: etcd_cluster.Cluster) -> None:
        self.world = running
        self.etcd = cluster
        self.revision = 1
        self.has_history = False
        (running.root / "etcd.pem").write_text(cluster.ca_pem)
        (running.root / "etcd.user").write_text(f"mic:{PASSWORD}\n")
        self.address = f"etcd://{cluster.endpoint('e0')}/mine/system"
        self.engine = (
            "--store-ca", str(running.root / "etcd.pem"), "--store-user-file", str(running.root / "etcd.user"),
        )  # fmt: skip

    def dir(self, name: str) -> str:
        return str(self.world.directory(name))

    def run(self, *words: str) -> demo_cluster.Ran:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran}"
        return ran

    def apply(self, word: str, *mics: str, wait: str = "all") -> demo_cluster.Ran:
        file = self.world.root / f"{word}.yaml"
        text = document(word, mics or ("c1",))
        if self.has_history:
            text = text.replace("tiercast/1", "tiercast/2") + key_histories.SECTION
        file.write_text(text, encoding="utf-8")
        clusters.until(lambda: clusters.mic_answers(self.world), "MIC answers")
        return self.world.run("apply", str(file), "--yes", "--wait", wait, "--timeout", "60s")

    def settle(self, word: str, *mics: str) -> None:
        ran = self.apply(word, *mics)
        assert ran.code == 0, ran
        self.revision += 1
        assert self.status_text() == f"{word} from greet revision {self.revision}"

    def status_text(self) -> str:
        try:
            return observe.line(PLACES["c2"].address, 9000)
        except OSError as wrong:
            return str(wrong)

    def up(self) -> None:
        self.world.start("c1")
        clusters.until(lambda: self.world.run("status").code == 0, "the API answers")

    def down(self) -> None:
        self.run("server", "stop", "--dir", self.dir("c1"))
        assert self.world.shells.pop("c1").wait(60) == 0

    def mics(self) -> dict[str, str]:
        """What each MIC that answers says of itself."""
        found = {}
        for name in PLACES:
            at = settings.ServerDirectoryLayout(self.world.directory(name)).socket(control_socket.NAME)
            try:
                answer = control_socket.send_request(at, control_socket.ControlRequest("status"), timeout_s=2.0)
            except errors.TiercastError as problem:
                found[name] = problem.message
                continue
            if answer is not None:
                found[name] = answer.mic
        return found

    def active(self) -> list[str]:
        return [name for name, reported in self.mics().items() if reported == "active"]


@pytest.fixture(scope="module")
def system(tmp_path_factory: pytest.TempPathFactory) -> Iterator[System]:
    with (
        etcd_cluster.running(tmp_path_factory.mktemp("etcd") / "c", tls=True, quick=False) as cluster,
        loaded_commands.World(PLACES) as running,
    ):
        etcd_cluster.guard(cluster, "mic", PASSWORD)
        yield System(running, cluster)


@pytest.fixture(autouse=True)
def logs_of_a_failure(system: System) -> Iterator[None]:
    """Shown by pytest where the test fails."""
    yield
    print(system.world.log_ends(25))


def init(system: System, address: str, *more: str) -> demo_cluster.Ran:
    words = (
        "--name",
        "c1",
        "--address",
        PLACES["c1"].address,
        "--site",
        "central",
        "--master-domain",
        "acme",
    )
    return system.world.run("server", "init", *words, "--dir", system.dir("c1"), "--store", address, *more)


def test_a_first_server_is_made_only_where_its_store_can_be(system: System) -> None:
    address, engine = system.address, system.engine
    wrong = system.world.root / "wrong"
    wrong.write_text("mic:not-this\n")
    refused = {
        "sent unencrypted": init(system, address.replace("127.0.0.1", "10.255.255.1"), *engine[2:]),
        "not a valid etcd address": init(system, "http://127.0.0.1:2379/x"),
        "cannot be verified with the configured CA": init(
            system, address, "--store-ca", str(_foreign_ca(system)), *engine[2:]
        ),
        "invalid user ID or password": init(system, address, *engine[:2], "--store-user-file", str(wrong)),
        "etcd requires a user": init(system, address, *engine[:2]),
        "permission denied": init(system, address.replace("/mine/", "/others/"), *engine),
    }
    for reported, ran in refused.items():
        assert ran.code != 0
        assert reported in ran.stderr, ran
        assert "Traceback" not in ran.stderr
    assert not system.world.directory("c1").exists()
    made = init(system, address, *engine)
    assert made.code == 0, made
    assert address in made.stderr
    kept = system.world.directory("c1") / "store.json"
    assert kept.stat().st_mode & 0o777 == 0o600
    system.up()
    for name in ("c2", "c3"):
        identity = system.world.root / f"{name}.identity"
        system.run("server", "enroll", name, "-o", str(identity))
        system.world.start(name, identity)
    system.settle("first")
    system.run("kv", "put", "app/leader", "n1")
    assert system.run("kv", "get", "app/leader").out.strip() == "n1"
    shown = system.run("store", "status", "--dir", system.dir("c1")).out
    assert f"etcd      {address}  (TLS)" in shown
    assert "source    the running coordinator (active)" in shown
    processes = [one.pid for one in cleanup.belonging(system.world.root)]
    reported = [files_in_use.of_process(pid, word) for pid in processes for word in ("cmdline", "environ")]
    logs = [data for path, data in files_in_use.contents(system.world.root) if path.suffix == ".log"]
    assert any(reported)
    assert any(logs)
    assert not [data for data in (*reported, *logs) if PASSWORD.encode() in data]


def _foreign_ca(system: System) -> pathlib.Path:
    file = system.world.root / "stranger.pem"
    file.write_text(etcd_cluster.Cluster(system.world.root / "stranger", tls=True).ca_pem)
    return file


def test_mic_goes_on_by_itself_after_etcd_was_frozen_and_killed(system: System) -> None:
    mic = observe.holder((PLACES["c1"].address, limits.PORT_MIC)).pid
    system.etcd.freeze("e0")
    clusters.until(lambda: not system.active(), lambda: f"no MIC is active without its store: {system.mics()}")
    assert system.status_text() == f"first from greet revision {system.revision}"
    system.etcd.kill("e0")
    system.etcd.start("e0")
    system.etcd.ready()
    clusters.until(lambda: system.active() == ["c1"], lambda: f"active again: {system.mics()}")
    system.settle("again")
    assert observe.holder((PLACES["c1"].address, limits.PORT_MIC)).pid == mic


def test_mic_goes_on_by_itself_while_etcd_is_upgraded(system: System) -> None:
    mic = observe.holder((PLACES["c1"].address, limits.PORT_MIC)).pid
    system.etcd.become(etcd_releases.program("sid"))
    system.etcd.ready()
    clusters.until(lambda: system.active() == ["c1"], lambda: f"active again: {system.mics()}")
    system.settle("upgraded")
    assert observe.holder((PLACES["c1"].address, limits.PORT_MIC)).pid == mic
    shown = system.run("store", "status", "--dir", system.dir("c1")).out
    assert "source    the running coordinator (active)" in shown
    assert "none: there is no quorum" not in shown


def test_the_engine_is_changed_by_a_recovery_there_and_back(system: System) -> None:
    system.has_history = True
    system.settle("recorded")
    entries = key_histories.write(system.world)
    greeter = observe.holder((PLACES["c2"].address, 9000))
    saved = system.world.root / "saved"
    system.run("store", "snapshot", "-o", str(saved), "--dir", system.dir("c1"))
    assert saved.stat().st_mode & 0o777 == 0o600
    system.down()
    assert "source    etcd" in system.run("store", "status", "--dir", system.dir("c1")).out
    assert "all large values are complete" in system.run("store", "check", "--dir", system.dir("c1")).out
    there = ("store", "restore", str(saved), "--dir", system.dir("c1"))
    taken = system.world.run(*there)
    assert taken.code == 10, taken
    into_raft = system.run("store", "recover", "--into", "raft", "--yes", "--dir", system.dir("c1")).out
    assert "engine    raft" in into_raft
    assert "keys      " in system.run("store", "check", "--dir", system.dir("c1")).out
    # A machine that has lost its disk has no other way to its history.
    shutil.rmtree(system.world.directory("c1") / "store")
    words = ("--into", system.address, *system.engine, "--yes", "--dir", system.dir("c1"))
    back = system.run("store", "recover", *words).out
    assert f"engine    {system.address}" in back
    assert "the old keys are under /mine/system/" in back
    assert "/ in etcd\n" in back
    assert "keys and settings go back to their state in the store" in back
    assert ", as g3.r" in back
    assert "lost      history" not in back
    system.up()
    clusters.until(lambda: clusters.mic_says(system.world, " converged: "), "converged")
    assert "needs recovery" not in system.world.run("status").out
    assert observe.holder((PLACES["c2"].address, 9000)) == greeter
    assert "\nr2 " in system.run("history").out
    assert system.run("kv", "get", "app/leader").out.strip() == "n1"
    key_histories.check_restored(system.world, entries)
    system.settle("moved")
    assert "etcd      " in system.run("store", "status", "--dir", system.dir("c1")).out


def test_a_standby_on_another_server_takes_over(system: System) -> None:
    file = system.world.root / "members"
    wanted = ",".join(f"{name}={at.address}" for name, at in PLACES.items())
    shown = system.run("store", "members", "--set", wanted, "-o", str(file), "--dir", system.dir("c1"))
    assert shown.out.count("member ") == 3
    assert file.stat().st_mode & 0o777 == 0o600
    for name in ("c2", "c3"):
        joined = system.run("store", "join", str(file), "--dir", system.dir(name))
        assert system.address in joined.out
    system.settle("several", "c1", "c2", "c3")
    clusters.until(
        lambda: sorted(system.mics().values()) == ["active", "standby", "standby"],
        lambda: f"one is active, two stand by: {system.mics()}",
    )
    clusters.until(lambda: len(system.active()) == 1, lambda: f"one is active: {system.mics()}")
    (old,) = system.active()
    pid = observe.holder((PLACES[old].address, limits.PORT_MIC)).pid
    with conditions.frozen(pid):
        clusters.until(lambda: [n for n in system.active() if n != old], lambda: f"another one: {system.mics()}")
    clusters.until(lambda: system.mics().get(old) == "standby", lambda: f"{old} stands by: {system.mics()}")
    clusters.until(lambda: len(system.active()) == 1, lambda: f"one is active: {system.mics()}")


def test_applying_a_document_moves_the_leadership_to_another_server(system: System) -> None:
    applied = system.apply("alone", "c2", wait="none")
    assert applied.code == 0, applied
    clusters.until(lambda: system.mics() == {"c2": "active"}, lambda: f"c2 alone: {system.mics()}")
    clusters.until(lambda: system.world.run("kv", "get", "app/leader").out.strip() == "n1", "the keys are there")
    access = [system.world.directory(name) / "store.json" for name in ("c1", "c3")]
    clusters.until(lambda: not any(one.exists() for one in access), "no password of etcd is left there")
