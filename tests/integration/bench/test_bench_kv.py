"""The harness of `tiercast bench kv`: what it counts is what was done. Not how fast that is."""

import asyncio
import os
import subprocess
import time

import pytest

from bench import measures, saved
from bench.kv import cluster_memory, load, local, memory, python_client, restart, systems
from tests.support import installation

pytestmark = [pytest.mark.integration, pytest.mark.extended]


class Memory:
    """Keys in this process."""

    name = "memory"

    def __init__(self) -> None:
        self.puts = 0
        self.followed: list[systems.OnEvents] = []

    def pids(self) -> list[int]:
        return [os.getpid()]

    async def put(self, key: str, value: bytes) -> None:
        assert key
        assert value == load.VALUE
        await asyncio.sleep(0)
        self.puts += 1
        for callback in self.followed:
            callback(1)

    async def follow(self, callback: systems.OnEvents) -> None:
        self.followed.append(callback)
        callback(0)
        await asyncio.Event().wait()


def figures(found: list[measures.Measure]) -> dict[str, float]:
    assert {one.bench for one in found} == {"kv"}
    assert list(saved.of([measures.line(one) for one in found], "kv").figures) == found
    return {one.figure: one.value for one in found}


def test_puts_are_counted_by_the_clock() -> None:
    system, began = Memory(), time.monotonic()
    result = figures(asyncio.run(load.puts(system, 4, 0.1)))
    span_ms = (time.monotonic() - began) * 1000
    assert 0 < result["per_put_ms"] * system.puts <= span_ms
    assert result["put_p50_ms"] <= result["put_p99_ms"]


def test_systems_take_turns_and_report_their_medians() -> None:
    turns, values = [], iter((1, 20, 9, 30, 2, 10))

    async def measure(system, clients, seconds):
        turns.append((system, clients, seconds))
        return [measures.Measure(bench="kv", case=system, figure="per_put_ms", value=next(values), foreign=0.0)]

    found = asyncio.run(load.take_turns(measure, ("ours", "peer"), 64, 3.0))
    assert turns == [("ours", 64, 1.0), ("peer", 64, 1.0)] * 3
    assert [(one.case, one.value) for one in found] == [("ours", 2), ("peer", 20)]


def test_every_watcher_receives_every_put() -> None:
    system = Memory()
    result = figures(asyncio.run(load.events(system, 50)))
    assert system.puts == 50
    assert len(system.followed) == load.WATCHERS
    assert result["per_event_ms"] > 0
    assert result["server_rss_bytes"] > 1e6


def test_all_local_watchers_are_notified() -> None:
    result = figures(asyncio.run(local.measure(20, 2)))
    assert result["all_told_ms"] > 0


@pytest.mark.etcd
def test_the_python_clients_are_compared_in_one_run() -> None:
    rows = [f"--row={row}" for row in ("get", "watch", "free_lock", "lock", "concurrent")]
    command = [installation.command(), "bench", "kv", "--python", "--members=1"]
    result = subprocess.run(
        [*command, *rows, "--seconds=0.1", "-o", "json"], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    values = {(one.case, one.figure): one.value for one in saved.of(result.stdout.splitlines(), "kv").figures}
    expected = [(row, "etcd3", "built-in") for row in ("get", "watch", "free_lock", "lock")]
    expected += [("concurrent", "aetcd", "built-in"), ("get", "etcd3", "etcd"), ("free_lock", "etcd3", "etcd")]
    for row, peer, store in expected:
        cases = [python_client.describe_case(name, 1, store) for name in ("tiercast", peer, f"tiercast against {peer}")]
        ours, theirs = (values[case, f"{row}_p50_ms"] for case in cases[:2])
        ratio = values[cases[2], f"{row}_ratio"]
        assert min(ours, theirs) > 0
        assert ratio == pytest.approx(ours / theirs, rel=0.01)


@pytest.mark.etcd
def test_the_memory_of_both_systems_is_measured_in_each_phase(monkeypatch) -> None:
    monkeypatch.setattr(memory, "LOADS", ((200, 100 * 1024),))
    monkeypatch.setattr(memory, "SETTLE_S", 0.3)
    found = {(one.case.partition(",")[0], one.figure): one.value for one in asyncio.run(memory.measure(1.0))}
    assert len(found) == 10
    for system in (systems.LISTENER, "etcd"):
        assert found[system, "memory_filled_mib"] > found[system, "memory_empty_mib"] + 10


@pytest.mark.etcd
def test_the_memory_of_three_members_is_measured_except_while_a_member_is_stopped(monkeypatch) -> None:
    monkeypatch.setattr(memory, "LOADS", ((200, 100 * 1024),))
    found = {(one.case.partition(", ")[2], one.figure): one.value for one in asyncio.run(cluster_memory.measure(1.0))}
    assert len(found) == 14
    assert (cluster_memory.SERVERS["c3"], "memory_outage_peak_mib") not in found
    for server in cluster_memory.SERVERS.values():
        assert found[server, "memory_return_peak_mib"] > found[server, "memory_empty_mib"] + 10


@pytest.mark.etcd
def test_both_systems_are_restarted_with_their_keys(monkeypatch) -> None:
    monkeypatch.setattr(restart, "ROUNDS", 1)
    monkeypatch.setattr(restart, "SETTLE_S", 0.0)
    found = asyncio.run(restart.measure(250))
    assert [(one.case, one.figure) for one in found] == [
        (f"{system}, restart with 250 keys", figure)
        for system in (systems.LISTENER, "etcd")
        for figure in ("first_get_s", "first_put_s")
    ]
    assert 0 < found[0].value <= found[1].value


@pytest.mark.etcd
@pytest.mark.system
def test_a_change_of_settings_is_timed_until_all_programs_of_each_system_have_acknowledged_it() -> None:
    argv = (installation.command(), "bench", "kv", "--settings", "3", "--changes", "2", "-o", "json")
    found = saved.of(subprocess.check_output(argv, text=True).splitlines(), "kv").figures
    times = {one.case.partition(",")[0]: one.value for one in found if one.figure == "last_ack_ms"}
    ratios = [one.value for one in found if one.figure == "last_ack_ratio"]
    assert ratios == [pytest.approx(times["tiercast"] / times[peer], rel=0.01) for peer in ("etcd", "aetcd")]


@pytest.mark.system
def test_the_cost_of_reports_is_the_difference_to_the_same_programs_without_them() -> None:
    argv = (installation.command(), "bench", "kv", "--idle-settings", "3", "--store", "built-in", "-o", "json")
    found = saved.of(subprocess.check_output(argv, text=True).splitlines(), "kv").figures
    shares = {one.figure.removesuffix("_cpu_percent"): one.value for one in found}
    assert min(shares["settings"], shares["watches"]) > 0
    assert shares["reports"] == pytest.approx(shares["settings"] - shares["watches"], abs=0.001)


def run_bench(*options: str) -> dict[tuple[str, str], float]:
    argv = (installation.command(), "bench", "kv", *options, "--changes", "1", "-o", "json")
    found = saved.of(subprocess.check_output(argv, text=True).splitlines(), "kv").figures
    return {(one.case.partition(";")[0], one.figure): one.value for one in found}


@pytest.mark.etcd
@pytest.mark.system
def test_good_and_rejected_changes_reach_the_simulated_servers_and_each_has_a_baseline() -> None:
    found = run_bench("--staged", "10")
    works = [work for work, figure in found if figure == "work_ms"]
    assert works[:3] == ["A good change to 10 sites", "Going back at the pilot", "Going back in the last stage"]
    assert [found[work, "baseline_ms"] > 0 < found[work, "work_ms"] for work in works] == [True] * 5
    assert found["Watched changes at 10 sites: 1", "core_percent"] > 0


@pytest.mark.system
def test_each_wait_for_real_programs_has_a_baseline() -> None:
    found = run_bench("--waits", "short")
    works = [work for work, figure in found if figure == "work_ms"]
    assert [found[work, "baseline_ms"] > 0 < found[work, "work_ms"] for work in works] == [True] * 6


@pytest.mark.system
def test_the_puts_of_two_installations_are_compared() -> None:
    found = run_bench("--baseline", str(installation.command()))
    assert len([figure for (_, figure), value in found.items() if figure == "baseline_ms" and value > 0]) == 4
