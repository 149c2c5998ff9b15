"""Ages a head office and a branch by thousands of revisions, and checks that memory, files and start-up time level off.

The processes and all limits are the real ones. The run is short because it uses the API instead of the command line,
and because each revision comes with a new price list and a large key, which fill the store's journal and history
quickly.

Memory and files grow between two compactions of the store and then shrink, so the run compares the peaks of whole
periods. A restart would hide a leak, so the start-up is measured at the end, with copies of the head office's
directory.
"""

import contextlib
import json
import pathlib
import random
import subprocess
import time

import msgspec

from bench import disks
from bench.chain import counters, servers
from bench.demo import addresses, cleanup, cluster, story
from coordinator.store.backends.raft.disk import snapshot
from nodeagent.main import control_client
from tests.soak import rounds
from tests.support import conditions
from tiercast import errors, transport
from tiercast.api import routes
from tiercast.common import limits, settings
from tiercast.connection import api_client, contexts, selection
from tiercast_core.artifacts import store

HEAD_OFFICE = addresses.ServerAddress("hq", "hq", "127.0.92.1")
BRANCH, OFFLINE = (addresses.ServerAddress(f"b{n}-a", f"b{n}", f"127.0.93.{n}") for n in (1, 2))
SITES = 100
PRICES_BYTES, REPORT_BYTES = 48 * 1024, 224 * 1024
PERIODS, REFERENCE = 6, 3
"""The last period is compared with the period `REFERENCE`, by which the history and the list of revisions are full."""
SAMPLE_EVERY, RELEASE_EVERY = 20, 200
LIMIT_S = 28 * 60.0
MIB = 1024 * 1024
ALLOWED = {
    "memory MiB": (1.05, 2.0),
    "files MiB": (1.05, 2.0),
    "files": (1.0, 20.0),
    "start-up CPU s": (1.3, 0.0),
}
"""By which factor, and by how much more, each kind of figure may differ between two periods."""


class System:
    """The running servers, and an operator who never rests."""

    def __init__(self, world, seed):
        self.world, self.revisions, self._noise = world, 0, random.Random(seed)
        servers.start_first_server(world, HEAD_OFFICE)
        self._api = transport.connect(selection.select_context({contexts.VARIABLE: str(world.context_file)}))
        for place in (BRANCH, OFFLINE):
            servers.join(world, HEAD_OFFICE, place)
            world.start(place.name)
        self._ship(0)
        self.change()
        self.await_branch(OFFLINE)
        world.cut_power([OFFLINE.name])

    def post(self, path, **request):
        ask = api_client.post(path, msgspec.json.encode(request), self._noise.randbytes(16).hex())
        return json.loads(self._api.call(ask).body)

    def fill_audit_log(self):
        """Revisions alone would need an hour to reach the limit of the audit log."""
        for _ in range(limits.AUDIT_ENTRIES // 2):
            self.post(f"{api_client.CFG}/maintenance", names=[OFFLINE.name], seconds=60)
            self.post(f"{api_client.CFG}/maintenance/end", names=[OFFLINE.name])

    def step(self):
        """Apply a revision, and do what else leaves records behind."""
        self.revisions += 1
        if self.revisions % RELEASE_EVERY == 0:
            self._ship(self.revisions // RELEASE_EVERY)
        self.change()
        token = self.post(f"{api_client.ADMIN}/tokens")
        self.post(f"{api_client.ADMIN}/tokens/{token['id']}/revoke")
        key = f"reports/{self.revisions}"
        self.post(f"{routes.KV}/put", key=key, value=self._noise.randbytes(REPORT_BYTES // 2).hex())
        self.post(f"{routes.KV}/delete", key=key)

    def _ship(self, release):
        build = self.world.root / "build"
        build.mkdir(exist_ok=True)
        (build / "shop").write_bytes(self._noise.randbytes(100_000))
        (self.world.root / "passphrase").write_text("the passphrase of the run\n", encoding="utf-8")
        story.good(self.world.run("artifact", "rm", "--unused", "--yes"))
        story.good(self.world.run("artifact", "put", str(build), "--name", f"shop/{release}"))
        story.good(self.world.run("backup", "create", "-o", "backup", "--passphrase-file", "passphrase"))
        (self.world.root / "backup").unlink()

    def change(self):
        shop = {
            "command": ["sleep", "1000000"],
            "artifacts": {"app": f"shop/{self.revisions // RELEASE_EVERY}"},
            "files": {"prices": "{var:prices}"},
            "reload": "SIGCONT",
            "applied": ["true"],
            "ready": {"after": "0s"},
        }
        sites = {
            f"b{n}": {"like": "branch", "servers": {"a": {"address": f"127.0.93.{n}", "roles": ["shop"]}}}
            for n in range(1, SITES + 1)
        }
        sites[BRANCH.site]["variables"] = {"prices": self._noise.randbytes(PRICES_BYTES // 2).hex()}
        document = {
            "schema": "tiercast/2",
            "variables": {"prices": "none"},
            "site_templates": {"branch": {"roles": {"shop": {"type": "process", "params": shop}}}},
            "sites": sites,
        }
        ask = api_client.post(f"{api_client.CFG}/apply", json.dumps(document).encode(), self._noise.randbytes(16).hex())
        self._digest = json.loads(self._api.call(ask).body)["digest"]
        self.await_branch(BRANCH)

    def _status(self, place):
        with contextlib.suppress(errors.UnreachableError):
            return json.loads(
                control_client.request(settings.ServerDirectoryLayout(self.world.directory(place.name)), "status")
            )
        return {}

    def await_branch(self, place):
        def is_ready():
            status = self._status(place)
            return (status.get("digest"), status.get("level")) == (self._digest, "ready")

        conditions.until(is_ready, f"{place.name} runs the revision", pause_s=0.02)

    def compactions(self):
        """Return a value that changes with each compaction."""
        found = self.world.directory(HEAD_OFFICE.name).glob(f"store*/**/{snapshot.PREFIX}*")
        return max((path.name for path in found if path.suffix != snapshot.UNFINISHED), default="")

    def sample(self):
        """Return the current figures. Logs are left out, because a run is too short to fill them to their limit. So
        is a relay's cache, which keeps the releases of the last ten minutes, however many those are.
        """
        figures = {}
        for title, place in (("head office", HEAD_OFFICE), ("branch", BRANCH)):
            root = self.world.directory(place.name)
            pids = {
                self.world.shells[place.name].pid,
                *(node["pid"] for node in self._status(place)["nodes"]),
            }
            omitted = {root / "logs", *root.glob(f"state/*/{store.RELAY_FOLDER}")}
            sizes = [size for path, size in disks.allocated_bytes(root).items() if omitted.isdisjoint(path.parents)]
            figures[title, "memory MiB"] = sum(counters.memory_bytes(pid, "Anonymous") for pid in pids if pid) / MIB
            figures[title, "files MiB"], figures[title, "files"] = sum(sizes) / MIB, len(sizes)
        return figures

    def cpu_s(self, folder):
        return sum(counters.cpu_s(process.pid for process in cleanup.belonging(folder)).values())

    def start_up_cpu_s(self, copy):
        """Start the head office from a copy of its directory, and return its CPU time until the API responds."""
        folder = self.world.directory(HEAD_OFFICE.name)
        self.world.cut_power(list(self.world.shells))
        folder.rename(copy.with_suffix(".replaced"))
        copy.rename(folder)
        self.world.start(HEAD_OFFICE.name)

        def responds():
            with contextlib.suppress(errors.TiercastError):
                return self._api.call(api_client.Ask(path=f"{api_client.CFG}/revisions"))
            return None

        conditions.until(responds, "the head office has started")
        return self.cpu_s(folder)


def _age(system, until):
    """Return the peaks of each period, and copies of the head office from near the end of two periods."""
    periods, copies, length = [], {}, 0
    while len(periods) < PERIODS and time.monotonic() < until:
        peaks, began, compactions, number = {}, system.revisions, system.compactions(), len(periods) + 1
        while system.compactions() == compactions and time.monotonic() < until:
            for _ in range(SAMPLE_EVERY):
                system.step()
            peaks = {name: max(value, peaks.get(name, 0)) for name, value in system.sample().items()}
            if number in {REFERENCE, PERIODS} and number not in copies and system.revisions - began > 0.8 * length:
                copies[number] = system.world.root / f"period-{number}"
                subprocess.run(["cp", "-a", system.world.directory(HEAD_OFFICE.name), copies[number]], check=False)
        length = system.revisions - began
        if system.compactions() != compactions:
            periods.append(peaks)
            words = ", ".join(f"{' '.join(name)} {value:.0f}" for name, value in peaks.items())
            print(f"period {number}, revision {system.revisions}: {words}", flush=True)
    return periods, copies


def growth(earlier, later):
    """Return a sentence for each figure that has grown by more than its noise."""
    return tuple(
        f"{title} {kind} grew from {value:.1f} to {later[title, kind]:.1f}"
        for (title, kind), value in earlier.items()
        if later[title, kind] > value * ALLOWED[kind][0] + ALLOWED[kind][1]
    )


def play(seed: int, _directory: pathlib.Path) -> rounds.Round:
    until = time.monotonic() + LIMIT_S
    with cluster.World({place.name: place for place in (HEAD_OFFICE, BRANCH, OFFLINE)}) as world:
        system = System(world, seed)
        system.fill_audit_log()
        periods, copies = _age(system, until)
        counts = {"revisions": system.revisions, "compactions": len(periods)}
        counts[rounds.CPU_S] = round(system.cpu_s(world.root) + time.process_time())
        if len(periods) < PERIODS or len(copies) < 2:
            return rounds.Round(seed, 0.0, counts, (f"the run ended after {len(periods)} of {PERIODS} compactions",))
        for number, copy in copies.items():
            periods[number - 1]["head office", "start-up CPU s"] = system.start_up_cpu_s(copy)
    for number in copies:
        for name, value in periods[number - 1].items():
            counts[f"{rounds.WORST}{' '.join(name)} in period {number}"] = round(value, 1)
    return rounds.Round(seed, 0.0, counts, growth(periods[REFERENCE - 1], periods[-1]))


SUITE = rounds.Suite("a head office and a branch through six compactions; nothing may keep growing", play)
