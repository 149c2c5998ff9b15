"""The headline figures of the manual are rendered from saved results."""

import os
import pathlib
import re
import shutil
import subprocess

import click.testing
import msgspec
import pytest

from bench import headline, headline_tables, machine, measures, report, runs, saved
from bench.kv import python_client
from bench.propagation.report import results

ROOT = pathlib.Path(headline.__file__).parents[1]
SAMPLE = saved.read([ROOT / "bench/results/two-cores/propagation-1KiB.jsonl"]).revisions[0]


def save(folder, name, times_ms, foreign=0.0):
    lines = [
        msgspec.structs.replace(SAMPLE, system=system, transport=transport, convergence_ms=ms, foreign=foreign)
        for (system, transport), ms in times_ms.items()
    ]
    (folder / f"{name}.jsonl").write_text("\n".join(map(results.line, lines)))


CHAIN = (
    ("Tiercast, 3 sites", "server_cpu_us", 20_000),
    *(("Tiercast, 100 sites", "server_cpu_us", value) for value in (29_000, 30_000, 90_000)),
    ("etcd, 100 sites", "rollout_ms", 2.5),
)
BRANCHES = (
    ("Tiercast, 100 branches", "all_ms", 4000),
    ("Tiercast, 100 branches", "all_cpu_us", 6e6),
    *((f"{system}, 100 branches", "idle_branch_memory_bytes", 2**20) for system in ("Tiercast", "Salt")),
    *((f"{system}, 100 branches", "idle_office_cpu_us", 9000) for system in ("Tiercast", "Salt")),
    ("Salt, 100 branches", "all_ms", 50_000),
    ("Salt, 100 branches", "all_cpu_us", 24e6),
)
KV = (
    ("tiercast https, puts of 100 bytes, 1 clients", "server_cpu_us_per_put", 1500),
    ("tiercast etcd listener, puts of 100 bytes, 1 clients", "server_cpu_us_per_put", 557),
    ("tiercast etcd listener, gets of 100 bytes, 64 clients", "server_cpu_us_per_get", 60),
    ("etcd, gets of 100 bytes, 64 clients", "server_cpu_us_per_get", 80),
    ("etcd, 3 members, leader frozen", "writes_stopped_s", 1.21),
    ("tiercast Python client, 3 members, leader frozen", "writes_stopped_s", 2.42),
    ("tiercast etcd listener, 3 members, leader with syncs of 0.5 s", "puts_in_a_minute", 1200),
    ("etcd, 3 members, leader with syncs of 0.5 s", "puts_in_a_minute", 120),
)
LINES = tuple(
    (f"{system}, TLS, verified and stored, 100 agents, 10 sites; {line}", "converged_ms", value)
    for system, line, value in (
        ("tiercast", "600 ms, 256 kbit/s, 1% loss", 1644),
        ("tiercast", "600 ms, 256 kbit/s", 642),
        ("nats-leaf", "600 ms, 256 kbit/s", 973),
        ("tiercast", "80 ms", 150),
        ("etcd", "80 ms", 200),
        ("nats-leaf", "80 ms", 100),
    )
)
RESTARTS = [
    (f"{system}, restart with 1,000 keys", f"first_{request}_s", seconds)
    for system, seconds in (("tiercast etcd listener", 3.0), ("etcd", 2.0))
    for request in ("get", "put")
]
FULL = {("tiercast", "tls"): 777.0, ("etcd", "tls"): 1554.0, ("nats", "tls"): 518.0}


def save_chain(folder, foreign=0.0, file="chain", figures=CHAIN):
    lines = [
        measures.line(measures.Measure(bench="chain", case=case, figure=name, value=value, foreign=foreign))
        for case, name, value in figures
    ]
    (folder / f"{file}.jsonl").write_text("\n".join(lines))


def save_every_section(tmp_path):
    peers = {(name, "plain"): 20.0 for name in headline_tables.TRANSPORT_PEERS}
    ours = {("tiercast", "tls"): 58.0, ("tiercast", "plain"): 44.0}
    save(tmp_path, headline_tables.PRODUCT, peers | ours | {("nats", "tls"): 30.0})
    save(tmp_path, headline_tables.MINIMAL, ours | {(headline_tables.TREE, "plain"): 40.0})
    save(tmp_path, headline_tables.FULL, FULL)
    for name in ("footprint", "lines-idle"):
        shutil.copy(ROOT / f"bench/results/two-cores/{name}.jsonl", tmp_path)
    for file, *figure in (
        ("kv-import", "kv import, 20,000 keys", "import_s", 2.5),
        ("kv-render", "kv render, put to reload", "reload_p50_ms", 9.0),
        ("startup", "kv get", "elapsed_ms", 150),
        ("applications", "10 programs, ratio", "change_cpu_ratio", 1.1),
    ):
        save_chain(tmp_path, file=file, figures=[figure])
    save_chain(tmp_path)
    save_chain(tmp_path, file=headline_tables.BRANCHES, figures=BRANCHES)
    save_chain(tmp_path, file="kv", figures=KV)
    save_chain(tmp_path, file="kv-restart", figures=RESTARTS)
    exports = [
        (f"{name}, export, 9 keys", "elapsed_s", seconds) for name, seconds in (("tiercast", 3.0), ("etcd", 2.0))
    ]
    save_chain(tmp_path, file="kv-large", figures=[*exports, ("relay with an etcd port", "rss_bytes", 2**26)])
    for file in ("kv-staged", "kv-waits", "kv-baseline"):
        save_chain(tmp_path, file=file, figures=[("Work; Other", "work_ms", 30), ("Work; Other", "baseline_ms", 20)])
    folders = [("Work; Other", "work_ms", 30), ("Work; Other", "baseline_ms", 20), ("new folders", "cpu_ms", 5)]
    save_chain(tmp_path, file="kv-folders", figures=folders)
    save_chain(tmp_path, file="lines", figures=LINES)
    sends = (
        ("nats, 1 x 9", "branch_cpu_us_per_entry", 400),
        ("tiercast, 1 x 9", "branch_cpu_us_per_entry", 600),
    )
    save_chain(tmp_path, file="outbox-send", figures=sends)
    times = {"tiercast": 8, "etcd": 10, "aetcd": 4}
    acks = [(f"{name}, one change to 9 programs", "last_ack_ms", ms) for name, ms in times.items()]
    save_chain(tmp_path, file="kv-settings", figures=acks)
    shares = {"settings": 12.5, "watches": 10, "reports": 2.5}
    idle = [("tiercast, 9 idle programs, etcd store", f"{name}_cpu_percent", share) for name, share in shares.items()]
    save_chain(tmp_path, file="kv-settings-idle", figures=idle)
    site_values = [
        (f"tiercast, values at {sites} sites", figure, ms * sites)
        for sites in (10, 100)
        for figure, ms in (("one_site_cpu_ms", 2), ("shared_cpu_ms", 6), ("shared_without_sections_cpu_ms", 4))
    ]
    save_chain(tmp_path, file="kv-site-values", figures=site_values)
    sizes = [
        (f"{system}, 9 values of 1 B", f"memory_{phase}_mib", size)
        for system, size in (("tiercast etcd listener", 30), ("etcd", 40))
        for phase in headline_tables.MEMORY_PHASES
    ]
    sizes += [
        (f"three members, {server}", f"memory_{phase}_mib", size)
        for server, size in (("active coordinator", 50), ("standby", 45))
        for phase in headline_tables.CLUSTER_MEMORY_PHASES
    ]
    save_chain(tmp_path, file="kv-memory", figures=sizes)
    clients = python_client.to_figures(
        "get", 3, {"tiercast": 0.0005, "etcd3": 0.002, python_client.FASTEST: 0.001}, 0.0
    )
    for row in ("put", "watch", "free_lock", "lock"):
        clients += python_client.to_figures(row, 3, {"tiercast": 0.001, python_client.FASTEST: 0.002}, 0.0)
    in_etcd = python_client.to_figures("get", 3, {"tiercast": 0.004, "etcd3": 0.002}, 0.0)
    clients += [msgspec.structs.replace(one, case=f"{one.case}, store in etcd") for one in in_etcd]
    (tmp_path / "kv-python.jsonl").write_text("\n".join(map(measures.line, clients)))


def test_every_block_is_rendered_and_each_ratio_comes_from_one_run(tmp_path):
    save_every_section(tmp_path)
    pages = [pathlib.Path(shutil.copy(ROOT / name, tmp_path)) for name in ("README.md", "docs/bench.md")]
    pages.append(shutil.copy(ROOT / "bench/README.md", tmp_path / "guide.md"))
    pages.append(pathlib.Path(shutil.copy(ROOT / "docs/how-to/etcd-store.md", tmp_path)))
    assert headline.update(tmp_path, pages) == []
    readme, manual = pages[0].read_text(), "".join(page.read_text() for page in pages[1:])
    assert "| 9 values of 1 B | Filled | 30 MiB | 40 MiB | 0.75 |" in manual
    assert "| Export, 9 keys | 3.00 s | 2.00 s | 1.50 |" in manual
    assert "| Memory of a relay with an etcd port | 64.0 MiB | - | - |" in manual
    assert "| Work | 30.0 ms | Other | 20.0 ms | 1.50 |" in manual
    assert "| Peak while that standby catches up | 50 MiB | 45 MiB |" in manual
    assert "| 9 idle programs, etcd store | 12.5% | 10.0% | 2.5% |" in manual
    assert "| A change everywhere: time | 4.0 s | 50.0 s | 0.08 |" in manual
    assert "| CPU time of a change to 100 branches | 6.0 s | Salt: 24.0 s | 0.25 |" in readme
    assert "| A setting to 9 programs | 8 ms | etcd: 4 ms | 2.00 |" in readme
    assert "| A change to 1,000 servers on loopback | 777 ms | NATS: 518 ms | 1.50 |" in readme
    assert "| A change to 100 servers, 80 ms round trip | 150 ms | NATS with leaf nodes: 100 ms | 1.50 |" in readme
    assert re.findall(r">([\d.]+)</text>", (tmp_path / headline.CHART).read_text()) == re.findall(
        r"(?m)\| ([\d.]+) \|$", readme
    )
    assert "| The product's agents, mutual TLS | 58 ms | 2.90 |" in manual
    assert "| Minimal agents, no TLS | 44 ms | 1.10 |" in manual
    assert "| NATS | 518 ms | 1.50 |" in manual
    assert "| NATS, mutual TLS | 30 ms | 1.50 |" in manual
    assert "| At the branch | 600 µs | 400 µs | 1.50 |" in manual
    assert "| Get | 3 | 0.50 ms | 2.00 ms | 0.25 | 1.00 ms | 0.50 |" in manual
    assert "| Get, in Python | 500 µs | etcd: 1,000 µs | 0.50 |" in readme
    assert "| CPU time per put, one member, one client | 557 µs | - | - |" in manual
    assert "| CPU time per get, one member, 64 clients | 60 µs | 80 µs | 0.75 |" in manual
    assert "| Write outage of the default Python client, leader frozen | 2.4 s | 1.2 s | 2.00 |" in manual
    assert "| Mean time per put, leader with a slow disk | 50.00 ms | 500.00 ms | 0.10 |" in manual
    assert "| Until the first put | 3.0 s | 2.0 s | 1.50 |" in manual
    assert "| 600 ms, 256 kbit/s | 642 ms | 973 ms | 0.66 | - | - |" in manual
    assert "| Branch server at another site: CPU time | 20 ms | 30 ms | - |" in manual
    assert "| From the activation to the last acknowledgement | - | - | 2.5 ms |" in manual
    assert "| Get | 3 | 4.00 ms | 2.00 ms | 2.00 | - | - |" in manual
    assert "| CPU time of a change at one site | 200 ms | A tenth of the sites | 20 ms | 10.00 |" in manual
    assert "| CPU time of a shared change | 600 ms | No sections | 400 ms | 1.50 |" in manual
    assert "| kv render | 9.0 ms |" in manual
    assert "| etcd's watchers in threads | 8 ms | 10 ms | 0.80 |" in manual
    assert "| kv import, 20,000 keys | 2.5 s |" in manual
    assert all(f"<!-- figures: {name} -->" in manual for name in headline_tables.TABLES)


def encode_run(ours_s, etcd_s, version="0.9.0", etcd="3.6.5", foreign=0.0):
    where = machine.Machine(
        machine="CPU", cores=2, memory_bytes=1, kernel="6", python="3.13", fsync_ms=1, day="2027-01-01",
        tiercast=version, versions={"etcd": f"etcd Version: {etcd}"},
    )  # fmt: skip
    figures = [
        measures.Measure(bench="kv", case=f"{system}, restart", figure="first_get_s", value=value, foreign=foreign)
        for system, value in (("tiercast", ours_s), ("etcd", etcd_s))
    ]
    return b"".join(msgspec.json.encode(line) + b"\n" for line in (where, *figures))


def add_run(folder, *times_s, **setup):
    """Add a run, and return the message, the problems and the rendered page."""
    (folder / "new").write_bytes(encode_run(*times_s, **setup))
    message = runs.add(folder / "kv-restart.jsonl", folder / "new")
    (page := folder / "page.md").write_text("<!-- figures: kv-restart -->\nold\n<!-- end of figures -->\n")
    return message, headline.update(folder, [page]), page.read_text()


def test_a_figure_is_the_median_of_the_last_three_runs_with_their_range(tmp_path):
    _, _, text = add_run(tmp_path, 50, 1)
    assert "| 50.0 s | 1.0 s | 50.00 |" in text
    assert "One run of version 0.9.0, 2027-01-01: CPU, 2 cores, Python 3.13, etcd 3.6.5." in text
    add_run(tmp_path, 2, 4)
    add_run(tmp_path, 9, 3)
    message, problems, text = add_run(tmp_path, 3, 2)
    assert (message, problems) == ("kv-restart.jsonl has 3 of 3 runs", [])
    # The ratio is the median of the runs' ratios, not the ratio of the medians.
    assert "| 3.0 s (2.0\u20139.0) | 3.0 s (2.0\u20134.0) | 1.50 (0.50\u20133.00) |" in text
    assert "Median and range of 3 runs of version 0.9.0" in text


def test_the_readme_shows_the_run_with_the_median_ratio(tmp_path):
    save_every_section(tmp_path)
    start = encode_run(1, 1).splitlines()[0].decode()
    lines = []
    for times_ms in ((20, 40), (90, 30), (30, 20)):
        lines.append(start)
        for name, ms in zip(("tiercast", "aetcd"), times_ms, strict=True):
            case = f"{name}, one change to 9 programs"
            lines.append(measures.line(measures.Measure(bench="kv", case=case, figure="last_ack_ms", value=ms)))
    (tmp_path / "kv-settings.jsonl").write_text("\n".join(lines))
    (page := tmp_path / "page.md").write_text("<!-- figures: headline -->\nold\n<!-- end of figures -->\n")
    assert headline.update(tmp_path, [page]) == []
    assert "| A setting to 9 programs | 30 ms | etcd: 20 ms | 1.50 |" in page.read_text()
    assert "Versions: Tiercast 0.9.0 and unknown, etcd 3.6.5, " in page.read_text()  # the other files name no version


@pytest.mark.parametrize(
    ("ours", "theirs", "ratio"),
    [((187.5, "188 ms"), (214.4, "214 ms"), "0.88"), ((1040, "1.0 s"), (799.6, "800 ms"), "1.25")],
)
def test_a_ratio_in_the_readme_is_that_of_the_printed_times(ours, theirs, ratio):
    ours, theirs = (runs.Figure(value, {value: text}.get) for value, text in (ours, theirs))
    found = headline_tables.Comparison("A change", ours, "etcd", theirs).ratio
    assert found.format(found.value) == ratio


@pytest.mark.parametrize(
    ("puts", "cells"),
    [((0, 120), "no put completed | 500.00 ms | -"), ((120, 0), "500.00 ms | no put completed | 0.00")],
)
def test_a_cluster_that_a_slow_disk_stops_stays_in_the_table(tmp_path, puts, cells):
    cases = (f"{system}, 3 members, leader with syncs of 0.5 s" for system in ("tiercast etcd listener", "etcd"))
    figures = [(case, "puts_in_a_minute", count) for case, count in zip(cases, puts, strict=True)]
    save_chain(tmp_path, file="kv", figures=figures)
    (page := tmp_path / "page.md").write_text("<!-- figures: kv -->\nold\n<!-- end of figures -->\n")
    assert headline.update(tmp_path, [page]) == []
    assert f"| Mean time per put, leader with a slow disk | {cells} |" in page.read_text()


def test_runs_of_different_versions_are_never_combined(tmp_path):
    add_run(tmp_path, 1, 1, version="0.8.0")
    for setup in ({}, {"etcd": "3.7.0"}):
        message, _, text = add_run(tmp_path, 2, 1, **setup)
        assert message == "kv-restart.jsonl has 1 of 3 runs; dropped 1 run of another setup"
        assert "One run of version 0.9.0" in text


def test_a_loaded_run_is_not_counted_and_is_the_first_to_be_replaced(tmp_path):
    add_run(tmp_path, 1, 1)
    message, problems, text = add_run(tmp_path, 90, 1, foreign=0.5)
    assert "loaded during 2 figures" in message
    assert problems[0].startswith("omitted run 2 of kv-restart.jsonl")
    assert "One run of" in text
    add_run(tmp_path, 2, 1)
    _, problems, text = add_run(tmp_path, 3, 1)
    assert not problems
    assert "| 2.0 s (1.0\u20133.0) |" in text


def test_a_figure_that_some_runs_lack_says_how_many_runs_it_has():
    def figure(value):
        return runs.Figure(value, "{:.0f} ms".format)

    assert runs.combine([[("a", figure(1), None)], [("a", figure(1), figure(5))]]) == [["a", "1 ms", "5 ms in 1 run"]]


def test_the_script_adds_a_run_each_time_that_a_section_is_named_and_keeps_them_after_a_failure(tmp_path):
    (tmp_path / "run").write_bytes(encode_run(2, 1))
    program = tmp_path / "tiercast"
    program.write_text(f'#!/bin/sh\n[ "$2" = report ] || cat {tmp_path}/run\n')
    program.chmod(0o755)

    def measure(*sections):
        words = [ROOT / "bench/results/measure.sh", tmp_path, *sections]
        code = subprocess.run(words, env=os.environ | {"PROGRAM": str(program)}, check=False).returncode
        return code, len(runs.read(tmp_path / "kv-restart.jsonl"))

    assert measure("kv-restart", "kv-restart") == (0, 2)
    (tmp_path / "run").unlink()
    assert measure("kv-restart") == (1, 2)


def test_the_pages_show_the_saved_results(tmp_path):
    for name in ("README.md", "docs/bench.md", "docs/how-to/etcd-store.md", "bench/README.md"):
        page = pathlib.Path(shutil.copy(ROOT / name, tmp_path))
        headline.update(ROOT / "bench/results/two-cores", [page])
        assert page.read_text() == (ROOT / name).read_text(), "run `bench/results/measure.sh two-cores pages`"


def test_a_report_of_several_machines_names_the_machine_of_each_file(tmp_path):
    figure = measures.line(measures.Measure(bench="kv", case="etcd", figure="put_ms", value=1, foreign=0.0))
    for name in ("fast", "slow"):
        where = machine.Machine(machine=name, cores=2, memory_bytes=1, kernel="6", python="3", fsync_ms=1, versions={})
        (tmp_path / f"{name}.jsonl").write_text(f"{msgspec.json.encode(where).decode()}\n{figure}\n")
    files, page = sorted(map(str, tmp_path.iterdir())), tmp_path / "page.md"
    assert click.testing.CliRunner().invoke(report.report, [*files, "--markdown", str(page)]).exit_code == 0
    assert re.findall(r"\| (\w+)\.jsonl \| (\w+),", page.read_text()) == [("fast", "fast"), ("slow", "slow")]


def test_a_minority_of_loaded_samples_is_omitted_and_reported(tmp_path):
    def render(*samples):
        figures = (
            measures.Measure(bench="chain", case="Salt, 100 branches", figure="one_ms", value=value, foreign=foreign)
            for value, foreign in samples
        )
        (tmp_path / "branches.jsonl").write_text("\n".join(map(measures.line, figures)))
        (page := tmp_path / "page.md").write_text("<!-- figures: branches -->\nold\n<!-- end of figures -->\n")
        return headline.update(tmp_path, [page]), page.read_text()

    problems, text = render((9000, 0.5), (2000, 0.0), (4000, 0.0))
    assert not problems
    assert "| - | 3.0 s | - |" in text
    assert "omits 1 sample of Salt" in text
    problems, text = render((9000, 0.5), (2000, 0.0))
    assert "loaded machine" in problems[0]
    assert "\nold\n" in text


def test_the_headline_is_not_rendered_without_a_peer_that_has_the_same_guarantees(tmp_path):
    page, text = tmp_path / "page.md", "<!-- figures: headline -->\nold\n<!-- end of figures -->\n"
    page.write_text(text)
    save_every_section(tmp_path)
    without_guarantees = [(case.replace(" TLS, verified and stored,", ""), *rest) for case, *rest in LINES]
    for full, lines, cause in (
        ({("tiercast", "tls"): 7.0, ("etcd", "tls"): 7.0, ("nats", "plain"): 7.0}, LINES, "no figures for nats"),
        (FULL, LINES[:-1], "no figure for nats-leaf in the row `A change to 100 servers, 80 ms round trip`"),
        (FULL, without_guarantees, "no figures for tiercast with TLS"),
    ):
        save(tmp_path, headline_tables.FULL, full)
        save_chain(tmp_path, file="lines", figures=lines)
        (problem,) = headline.update(tmp_path, [page])
        assert cause in problem
        assert page.read_text() == text


def test_figures_that_are_missing_or_from_a_loaded_machine_leave_the_page_unchanged(tmp_path):
    names = ("full", "memory", "chain")
    text = "".join(f"<!-- figures: {name} -->\nold\n<!-- end of figures -->\n" for name in names)
    save_chain(tmp_path, foreign=0.5)
    page = tmp_path / "page.md"
    page.write_text(text)
    save(tmp_path, headline_tables.FULL, {("tiercast", "tls"): 777.0}, foreign=0.5)
    loaded, missing, chain = headline.update(tmp_path, [page])
    assert "loaded machine" in loaded
    assert "loaded machine" in chain
    assert "footprint.jsonl does not exist" in missing
    assert page.read_text() == text
