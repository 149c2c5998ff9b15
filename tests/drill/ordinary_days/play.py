"""Writes 52 good changes without any option, and lets an ordinary event happen during each of them.

Every kind of event has a folder of its own, and the folders change at the same time. No change may go back or reach its
deadline, and every program that still runs must come to use the new value.
"""

import concurrent.futures
import contextlib
import itertools
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import time

from bench.demo import cluster
from coordinator.keyspace.stages import verdicts
from tests.drill.keys import team, wrong_values
from tests.drill.ordinary_days import program
from tests.support import conditions
from tiercast import errors

OPEN_SHOPS, CLOSING_SHOPS, NIGHT_SHOPS = ("b1", "b2"), ("s1", "s2", "s3"), ("n1", "n2")
DEADLINE_S = 30.0 + verdicts.GRACE_S
"""The deadline of one stage. The drill gives a whole command no more than that."""
EVENT_S = 5.0  # between the first use of a value and the event
DATABASE_PORT = 8300
PROGRAM = pathlib.Path(program.__file__).read_text(encoding="utf-8")
SUPERVISOR = wrong_values.SUPERVISOR
OWN_HOST = ("unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"')


class System(wrong_values.System):
    sites = {"c1": "central"} | {site: site for site in (*OPEN_SHOPS, *CLOSING_SHOPS, *NIGHT_SHOPS)}


class Day:
    """A folder with its programs. `meet` makes the event happen, after the replica `first` has taken the change."""

    replicas = 3
    options = ()
    """The arguments of each replica's program."""
    is_supervised = False
    shops = ()

    def __init__(self, drill, reader, changes):
        """`reader` is `client`, `exec` or `role`."""
        self.drill, self.reader, self.changes = drill, reader, changes
        self.name = f"{type(self).__name__.lower()}-{reader}"
        self.folder, self.journal = f"apps/{self.name}/", drill.programs / f"{self.name}.txt"
        self.running, self._numbers = {}, itertools.count(1)
        self.journal.touch()

    def open(self):
        for shop in self.shops if self.reader != "role" else ():
            self.launch(shop=shop)
        for _ in range(0 if self.shops else self.replicas):
            self.launch()

    def prepare(self):
        """Start what the next event needs."""

    def write(self, key, value):
        """Return the result of the command, once the change has passed or has gone back."""
        return self.drill.team.kv("put", key, value)

    def meet(self, first):
        """By default, the event is going on all the time."""

    def recover(self):
        """Undo what the event has left, after the command has ended."""

    def list_users(self, value):
        lines = map(str.split, self.journal.read_text(encoding="utf-8").splitlines())
        return [name for name, *used in lines if used == [value]]

    def list_expected(self):
        return {*self.running, *self.shops * (self.reader == "role")}

    def build_command(self, name, *options, script="shop.py"):
        python = [self.drill.python] if self.reader == "client" else [os.path.realpath(sys.executable), "-IS"]
        return [*python, str(self.drill.programs / script), str(self.journal), name, *self.options, *options]

    def launch(self, *options, shop="", script="shop.py", is_supervised=False):
        """Start a pod with a host name of its own, or a program at a shop. Return its name."""
        world, name = self.drill.world, f"{shop or 'pod'}-{next(self._numbers)}"
        words = self.build_command(name, *options, script=script)
        if self.reader == "client":
            words += ["--folder", self.folder, *["--directory", str(world.directory(shop))] * bool(shop)]
        else:
            words = [cluster.command(), "kv", "exec", self.folder, "--restart", "--", *words]
        inside = world.inside[shop] if shop else [*self.drill.team.inside, *OWN_HOST, name]
        supervisor = SUPERVISOR * (is_supervised or self.is_supervised)
        self.running[name] = self.drill.launch(f"{self.name}-{name}", [*inside, *supervisor, *words])
        return name

    def add_replica(self, *options, **how):
        name = self.launch(*options, **how)
        self.drill.system.wait(lambda: f"{name} " in self.journal.read_text(encoding="utf-8"), f"{name} starts")
        return name

    def stop(self, name):
        process = self.running.pop(name)
        os.killpg(process.pid, signal.SIGTERM) if "supervisor" in process.args else process.terminate()
        process.wait()

    def close(self, shop):
        agent = self.drill.world.shells.pop(shop)
        self.drill.system.run("server", "stop", "--dir", str(self.drill.world.directory(shop)))
        agent.wait()


class Job(Day):
    """A cron job or a Kubernetes Job reads the folder beside a service, and finishes during the change."""

    replicas = 2

    def prepare(self):
        self._jobs = [self.add_replica(script="report.py", shop=shop) for shop in self.shops or ("",)]

    def meet(self, _first):
        self.drill.system.wait(lambda: set(self._jobs) & set(self.list_users(self.value)), "a job has the change")
        for name in self._jobs:
            self.journal.with_suffix(f".{name}.done").touch()
            assert self.running.pop(name).wait() == 0, f"{name} has failed"


class ShopJob(Job):
    shops = OPEN_SHOPS


class Scaling(Day):
    """An autoscaler adds a replica, and removes the one that tries the change."""

    def meet(self, first):
        self.add_replica(*["--handles-sigterm"] * (int(self.value) % 2))
        self.stop(first)


class Rolling(Day):
    """A rolling update replaces all pods, beginning with the one that tries the change."""

    options = ("--handles-sigterm",)

    def meet(self, first):
        for old in sorted(self.running, key=lambda name: name != first):
            self.add_replica()
            self.stop(old)


class Broken(Day):
    """A rolling update is stuck, because its first pod crashes with any values."""

    def meet(self, _first):
        self._pod = self.launch("--broken", "--start", "2", is_supervised=True)

    def recover(self):
        self.stop(self._pod)


class Workers(Day):
    """Each replica recycles its workers all the time."""

    replicas, options = 2, ("--workers",)

    def open(self):
        super().open()
        time.sleep(3 * program.WORKER_S)


class Slow(Day):
    """The program needs more than a minute to open its port, and has no probe."""

    replicas, options = 1, ("--start", "65")


class SlowShop(Slow):
    shops = OPEN_SHOPS


class Database(Day):
    """A restart of the database crashes every replica once, and a supervisor starts them again."""

    is_supervised = True

    def __init__(self, drill, reader, changes):
        super().__init__(drill, reader, changes)
        self._port = DATABASE_PORT + (reader == "exec")
        self.options = ("--database", str(self._port))

    def open(self):
        self._listener = socket.create_server(("127.0.0.1", self._port))
        super().open()

    def meet(self, _first):
        self._listener.close()  # which resets the connections in its queue
        time.sleep(EVENT_S)
        self._listener = socket.create_server(("127.0.0.1", self._port))


class Closing(Day):
    """The pilot closes for the night, and shuts its server down."""

    shops = CLOSING_SHOPS

    def meet(self, first):
        self._closed = first
        self.close(first)

    def recover(self):
        self.drill.world.start(self._closed)


class Night(Day):
    """The change is written while all shops are closed, and they open together. Only one of them may try it."""

    shops = NIGHT_SHOPS

    def prepare(self):
        for shop in self.shops:
            self.close(shop)
        self.drill.system.wait(lambda: len(self._read()["offline_servers"]) == len(self.shops), "the shops are offline")

    def write(self, key, value):
        ran = super().write(key, value)
        if self._list_states() != ["untried"]:
            self.drill.violations.append(f"{self.name} {value}: the change does not wait for a shop")
        for shop in self.shops:
            self.drill.world.start(shop)
        is_open = {"untried", "running"}.intersection
        conditions.until(lambda: not is_open(self._list_states()), "the change ends", DEADLINE_S, pause_s=2.0)
        return ran

    def meet(self, _first):
        if len(users := set(self.list_users(self.value))) > 1:
            self.drill.violations.append(f"{self.name} {self.value}: {sorted(users)} have got the change together")

    def _read(self):
        return self.drill.system.read("readers", dict, prefix=self.folder)

    def _list_states(self):
        return [one["state"] for one in self._read().get("staged", ())]


DAYS = (
    (Job, "client", 5), (Job, "exec", 3), (ShopJob, "client", 4), (Scaling, "client", 5), (Scaling, "exec", 3),
    (Rolling, "client", 5), (Rolling, "exec", 3), (Broken, "client", 3), (Broken, "exec", 3), (Workers, "client", 5),
    (Slow, "exec", 3), (SlowShop, "role", 2), (Database, "client", 2), (Database, "exec", 2), (Closing, "role", 2),
    (Night, "role", 2),
)  # fmt: skip


class Drill:
    def __init__(self, system, python, only=""):
        """With `only`, the drill plays the folders whose names contain that text."""
        self.system, self.world, self.python, self.violations = system, system.world, str(python), []
        self.team = team.Team(system, "team", "schema:apps/")
        self.programs = self.world.root / "programs"
        self.programs.mkdir()
        for script in ("shop.py", "report.py"):
            (self.programs / script).write_text(PROGRAM, encoding="utf-8")
        self._days = [day for kind, reader, changes in DAYS if only in (day := kind(self, reader, changes)).name]
        self._processes, self._passed = [], []

    def launch(self, name, words):
        with self.world.log(name).open("ab") as log:
            environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": str(self.world.root)}
            process = subprocess.Popen(
                words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
            )
        self._processes.append(process)
        return process

    def play(self):
        began = time.monotonic()
        try:
            self._start()
            with concurrent.futures.ThreadPoolExecutor(len(self._days)) as pool:
                list(pool.map(self._play_day, self._days))
        finally:
            for process in (one for one in self._processes if one.poll() is None):
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        total = sum(day.changes for day in self._days)
        print(
            f"{len(self._passed)} of {total} good changes have passed, in {time.monotonic() - began:.0f} s", flush=True
        )

    def _start(self):
        system, world = self.system, self.world
        for day in self._days:
            (file := self.programs / f"{day.name}.yaml").write_text('price: "100"\n', encoding="utf-8")
            self.team.retry("apply", str(file), day.folder, "--yes")
        shops = sorted({shop for day in self._days for shop in day.shops})
        sites = {shop: {"servers": {shop: {"address": system.network.hosts[shop]}}, "roles": {}} for shop in shops}
        for day in (one for one in self._days if one.reader == "role"):
            for shop in day.shops:
                params = {"command": day.build_command(shop), "settings": day.folder}
                sites[shop]["roles"]["till"] = {"type": "process", "run_on": "all", "params": params}
        document = {
            "schema": "tiercast/2",
            "keys": {"publish": [day.folder for day in self._days if day.shops]},
            "sites": sites,
        }
        system.document.write_text(json.dumps(document), encoding="utf-8")
        if shops:
            system.run("apply", str(system.document), "--yes", "--wait", "none")
        for shop in shops:
            system.run("server", "enroll", shop, "-o", str(identity := world.root / f"{shop}.identity"))
            world.start(shop, identity)
        system.wait(lambda: not shops or system.status()["rollout"]["ready"] == len(shops) + 1, "the shops are ready")

    def _play_day(self, day):
        try:
            day.open()
            self._await_value(day, "100")
            for number in range(1, day.changes + 1):
                self._change(day, str(100 + number))
        except conditions.NotReachedError as error:
            self.violations.append(f"{day.name}: {error}")

    def _change(self, day, value):
        day.prepare()
        day.value, began, key = value, time.monotonic(), f"{day.folder}price"
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            command = pool.submit(lambda: (day.write(key, value), time.monotonic() - began))
            first = self.system.wait(lambda: day.list_users(value), f"a program of {day.name} uses {value}")[0]
            time.sleep(EVENT_S)
            is_during = not command.done()
            day.meet(first)
            ran, took_s = command.result()
        day.recover()
        output, stored = ran.stdout + ran.stderr, self.team.kv("get", key).stdout.strip()
        (self.world.root / "logs" / f"{day.name}-{value}.command").write_text(output, encoding="utf-8")
        faults = {
            f"the command has exited with {ran.returncode}": ran.returncode,
            f"the folder has {stored}": stored != value,
            "the change has reached its deadline": took_s >= DEADLINE_S,
            "the command has ended before the event": not is_during,
        }
        print(f"{day.name} {value}: exit code {ran.returncode} after {took_s:.0f} s", flush=True)
        if found := [text for text, applies in faults.items() if applies]:
            self.violations.append(f"{day.name} {value}: {'; '.join(found)}\n{output}")
        self._await_value(day, stored)
        self._passed += [(day.name, value)] * (not found)

    def _await_value(self, day, value):
        def has_arrived():
            found.update(self.system.read("readers", dict, prefix=day.folder))
            is_calm = not (found["waiting"] or found["down"] or found["collecting_s"] or found["offline_servers"])
            return (
                is_calm
                and found["current"] >= len(day.list_expected())
                and day.list_expected() <= set(day.list_users(value))
            )

        found = {}
        conditions.until(
            has_arrived,
            lambda: f"all programs use {value}, and not only {found}",
            DEADLINE_S,
            pause_s=2.0,
            ignoring=(errors.TiercastError, OSError),
        )
