"""The headline figures of the manual are rendered from saved results."""

import pathlib
import re
import shutil

import click.testing
import msgspec

from bench import headline, machine, measures, report, saved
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
    ("Salt, 100 branches", "all_ms", 50_000),
    ("Salt, 100 branches", "all_cpu_us", 24e6),
)
KV = (
    ("tiercast https, puts of 100 bytes, 1 clients", "server_cpu_us_per_put", 1500),
    ("tiercast etcd listener, puts of 100 bytes, 1 clients", "server_cpu_us_per_put", 557),
    ("tiercast etcd listener, gets of 100 bytes, 64 clients", "server_cpu_us_per_get", 60),
    ("etcd, gets of 100 bytes, 64 clients", "server_cpu_us_per_get", 80),
    ("etcd, 3 members, leader frozen", "writes_stopped_s", 1.21),
)
LINES = tuple(
    (f"{system}, TLS, verified and stored, 100 agents; {line}", "converged_ms", value)
    for system, line, value in (
        ("tiercast", "600 ms, 256 kbit/s, 1% loss", 1644),
        ("tiercast", "600 ms, 256 kbit/s", 642),
        ("nats", "600 ms, 256 kbit/s", 973),
        ("tiercast", "80 ms", 150),
        ("etcd", "80 ms", 200),
        ("nats", "80 ms", 100),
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


def test_every_block_is_rendered_and_each_ratio_comes_from_one_run(tmp_path):
    peers = {(name, "plain"): 20.0 for name in headline.PEERS}
    ours = {("tiercast", "tls"): 58.0, ("tiercast", "plain"): 44.0}
    save(tmp_path, headline.PRODUCT, peers | ours | {("nats", "tls"): 30.0})
    save(tmp_path, headline.MINIMAL, ours | {(headline.TREE, "plain"): 40.0})
    save(tmp_path, headline.FULL, FULL)
    shutil.copy(ROOT / "bench/results/two-cores/footprint.jsonl", tmp_path)
    save_chain(tmp_path)
    save_chain(tmp_path, file=headline.BRANCHES, figures=BRANCHES)
    save_chain(tmp_path, file="kv", figures=KV)
    save_chain(tmp_path, file="kv-restart", figures=RESTARTS)
    save_chain(tmp_path, file="lines", figures=LINES)
    sends = (
        ("nats, 1 x 9", "branch_cpu_us_per_entry", 400),
        ("tiercast against nats, 1 x 9", "branch_cpu_ratio", 1.5),
    )
    save_chain(tmp_path, file="outbox-send", figures=sends)
    clients = python_client.to_figures("get", 3, {"tiercast": 0.0005, "etcd3": 0.002}, 0.0)
    (tmp_path / "kv-python.jsonl").write_text("\n".join(map(measures.line, clients)))
    pages = [pathlib.Path(shutil.copy(ROOT / name, tmp_path)) for name in ("README.md", "docs/bench.md")]
    pages.append(shutil.copy(ROOT / "bench/README.md", tmp_path / "guide.md"))
    assert headline.update(tmp_path, pages) == []
    readme, manual = pages[0].read_text(), pages[1].read_text() + pages[2].read_text()
    assert "| A change everywhere: time | 4.0 s | 50.0 s | 0.08 |" in manual
    assert "| A change everywhere: CPU time of all machines | 6.0 s | Salt: 24.0 s | 0.25 |" in readme
    assert "| A change to 1,000 servers on loopback | 777 ms | etcd: 1,554 ms | 0.50 |" in readme
    assert "| A change to 1,000 servers on loopback | 777 ms | NATS: 518 ms | 1.50 |" in readme
    assert "| A change to 100 servers over 80 ms | 150 ms | etcd: 200 ms | 0.75 |" in readme
    assert "| A change to 100 servers over 80 ms | 150 ms | NATS: 100 ms | 1.50 |" in readme
    assert re.findall(r">([\d.]+)</text>", (tmp_path / headline.CHART).read_text()) == re.findall(
        r"(?m)\| ([\d.]+) \|$", readme
    )
    assert "| The product's agents, mutual TLS | 58 ms | 2.9 |" in manual
    assert "| Minimal agents, no TLS | 44 ms | 1.1 |" in manual
    assert "| NATS | 518 ms | 1.50 |" in manual
    assert "| NATS, mutual TLS | 30 ms | 1.5 |" in manual
    assert "| At the branch | - | 400 µs | 1.50 |" in manual
    assert "| Get | 3 | 0.50 ms | 2.00 ms (0.25) | - |" in manual
    assert "| CPU time per put, one member, one client | 557 µs | - | - |" in manual
    assert "| CPU time per get, one member, 64 clients | 60 µs | 80 µs | 0.75 |" in manual
    assert "| Write outage after the leader is frozen | - | 1.2 s |" in manual
    assert "| Until the first put | 3.0 s | 2.0 s | 1.50 |" in manual
    assert "| 600 ms, 256 kbit/s | 642 ms | - | 973 ms | - |" in manual
    assert "| Branch server at another site: CPU time | 20 ms | 30 ms (1.50 times) | - |" in manual
    assert "| From the activation to the last acknowledgement | - | - | 2.5 ms |" in manual
    assert all(f"<!-- figures: {name} -->" in readme + manual for name in headline.BLOCKS)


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
    assert "3.0 s (2.0 s to 4.0 s)" in text
    assert "omits 1 sample of Salt" in text
    problems, text = render((9000, 0.5), (2000, 0.0))
    assert "loaded machine" in problems[0]
    assert "\nold\n" in text


def test_the_headline_is_not_rendered_without_a_peer_that_has_the_same_guarantees(tmp_path):
    page, text = tmp_path / "page.md", "<!-- figures: headline -->\nold\n<!-- end of figures -->\n"
    page.write_text(text)
    without_guarantees = [(case.replace(" TLS, verified and stored,", ""), *rest) for case, *rest in LINES]
    for full, lines, cause in (
        ({("tiercast", "tls"): 7.0, ("etcd", "tls"): 7.0, ("nats", "plain"): 7.0}, LINES, "no figures for nats"),
        (FULL, LINES[:-1], "no figure for nats at 80 ms"),
        (FULL, without_guarantees, "no figures for tiercast with TLS"),
    ):
        save(tmp_path, headline.FULL, full)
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
    save(tmp_path, headline.FULL, {("tiercast", "tls"): 777.0}, foreign=0.5)
    loaded, missing, chain = headline.update(tmp_path, [page])
    assert "loaded machine" in loaded
    assert "loaded machine" in chain
    assert "footprint.jsonl does not exist" in missing
    assert page.read_text() == text
