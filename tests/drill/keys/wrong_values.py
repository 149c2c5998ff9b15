"""Writes eight kinds of wrong value without any option, each into a folder of its own, and all at the same time.

Ten branches and three replicas at the head office read the folders. Each value may harm one site or one replica, must
go back unaided, and must fail its command. Good values beside them must reach everybody.
"""

import concurrent.futures
import http.client
import json
import os
import sys
import threading
import time
from typing import NamedTuple

from bench.demo import cluster
from tests.drill.keys import replicas, team
from tests.drill.keys import system as systems
from tests.support import conditions, outage_system

BRANCHES = {f"b{number:02}": "fr" if number > 7 else "de" for number in range(1, 11)}
"""The sites with their label `country`. Each has one server of the same name."""
REPLICAS = ("replica1", "replica2", "replica3")
GOOD, BETTER = "64", "128"
COMMAND_S, REQUEST_S = 900.0, 5.0
SERVER = """
import os, socket, sys, time
log, place, country, port = sys.argv[1:]
mode = next(text for name, text in os.environ.items() if name.endswith("_MODE"))
mode = "harmless" if mode == "crashes-in-fr" and country != "fr" else mode
with open(log, "a") as file:
    print(place, mode, file=file)
if mode in ("crashes", "crashes-in-fr"):
    sys.exit("unusable mode")
if mode == "crashes-late":
    import _thread
    _thread.start_new_thread(lambda: (time.sleep(15), os._exit(1)), ())
listener = socket.create_server(("", int(port)))
if mode == "hangs":
    time.sleep(86400)
while True:
    try:
        with listener.accept()[0] as peer:
            peer.recv(4096)
            peer.sendall(f"HTTP/1.0 {500 if mode == 'fails-probe' else 200} -\\r\\n\\r\\n{mode}".encode())
    except OSError:
        pass
"""
CLIENT = """
import dataclasses, os, signal, sys, tiercast
log, place, folder, *directory = sys.argv[1:]

def note(mode):
    with open(log, "a") as file:
        print(place, mode, file=file)

@dataclasses.dataclass
class Model:
    mode: str

    def __post_init__(self):
        note(self.mode)
        if self.mode == "rejected":
            raise ValueError("unusable mode")

def use(settings):
    if settings.mode == "fatal":
        os._exit(1)

use((tiercast.Local(*directory) if directory else tiercast.Client()).settings(folder, Model, on_change=use).current)
signal.pause()
"""
SUPERVISOR = ("sh", "-c", 'while :; do "$@"; sleep 1; done', "supervisor")
NGINX = "pid FOLDER/nginx.pid;\nevents { worker_connections {{ key('KEY') }}; }\n"
NGINX_CHECK = (
    """echo "$2 $(sed -n 's/.*connections \\(.*\\);.*/\\1/p' "$3")" >> "$1"; exec nginx -e stderr -t -c "$3\""""
)


class Case(NamedTuple):
    value: str
    reader: str
    """`server`, `client` or `nginx`."""
    branches: tuple[str, ...] = ()
    replicas: tuple[str, ...] = ()

    @property
    def name(self):
        where = "all" if self.branches and self.replicas else "branch" if self.branches else "office"
        return f"{where}-{self.reader}-{self.value}"

    @property
    def folder(self):
        return f"apps/{self.name}/"

    @property
    def places(self):
        return {*self.branches, *self.replicas}


_KINDS = {"rejected": "client", "fatal": "client"}
_KINDS |= dict.fromkeys(("crashes", "crashes-late", "hangs", "fails-probe"), "server")
CASES = (
    *(Case(value, reader, branches=tuple(BRANCHES)) for value, reader in _KINDS.items()),
    *(Case(value, reader, replicas=REPLICAS) for value, reader in _KINDS.items()),
    Case("crashes-in-fr", "server", tuple(BRANCHES), REPLICAS),
    Case("many", "nginx", tuple(BRANCHES)),
    Case(BETTER, "server", tuple(BRANCHES), REPLICAS),
    Case(BETTER, "client", replicas=REPLICAS),
)


class System(systems.System):
    """One coordinator and the branches, with the waiting times of production."""

    within_s = COMMAND_S
    sites = {"c1": "central"} | {site: site for site in BRANCHES}

    def _begin(self):
        world, words = self.world, ("--name", "c1", "--site", "central", "--master-domain", "acme")
        world._environment["TIERCAST_QUICK_READINESS"] = "0"
        world.inside[""] = world.inside["c1"]
        self.run("server", "init", *words, "--address", self.network.hosts["c1"], "--dir", str(world.directory("c1")))
        world.inside[""] = world.inside[outage_system.OPERATOR]
        world.start("c1")
        self.wait(lambda: not world.run("kv", "usage").code, "the coordinator starts")


def _serves(port):
    connection = http.client.HTTPConnection("127.0.0.1", port, REQUEST_S)
    try:
        connection.request("GET", "/")
        return connection.getresponse().status == http.HTTPStatus.OK
    except OSError, http.client.HTTPException:
        return False
    finally:
        connection.close()


class Drill:
    def __init__(self, system, python):
        self.system, self.world, self.violations = system, system.world, []
        self._python, self._over = str(python), threading.Event()
        self._team = team.Team(system, "team", "schema:apps/")
        self._programs = self.world.root / "programs"
        self._programs.mkdir()
        (self._programs / "server.py").write_text(SERVER, encoding="utf-8")

    def play(self):
        try:
            self._start()
        except conditions.NotReachedError as error:
            self.violations.append(f"during the start: {error}")
            return
        with concurrent.futures.ThreadPoolExecutor(2 * len(CASES)) as pool:
            customers = [pool.submit(self._send_requests, case) for case in CASES if self._has_web_replicas(case)]
            try:
                list(pool.map(self._change, CASES))
            finally:
                self._over.set()
            for one in customers:
                one.result()

    # --- the start ----------------------------------------------------------------------------------------------------

    def _start(self):
        system, world = self.system, self.world
        for case in CASES:
            self._log(case).touch()
            self._team.retry(*self._prepare(case, GOOD))
        system.document.write_text(json.dumps(self._build_document()), encoding="utf-8")
        system.run("apply", str(system.document), "--yes", "--wait", "none")
        for site in BRANCHES:
            system.run("server", "enroll", site, "-o", str(identity := world.root / f"{site}.identity"))
            world.start(site, identity)
        self._await_confirmations(next(case for case in CASES if case.reader == "server" and not case.replicas))
        for case in CASES:
            for place in sorted(case.places):
                self._launch(case, place)
        for case in CASES:
            self._await_confirmations(case)
        print("all programs have confirmed their first values", flush=True)

    def _build_document(self):
        def build_role(case, site):
            command, ready = self._build_server(case, site), {"http": {"port": self._find_port(case, site)}}
            params = {"command": command, "settings": case.folder, "ready": ready}
            return {"type": "process", "run_on": "all", "params": params}

        served = [case for case in CASES if case.branches and case.reader == "server"]
        sites = {
            site: {
                "labels": {"country": country},
                "servers": {site: {"address": self.system.network.hosts[site]}},
                "roles": {f"web{CASES.index(case)}": build_role(case, site) for case in served},
            }
            for site, country in BRANCHES.items()
        }
        published = [case.folder for case in CASES if case.branches]
        return {"schema": "tiercast/2", "keys": {"publish": published}, "sites": sites}

    def _build_server(self, case, place):
        script, country, port = self._programs / "server.py", BRANCHES.get(place, ""), str(self._find_port(case, place))
        return [os.path.realpath(sys.executable), "-IS", str(script), str(self._log(case)), place, country, port]

    def _launch(self, case, place):
        world, name, folder = self.world, f"{case.name}-{place}", case.folder
        inside = self._team.inside if place in REPLICAS else world.inside[place]
        if case.reader == "client":
            directory = [str(world.directory(place))] * (place in BRANCHES)
            program = [self._python, "-c", CLIENT, str(self._log(case)), place, folder, *directory]
            world.launch(name, [*inside, *SUPERVISOR, *program])
        elif case.reader == "nginx":
            self._launch_nginx(case, place)
        elif place in REPLICAS:
            probe = f"curl -fso /dev/null 127.0.0.1:{self._find_port(case, place)}"
            words = ["kv", "exec", folder, "--restart", "--ready", probe, "--", *self._build_server(case, place)]
            world.launch(name, [*inside, cluster.command(), *words])

    def _launch_nginx(self, case, site):
        world, folder = self.world, self._programs / f"nginx-{site}"
        folder.mkdir()
        template, file, check = folder / "nginx.j2", folder / "nginx.conf", folder / "check.sh"
        template.write_text(NGINX.replace("FOLDER", str(folder)).replace("KEY", f"{case.folder}mode"), encoding="utf-8")
        check.write_text(NGINX_CHECK, encoding="utf-8")
        render = ["kv", "render", "--dir", str(world.directory(site)), str(template), str(file)]
        render += ["--check", f"sh {check} {self._log(case)} {site} {{file}}"]
        self.system.run(*render)
        nginx = ["nginx", "-e", "stderr", "-c", str(file)]
        world.launch(folder.name, [*world.inside[site], *nginx, "-g", "daemon off;"])
        self.system.wait((folder / "nginx.pid").exists, f"nginx runs at {site}")
        reload = ["--watch", "--", *nginx, "-s", "reload"]
        world.launch(f"render-{site}", [*world.inside[site], cluster.command(), *render, *reload])

    # --- the changes --------------------------------------------------------------------------------------------------

    def _prepare(self, case, value):
        (file := self._programs / f"{case.name}.yaml").write_text(f"mode: '{value}'\n", encoding="utf-8")
        return "apply", str(file), case.folder, "--yes"

    def _change(self, case):
        began, key, is_good = time.monotonic(), f"{case.folder}mode", case.value == BETTER
        ran = self._team.kv(*(("put", key, case.value) if case.replicas else self._prepare(case, case.value)))
        (self.world.root / "logs" / f"{case.name}.command").write_text(ran.stdout + ran.stderr, encoding="utf-8")
        took_s, stored = time.monotonic() - began, self._team.kv("get", key).stdout.strip()
        found = [f"the command has exited with {ran.returncode}"] * (
            ran.returncode != (0 if is_good else replicas.FAILED)
        )
        found += [f"the folder has {stored}"] * (stored != (case.value if is_good else GOOD))
        try:
            self._await_confirmations(case)
        except conditions.NotReachedError as error:
            found.append(str(error))
        lines = map(str.split, self._log(case).read_text(encoding="utf-8").splitlines())
        reached = {place for place, *value in lines if value == [case.value]}
        if reached != case.places if is_good else len(reached) != 1:
            found.append(f"the value has reached {sorted(reached)}")
        print(f"{case.name}: exit code {ran.returncode} after {took_s:.0f} s, reached {len(reached)}", flush=True)
        if found:
            self.violations.append(f"{case.name}: {'; '.join(found)}\n{ran.stdout}{ran.stderr}")

    def _await_confirmations(self, case):
        def have_confirmed():
            found.update(self.system.read("readers", dict, prefix=case.folder))
            ready = (one for one in found["readers"] if not one["role"] or one["ready_s"] is not None)
            return sum(one["state"] == "current" for one in ready) == len(case.places) and not found["collecting_s"]

        found = {}
        self.system.wait(have_confirmed, lambda: f"all programs of {case.name} confirm, and not only {found}")

    def _send_requests(self, case):
        """A replica counts as down together with another one only if it is down before and after that one."""
        ports = [self._find_port(case, place) for place in REPLICAS]
        while not self._over.wait(0.5):
            down = [port for port in ports if not _serves(port)]
            if len(down) > 1 and not _serves(down[0]):
                self.violations.append(f"{case.name}: fewer than two replicas have served")
                return

    def _has_web_replicas(self, case):
        return case.replicas and case.reader == "server"

    def _find_port(self, case, place):
        return 8100 + 10 * CASES.index(case) + (REPLICAS.index(place) if place in REPLICAS else 0)

    def _log(self, case):
        return self._programs / f"{case.name}.txt"
