"""Runs the head office and two branches of `bench chain` as real servers, and measures one change at a time."""

import contextlib
import json
import resource
import time
from collections.abc import Callable

from bench.chain import counters, document
from bench.demo import addresses, cleanup, cluster, observe, story
from coordinator.runtime import server_state
from nodeagent.supervision import fork_client
from tiercast.common import clock, limits, settings
from tiercast_core.host import procfs

TIERS = {
    "office": document.HEAD_OFFICE,
    "relay": document.OTHER_RELAY,
    "server": document.OTHER_SERVER,
    "changed_server": document.CHANGED_SERVER,
}
SETTLE_S = 0.5
"""The wait after the last acknowledgement, so that the work which follows it is counted too."""


def site_bytes() -> dict[str, counters.Counts]:
    """Return the traffic counters of the two running branches, by the name of their figure."""
    sites = {"changed_site_bytes": document.CHANGED_SITE, "site_bytes": document.OTHER_SITE}
    return {name: counters.line_bytes({place.address for place in site}) for name, site in sites.items()}


class Chain:
    """The running servers."""

    def __init__(self, world: cluster.World) -> None:
        self._world = world
        self._tax = 0

    def start(self) -> None:
        """Create the head office and join the other servers. Raises `UnseenError` on a failure."""
        start_first_server(self._world, document.HEAD_OFFICE)
        for place in (*document.CHANGED_SITE, *document.OTHER_SITE):
            join(self._world, document.HEAD_OFFICE, place)
            self._world.start(place.name)
        self._apply(self._write(document.RUNNING_SITES), "all")

    def await_idle(self) -> None:
        """Wait until the agents have stopped their idle fork servers, which would distort the memory figures. A fork
        server that an agent had to start again stays.
        """
        until = time.monotonic() + fork_client.IDLE_S + 2
        branch_servers = (document.CHANGED_SERVER, document.OTHER_SERVER)
        while time.monotonic() < until and any(
            cleanup.is_fork_server(pid) for place in branch_servers for pid in self._pids(place.name)
        ):
            time.sleep(story.POLL_S * 5)

    def resize(self, sites: int) -> bytes:
        """Apply a document with this many sites, and return the flat document that the servers receive."""
        self._apply(self._write(sites))
        layout = settings.ServerDirectoryLayout(self._world.directory(document.OTHER_SERVER.name))
        return server_state.load(layout, clock.SystemClock()).body or b""

    def change(self, sites: int) -> dict[str, float]:
        """Change one variable at one site, and return the figures of that change by name."""
        self._tax += 1
        path = self._write(sites)
        pids = {tier: self._pids(place.name) for tier, place in TIERS.items()}
        cpu_before = {tier: counters.cpu_s(some) for tier, some in pids.items()}
        bytes_before, command_before = site_bytes(), _children_s()
        ran = self._apply(path)
        rollout = json.loads(ran.out)["rollout"]
        figures = {
            "apply_ms": ran.took_s * 1000,
            "rollout_ms": rollout["converged_after_ms"] or rollout["elapsed_s"] * 1000,
            "command_cpu_us": (_children_s() - command_before) * 1e6,
        }
        time.sleep(SETTLE_S)
        figures |= {name: counters.growth(bytes_before[name], now) for name, now in site_bytes().items()}
        for tier, place in TIERS.items():
            now = counters.cpu_s(self._pids(place.name))
            figures[f"{tier}_cpu_us"] = counters.growth(cpu_before[tier], now) * 1e6
        return figures

    def memory(self) -> dict[str, float]:
        """Return the memory of each tier, by the name of its figure."""
        result = dict.fromkeys((f"{tier}_memory_bytes" for tier in TIERS), 0.0)
        for tier, place in TIERS.items():
            for pid in self._pids(place.name):
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    result[f"{tier}_memory_bytes"] += counters.memory_bytes(pid)
        return result

    def cpu_s(self) -> counters.Counts:
        """Return the CPU time of all processes of the running servers."""
        return counters.cpu_s(process.pid for process in cleanup.belonging(self._world.root))

    def _pids(self, server: str) -> list[int]:
        """Return Tiercast's own processes on a server, without the programs that they run."""
        pids = []
        for process in cleanup.belonging(self._world.directory(server)):
            with contextlib.suppress(OSError):
                if (procfs.PROC / str(process.pid) / "comm").read_text().strip() != document.PROGRAM:
                    pids.append(process.pid)
        return pids

    def _write(self, sites: int) -> str:
        path = self._world.root / "chain.json"
        path.write_text(document.text(sites, self._tax), encoding="utf-8")
        return str(path)

    def _apply(self, path: str, wait: str = "reachable") -> cluster.Ran:
        ran = self._run("apply", path, "--yes", "--keep", "0", "--wait", wait, "--timeout", story.WAIT, "-o", "json")
        if (ready := json.loads(ran.out)["rollout"]["ready"]) != len(document.RUNNING):
            raise observe.UnseenError(f"only {ready} of {len(document.RUNNING)} running servers became ready")
        return ran

    def _run(self, *words: str) -> cluster.Ran:
        return story.good(self._world.run(*words, is_timed=True))


def start_first_server(world: cluster.World, central: addresses.ServerAddress) -> None:
    """Create and start the first server. Raises `UnseenError` on a failure."""
    words = ("--name", central.name, "--address", central.address, "--site", central.site)
    story.good(
        world.run("server", "init", *words, "--master-domain", "acme", "--dir", str(world.directory(central.name)))
    )
    world.start(central.name)
    until(lambda: world.run("status").code == 0, "the head office did not start")


def join(world: cluster.World, central: addresses.ServerAddress, place: addresses.ServerAddress) -> None:
    """Join a server without starting it. Raises `UnseenError` on a failure."""
    line = story.good(world.run("token", "create", "--server", place.name, "-o", "name")).last
    where = ("--at", f"{central.address}:{limits.PORT_MIC}", "--dir", str(world.directory(place.name)))
    story.good(world.run("server", "join", line, *where, "--local-address", place.address))


def until(condition: Callable[[], bool], problem: str, timeout_s: float = story.READY_S) -> None:
    """Wait for a condition. Raises `UnseenError` if it does not hold in time."""
    began = time.monotonic()
    while not condition():
        if (waited_s := time.monotonic() - began) > timeout_s:
            raise observe.UnseenError(f"{problem} within {timeout_s:g} s")
        time.sleep(max(story.POLL_S, waited_s / 20))


def _children_s() -> float:
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
