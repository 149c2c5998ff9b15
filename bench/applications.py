"""`tiercast bench applications`: what it costs to declare applications.

Two real systems run side by side on loopback addresses, with the same programs. Only one of them has the key
`applications`. Each system has a head office and one installed branch server, and its document lists further branches.
The systems take turns in changing one program, so that other load on the machine affects both alike.
"""

import contextlib
import os
import pathlib
import statistics
import time
from collections.abc import Iterator
from typing import Any

import click
import msgspec

from bench import footprint, measures, showing
from bench.chain import counters
from bench.demo import addresses, cleanup, cluster, observe
from bench.propagation import cpu_load
from tiercast_cli.console.output import printing
from tiercast_core.formats import yaml_output
from tiercast_core.host import procfs

HEAD, BRANCH = "c1", "b001-a"
SETTLED_S = 1.0  # work that follows the last acknowledgement belongs to the change too
_CPU_FIELDS = slice(11, 15)  # utime, stime, cutime and cstime, counted from the field after the command


@click.command()
@click.option(
    "--applications",
    "count",
    type=click.IntRange(1, 32),
    default=10,
    show_default=True,
    help="The number of applications.",
)
@click.option(
    "--branches",
    type=click.IntRange(1, 250),
    default=100,
    show_default=True,
    help="The number of branches in the document.",
)
@click.option(
    "--changes",
    type=click.IntRange(1, 1000),
    default=20,
    show_default=True,
    help="The number of measured changes.",
)
@printing.output_option("table", "json")
def applications(form: str, count: int, branches: int, changes: int) -> int:
    """Change one of several applications, and compare CPU time and memory with a document without applications."""
    return showing.drain(showing.Showing(form, None), _measure(count, branches, changes))


def document(count: int, branches: int, network: str, version: int, *, is_declared: bool) -> dict[str, Any]:
    """Return a chain whose branches run `count` programs. The first program has this version."""
    parts: dict[str, Any] = {
        f"app{number}": {
            "variables": {f"version{number}": str(1 if number else version)},
            "templates": {
                f"app{number}": {
                    "type": "process",
                    "params": {
                        "command": ["sleep", "1000000"],
                        "environment": {"VERSION": f"{{var:version{number}}}"},
                    },
                }
            },
        }
        for number in range(count)
    }
    joined = {
        key: {name: value for part in parts.values() for name, value in part[key].items()}
        for key in ("variables", "templates")
    }
    branch = {"network": "private", "roles": {name: {"like": name, "run_on": "all"} for name in parts}}
    return {
        "schema": "tiercast/2",
        **({"applications": parts} if is_declared else joined),
        "site_templates": {"branch": branch},
        "sites": {
            f"b{number:03}": {"like": "branch", "servers": {"a": f"{network}.{number + 1}"}}
            for number in range(1, branches + 1)
        },
    }


class _System:
    """One of the two systems, and the CPU time of its changes."""

    def __init__(self, stack: contextlib.ExitStack, count: int, branches: int, *, is_declared: bool) -> None:
        self._size, self._is_declared, self._version = (count, branches), is_declared, 0
        self._network = "127.0.46" if is_declared else "127.0.45"
        places = {
            HEAD: addresses.ServerAddress(HEAD, "central", f"{self._network}.1"),
            BRANCH: addresses.ServerAddress(BRANCH, "b001", f"{self._network}.2"),
        }
        self._world = world = stack.enter_context(cluster.World(places))
        self.cpu_s: dict[str, list[float]] = {HEAD: [], BRANCH: []}
        self._run(
            "server",
            "init",
            "--name",
            HEAD,
            "--address",
            places[HEAD].address,
            "--dir",
            str(world.directory(HEAD)),
        )
        world.start(HEAD)
        deadline = time.monotonic() + footprint.READY_S
        while world.run("status").code and time.monotonic() < deadline:
            time.sleep(0.2)
        self._run("server", "enroll", BRANCH, "-o", "branch.identity")
        world.start(BRANCH, world.root / "branch.identity")
        self.apply()
        while not self._has_converged():
            if time.monotonic() > deadline:
                raise observe.UnseenError(f"the programs did not become ready within {footprint.READY_S:g} s")

    def apply(self) -> None:
        """Apply the next version of the first program, and wait until the branch runs it."""
        self._version += 1
        content = document(*self._size, self._network, self._version, is_declared=self._is_declared)
        (self._world.root / "chain.yaml").write_text(yaml_output.dump(content), encoding="utf-8")
        self._run("apply", "chain.yaml", "--yes", "--keep", "0")

    def measure_change(self) -> None:
        before = {name: self.used_cpu_s(name) for name in self.cpu_s}
        self.apply()
        time.sleep(SETTLED_S)
        for name, samples in self.cpu_s.items():
            samples.append(self.used_cpu_s(name) - before[name])

    def figures(self) -> dict[str, float]:
        head_s, branch_s = (statistics.fmean(self.cpu_s[name]) for name in (HEAD, BRANCH))
        return {
            "head_office_cpu_s": head_s,
            "branch_cpu_s": branch_s,
            "change_cpu_s": head_s + branch_s,
            "branch_bytes": sum(map(counters.memory_bytes, cleanup.lasting_pids(self._world.directory(BRANCH)))),
        }

    def _has_converged(self) -> bool:
        status = msgspec.json.decode(self._world.run("status", "--site", "b001", "-o", "json").out)
        return bool(status["sites"][0]["sync"] == "converged")

    def used_cpu_s(self, server: str) -> float:
        """Return the CPU time of a server's processes, including their children that have exited."""
        ticks = 0
        for process in cleanup.belonging(self._world.directory(server)):
            with contextlib.suppress(OSError):
                stat = pathlib.Path(procfs.PROC, str(process.pid), "stat").read_text(encoding="utf-8")
                ticks += sum(map(int, stat.rpartition(")")[2].split()[_CPU_FIELDS]))
        return ticks / os.sysconf("SC_CLK_TCK")

    def _run(self, *words: str) -> None:
        if (result := self._world.run(*words, is_timed=True)).code:
            raise observe.UnseenError(f"`tiercast {' '.join(words)}` exited with code {result.code}: {result.stderr}")


def _measure(count: int, branches: int, changes: int) -> Iterator[measures.Measure]:
    watch = cpu_load.Watch()
    with contextlib.ExitStack() as stack:
        systems = [_System(stack, count, branches, is_declared=declared) for declared in (False, True)]
        for system in systems:
            system.apply()  # the first change also fills the caches
        for number in range(changes):
            showing.progress(f"change {number + 1} of {changes}")
            for system in systems:
                system.measure_change()
        plain, declared = (system.figures() for system in systems)
        own_s = sum(system.used_cpu_s(name) for system in systems for name in (HEAD, BRANCH))
        foreign = round(watch.foreign_excluding_children(own_s), 3)
    size = f"{count} programs, {branches} branches"
    ratios = {
        "change_cpu_ratio": declared["change_cpu_s"] / plain["change_cpu_s"],
        "branch_memory_ratio": declared["branch_bytes"] / plain["branch_bytes"],
    }
    for case, figures in (("without applications", plain), ("as applications", declared), ("ratio", ratios)):
        for figure, value in figures.items():
            yield measures.Measure(
                bench="applications",
                case=f"{size}, {case}",
                figure=figure,
                value=round(value, 3),
                foreign=foreign,
            )
