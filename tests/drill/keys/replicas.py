"""Three slow pods under `kv exec --restart`, and three roles with `settings` at the branch, read one folder.

A client sends requests to each of them all the time. At least two pods and two roles must serve at every moment, while
they take good values, a rotated password and values that prevent readiness, also through a failover and offline.
"""

import http.client
import json
import os
import random
import sys
import threading
import time
import urllib.request
import uuid

from bench.demo import cluster
from tests.drill.keys import faults, team
from tests.drill.keys import system as systems
from tests.support import conditions, outage_system

PREFIX, READY_TIMEOUT = "web/", "30s"
FAILED = 5  # the exit code
PODS = (8101, 8102, 8103)
ROLES = {"web1": ("n1", 8101), "web2": ("n2", 8101), "web3": ("n2", 8102)}
SERVER = """
import http.server, os, sys, time
mode, (log, address, port) = os.environ["WEB_MODE"], sys.argv[1:]
with open(log, "a") as file:
    print(address + ":" + port, mode, file=file)
time.sleep(86400 if mode.startswith("hangs") else 5)
if mode.startswith("exits"):
    sys.exit("unusable mode")
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write((mode + " " + os.environ.get("WEB_PASSWORD", "")).encode())
    def log_message(self, *_): pass
http.server.HTTPServer.server_bind = lambda self: http.server.socketserver.TCPServer.server_bind(self)
http.server.ThreadingHTTPServer((address, int(port)), Handler).serve_forever()
"""
PROGRAM = (os.path.realpath(sys.executable), "-IS", "-c", SERVER)


def _request(endpoint):
    """Return the replica's mode and password, or None if it refuses or drops the connection."""
    try:
        with urllib.request.urlopen(f"http://{endpoint}/", timeout=systems.PATIENCE_S) as response:
            return response.read().decode().split() or None
    except OSError, http.client.HTTPException:
        return None


class Drill:
    def __init__(self, system, seed):
        self.system, self.rng, self.violations = system, random.Random(seed), []
        self.requests, self._step, self._mode = 0, "the start", ""
        self._log = system.world.root / "logs" / "starts.txt"
        self._deployer = team.Team(system, "web-deployer", f"schema:{PREFIX}")
        self._sets = {
            "pods": [f"127.0.0.1:{port}" for port in PODS],
            "roles": [f"{system.network.hosts[server]}:{port}" for server, port in ROLES.values()],
        }

    def play(self):
        over = threading.Event()
        client = threading.Thread(target=self._send_requests, args=(over,))
        try:
            self._start()
            client.start()
            self._take_good_values("a change")
            self._rotate_password()
            self._take_wrong_values("exits")
            self._take_wrong_values("hangs", "--urgent")
            self._take_good_values("a failover", fault=lambda: faults.kill("mic", self.system, self.rng))
            self._take_wrong_values("exits-in-failover", fault=lambda: faults.cut_power(self.system, self.rng))
            self._take_good_values("a branch without its line", fault=self._cut_line)
        except conditions.NotReachedError as error:
            self.violations.append(f"during {self._step}: {error}")
        finally:
            over.set()
            if client.is_alive():
                client.join()

    def _start(self):
        system, world = self.system, self.system.world
        reader = team.Team(system, "web", f"kv:{PREFIX}:r", f"reveal:{PREFIX}")
        self._put_password("--wait", "none")
        self._deployer.retry(*self._prepare("good"))
        for port in PODS:
            options = ["--secrets", PREFIX, "--restart", "--cache", f"web{port}.cache"]
            options += ["--ready", f"curl -fso /dev/null 127.0.0.1:{port}", "--ready-timeout", READY_TIMEOUT]
            program = [*PROGRAM, str(self._log), "127.0.0.1", str(port)]
            world.launch(
                f"pod{port}", [*reader.inside, cluster.command(), "kv", "exec", PREFIX, *options, "--", *program]
            )
        system.write_document("replicas")
        document = json.loads(system.document.read_bytes())
        document["keys"]["publish"].append(PREFIX)
        params = {"settings": PREFIX, "start_timeout": READY_TIMEOUT}
        document["templates"]["web"] = {"type": "process", "params": params}
        for role, (server, port) in ROLES.items():
            own = {"command": [*PROGRAM, str(self._log), "{address}", str(port)], "ready": {"tcp": port}}
            document["roles"][role] = {"like": "web", "params": own}
            document["structure"]["north"][server].append(role)
        system.document.write_text(json.dumps(document), encoding="utf-8")
        system.run("apply", str(system.document), "--yes", "--wait", "none")
        self._await_mode("pods", "roles")
        self._deployer.retry(*self._prepare("good"), "--min-programs", "6")

    def _send_requests(self, over):
        """A replica counts as down together with another one only if it is down before and after that one."""
        while not over.wait(0.05):
            for name, endpoints in self._sets.items():
                down = [one for one in endpoints if not _request(one)]
                self.requests += len(endpoints)
                violation = f"during {self._step}, fewer than two {name} have served"
                if len(down) > 1 and not _request(down[0]) and violation not in self.violations:
                    self.violations.append(violation)

    def _begin(self, step):
        self._step = step
        print(f"{time.strftime('%X')}  {step}", flush=True)

    def _prepare(self, mode):
        self._mode = mode
        return self._deployer.prepare_apply("web", PREFIX, f"mode: {mode}\n", {"properties": {"mode": {}}})

    def _apply(self, mode, options, fault, code):
        """With a fault, wait for the programs only after it has hit the first turns."""
        words = self._prepare(mode)
        if fault is not None:
            self._deployer.retry(*words, "--urgent", "--no-wait")
            self.system.wait(lambda: all(self._find_tried(name, mode) for name in self._sets), "the first turns")
            fault()
            options = ("--wait",)
        ran = self._deployer.kv(*words, *options)
        if ran.returncode != code:
            self.violations.append(f"during {self._step}, the exit code is not {code}: {ran}")
        return ran

    def _take_good_values(self, step, *options, fault=None):
        self._begin(step)
        self._apply(f"good-{uuid.uuid4().hex[:8]}", options, fault, 0)
        if behind := self._find_behind("pods", "roles"):
            self.violations.append(f"after {step}, `--wait` has ended before {behind} had the values")

    def _take_wrong_values(self, mode, *options, fault=None):
        self._begin(f"a value that {mode}")
        good, ran = self._mode, self._apply(mode, options, fault, FAILED)
        if "rejected by" not in ran.stdout + ran.stderr:
            self.violations.append(f"no replica is named for a value that {mode}: {ran}")
        self._deployer.retry(*self._prepare(good))
        self._await_mode("pods", "roles")
        for name in self._sets:
            if len(tried := self._find_tried(name, mode)) > 1:
                self.violations.append(f"a value that {mode} has cost the {name} {sorted(tried)}")

    def _put_password(self, *options):
        (file := self.system.world.root / "web.secret").write_text(password := uuid.uuid4().hex, encoding="utf-8")
        self.system.run("secret", "put", f"{PREFIX}password", "--from-file", str(file), "--yes", *options)
        return password

    def _rotate_password(self):
        self._begin("a rotation")
        password = self._put_password("--wait")
        if any(_request(one) != [self._mode, password] for one in self._sets["pods"]):
            self.violations.append("`secret put --wait` has ended before all pods had the password")

    def _cut_line(self):
        pairs = [(near, far) for near in systems.BRANCH for far in outage_system.MICS]
        self.system.network.cut([*pairs, *((far, near) for near, far in pairs)])
        self._await_mode("roles")
        self.system.network.heal()
        self.system.wait(self.system.is_whole, "all servers are ready")

    def _find_tried(self, name, mode):
        starts = map(str.split, self._log.read_text(encoding="utf-8").splitlines())
        return {start[0] for start in starts if start[1:] == [mode]}.intersection(self._sets[name])

    def _find_behind(self, *names):
        return [one for name in names for one in self._sets[name] if (_request(one) or [""])[0] != self._mode]

    def _await_mode(self, *names):
        self.system.wait(lambda: not self._find_behind(*names), lambda: f"{self._find_behind(*names)} serve")
