"""`tiercast bench metrics`: measures what a program's port, its metrics and a watched change cost an idle branch, and
whether large metrics delay a probe. All branches run at the same time, under one head office.
"""

import itertools
import json
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator

import click

from bench import measures, showing
from bench.chain import branches, counters, servers
from bench.demo import addresses, cluster, observe, story
from bench.propagation import cpu_load
from tiercast.common import limits
from tiercast_cli.console.output import printing

BENCH = "metrics"
PORT, PROBE_S, LARGE_BYTES = 8080, 0.1, 5 * 2**20
ROLES = ("plain", "watched", "plain", "watched", "plain", "watched", "large")
"""The role of each branch. A role reads the folder of the same name."""
_PROGRAM = """
import http.server, sys, time
address, port, size, log = sys.argv[1], int(sys.argv[2]), int(sys.argv[3]), open(sys.argv[4], "a", buffering=1)
def series(route):
    name, labels = "http_request_duration_seconds_", 'route="/r%d",method="GET",code="200"' % route
    buckets = "".join('%sbucket{%s,le="%d"} 7\\n' % (name, labels, limit) for limit in range(12))
    return buckets + "%ssum{%s} 0.5\\n%scount{%s} 7\\n" % (name, labels, name, labels)
page = "".join(map(series, range(max(size // len(series(0)), 5)))).encode()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        print(self.path, time.monotonic(), file=log)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(page if self.path == "/metrics" else b"")
    def log_message(self, *words):
        pass
http.server.ThreadingHTTPServer((address, port), Handler).serve_forever()
"""
_READING_S = 1.0  # a probe that arrives within this time after a request for the metrics counts as concurrent


@click.command()
@click.option(
    "--minutes",
    type=click.IntRange(1, 8),
    default=5,
    show_default=True,
    help="How long the branches idle. The watch of a change ends after ten minutes.",
)
@printing.output_option("table", "json")
def metrics(form: str, minutes: int) -> int:
    """Measure the CPU time of idle branches with and without metrics and a watched change, and the delay of probes
    while 5 MiB of metrics are read.
    """
    return showing.drain(showing.Showing(form, None), measure(limits.PROBATION_S + 5, minutes * 60))


def measure(settle_s: float, idle_s: float) -> Iterator[measures.Measure]:
    """Yield the figures. The idle time begins `settle_s` after the change. Raises `UnseenError` on a failure."""
    places = branches.places(len(ROLES))
    named = {place.name: place for place in (branches.HEAD_OFFICE, *places)}
    with cluster.World(
        named, branches.COMMAND_S, has_short_times=False
    ) as world:  # with short times, no change is watched
        _start(world, places)
        load, own_s = cpu_load.Watch(), counters.tree_cpu_s(os.getpid())
        changed = story.good(world.run("kv", "put", "watched/tax", "2"))
        if "watches the change" not in changed.out + changed.stderr:
            raise observe.UnseenError("the coordinator does not watch the change")
        showing.progress("idling")
        time.sleep(settle_s)
        before = [_cpu_s(world, place) for place in places]
        time.sleep(idle_s)
        used: dict[str, list[float]] = {}
        for role, place, earlier in zip(ROLES, places, before, strict=True):
            used.setdefault(role, []).append(counters.growth(earlier, _cpu_s(world, place)) / idle_s * 1e6)
        delays = _probe_delays(world)
        foreign = round(load.foreign_excluding_children(counters.tree_cpu_s(os.getpid()) - own_s), 3)
    plain, watched = statistics.fmean(used["plain"]), statistics.fmean(used["watched"])
    idle = {"plain_cpu_us": plain, "watched_cpu_us": watched, "cpu_ratio": watched / plain}
    for case, figures in (("An idle branch, per second", idle), ("A probe, with 5 MiB of metrics", delays)):
        for name, value in figures.items():
            yield measures.Measure(bench=BENCH, case=case, figure=name, value=round(value, 3), foreign=foreign)


def _start(world: cluster.World, places: list[addresses.ServerAddress]) -> None:
    showing.progress(f"starting {len(places)} branches")
    servers.start_first_server(world, branches.HEAD_OFFICE)
    for place in places:
        servers.join(world, branches.HEAD_OFFICE, place)
        world.start(place.name)
    folders = [f"{role}/" for role in dict.fromkeys(ROLES)]
    for folder in folders:
        story.good(world.run("kv", "put", f"{folder}tax", "1"))
    (world.root / "program.py").write_text(_PROGRAM, encoding="utf-8")
    roles = {role: {"type": "process", "params": _params(world, role)} for role in ROLES}
    templates = {role: {"roles": {role: entry}} for role, entry in roles.items()}
    sites = {
        place.site: {"like": role, "servers": {"a": {"address": place.address, "roles": [role]}}}
        for role, place in zip(ROLES, places, strict=True)
    }
    document = {"schema": "tiercast/2", "site_templates": templates, "sites": sites, "keys": {"publish": folders}}
    path = world.root / "branches.json"
    path.write_text(json.dumps(document), encoding="utf-8")
    story.good(world.run("apply", str(path), "--yes", "--keep", "0", "--wait", "all", "--timeout", story.WAIT))


def _params(world: cluster.World, role: str) -> dict[str, object]:
    arguments = ("{address}", PORT, LARGE_BYTES if role == "large" else 0, world.root / f"{role}.requests")
    probe = {"http": {"port": PORT, "path": "/health"}, "interval": f"{PROBE_S}s"}
    return {
        "command": [sys.executable, "-S", str(world.root / "program.py"), *map(str, arguments)],
        "settings": f"{role}/",
        **({} if role == "plain" else {"metrics": {"port": PORT}}),
        **({"health": probe} if role == "large" else {}),
        "ready": {"after": "1s"},
    }


def _cpu_s(world: cluster.World, place: addresses.ServerAddress) -> counters.Counts:
    """Return the CPU time of a branch's processes, without its program."""
    pids = counters.descendants(world.shells[place.name].pid)
    return counters.cpu_s(pid for pid in pids if b"program.py" not in counters.command_line(pid))


def _probe_delays(world: cluster.World) -> dict[str, float]:
    """Return by how much the time between two probes exceeds their interval, during a reading and otherwise."""
    requests = [line.split() for line in (world.root / "large.requests").read_text(encoding="utf-8").splitlines()]
    readings, probes = ([float(at) for path, at in requests if path == one] for one in ("/metrics", "/health"))
    delays: dict[str, list[float]] = {"reading": [], "other": []}
    for earlier, later in itertools.pairwise(probes):
        is_reading = any(earlier - _READING_S < at < later for at in readings)
        delays["reading" if is_reading else "other"].append((later - earlier - PROBE_S) * 1000)
    if not all(delays.values()):
        raise observe.UnseenError("the program has seen too few probes or requests for its metrics")
    summaries: dict[str, Callable[[list[float]], float]] = {"median": statistics.median, "longest": max}
    return {f"{kind}_{name}_delay_ms": of(some) for kind, some in delays.items() for name, of in summaries.items()}
