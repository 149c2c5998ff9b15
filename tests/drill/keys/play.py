"""Plays the drill for keys on a running system: a first count, the faults, a calm period, and a second count.

Invariant: no check depends on speed. The drill waits for each state, and plays every fault at least once.
"""

import collections
import contextlib
import json
import math
import pathlib
import random
import re
import sys
import time

from tests.drill.keys import balancers, checks, faults, passwords, rewinds, schemas, settings_readers, site_values
from tests.drill.keys import system as systems
from tests.support import conditions, outage_system, steady_client
from tiercast.api import kv
from tiercast.connection import api_client, key_requests

PROGRAMS = {"blocking": (outage_system.OPERATOR, "n1"), "asyncio": ("n2", "n2")}
"""The machine on which each program runs, and the server whose local socket it uses."""
CALM_SHARE = 0.2
"""The last part of the time has no faults, because a restart hides what a process has leaked."""
LIST_GRACE_S = 20.0
"""The manual promises that the coordinator lists the programs of a silent server for this long."""
REVERTED = "settings/0"
SHORT_COMMANDS = ("kill the coordinator", "cut off the coordinator")
"""A short drill writes a typo and rewinds a folder only after these faults, because each command starts a process."""
SHORT_DEPLOYMENT = "kill the coordinator"
"""A short drill runs `kv apply --wait` only during this fault, because the command takes 30 s after a failover."""
SHORT_PAUSE_S = 1.0
"""In a short drill, a workload pauses for up to this time between rounds. Otherwise the programs occupy two cores."""
SHOWN = 3  # violations of one check


def _revision(ran):
    return int(re.fullmatch(r"revision (\d+)\n", ran.out)[1])


class Drill:
    def __init__(self, system, python, seed, *, is_short=False):
        self.system, self.python, self.seed, self.is_short = system, python, seed, is_short
        self.folder = system.world.root / "programs"
        self.balancers = [balancers.Balancer(system, machine) for machine in ("n1", outage_system.OPERATOR)]
        self.readers = settings_readers.Readers(system, python, self.folder)
        self.programs, self.violations, self.counts = {}, [], collections.Counter()
        self.outages = []
        """The name and the start of each fault, and the time at which the system had recovered."""
        self.changes, self.histories = [], []
        """Those of the keys that have a history, in the form of `checks.wrong_histories`."""
        self._etcd_program = self._by_site = None
        self._started_at = time.monotonic()

    def play(self, seconds):
        try:
            self._start()
            before = self._count_at_rest()
            (self.folder / "rest").unlink()
            self._start_etcd_clients()
            self._inject_faults(seconds * (1 - CALM_SHARE))
            self._say("no more faults")
            time.sleep(seconds * CALM_SHARE)
            self._stop_etcd_clients()
            self._check_levels(*before)
            self._revert_and_read_histories()
            self.violations += schemas.configure(self.system)
            self.violations += passwords.apply_files(self.system)
            self._check_journals()
        except conditions.NotReachedError as error:
            self.violations.append(str(error))
        except steady_client.DisturbedError as error:
            self.violations.append(f"`{self.outages[-1][0]}` has disturbed a default client: {error}")
        finally:
            for balancer in self.balancers:
                balancer.close()
        self._check_requests()
        self.violations += self.readers.violations()
        self.counts.update({"confirmed applies": len(self.readers.successes)})
        self.counts.update({"rejected applies": self.readers.rejections})
        if self._by_site:
            self.violations += self._by_site.violations()
            self.counts["changes of labels and sections"] = self._by_site.changes
        for file in self.folder.glob("*.status"):
            self.violations += json.loads(file.read_bytes())["violations"]

    def _say(self, text):
        print(f"{time.monotonic() - self._started_at:5.0f} s  {text}", flush=True)

    def _start(self):
        world = self.system.world
        self.folder.mkdir()
        for name, (machine, server) in PROGRAMS.items():
            settings = {"name": name, "server": server, "seed": self.seed, "folder": str(self.folder)}
            settings |= {"directory": str(world.directory(server)), "document": str(self.system.document)}
            settings["pause_s"] = SHORT_PAUSE_S if self.is_short else 0
            settings["token"] = self.system.add_account(name)
            (file := self.folder / f"{name}.json").write_text(json.dumps(settings), encoding="utf-8")
            source = pathlib.Path(__file__).with_name("program.py")
            world.launch(name, [*world.inside[machine], str(self.python), "-B", str(source), str(file)])
            self.programs[name] = world.helpers[-1]
        for balancer in self.balancers:
            balancer.start()
        self.readers.start()
        self.readers.follow("start")
        self._by_site = site_values.Folder(self.system, self.python)
        self._by_site.start()
        self._wait_for_recovery("start")
        for balancer in self.balancers:
            balancer.open()

    def _start_etcd_clients(self):
        system, world = self.system, self.system.world
        settings = {
            "endpoints": {name: f"{system.network.hosts[name]}:{systems.ETCD_PORT}" for name in outage_system.MICS},
            "ca": (world.directory("n1") / "identity" / "ca.pem").read_text(encoding="utf-8"),
            "token": system.add_account("etcd"),
            "folder": str(self.folder),
        }
        (file := self.folder / "etcd.json").write_text(json.dumps(settings), encoding="utf-8")
        source = pathlib.Path(__file__).with_name("etcd_program.py")
        world.launch("etcd", [*world.inside[outage_system.OPERATOR], sys.executable, "-B", str(source), str(file)])
        self._etcd_program = world.helpers[-1]
        system.wait(lambda: all(self._etcd_status()["rounds"].values()), "the etcd clients start")

    def _etcd_status(self):
        return json.loads((self.folder / "etcd.status").read_bytes())

    def _stop_etcd_clients(self):
        (self.folder / "etcd-stop").touch()
        self.system.wait(lambda: self._etcd_program.poll() is not None, "the etcd clients stop")
        for kind in ("watch", "renewal"):
            count = self._etcd_status()["survived"].get(kind, 0)
            self.counts[f"failovers that an etcd {kind} survived"] = count
            if not count:
                self.violations.append(f"no etcd client kept the stream of its {kind} through a failover")

    def _statuses(self):
        return {name: json.loads((self.folder / f"{name}.status").read_bytes()) for name in PROGRAMS}

    def _rounds(self):
        statuses = (self._statuses() | ({"etcd": self._etcd_status()} if self._etcd_program else {})).items()
        return {(name, workload): count for name, status in statuses for workload, count in status["rounds"].items()}

    def _wait_for_recovery(self, stamp):
        """Wait until all servers are ready, both files are current, and every workload has finished a round."""
        system, before = self.system, self.system.wait(self._rounds, "the programs start")
        body = json.dumps({"key": balancers.STAMP, "value": stamp}).encode()
        system.wait(lambda: system.call(api_client.post(f"{key_requests.KV}/put", body, f"stamp-{stamp}")), "a write")
        system.wait(system.is_whole, "all servers are ready")
        for balancer in self.balancers:
            system.wait(lambda one=balancer: one.serves(stamp), f"{balancer.name} has the new key and both shops")

        def stuck():
            return [workload for workload, count in self._rounds().items() if count <= before.get(workload, 0)]

        system.wait(lambda: not stuck(), lambda: f"these workloads finish a round: {stuck()}")

    def _inject_faults(self, seconds):
        applied = rewinds.Folder(self.system)
        rng, end = random.Random(self.seed), time.monotonic() + seconds
        chosen = faults.FAULTS if self.is_short else faults.FAULTS | faults.SLOW_DISKS | faults.PROCEDURES
        while True:
            for name in rng.sample(list(chosen), len(chosen)):
                if len(self.outages) >= len(chosen) and time.monotonic() > end:
                    return
                self._say(name)
                stamp = f"fault{len(self.outages)}"
                runs_commands = not self.is_short or name in SHORT_COMMANDS
                if runs_commands:
                    self._by_site.relabel()
                self.system.write_document(stamp)
                folder = applied.apply(stamp) if runs_commands else None
                deploys = not self.is_short or name == SHORT_DEPLOYMENT
                with self.readers.deploying() if deploys else contextlib.nullcontext():
                    self.outages.append([name, time.monotonic(), float("inf")])
                    chosen[name](self.system, rng)
                    self._wait_for_recovery(stamp)
                    self.outages[-1][2] = time.monotonic()
                self.readers.follow(stamp)
                if runs_commands:
                    self._by_site.follow(stamp)
                self.counts["faults"] += 1
                if runs_commands:
                    self.violations += schemas.write_typo(self.system) + applied.rewind(stamp, folder)

    def _count_processes(self):
        pids = {(role.rstrip("0123"), server): pid for (role, server), pid in self.system.find_processes().items()}
        pids |= {(f"the {name} program", PROGRAMS[name][0]): one.pid for name, one in self.programs.items()}
        pids |= {(f"kv render for {one.name}", one.machine): one.render.pid for one in self.balancers}
        return {process: systems.count_process(pid) for process, pid in pids.items()}

    def _count_at_rest(self):
        """Let the workloads finish their rounds, and return the counts of the store and of the processes."""
        (self.folder / "rest").touch()

        def busy():
            return [(name, workload) for name, status in self._statuses().items() for workload in status["busy"]]

        self.system.wait(lambda: not busy(), lambda: f"these workloads finish their round: {busy()}")
        counts = self.system.wait(lambda: (self.system.count_store(), self._count_processes()), "the counts")
        self._say(", ".join(f"{noun}: {count}" for noun, count in counts[0].items()))
        return counts

    def _check_levels(self, store, processes):
        """What an outage has left behind may take a while to expire."""
        self._count_at_rest()
        grown = ["the counts cannot be read"]

        def is_level():
            grown[:] = checks.grown_store(store, self.system.count_store(), len(self.outages))
            grown.extend(checks.grown_processes(processes, self._count_processes()))
            return not grown

        try:
            self.system.wait(is_level, "level counts")
        except conditions.NotReachedError:
            self.violations += grown

    def _revert_and_read_histories(self):
        """Undo a change with `kv revert` while the programs rest, and read what all recorded prefixes contain."""
        system = self.system
        for value in ("right", "wrong"):
            self.changes.append((REVERTED, _revision(system.run("kv", "put", REVERTED, value)), "admin", value))
        self.changes.append((REVERTED, _revision(system.run("kv", "revert", REVERTED)), "admin", "right"))
        by_key = collections.defaultdict(list)
        for entry in system.read("history", kv.History, key="", prefix=True).entries:
            value = entry.text if entry.type == "put" else None
            by_key[entry.key.removeprefix("/kv/")].append((entry.revision, entry.account, value))
        for key in (REVERTED, *by_key):
            if key.startswith("locks/"):
                self.violations.append(f"the key {key} of a lock has a history")
            elif key.startswith("settings/"):
                self.histories.append((key, math.inf, by_key[key]))

    def _check_journals(self):
        written = max(status["written"] for status in self._statuses().values())
        self.system.wait(
            lambda: all(status["watched"] >= written for status in self._statuses().values()),
            f"both watches reach revision {written}",
        )
        operations, holds, batches, calls = [], [], {name: [] for name in PROGRAMS}, collections.Counter()
        for name, status in self._statuses().items():
            calls.update(status["calls"])
            self.counts["calls that failed in an outage"] += status["outages"]
            lines = {"operation": operations, "hold": holds, "batch": batches[name]}
            lines |= {"change": self.changes, "history": self.histories}
            for line in (self.folder / f"{name}.journal").read_bytes().split(b"\n")[:-1]:
                kind, *fields = json.loads(line)
                lines[kind].append(checks.to_operation(*fields) if kind == "operation" else fields)
        self.violations += checks.unused_calls(calls)
        self.violations += checks.nonlinearizable(operations)[:SHOWN] + checks.overlaps(holds)[:SHOWN]
        self.violations += checks.wrong_histories(self.changes, self.histories)[:SHOWN]
        self.counts.update({"recorded changes": len(self.changes), "compared histories": len(self.histories)})
        for watch in batches.values():
            self.violations += checks.gaps(watch, operations)[:SHOWN]
            self.counts["watched changes"] += sum(len(events) for _, is_reset, events in watch if not is_reset)
            self.counts["resets of watches"] += sum(is_reset for _, is_reset, _ in watch[1:])
        self.counts.update({"calls": calls.total(), "operations on registers": len(operations), "holds": len(holds)})

    def _check_requests(self):
        """The coordinator's list may be empty only once an outage has lasted longer than the manual promises."""
        for balancer in self.balancers:
            self.counts["requests to nginx"] += balancer.requests
            failed = collections.Counter()
            for failed_at, cause in balancer.failures:
                name, start, end = next((one for one in reversed(self.outages) if one[1] < failed_at), ("start", 0, 0))
                if not balancer.is_local and start + LIST_GRACE_S < failed_at < end:
                    self.counts["failed requests in outages above 20 s"] += 1
                else:
                    failed[name, cause] += 1
            for (name, cause), count in failed.items():
                self.violations.append(f"{count} requests to {balancer.name} failed with {cause} after `{name}`")
