"""Tests moving the coordinator's processes by applying a document: to another server, to three, and back to one."""

import contextlib
import shutil
import time
from collections.abc import Iterator

import pytest

from bench.demo import addresses, cluster
from coordinator.runtime.store import control_socket
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands
from tiercast import errors
from tiercast.common import limits, settings

pytestmark = [pytest.mark.story, pytest.mark.integration, pytest.mark.system, pytest.mark.timeout(480)]

PLACES = {
    name: addresses.ServerAddress(name, "central", f"127.0.62.{number}")
    for number, name in enumerate(("c1", "c2", "c3"), 1)
}
LATE = addresses.ServerAddress("p1", "central", "127.0.62.4")

DOCUMENT = """
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}}}
sites: {{central: {{type: master_communication, domains: [acme]}}}}
servers:
  c1: {{interfaces: {{lan: "127.0.62.1"}}}}
  c2: {{interfaces: {{lan: "127.0.62.2"}}}}
  c3: {{interfaces: {{lan: "127.0.62.3"}}}}
roles:
{mics}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc3: {{type: ic, order: 1}}
  greet: {{type: greeter, params: {{port: 9000, greeting: {word}}}}}
structure:
  central:
{structure}
"""


def document(word: str, mics: tuple[str, ...]) -> str:
    others = {"c1": ["dc1", "ws1"], "c2": ["greet"], "c3": ["icc3"]}
    rows = {name: ([f"mic{name[1]}"] if name in mics else []) + roles for name, roles in others.items()}
    return DOCUMENT.format(
        word=word,
        mics="\n".join(f"  mic{name[1]}: {{type: mic, order: {name[1]}}}" for name in mics),
        structure="\n".join(f"    {name}: [{', '.join(roles)}]" for name, roles in rows.items()),
    )


class Moving:
    def __init__(self, running: cluster.World) -> None:
        self.world = running

    def begin(self) -> None:
        words = ["--name", "c1", "--address", PLACES["c1"].address, "--site", "central"]
        directory = str(self.world.directory("c1"))
        made = self.world.run("server", "init", *words, "--master-domain", "acme", "--dir", directory)
        assert made.code == 0, made
        self.world.start("c1")
        clusters.until(lambda: self.world.run("status").code == 0, "the API answers")
        for name in ("c2", "c3"):
            identity = self.world.root / f"{name}.identity"
            assert self.world.run("server", "enroll", name, "-o", str(identity)).code == 0
            self.world.start(name, identity)
        applied = self.apply("zero", "c1")
        assert applied.code == 0, applied
        clusters.until(self.converged, lambda: f"every server is there: {self.world.run('status')}")

    def apply(self, word: str, *mics: str, more: tuple[str, ...] = ()) -> cluster.Ran:
        (self.world.root / f"{word}.yaml").write_text(document(word, mics), encoding="utf-8")
        return self.world.run("apply", f"{word}.yaml", "--yes", "--wait", "none", *more)

    def move(self, word: str, *mics: str) -> None:
        """Apply a document with mic on these servers, and write all the time: nothing that was acknowledged may be
        lost.
        """
        applied = self.apply(word, *mics)
        assert applied.code == 0, applied
        wanted = ["active", *["standby"] * (len(mics) - 1)]
        written, last, gap_s, begun = [], time.monotonic(), 0.0, time.monotonic()
        while self.mics(*mics) != wanted or any(self.mics(*(PLACES.keys() - set(mics)))):
            assert time.monotonic() < begun + clusters.WAIT_S, self.world.run("migration")
            key = f"{word}{len(written)}"
            if self.world.run("kv", "put", key, word).code == 0:
                written.append(key)
                gap_s, last = max(gap_s, time.monotonic() - last), time.monotonic()
        clusters.until(lambda: self.world.run("kv", "put", word, word).code == 0, "it can be changed again")
        print(f"{word}: longest time between two writes {max(gap_s, time.monotonic() - last):.1f} s")
        there = self.world.run("kv", "get", "--prefix", word).out
        assert all(key in there for key in written), (written, there)
        clusters.until(self.converged, lambda: f"converged: {self.world.run('status')}")

    def coordinator_states(self) -> dict[str, str]:
        """Return the status that each coordinator reports."""
        found = {}
        for name in PLACES:
            socket = settings.ServerDirectoryLayout(self.world.directory(name)).socket(control_socket.NAME)
            with contextlib.suppress(errors.TiercastError):
                answer = control_socket.send_request(socket, control_socket.ControlRequest("status"), timeout_s=1)
                found[name] = "" if answer is None else answer.mic
        return found

    def mics(self, *servers: str) -> list[str]:
        reported = self.coordinator_states()
        return sorted(reported[name] for name in servers if reported.get(name))

    def the_active(self) -> str:
        """The server of the active MIC, which on a busy machine may answer late."""
        found: list[str] = []

        def one() -> bool:
            found[:] = [name for name, reported in self.coordinator_states().items() if reported == "active"]
            return len(found) == 1

        clusters.until(one, lambda: f"one is active: {self.coordinator_states()}")
        return found[0]

    def left(self, name: str) -> list[str]:
        """Return what exists of the coordinator on a server."""
        directory = self.world.directory(name)
        found = [
            *directory.glob("store*"),
            *directory.glob("identity/authority"),
            *directory.glob("identity/seed"),
        ]
        return sorted(str(one.relative_to(directory)) for one in found)

    def converged(self) -> bool:
        return clusters.mic_says(self.world, " converged: 3/3 servers ready")


@pytest.fixture(scope="module")
def moving() -> Iterator[Moving]:
    with loaded_commands.World(PLACES | {LATE.name: LATE}) as running:
        made = Moving(running)
        made.begin()
        yield made


@pytest.fixture(autouse=True)
def logs_of_a_failure(moving: Moving) -> Iterator[None]:
    """pytest shows this output if the test fails."""
    yield
    print(moving.world.log_ends(25))


def test_coordinator_moves_to_another_server_with_all_its_data(moving: Moving) -> None:
    assert moving.world.run("kv", "put", "before", "kept").code == 0
    assert moving.world.run("server", "enroll", LATE.name, "-o", "late.identity").code == 0
    moving.move("one", "c2")
    assert moving.world.run("kv", "get", "before").out.strip().endswith("kept")
    clusters.until(lambda: not moving.left("c1"), lambda: f"nothing is left on c1: {moving.left('c1')}")
    assert "identity/authority" in moving.left("c2")


def test_a_server_that_was_enrolled_before_the_move_finds_mic(moving: Moving) -> None:
    moving.world.start(LATE.name, moving.world.root / "late.identity")
    status = ("server", "status", "--dir", str(moving.world.directory(LATE.name)))
    clusters.until(
        lambda: f"{PLACES['c2'].address}:{limits.PORT_MIC}" in moving.world.run(*status).out,
        lambda: f"it is linked to MIC: {moving.world.run(*status)}",
    )
    moving.world.cut_power([LATE.name])


def test_group_grows_to_three_although_a_new_member_dies_and_loses_its_copy(moving: Moving) -> None:
    dies, active = "c3", moving.the_active()
    log = next(moving.world.directory(active).glob("logs/mic*.log"))
    before = log.read_text().count("sealed the store for a move")
    assert moving.apply("late", *PLACES).code == 0
    clusters.until(
        lambda: log.read_text().count("sealed the store for a move") > before,
        lambda: f"{moving.world.run('migration')}",
    )
    moving.world.cut_power([dies])
    for left in moving.left(dies):
        shutil.rmtree(moving.world.directory(dies) / left, ignore_errors=True)
    others = sorted(PLACES.keys() - {dies})
    clusters.until(lambda: moving.mics(*others) == ["active", "standby"], lambda: f"{moving.coordinator_states()}")
    moving.world.start(dies)
    clusters.until(
        lambda: moving.mics(*PLACES) == ["active", "standby", "standby"],
        lambda: f"{dies} follows: {moving.coordinator_states()}\n{moving.world.run('status')}",
    )
    assert moving.world.run("kv", "get", "before").out.strip().endswith("kept")
    clusters.until(moving.converged, lambda: f"converged: {moving.world.run('status')}")


def test_group_shrinks_from_three_members_to_one(moving: Moving) -> None:
    moving.move("last", "c3")
    assert moving.world.run("kv", "get", "before").out.strip().endswith("kept")
    clusters.until(
        lambda: not moving.left("c1") + moving.left("c2"),
        lambda: f"left: {moving.left('c1')} {moving.left('c2')}",
    )
