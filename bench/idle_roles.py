"""`tiercast bench roles`: measures the cost of many idle programs, and how quickly a running program gets a new
parameter.

One server runs the coordinator, the domain centre, the web role and sleeping programs. The programs have one
worker process each or share one. CPU and memory are read from /proc after the system has converged and settled.
"""

import json
import os
import pathlib
import statistics
import time
from collections.abc import Iterator
from typing import Any

import click

from bench import measures, showing
from bench.chain import counters
from bench.demo import addresses, cleanup, cluster, observe
from bench.propagation import cpu_load, running_system
from tiercast_cli.console.output import printing

PLACE = addresses.ServerAddress("c1", "central", "127.0.34.1")
SETTLED_S = 5.0
WATCHED_S = 20.0
ANSWERS_S = 60.0
CHANGES = 10
TICKS = os.sysconf("SC_CLK_TCK")
_SEEN = 'trap \'cp "$0/word" "$1/seen"\' HUP; cp "$0/word" "$1/seen"; while :; do sleep 0.01; done'


@click.command()
@click.option("--roles", "count", type=click.IntRange(1, 1000), default=100, show_default=True)
@click.option("--one-node", is_flag=True, help="Run all programs in one worker process.")
@printing.output_option("table", "json")
def roles(form: str, count: int, *, one_node: bool) -> int:
    """Measure the memory and CPU time of a server with idle programs, and the time from `apply` until a program
    runs with a new parameter.
    """
    reporter = showing.Showing(form, None, wanted=6)
    return showing.drain(reporter, _measure(count, one_node=one_node))


def _measure(count: int, *, one_node: bool) -> Iterator[measures.Measure]:
    watch = cpu_load.Watch()
    time.sleep(1.0)
    foreign = round(watch.foreign(running_system.Stand()), 3)
    case = f"{count} idle programs, {'one node' if one_node else 'a node each'}"
    with cluster.World({PLACE.name: PLACE}) as world:
        _begin(world)
        _apply(world, count, "first", one_node=one_node)
        time.sleep(SETTLED_S)
        for name, value in _idle(world).items():
            yield measures.Measure(bench="roles", case=case, figure=name, value=value, foreign=foreign)
        for kind, hot in (("reload", True), ("restart", False)):
            took = [_change(world, count, f"{kind}{n}", hot=hot, one_node=one_node) for n in range(CHANGES)]
            name, value = f"{kind}_p50_ms", round(statistics.median(took), 1)
            yield measures.Measure(bench="roles", case=case, figure=name, value=value, foreign=foreign)


def _run(world: cluster.World, *words: str) -> None:
    """Run a `tiercast` command. Raises `UnseenError` if the command fails."""
    ran = world.run(*words)
    if ran.code:
        raise observe.UnseenError(f"`tiercast {words[0]}` failed: {ran.stderr or ran.out}")


def _begin(world: cluster.World) -> None:
    words = (
        "--name",
        PLACE.name,
        "--address",
        PLACE.address,
        "--site",
        PLACE.site,
        "--master-domain",
        "acme",
    )
    _run(world, "server", "init", *words, "--dir", str(world.directory(PLACE.name)))
    world.start(PLACE.name)
    until = time.monotonic() + ANSWERS_S
    while world.run("status").code:
        if time.monotonic() > until:
            raise observe.UnseenError(f"the server did not respond to `tiercast status` within {ANSWERS_S:g} s")


def _apply(world: cluster.World, count: int, word: str, *, one_node: bool, variable: str = "") -> None:
    own = {name: {"type": name[:-1], "order": 1} for name in ("mic1", "dc1", "ws1")}
    idle: dict[str, Any] = {"type": "process", "params": {"command": ["sleep", "1000000"]}}
    if one_node:
        idle["node"] = "all"
    watched = {
        "command": ["sh", "-c", _SEEN, "{files}", "{state}"],
        "files": {"word": word},
        "reload": "SIGHUP",
        "applied": ["true"],
        "environment": {"WORD": variable},
        "ready": {"after": "1ms"},
    }
    placed = {
        **own,
        "watched": {"type": "process", "params": watched},
        **{f"idle{n}": idle for n in range(count)},
    }
    document = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}},
        "sites": {PLACE.site: {"type": "master", "domains": ["acme"]}},
        "servers": {PLACE.name: {"interfaces": {"lan": PLACE.address}}},
        "roles": placed,
        "structure": {PLACE.site: {PLACE.name: list(placed)}},
    }
    path = world.root / "document.json"
    path.write_text(json.dumps(document), encoding="utf-8")
    _run(world, "apply", str(path), "--yes", "--timeout", "10m")


def _change(world: cluster.World, count: int, word: str, *, hot: bool, one_node: bool) -> float:
    """Apply a new parameter, and return the milliseconds from the creation of the revision until the program has
    read the parameter. The end time is the modification time of a file that the program writes.
    """
    _apply(world, count, word, one_node=one_node, variable="" if hot else word)
    seen = world.directory(PLACE.name) / "state" / "watched" / "seen"
    until = time.monotonic() + ANSWERS_S
    while seen.read_text(encoding="utf-8") != word:
        if time.monotonic() > until:
            raise observe.UnseenError(
                f"the test program did not receive the new parameter value {word} within {ANSWERS_S} s"
            )
        time.sleep(0.001)
    history = json.loads(world.run("history", "-o", "json").out)
    newest = max(item["issued"] for item in history["revisions"])
    return float(seen.stat().st_mtime - newest) * 1000


def _idle(world: cluster.World) -> dict[str, float]:
    """Measure the memory and CPU use of an idle server: once for the server agent, and once for all worker
    processes together.
    """
    shell = world.shells[PLACE.name].pid
    present = cleanup.lasting_pids(world.directory(PLACE.name))
    nodes = [pid for pid in present if pid != shell and _is_node(pid)]
    before = {pid: _cpu_s(pid) for pid in (shell, *nodes)}
    time.sleep(WATCHED_S)
    used = {pid: (_cpu_s(pid) - before[pid]) / WATCHED_S * 1000 for pid in before}
    return {
        "server_memory_bytes": counters.memory_bytes(shell),
        "server_cpu_ms_each_s": round(used[shell], 2),
        "nodes_memory_bytes": sum(map(counters.memory_bytes, nodes)),
        "nodes_cpu_ms_each_s": round(sum(used[pid] for pid in nodes), 2),
    }


def _is_node(pid: int) -> bool:
    return b"nodeagent\0node\0" in pathlib.Path(f"/proc/{pid}/cmdline").read_bytes()


def _cpu_s(pid: int) -> float:
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text(encoding="ascii").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS
