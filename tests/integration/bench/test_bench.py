"""The harness of `tiercast bench propagation`: counts, digests, every agent acked, nothing left. Not its speed."""

import asyncio
import pathlib
import signal
import subprocess

import msgspec
import pytest

from bench import links, measures
from bench import saved as saving
from bench.chain import branch_memory, table
from bench.peers import systems
from bench.propagation import cpu_load, program, run, running_system, workload
from bench.propagation.report import results
from tests.support import conditions, installation, release_builds
from tiercast import errors

COMMAND = "import sys; from bench.commands import bench; sys.exit(bench(standalone_mode=False))"
SITES, AGENTS, REVISIONS = 2, 12, 2
ONCE = ("--revisions", "1")  # one round: everything stands up once


def argv(*more: str) -> list[str]:
    sizes = ("--sites", str(SITES), "--servers", str(AGENTS), "--processes", "2", "--document-size", "4KiB")
    return [
        str(installation.python()),
        "-P",
        "-c",
        COMMAND,
        "propagation",
        *sizes,
        "--revisions",
        str(REVISIONS),
        *more,
    ]


def left(directory: pathlib.Path) -> list[str]:
    """Processes that were started for a run below this directory."""
    found = []
    for process in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
        try:
            line = process.read_bytes().replace(b"\0", b" ").decode(errors="replace")
        except OSError:
            continue
        if f"{directory}/tiercast-bench-" in line:
            found.append(line)
    return found


def read(tmp_path: pathlib.Path, *more: str) -> tuple[list[results.Result], list[results.Missing]]:
    saved = tmp_path / "results.jsonl"
    with saved.open("wb") as file:
        done = subprocess.run(
            argv("--dir", str(tmp_path), "-o", "json", *more),
            stdout=file,
            stderr=subprocess.PIPE,
            check=False,
        )
    assert done.returncode == 0, done.stderr.decode()
    found = saving.read([saved])
    return list(found.revisions), list(found.missing)


def test_every_agent_of_a_short_run_gets_every_document_and_is_counted_by_its_ack(
    tmp_path: pathlib.Path,
) -> None:
    found, _ = read(tmp_path, "--change", "both", "--peers", "tree-python")
    ours = [one for one in found if one.system == "tiercast"]
    assert len(ours) == 2 * REVISIONS
    for one in ours:
        assert (one.acks, one.agents, one.mode) == (AGENTS, AGENTS, "propagation")
        # The publisher may be descheduled before it reads its clock, while the agents already receive the document.
        assert 0 < min(one.publish_ms, one.payload_ms) <= max(one.publish_ms, one.payload_ms) <= one.convergence_ms
        assert {p.role for p in one.processes} == {"publisher", "ic", "agents"}
        assert sum(p.role == "ic" for p in one.processes) == SITES
        assert all(p.rss_bytes > 0 for p in one.processes)
        assert one.hops["mic-ic"].messages_down >= SITES
        assert one.hops["ic-agent"].messages_down >= AGENTS
        assert one.hops["ic-agent"].messages_up >= AGENTS
    assert {one.acks for one in found if one.system == "tree-python"} == {AGENTS}
    assert not left(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["results.jsonl"]


@pytest.fixture(scope="module")
def kept(tmp_path_factory: pytest.TempPathFactory) -> list[results.Result]:
    """A run whose agents verify and keep, of both changes."""
    return read(tmp_path_factory.mktemp("kept"), "--mode", "full", "--tls", "--change", "both", *ONCE)[0]


@pytest.mark.extended
def test_a_small_change_crosses_the_last_hop_as_a_delta(kept: list[results.Result]) -> None:
    moved = {
        change: min(one.hops["ic-agent"].bytes_down for one in kept if one.change == change)
        for change in workload.CHANGES
    }
    assert moved["small"] < moved["full"] / 2


@pytest.mark.extended
def test_minimal_agents_get_every_document_over_mutual_tls(tmp_path: pathlib.Path) -> None:
    found, _ = read(tmp_path, "--tls", "--mode", "lean", "--change", "both", *ONCE)
    assert {(one.mode, one.transport, one.acks) for one in found} == {("lean", "tls", AGENTS)}
    assert {one.change for one in found} == set(workload.CHANGES)
    assert all(one.hops["ic-agent"].messages_up >= AGENTS for one in found)


@pytest.mark.extended
def test_one_run_measures_both_transports_and_each_peer_once(tmp_path):
    found, _ = read(tmp_path, "--also-tls", "--mode", "lean", "--peers", "tree-python", *ONCE)
    ran = [(one.system, one.transport) for one in found if one.revision == 1]
    assert ran == [("tiercast", "plain"), ("tiercast", "tls"), ("tree-python", "plain")]


@pytest.mark.extended
def test_no_program_of_a_run_imports_from_the_current_directory(tmp_path, monkeypatch):
    (tmp_path / "bench.py").write_text("raise SystemExit('a script of the user')")
    monkeypatch.chdir(tmp_path)
    found, missing = read(tmp_path, "--mode", "lean", "--peers", "tree-python", *ONCE)
    assert ({one.system for one in found}, missing) == ({"tiercast", "tree-python"}, [])


@pytest.mark.extended
def test_agents_that_verify_and_keep_ack_every_document(kept: list[results.Result]) -> None:
    assert {(one.system, one.mode, one.acks) for one in kept} == {("tiercast", "full", AGENTS)}
    assert {one.transport for one in kept} == {"tls"}
    assert {one.change for one in kept} == set(workload.CHANGES)


@pytest.mark.extended
@pytest.mark.etcd
def test_etcd_runs_with_mutual_tls_and_with_agents_that_verify_and_store(tmp_path):
    order = running_system.Order(SITES, AGENTS, True, "full", 1, tmp_path)
    (published,) = workload.write(workload.bodies(workload.Shape(1024, SITES, AGENTS), "full"), 1, tmp_path)

    async def main():
        testbed = running_system.Stand()
        try:
            await systems.Etcd().start(order, testbed)
            arguments = pathlib.Path(f"/proc/{testbed.servers[0].pid}/cmdline").read_text().split("\0")
            assert "--client-cert-auth" in arguments
            assert arguments[arguments.index("--listen-client-urls") + 1].startswith("https://")
            return await testbed.measure(published, AGENTS)
        finally:
            await testbed.end()

    assert asyncio.run(main()).acks == AGENTS
    stored = [path.read_bytes() for path in tmp_path.glob("agent*/newest")]
    assert [published.path.read_bytes() in content for content in stored] == [True] * AGENTS


def test_a_peer_that_neither_verifies_nor_stores_is_not_compared_with_agents_that_do(tmp_path: pathlib.Path) -> None:
    done = subprocess.run(argv("--mode", "full", "--peers", "redis"), capture_output=True, check=False)
    assert b"--mode full cannot be compared with redis" in done.stderr + done.stdout
    assert done.returncode != 0


@pytest.mark.extended
def test_a_herd_is_measured_until_everybody_is_back() -> None:
    tree = links.Tree(sites=1, servers=AGENTS, tls=False, directory=None, loop=program.best_loop())
    found = {one.figure: one.value for one in asyncio.run(herded(tree))}
    assert tuple(found) == links.FIGURES
    assert 0 < found["back_p50_ms"] <= found["back_p99_ms"] <= found["all_back_ms"]
    assert 0 <= found["ic_lag_p99_ms"] <= found["ic_lag_max_ms"]
    assert found["ic_rss_peak_bytes"] > 1 << 20


async def herded(tree: links.Tree) -> list[measures.Measure]:
    return [one async for one in links._herds((tree,), 1)]


def test_a_peer_that_is_not_here_is_a_row_that_says_so() -> None:
    one = results.Missing(system="nats", missing="not installed")
    assert msgspec.json.decode(results.line(one)) == {"system": "nats", "missing": "not installed"}


@pytest.mark.extended
@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_leaves_no_process_and_no_file(
    tmp_path: pathlib.Path, signal_number: signal.Signals
) -> None:
    started = subprocess.Popen(
        argv("--dir", str(tmp_path), "--peers", "none"), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE
    )
    conditions.until(lambda: left(tmp_path) or started.poll() is not None, "the benchmark has started", pause_s=0.01)
    assert started.poll() is None
    started.send_signal(signal_number)
    _, text = started.communicate(timeout=120)
    assert started.returncode == 130, text.decode()
    assert not left(tmp_path)
    assert not list(tmp_path.iterdir())


def test_a_run_that_cannot_end_well_does_not_begin() -> None:
    from bench.propagation import checks  # noqa: PLC0415 it raises the limits of this process

    with pytest.raises(errors.UsageError, match="memory"):
        checks.check(checks.Need(agents=10_000, links_of_one=1, document_bytes=1 << 30, programs=3))


def test_the_share_of_others_is_what_neither_the_bench_nor_its_programs_used() -> None:
    watch = cpu_load.Watch().begin(running_system.Stand())
    sum(number * number for number in range(300_000))
    assert 0.0 <= watch.foreign(running_system.Stand()) <= 1.0


def test_documents_have_the_requested_size_and_differ() -> None:
    for change in workload.CHANGES:
        endless = workload.bodies(workload.Shape(4096, 2, 100), change)
        made = [next(endless) for _ in range(5)]
        assert {len(body) for body in made} == {4096}
        assert len(set(made)) == len(made)


def test_the_rounds_hold_all_revisions() -> None:
    parameters = run.RunParameters(
        sites=1, agents=1, document_bytes=4096, changes=("full",), revisions=5, mode="propagation", tls=False,
        processes=1, directory=None,
    )  # fmt: skip
    assert sum(parameters.counted(turn) for turn in range(parameters.rounds)) == 5


@pytest.mark.extended
def test_the_bench_of_the_api_measures_what_it_says() -> None:
    sizes = ("--servers", "20", "--sites", "3", "--document", "10", "--viewers", "3", "--runs", "2")
    done = subprocess.run(
        [str(installation.python()), "-P", "-c", COMMAND, "api", *sizes, "-o", "json"],
        capture_output=True,
        check=True,
        timeout=120,
    )
    found = saving.of(done.stdout.decode().splitlines(), "api").figures
    assert len(found) == 13 * 3
    assert all(one.value > 0 for one in found)


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_real_branches_get_two_changes_and_a_release_through_a_limited_uplink():
    options = (
        "--branches",
        "2",
        "--changes",
        "1",
        "--idle-seconds",
        "0.1",
        "--uplink",
        "20Mbit",
        "-o",
        "json",
    )
    done = subprocess.run(
        [str(installation.python()), "-P", "-c", COMMAND, "chain", *options],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    figures = saving.of(done.stdout.split("\n"), "branches").figures
    values = {one.figure: one.value for one in figures if one.case == "Tiercast, 2 branches"}
    assert values.keys() >= table.DAY_TITLES.keys()
    assert values["release_needed_ms"] == 1600
    assert values["all_cpu_us"] >= values["all_office_cpu_us"] > 0


@pytest.mark.extended
@pytest.mark.timeout(600)
def test_the_memory_of_an_installed_branch_grows_with_its_programs(tmp_path):
    archive = release_builds.Builder(tmp_path).build("9.0.0")
    figures = {one.figure: one.value for one in branch_memory.measure(archive, settle_s=0)}
    assert figures["ten_programs_bytes"] > figures["one_program_bytes"] > figures["further_program_bytes"] > 0
