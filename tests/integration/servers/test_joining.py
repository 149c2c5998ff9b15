"""Machines that join, wait, are named, are removed, leave and are expelled: real processes, the real command line.

The tests go through the life of one system in this order.
"""

import re
import threading
from collections.abc import Iterator

import msgspec
import pytest

from bench.demo import cluster
from tests.integration import joinworld, two_site_cluster
from tests.support import files_in_use, loaded_commands
from tiercast.common import limits

pytestmark = pytest.mark.story

PLACES = joinworld.PLACES
IC_NORTH = f"{PLACES['n1'].address}:{limits.PORT_IC}"
SHELL_C2 = f"{PLACES['c2'].address}:{limits.PORT_SHELL}"


@pytest.fixture(scope="module")
def system() -> Iterator[joinworld.System]:
    with loaded_commands.World(PLACES) as running:
        made = joinworld.System(running)
        made.begin()
        yield made
        for name in reversed(list(running.shells)):
            running.run("server", "stop", "--no-wait", "--dir", made.dir(name))
        running.ends()


def test_a_machine_joins_by_one_line_and_waits_parked(system: joinworld.System) -> None:
    ran = system.joined("c2")
    assert re.fullmatch(r"joined  c2  id [0-9a-f]{16}  parked", ran.last)
    print(f"joined after {ran.took_s * 1000:.0f} ms")
    two_site_cluster.until(lambda: system.known("c2").get("linked"), lambda: f"c2 is linked: {system.known('c2')}")
    assert system.known("c2")["sync"] == "parked"
    assert system.known("c2")["id"] == ran.last.split()[3]
    reported = system.own("c2")
    assert (reported["state"], reported["nodes"], reported["accepted"]) == ("parked", [], "g0.r0")


def test_who_is_parked_may_not_read_the_document(system: joinworld.System) -> None:
    below = system.world.directory("c2")
    assert not [path for path, data in files_in_use.contents(below) if b"master_domain" in data]
    assert list(below.glob("ledger/bodies/*")) == []


def test_a_lost_answer_costs_nothing_and_the_same_line_gives_the_same_server(
    system: joinworld.System,
) -> None:
    line = system.line("n1")
    proxy = joinworld.Swallower(PLACES["n1"].address, (PLACES["c1"].address, limits.PORT_MIC))
    serving = threading.Thread(target=proxy.serve_one, daemon=True)
    serving.start()
    try:
        lost = system.world.run(*system.join_words("n1", line, proxy.at, "--timeout", "0s"))
    finally:
        serving.join(30.0)
        proxy.close()
    assert proxy.passed.is_set()
    assert lost.code == 8, lost
    assert "again with the same join token" in lost.stderr
    used = [one for one in lines(system) if one["server"] == "n1"]
    assert [one["state"] for one in used] == ["used"]
    again = system.run(*system.join_words("n1", line))
    assert again.last == f"joined  n1  id {used[0]['server_id']}  parked"
    once_more = system.run(*system.join_words("n1", line))
    assert once_more.last == again.last
    assert "already joined with this token" in once_more.stderr
    response = msgspec.json.decode(system.run(*system.join_words("n1", line, "", "-o", "json")).out)
    assert response == {"server_id": used[0]["server_id"], "name": "n1", "state": "parked", "again": True}


def lines(system: joinworld.System) -> list[dict[str, str]]:
    found: list[dict[str, str]] = msgspec.json.decode(
        system.run("token", "list", "--all", "-o", "json").out, type=dict
    )["lines"]
    return found


def test_a_line_is_no_good_to_another_key_or_another_system_and_says_why(system: joinworld.System) -> None:
    line = system.line("c3")
    system.run(*system.join_words("c3", line))
    thief = system.world.run(*system.join_words("n4", line))
    assert thief.code == 9, thief
    assert "was used by another machine" in thief.stderr
    _, pin, line_id, secret = line.split(".")
    other = system.world.run(*system.join_words("n4", f"tc1.{'0' * 64}.{line_id}.{secret}"))
    assert other.code == 9, other
    assert f"another cluster: its CA has the fingerprint {pin}, but the join token expects {'0' * 64}" in other.stderr
    guess = system.world.run(*system.join_words("n4", f"tc1.{pin}.{line_id}.{'0' * 64}"))
    assert guess.code == 9, guess
    assert "secret in this join token is wrong" in guess.stderr
    for shown in (thief, other, guess):
        assert secret not in shown.stderr + shown.out
    assert not (system.world.directory("n4") / "identity").exists()


def test_who_is_named_starts_fully_and_a_machine_that_joins_through_its_ic_goes_there(
    system: joinworld.System,
) -> None:
    system.world.start("n1")
    system.apply("n2")
    two_site_cluster.until(lambda: system.greets("c2"), "c2 runs what the revision names")
    two_site_cluster.until(lambda: system.own("n1").get("level") == "ready", "the IC of the north runs")
    ran = system.joined("n2", at=IC_NORTH)
    assert ran.last.endswith("  placed")
    print(f"joined through an IC after {ran.took_s * 1000:.0f} ms")
    two_site_cluster.until(lambda: system.greets("n2"), "n2 runs what the revision names")
    for name in ("c2", "n2"):
        server = "n1" if name == "n2" else "c1"
        parent = f"{server} {PLACES[server].address}:{limits.PORT_IC}"
        two_site_cluster.until(
            lambda: system.own(name).get("parent") == parent,  # noqa: B023 waited for at once
            f"{name} is at its site's IC",
        )
    two_site_cluster.until(lambda: system.known("n2").get("sync") == "converged", "status says so")


def test_a_machine_joins_through_any_server_and_gets_its_name_later(system: joinworld.System) -> None:
    ran = system.joined("n3", server="", at=SHELL_C2)
    server_id = ran.last.split()[3]
    assert f"tiercast server accept {server_id} NAME" in ran.stderr
    two_site_cluster.until(lambda: system.known(f"unnamed:{server_id}"), "it waits without a name")
    report = system.run_when_ready("server", "accept", server_id, "n3")
    assert "unassigned until the document lists it" in report.stderr
    two_site_cluster.until(lambda: system.own("n3").get("server") == "n3", "it has heard its name")
    system.apply("n2", "n3")
    two_site_cluster.until(lambda: system.greets("n3"), "n3 runs what the revision names")


def test_who_is_removed_stops_everything_and_is_parked_again(system: joinworld.System) -> None:
    system.apply("n3")
    two_site_cluster.until(lambda: system.known("n2").get("sync") == "parked", lambda: f"parked: {system.known('n2')}")
    assert not system.greets("n2")
    two_site_cluster.until(lambda: system.own("n2").get("state") == "parked", "it knows it itself")
    two_site_cluster.until(lambda: system.own("n2").get("nodes") == [], "no node is left")
    system.apply("n2", "n3")
    two_site_cluster.until(lambda: system.greets("n2"), "and back again")


def test_who_is_expelled_is_out_at_once_everywhere_and_its_name_is_free(system: joinworld.System) -> None:
    two_site_cluster.until(lambda: system.own("n2").get("parent"), "it has a parent")
    ran = system.run_when_ready("server", "expel", "n2", "--yes", "-m", "stolen")
    assert "expelled" in ran.stderr
    two_site_cluster.until(lambda: system.own("n2").get("parent") == "", "its link has ended")
    two_site_cluster.until(lambda: refusers(system) >= {"c1", "c2", "n1"}, lambda: f"all refuse it: {refusers(system)}")
    text = ": this identity is revoked"
    two_site_cluster.until(lambda: system.own("n2").get("turned_away", "").endswith(text), lambda: system.own("n2"))
    assert system.own("n2")["parent"] == ""
    two_site_cluster.until(lambda: system.known("n2").get("reason") == "not installed", lambda: system.known("n2"))
    two_site_cluster.until(lambda: system.expelled() == ["n2"], system.expelled)
    assert "expelled: n2" in system.run("status").out
    stopped = system.world.run("server", "stop", "--dir", system.dir("n2"))
    assert stopped.code == 0, stopped
    system.world.shells.pop("n2").wait(two_site_cluster.WAIT_S)
    system.world.directory("n2").rename(system.world.root / "old-n2")
    again = system.joined("n2", at=IC_NORTH)
    assert again.last.endswith("  placed")
    two_site_cluster.until(lambda: system.greets("n2"), "the new machine runs what the old one did")


def refusers(system: joinworld.System) -> set[str]:
    """Servers of which some tier has refused a revoked identity."""
    found = set()
    for name in ("c1", "c2", "n1"):
        logs = dict(files_in_use.contents(system.world.directory(name) / "logs"))
        logs[system.world.log(name)] = system.world.log(name).read_bytes()
        if any(b"this identity is revoked" in data for data in logs.values()):
            found.add(name)
    return found


def test_a_server_leaves_by_itself_and_its_directory_can_be_used_again(system: joinworld.System) -> None:
    two_site_cluster.until(lambda: system.own("n3").get("parent"), "it has a parent")
    result = system.world.run("server", "leave", "--dir", system.dir("n3"))
    assert result.code == 64, result
    assert "its roles will stop" in result.stderr
    assert system.greets("n3")
    ran = system.run("server", "leave", "--dir", system.dir("n3"), "--yes")
    assert ran.last == "left  n3"
    assert not system.greets("n3")
    system.world.shells.pop("n3").wait(two_site_cluster.WAIT_S)
    left = {one.name for one in system.world.directory("n3").iterdir()}
    assert left <= {"lock", "logs", "state"}
    two_site_cluster.until(lambda: "n3" in system.expelled(), system.expelled)
    system.joined("n3", at=IC_NORTH)
    two_site_cluster.until(lambda: system.greets("n3"), "the same directory is a server again, of a new identity")


def test_the_server_of_mic_is_neither_expelled_nor_leaves(system: joinworld.System) -> None:
    assert system.world.run("server", "expel", "c1", "--yes").code == 4
    left = system.world.run("server", "leave", "--dir", system.dir("c1"), "--yes")
    assert left.code == 4, left
    assert "the coordinator runs on it" in left.stderr


def test_without_mic_a_machine_waits_at_an_ic_and_joins_when_mic_is_back(system: joinworld.System) -> None:
    line = system.line("n4")
    system.run("server", "stop", "--dir", system.dir("c1"))
    system.world.shells.pop("c1").wait(two_site_cluster.WAIT_S)
    tries: list[cluster.Ran] = []

    def nobody() -> bool:
        """Until the IC has noticed."""
        tries.append(system.world.run(*system.join_words("n4", line, IC_NORTH, "--timeout", "1s")))
        return "no coordinator is available; retrying" in tries[-1].stderr

    two_site_cluster.until(nobody, lambda: tries[-1])
    assert {one.code for one in tries} == {8}, tries
    waiting = system.world.begin(*system.join_words("n4", line, IC_NORTH, "--timeout", "60s"))
    system.world.start("c1")
    ran = system.world.ended(waiting, ("server", "join"), 0.0)
    assert ran.code == 0, ran
    assert ran.last.startswith("joined  n4")


def test_the_sealed_copy_of_the_keys_brings_the_system_back_after_its_first_machine_is_gone(
    system: joinworld.System,
) -> None:
    kept, words = system.world.root / "c1.keys", system.world.root / "passphrase"
    words.write_text("four random words here\n", encoding="utf-8")
    passphrase = ["--passphrase-file", str(words)]
    system.run("server", "export-keys", "--dir", system.dir("c1"), "-o", str(kept), *passphrase)
    system.run("server", "stop", "--dir", system.dir("c1"))
    system.world.shells.pop("c1").wait(two_site_cluster.WAIT_S)
    system.world.directory("c1").rename(system.world.root / "gone-c1")
    system.run("server", "import-keys", str(kept), "--dir", system.dir("c1"), *passphrase)
    argv = ["--ask", PLACES["c2"].address, "--ask", PLACES["n1"].address]
    system.run("store", "recover", "--dir", system.dir("c1"), *argv, "--yes")
    system.world.start("c1")
    two_site_cluster.until(lambda: system.known("n2").get("sync") == "converged", "everything is as it was")
    assert system.status()["version"][0] == 2
    assert all(system.greets(name) for name in ("c2", "n2", "n3"))
    assert system.line("n9").startswith("tc1.")


def test_no_directory_holds_what_others_may_read(system: joinworld.System) -> None:
    for name in ("c1", "c2", "n1", "n2", "n3", "n4"):
        assert files_in_use.open_to_others(system.world.directory(name)) == []
