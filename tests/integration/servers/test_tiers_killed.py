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
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands, prometheus_server


@pytest.fixture(scope="module")
def cluster() -> Iterator[clusters.Cluster]:
    with loaded_commands.World(clusters.PLACES) as running:
        made = clusters.Cluster(running)
        try:
            made.begin()
        except AssertionError as wrong:
            raise AssertionError(f"{wrong}\n{made.log()}") from None
        yield made


@pytest.fixture(autouse=True)
def logs_of_a_failure(cluster: clusters.Cluster, request: pytest.FixtureRequest) -> Iterator[None]:
    """Shown by pytest where the test fails."""
    yield
    print(cluster.log())


def restarted(cluster: clusters.Cluster, before: Mapping[str, object]) -> set[str]:
    """Who is another process now, apart from those that the change itself restarts."""
    after = cluster.holders()
    assert after.keys() == before.keys()
    return {name for name, process in before.items() if after[name] != process} - clusters.BY_CHANGE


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
    cluster: clusters.Cluster, name: str, victim: str, together: set[str]
) -> None:
    before = cluster.holders()
    with clusters.Truth(cluster) as truth:
        cluster.apply(f"word-{victim}".replace(" ", "-"))
        assert cluster.state() == "running"
        cluster.kill(clusters.EVERYBODY[victim])
        cluster.settled()
    assert truth.lies == []
    assert truth.queries > 0
    assert restarted(cluster, before) == together, name


def test_a_killed_shell_comes_back_to_its_running_nodes(cluster: clusters.Cluster) -> None:
    before = cluster.holders()
    with clusters.Truth(cluster) as truth:
        cluster.apply("word-shell")
        assert cluster.state() == "running"
        cluster.world.shells["n2"].kill()
        cluster.world.shells["n2"].wait()
        clusters.until(
            lambda: cluster.sync("n2") in {"lost", "pending"}, lambda: f"n2 is told lost: {cluster.status()}"
        )
        assert cluster.state() in {"running", "failed"}
        cluster.world.start("n2")
        cluster.settled()
    assert truth.lies == []
    assert restarted(cluster, before) == {"n2"}


def test_a_prepared_revision_is_checked_where_it_will_run_and_activated_by_its_number(
    cluster: clusters.Cluster,
) -> None:
    before, held = cluster.holders(), cluster.revision
    file = cluster.world.root / "broken.yaml"
    file.write_text(cluster.document("broken").replace("[python3, -m", "[no-such-program, -m"))
    refused = cluster.world.run("apply", "--prepare", str(file), "--yes", "--timeout", "60s")
    assert refused.code == 5, refused
    assert "n2 (north): staysn2: the command 'no-such-program' was not found" in refused.out
    assert cluster.holders() == before, "nothing of it runs"
    file.write_text(cluster.document("prepared"))
    good = cluster.run("apply", "--prepare", str(file), "--yes", "--timeout", "60s")
    assert f"revision {held + 2} is prepared on 4/4 servers" in good.out
    assert cluster.wrong() == []
    cluster.kill(clusters.IC_NORTH)
    cluster.world.shells["n2"].kill()
    cluster.world.shells["n2"].wait()
    cluster.world.start("n2")
    cluster.run("apply", "--prepared", "--yes", "--wait", "none")
    cluster.revision, cluster.word = held + 2, "prepared"
    cluster.settled()


def test_a_trace_shows_each_tier_and_the_role_that_all_waited_for(cluster: clusters.Cluster) -> None:
    response = msgspec.json.decode(cluster.run("rollout", "trace", "-o", "json").out)
    assert (response["state"], response["version"][1]) == ("converged", cluster.revision)
    steps = [(step["tier"], step["what"]) for step in response["critical"]]
    assert steps[:2] == [("mic", "plan"), ("mic", "commit")]
    assert steps[-3:] == [("server", "link"), ("server", "store"), ("role", "start")]
    last = response["sites"][0]["slowest"]
    assert f" {response['critical'][-1]['name']} " in cluster.run("describe", last).out, "a role of the slowest server"
    assert {site["site"]: site["ready"] for site in response["sites"]} == {"central": 2, "north": 2}


def begun(cluster: clusters.Cluster, word: str, *options: str, document: str = "") -> int:
    """Apply a word with these options, without waiting; the number of its revision."""
    file = cluster.world.root / f"{word}.yaml"
    file.write_text(document or cluster.document(word), encoding="utf-8")
    ran = cluster.run("apply", str(file), "--yes", "--wait", "none", "-o", "json", *options)
    return int(msgspec.json.decode(ran.out)["applied"]["version"][1])


def greeting(cluster: clusters.Cluster, server: str) -> str:
    """The word that runs there."""
    return dict(cluster.answers())[f"greet{server}"].partition(" ")[0]


@pytest.mark.system
def test_killed_between_two_stages_mic_goes_on_with_the_rollout(cluster: clusters.Cluster) -> None:
    old = cluster.word
    number = begun(cluster, "staged", "--stages", "server:n2,rest", "--stage-time", "2s")
    clusters.until(lambda: greeting(cluster, "n2") == "staged", lambda: cluster.run("rollout").out)
    assert greeting(cluster, "c2") == greeting(cluster, "c1") == old
    other = cluster.world.root / "other.yaml"
    other.write_text(cluster.document("other"), encoding="utf-8")
    assert cluster.world.run("apply", str(other), "--yes").code == 4
    cluster.kill(clusters.MIC)
    cluster.revision, cluster.word = number, "staged"
    cluster.settled()
    assert cluster.run("rollout").out.startswith("done: ")


@pytest.mark.system
def test_a_server_waits_for_its_window_although_its_agent_is_killed(cluster: clusters.Cluster) -> None:
    old, hour = cluster.word, dt.datetime.now(dt.UTC).hour
    window = f"{(hour + 6) % 24}:00-{(hour + 7) % 24}:00"
    number = begun(cluster, "nightly", "--window", window, "--keep", "0")
    clusters.until(lambda: cluster.sync("n2") == "held", lambda: cluster.run("status").out)
    cluster.world.shells["n2"].kill()
    cluster.world.shells["n2"].wait()
    clusters.until(lambda: cluster.sync("n2") == "pending", lambda: cluster.run("status").out)
    cluster.world.start("n2")
    clusters.until(lambda: cluster.sync("n2") == "held", lambda: cluster.run("status").out)
    assert greeting(cluster, "n2") == old
    cluster.run("rollout", "resume", "--now")
    cluster.revision, cluster.word = number, "nightly"
    cluster.settled()
    clusters.until(lambda: cluster.run("rollout").out.startswith("done: "), lambda: cluster.run("rollout").out)


@pytest.mark.system
def test_a_failing_stage_stops_and_an_abort_brings_the_old_word_back(cluster: clusters.Cluster) -> None:
    broken = cluster.document("sick").replace("until test -e", "exit 3; until test -e")
    file = cluster.world.root / "sick.yaml"
    file.write_text(broken, encoding="utf-8")
    ran = cluster.world.run("apply", str(file), "--yes", "--stages", "server:n2,rest", "--stage-time", "1s")
    assert ran.code == 5, ran
    assert "n2 (north): failed" in ran.stderr
    assert greeting(cluster, "n2") == "sick"
    assert greeting(cluster, "c2") == cluster.word
    assert cluster.run("rollout", "abort").out.startswith("aborted: ")
    cluster.settled()


@pytest.mark.system
def test_a_failing_canary_is_reverted_without_an_operator(cluster: clusters.Cluster) -> None:
    file = cluster.world.root / "canary.yaml"
    file.write_text(cluster.document("canary").replace("until test -e", "exit 3; until test -e"), encoding="utf-8")
    untouched = cluster.holders()["restartsc2"]
    ran = cluster.world.run("apply", str(file), "--yes", "--stages", "server:n2,rest", "--auto-revert")
    assert (ran.code, "reverted automatically: n2 (north): failed" in ran.stderr) == (5, True), ran
    cluster.settled()
    assert cluster.holders()["restartsc2"] == untouched
    history = msgspec.json.decode(cluster.run("history", "-o", "json").out)["revisions"]
    assert [entry["outcome"] for entry in history[:2]] == ["aborted", "aborted"]


@pytest.mark.system
@pytest.mark.alone
def test_without_a_confirmation_the_old_word_comes_back(cluster: clusters.Cluster) -> None:
    """The time to confirm includes the turns of the replicas, which take about 5 s to reach n2."""
    old = cluster.word
    number = begun(cluster, "tried", "--confirm", "20s")
    (cluster.world.root / "tried.gate").touch()
    clusters.until(lambda: greeting(cluster, "n2") == "tried", "the new word runs")
    clusters.until(lambda: greeting(cluster, "n2") == old, lambda: f"the old one is back: {cluster.status()}")
    cluster.revision = number + 1
    cluster.settled()
    late = cluster.world.run("confirm")
    assert late.code == 4, late
    assert "was not confirmed within" in cluster.run("history", "--limit", "1").out


MEMBERS_ONLY = {"tiercast_store_lag_entries"}
"""Metrics of a store with several members; this one has a single one."""
JOBS_ONLY = {"tiercast_job_last_success_timestamp_seconds"}
"""Metrics of scheduled jobs; this system has none."""


def empty(scraper: prometheus_server.Prometheus, panels: Mapping[str, list[str]]) -> list[str]:
    """The panels of a dashboard that would show nothing."""
    return [title for title, request in panels.items() if not any(map(scraper.is_shown, request))]


@pytest.mark.prometheus
def test_prometheus_reads_all_that_the_example_alerts_and_the_dashboard_ask_for(
    cluster: clusters.Cluster,
) -> None:
    folder = cluster.world.root
    cluster.run("admin", "add", "prometheus", "--no-password", "--role", "viewer")
    scopes = ("--scope", "system:r", "--scope", "cfg:r")
    token = cluster.run("admin", "token", "create", "prometheus", *scopes, "-o", "name").out
    (folder / "tiercast.token").write_text(token, encoding="utf-8")
    cluster.run("web", "--ca", str(folder / "tiercast-ca.pem"))
    address, port = clusters.CORE
    with prometheus_server.Prometheus(folder, f"{address}:{port}") as scraper:
        clusters.until(scraper.ready, scraper.log)
        expected = dict.fromkeys((f"{address}:{port}", *clusters.PLACES), "up")
        clusters.until(lambda: scraper.targets() == expected, lambda: f"all are up: {scraper.targets()}")
        request = prometheus_server.expressions()
        for expression in request:
            scraper.ask("query", query=expression)
        known = set(scraper.ask("label/__name__/values"))
        assert prometheus_server.metrics(request) - known == MEMBERS_ONLY | JOBS_ONLY
        panels = prometheus_server.panels()
        clusters.until(
            lambda: not empty(scraper, panels),
            lambda: f"each panel shows something: {empty(scraper, panels)}",
        )
        assert scraper.value("tiercast_revision_running") == cluster.revision
        assert scraper.value('tiercast_servers{state="converged"}') == len(clusters.PLACES)
        killed = 'tiercast_role_restarts_total{role="staysn2",reason="crash"}'
        assert (scraper.value(killed) or 0) >= 1


WRONG_PORT = 7999


def acked(cluster: clusters.Cluster, server: str) -> list[str]:
    """The revisions that a ServerShell has acked, in order."""
    whole, _, _being_written = cluster.world.log(server).read_text(errors="replace").rpartition("\n")
    lines = whole.splitlines()
    response = [msgspec.json.decode(line) for line in lines if '"server acks"' in line]
    return [revision for revision, _ in itertools.groupby(one["revision"] for one in response)]


@pytest.mark.system
@pytest.mark.alone
def test_a_change_that_cuts_off_its_own_sites_is_taken_back_there_without_a_parent(
    cluster: clusters.Cluster,
) -> None:
    """ICs and the API look for MIC at a port that another program holds."""
    held, before = cluster.revision, len(acked(cluster, "n1"))
    document = cluster.document(cluster.word)
    file = cluster.world.root / "cut.yaml"
    file.write_text(document.replace("type: mic,", f"type: mic, params: {{port: {WRONG_PORT}}},"))
    with socket.create_server((clusters.MIC[0], WRONG_PORT)):
        result = cluster.run("apply", str(file), "--yes", "--confirm", "5s", "--wait", "none")
        assert "tiercast rollout confirm" in result.stderr
        cluster.revision = held + 2
        cluster.settled()
    assert acked(cluster, "n1")[before:] == [f"r{held + 1}", f"r{held}", f"r{held + 2}"]


@pytest.mark.system
def test_an_address_changes_in_steps_although_mic_is_killed(cluster: clusters.Cluster) -> None:
    """It is last, because other tests know the servers by their first addresses."""
    old, new = clusters.PLACES["n2"].address, "127.0.41.12"
    file = cluster.world.root / "moved.yaml"
    file.write_text(cluster.document(cluster.word).replace(old, new), encoding="utf-8")
    assert "in 2 steps:" in cluster.run("plan", str(file)).out
    cluster.run("apply", str(file), "--yes", "--wait", "none")
    cluster.kill(clusters.MIC)
    clusters.until(
        lambda: "done: 2 steps" in cluster.world.run("migration").out,
        lambda: f"both steps are taken: {cluster.world.run('migration')}",
    )
    clusters.until(lambda: _answers(new), "the program answers at the new address")
    clusters.until(lambda: not _answers(old), "nothing answers at the old one")


def _answers(address: str) -> bool:
    try:
        return "greetn2" in observe.line(address, clusters.GREETER)
    except OSError:
        return False
