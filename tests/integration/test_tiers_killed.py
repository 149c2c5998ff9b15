"""Each tier is killed (SIGKILL) once while a change is being applied: the change arrives everywhere all the same.

What is not killed goes on: its process stays the same, unless the change itself restarts it. No process is left over,
and status never says that everything has converged while a program still says something else.
"""

import datetime as dt
import itertools
import socket
from collections.abc import Iterator, Mapping

import msgspec
import pytest

from bench.demo import observe
from tests.integration import town as towns
from tests.support import loaded_commands, prometheus_server


@pytest.fixture(scope="module")
def town() -> Iterator[towns.Town]:
    with loaded_commands.World(towns.PLACES) as running:
        made = towns.Town(running)
        try:
            made.begin()
        except AssertionError as wrong:
            raise AssertionError(f"{wrong}\n{made.log()}") from None
        yield made


@pytest.fixture(autouse=True)
def logs_of_a_failure(town: towns.Town, request: pytest.FixtureRequest) -> Iterator[None]:
    """Shown by pytest where the test fails."""
    yield
    print(town.log())


def restarted(town: towns.Town, before: Mapping[str, object]) -> set[str]:
    """Who is another process now, apart from those that the change itself restarts."""
    after = town.holders()
    assert after.keys() == before.keys()
    return {name for name, process in before.items() if after[name] != process} - towns.BY_CHANGE


@pytest.mark.parametrize(
    ("name", "victim", "together"),
    [
        ("MIC", "mic", {"mic"}),
        ("the node with WS, DC and the IC of central", "core", {"core"}),
        ("the IC of north", "ic of north", {"ic of north"}),
        ("a worker node with a role in it", "greetn2", {"greetn2"}),
        ("a program of a role", "staysn2", {"staysn2"}),
    ],
)
def test_killed_during_an_apply_it_comes_back_and_the_apply_arrives(
    town: towns.Town, name: str, victim: str, together: set[str]
) -> None:
    before = town.holders()
    with towns.Truth(town) as truth:
        town.apply(f"word-{victim}".replace(" ", "-"))
        assert town.state() == "running"
        town.kill(towns.EVERYBODY[victim])
        town.settled()
    assert truth.lies == []
    assert truth.asked > 0
    assert restarted(town, before) == together, name


def test_a_killed_shell_comes_back_to_its_running_nodes(town: towns.Town) -> None:
    before = town.holders()
    with towns.Truth(town) as truth:
        town.apply("word-shell")
        assert town.state() == "running"
        town.world.shells["n2"].kill()
        town.world.shells["n2"].wait()
        towns.until(
            lambda: town.sync("n2") in {"lost", "pending"}, lambda: f"n2 is told lost: {town.status()}"
        )
        assert town.state() in {"running", "failed"}
        town.world.start("n2")
        town.settled()
    assert truth.lies == []
    assert restarted(town, before) == {"n2"}


def test_a_prepared_revision_is_checked_where_it_will_run_and_activated_by_its_number(
    town: towns.Town,
) -> None:
    before, held = town.holders(), town.revision
    file = town.world.root / "broken.yaml"
    file.write_text(town.document("broken").replace("[python3, -m", "[no-such-program, -m"))
    refused = town.world.run("apply", "--prepare", str(file), "--yes", "--timeout", "60s")
    assert refused.code == 5, refused
    assert "n2 (north): staysn2: the command 'no-such-program' was not found" in refused.out
    assert town.holders() == before, "nothing of it runs"
    file.write_text(town.document("prepared"))
    good = town.run("apply", "--prepare", str(file), "--yes", "--timeout", "60s")
    assert f"revision {held + 2} is prepared on 4/4 servers" in good.out
    assert town.wrong() == []
    town.kill(towns.IC_NORTH)
    town.world.shells["n2"].kill()
    town.world.shells["n2"].wait()
    town.world.start("n2")
    town.run("apply", "--prepared", "--yes", "--wait", "none")
    town.revision, town.word = held + 2, "prepared"
    town.settled()


def test_a_trace_shows_each_tier_and_the_role_that_all_waited_for(town: towns.Town) -> None:
    told = msgspec.json.decode(town.run("rollout", "trace", "-o", "json").out)
    assert (told["state"], told["version"][1]) == ("converged", town.revision)
    steps = [(step["tier"], step["what"]) for step in told["critical"]]
    assert steps[:2] == [("mic", "plan"), ("mic", "commit")]
    assert steps[-3:] == [("server", "link"), ("server", "store"), ("role", "start")]
    last = told["sites"][0]["slowest"]
    assert f" {told['critical'][-1]['name']} " in town.run("describe", last).out, (
        "a role of the slowest server"
    )
    assert {site["site"]: site["ready"] for site in told["sites"]} == {"central": 2, "north": 2}


def begun(town: towns.Town, word: str, *options: str, document: str = "") -> int:
    """Apply a word with these options, without waiting; the number of its revision."""
    file = town.world.root / f"{word}.yaml"
    file.write_text(document or town.document(word), encoding="utf-8")
    ran = town.run("apply", str(file), "--yes", "--wait", "none", "-o", "json", *options)
    return int(msgspec.json.decode(ran.out)["applied"]["version"][1])


def greeting(town: towns.Town, server: str) -> str:
    """The word that runs there."""
    return dict(town.answers())[f"greet{server}"].partition(" ")[0]


@pytest.mark.system
def test_killed_between_two_stages_mic_goes_on_with_the_rollout(town: towns.Town) -> None:
    old = town.word
    number = begun(town, "staged", "--stages", "server:n2,rest", "--stage-time", "2s")
    towns.until(lambda: greeting(town, "n2") == "staged", lambda: town.run("rollout").out)
    assert greeting(town, "c2") == greeting(town, "c1") == old
    other = town.world.root / "other.yaml"
    other.write_text(town.document("other"), encoding="utf-8")
    assert town.world.run("apply", str(other), "--yes").code == 4
    town.kill(towns.MIC)
    town.revision, town.word = number, "staged"
    town.settled()
    assert town.run("rollout").out.startswith("done: ")


@pytest.mark.system
def test_a_server_waits_for_its_window_although_its_agent_is_killed(town: towns.Town) -> None:
    old, hour = town.word, dt.datetime.now(dt.UTC).hour
    window = f"{(hour + 6) % 24}:00-{(hour + 7) % 24}:00"
    number = begun(town, "nightly", "--window", window, "--keep", "0")
    towns.until(lambda: town.sync("n2") == "held", lambda: town.run("status").out)
    town.world.shells["n2"].kill()
    town.world.shells["n2"].wait()
    towns.until(lambda: town.sync("n2") == "pending", lambda: town.run("status").out)
    town.world.start("n2")
    towns.until(lambda: town.sync("n2") == "held", lambda: town.run("status").out)
    assert greeting(town, "n2") == old
    town.run("rollout", "resume", "--now")
    town.revision, town.word = number, "nightly"
    town.settled()
    towns.until(lambda: town.run("rollout").out.startswith("done: "), lambda: town.run("rollout").out)


@pytest.mark.system
def test_a_failing_stage_stops_and_an_abort_brings_the_old_word_back(town: towns.Town) -> None:
    broken = town.document("sick").replace("until test -e", "exit 3; until test -e")
    file = town.world.root / "sick.yaml"
    file.write_text(broken, encoding="utf-8")
    ran = town.world.run("apply", str(file), "--yes", "--stages", "server:n2,rest", "--stage-time", "1s")
    assert ran.code == 5, ran
    assert "n2 (north): failed" in ran.talk
    assert greeting(town, "n2") == "sick"
    assert greeting(town, "c2") == town.word
    assert town.run("rollout", "abort").out.startswith("aborted: ")
    town.settled()


@pytest.mark.system
def test_a_failing_canary_is_reverted_without_an_operator(town: towns.Town) -> None:
    file = town.world.root / "canary.yaml"
    file.write_text(
        town.document("canary").replace("until test -e", "exit 3; until test -e"), encoding="utf-8"
    )
    untouched = town.holders()["restartsc2"]
    ran = town.world.run("apply", str(file), "--yes", "--stages", "server:n2,rest", "--auto-revert")
    assert (ran.code, "reverted automatically: n2 (north): failed" in ran.talk) == (5, True), ran
    town.settled()
    assert town.holders()["restartsc2"] == untouched
    history = msgspec.json.decode(town.run("history", "-o", "json").out)["revisions"]
    assert [entry["outcome"] for entry in history[:2]] == ["aborted", "aborted"]


@pytest.mark.system
def test_without_a_confirmation_the_old_word_comes_back(town: towns.Town) -> None:
    old = town.word
    number = begun(town, "tried", "--confirm", "8s")
    (town.world.root / "tried.gate").touch()
    towns.until(lambda: greeting(town, "n2") == "tried", "the new word runs")
    towns.until(lambda: greeting(town, "n2") == old, lambda: f"the old one is back: {town.status()}")
    town.revision = number + 1
    town.settled()
    late = town.world.run("confirm")
    assert late.code == 4, late
    assert "was not confirmed within" in town.run("history", "--limit", "1").out


MEMBERS_ONLY = {"tiercast_store_lag_entries"}
"""Metrics of a store with several members; this one has a single one."""
JOBS_ONLY = {"tiercast_job_last_success_timestamp_seconds"}
"""Metrics of scheduled jobs; this system has none."""


def empty(scraper: prometheus_server.Prometheus, panels: Mapping[str, list[str]]) -> list[str]:
    """The panels of a dashboard that would show nothing."""
    return [title for title, asked in panels.items() if not any(map(scraper.is_shown, asked))]


@pytest.mark.prometheus
def test_prometheus_reads_all_that_the_example_alerts_and_the_dashboard_ask_for(town: towns.Town) -> None:
    folder = town.world.root
    town.run("admin", "add", "prometheus", "--no-password", "--role", "viewer")
    scopes = ("--scope", "system:r", "--scope", "cfg:r")
    token = town.run("admin", "token", "create", "prometheus", *scopes, "-o", "name").out
    (folder / "tiercast.token").write_text(token, encoding="utf-8")
    town.run("web", "--ca", str(folder / "tiercast-ca.pem"))
    address, port = towns.CORE
    with prometheus_server.Prometheus(folder, f"{address}:{port}") as scraper:
        towns.until(scraper.ready, scraper.log)
        expected = dict.fromkeys((f"{address}:{port}", *towns.PLACES), "up")
        towns.until(lambda: scraper.targets() == expected, lambda: f"all are up: {scraper.targets()}")
        asked = prometheus_server.expressions()
        for expression in asked:
            scraper.ask("query", query=expression)
        known = set(scraper.ask("label/__name__/values"))
        assert prometheus_server.metrics(asked) - known == MEMBERS_ONLY | JOBS_ONLY
        panels = prometheus_server.panels()
        towns.until(
            lambda: not empty(scraper, panels),
            lambda: f"each panel shows something: {empty(scraper, panels)}",
        )
        assert scraper.value("tiercast_revision_running") == town.revision
        assert scraper.value('tiercast_servers{state="converged"}') == len(towns.PLACES)
        killed = 'tiercast_role_restarts_total{role="staysn2",reason="crash"}'
        assert (scraper.value(killed) or 0) >= 1


WRONG_PORT = 7999


def acked(town: towns.Town, server: str) -> list[str]:
    """The revisions that a ServerShell has acked, in order."""
    whole, _, _being_written = town.world.log(server).read_text(errors="replace").rpartition("\n")
    lines = whole.splitlines()
    told = [msgspec.json.decode(line) for line in lines if '"server acks"' in line]
    return [revision for revision, _ in itertools.groupby(one["revision"] for one in told)]


@pytest.mark.system
def test_a_change_that_cuts_off_its_own_sites_is_taken_back_there_without_a_parent(
    town: towns.Town,
) -> None:
    """ICs and the API look for MIC at a port that another program holds."""
    held, before = town.revision, len(acked(town, "n1"))
    document = town.document(town.word)
    file = town.world.root / "cut.yaml"
    file.write_text(document.replace("type: mic,", f"type: mic, params: {{port: {WRONG_PORT}}},"))
    with socket.create_server((towns.MIC[0], WRONG_PORT)):
        told = town.run("apply", str(file), "--yes", "--confirm", "5s", "--wait", "none")
        assert "tiercast rollout confirm" in told.talk
        town.revision = held + 2
        town.settled()
    assert acked(town, "n1")[before:] == [f"r{held + 1}", f"r{held}", f"r{held + 2}"]


@pytest.mark.system
def test_an_address_changes_in_steps_although_mic_is_killed(town: towns.Town) -> None:
    """It is last, because other tests know the servers by their first addresses."""
    old, new = towns.PLACES["n2"].address, "127.0.41.12"
    file = town.world.root / "moved.yaml"
    file.write_text(town.document(town.word).replace(old, new), encoding="utf-8")
    assert "in 2 steps:" in town.run("plan", str(file)).out
    town.run("apply", str(file), "--yes", "--wait", "none")
    town.kill(towns.MIC)
    towns.until(
        lambda: "done: 2 steps" in town.world.run("migration").out,
        lambda: f"both steps are taken: {town.world.run('migration')}",
    )
    towns.until(lambda: _answers(new), "the program answers at the new address")
    towns.until(lambda: not _answers(old), "nothing answers at the old one")


def _answers(address: str) -> bool:
    try:
        return "greetn2" in observe.line(address, towns.GREETER)
    except OSError:
        return False
