"""Lasting readers of a folder of settings: a forked worker with both clients, a program of `kv exec`, and a program
that reads the copy of a branch's server.

Each reader logs until when it has used each stamp. These logs, and not the coordinator's list of programs, show whether
`kv apply --wait` has told the truth. The folder's schema accepts any port, so only the worker rejects a typo.
"""

import contextlib
import json
import re
import shutil
import threading
import time
import uuid
from concurrent import futures

from bench.demo import cluster
from tests.drill.keys import checks, team
from tiercast.connection import api_client, key_requests

PREFIX = "live/"
PORT, TYPO = "8080", "808O"
FAILED = 5  # the exit code
PAUSE_S = 1.0  # between the applies during a fault
SLOW_S = 2.0
"""The blocking client's callback takes this long, so that a wait which overlooks it ends too early."""
FORKED_WORKER = """
import asyncio, dataclasses, os, pathlib, sys, time, tiercast
from tiercast import aio

@dataclasses.dataclass
class Live:
    stamp: str
    copy: str
    port: int
    password: str = ""

def adopt(live):
    global adopted
    time.sleep(float(sys.argv[2]) if live.stamp.startswith("awaited") else 0)
    adopted = live

client, folder = tiercast.Client(retry=300), pathlib.Path(sys.argv[1])
options = {"secrets": sys.argv[3]} if sys.argv[3] else {}
blocking = client.settings("live/", Live, cache=folder / "live.cache", on_change=adopt, **options)
asynchronous = asyncio.run(aio.Client(client).settings("live/", Live, **options))
adopted, seen = blocking.current, {}
if os.fork():
    client.close(watches=True)
    sys.exit(os.wait()[1])
while True:
    for name, settings in (("blocking", blocking), ("asyncio", asynchronous)):
        now, live = time.time(), settings.current
        live = adopted if settings is blocking else live
        if live.stamp != live.copy or live.port != 8080:
            (folder / "live.wrong").write_text(f"the {name} client had the settings {live}")
        if name in seen and seen[name][1] != live.stamp:
            with (folder / "live.used").open("a") as log:
                log.write(f"{name} {seen[name][0]} {seen[name][1]}\\n")
        seen[name] = now, live.stamp
        (folder / f"live.{name}").write_text(f"{live.stamp} {'invalid' if settings.error else 'current'}")
        (folder / f"live.{name}-password").write_text(live.password)
    time.sleep(0.1)
"""
LOCAL_SERVER = "n2"
LOCAL_PROGRAM = """
import dataclasses, pathlib, sys, time, tiercast

def adopt(live):
    global stamp
    time.sleep(float(sys.argv[2]) if live.stamp.startswith("awaited") else 0)
    with (folder / "live.used").open("a") as log:
        log.write(f"local {time.time()} {stamp}\\n")
    stamp = live.stamp
    (folder / "live.local").write_text(stamp)

folder, model = pathlib.Path(sys.argv[1]), dataclasses.make_dataclass("Live", [("stamp", str), ("port", int)])
stamp = tiercast.Local(sys.argv[3]).settings("live/", model, on_change=adopt, ignore_unknown=True).current.stamp
(folder / "live.local").write_text(stamp)
time.sleep(86400)
"""
PROGRAM = """
[ "$LIVE_STAMP" = "$LIVE_COPY" ] || echo "kv exec mixed $LIVE_STAMP and $LIVE_COPY" > "$0/live.wrong"
trap 'echo "exec $(date +%s.%N) $LIVE_STAMP" >> "$0/live.used"; exit' TERM
sleep 86400 &
printf '%s current' "$LIVE_STAMP" > "$0/live.exec"
wait
"""


class Readers:
    def __init__(self, system, python, folder):
        self._system, self._python, self._folder = system, str(python), folder
        self._team = team.Team(system, "deployer", f"schema:{PREFIX}")
        self._stamps, self._passwords, self._violations = [], [], []
        self.successes = []
        """The stamp, the time of the exit and the output of each `kv apply --wait` that has succeeded."""
        self.rejections = 0

    def start(self):
        system, world, folder = self._system, self._system.world, str(self._folder)
        inside = team.Team(system, "reader", f"kv:{PREFIX}:r", f"reveal:{PREFIX}").inside
        self._rotate_password()
        self._team.retry(*self._prepare("first", PORT))
        arguments = [folder, str(SLOW_S), PREFIX]
        world.launch("settings", [*inside, self._python, "-B", "-c", FORKED_WORKER, *arguments])
        self._wait_for("first current", "blocking", "asyncio")
        cache = shutil.copy(f"{folder}/live.cache", f"{folder}/exec.cache")  # a busy machine can look like an outage
        options = [PREFIX, "--restart", "--cache", cache]
        world.launch("exec", [*inside, cluster.command(), "kv", "exec", *options, "--", "sh", "-c", PROGRAM, folder])
        self._wait_for("first current", "exec")
        directory = str(world.directory(LOCAL_SERVER))
        read = ("kv", "get", f"{PREFIX}stamp", "--local", "--dir", directory)
        system.wait(lambda: not world.run(*read).code, f"{LOCAL_SERVER} has the settings")
        world.launch("local", [self._python, "-B", "-c", LOCAL_PROGRAM, folder, str(SLOW_S), directory])
        self._wait_for("first", "local")

    def follow(self, stamp):
        """Check that all readers get a change, and that the clients then keep it despite a typo."""
        self._write(stamp, PORT)
        self._wait_for(f"{stamp} current", "blocking", "asyncio", "exec")
        self._wait_for(stamp, "local")
        self._write(f"after-{stamp}", TYPO)
        self._wait_for(f"{stamp} invalid", "blocking", "asyncio")

    @contextlib.contextmanager
    def deploying(self):
        """Run `kv apply --wait` repeatedly during the block. Then check a rotation, a success and a rejection."""
        over = threading.Event()

        def repeat():
            while not over.is_set():
                self._apply_and_wait(*self._team.offered("--urgent"))  # a stage would outlast the fault
                over.wait(PAUSE_S)

        with futures.ThreadPoolExecutor(1) as pool:
            repeating = pool.submit(repeat)
            try:
                yield
            finally:
                over.set()
            repeating.result()
        self._rotate_password()
        self._system.wait(self._apply_and_wait, "`kv apply --wait` succeeds")
        self._wait_for(self._passwords[-1], "blocking-password", "asyncio-password")
        ran = self._team.retry(*self._prepare(f"typo{len(self._stamps)}", TYPO), "--wait", codes=(0, FAILED))
        if ran.returncode == FAILED and "rejected by" in ran.stdout:
            self.rejections += 1
        else:
            self._violations.append(f"`kv apply --wait` has missed a rejection: {ran}")

    def violations(self):
        wrong = [file.read_text(encoding="utf-8") for file in self._folder.glob("live.wrong")]
        logs = (file.read_text(encoding="utf-8") for file in self._folder.glob("live.used"))
        uses = [line.split() for log in logs for line in log.split("\n")[:-1]]
        uses = [(reader, float(until), stamp) for reader, until, stamp in uses]
        root = self._system.world.root
        for file in (*self._folder.glob("*.cache"), *root.glob("logs/*.log"), *root.glob("*/logs/*.log")):
            content = file.read_bytes()
            if any(password.encode() in content for password in self._passwords):
                wrong.append(f"{file} contains a password")
        reachable = [one for one in self.successes if not re.search(rf"unknown: .*{LOCAL_SERVER}.*offline", one[2])]
        wrong += checks.false_successes(self._stamps, reachable, [one for one in uses if one[0] == "local"])
        wrong += checks.false_successes(self._stamps, self.successes, [one for one in uses if one[0] != "local"])
        return self._violations + wrong

    def _apply_and_wait(self, *options):
        stamp = f"awaited{len(self._stamps)}"
        ran = self._team.kv(*self._prepare(stamp, PORT), "--wait", *options)
        if not ran.returncode:
            self.successes.append((stamp, time.time(), ran.stdout + ran.stderr))  # noqa: TID251 the clock of `date`
        elif "rejected by" in ran.stdout:
            self._violations.append(f"`kv apply --wait` has reported a rejection of valid settings: {ran}")
        return not ran.returncode

    def _prepare(self, stamp, port):
        """Return the words of an apply whose key `release` fits only its own schema."""
        self._stamps.append(stamp)
        fields = {name: {"type": "string"} for name in ("stamp", "copy", "port")}
        fields |= {"release": {"enum": [stamp]}, "password": {"type": "string", "writeOnly": True}}
        text = f"stamp: {stamp}\ncopy: {stamp}\nport: {port}\nrelease: {stamp}\n"
        words = self._team.prepare_apply("live", PREFIX, text, {"properties": fields, "required": list(fields)})
        return (*words, *self._team.offered("--overwrite"))  # the administrator writes a typo, which the team undoes

    def _rotate_password(self):
        self._passwords.append(uuid.uuid4().hex)
        (file := self._system.world.root / "live.secret").write_text(self._passwords[-1], encoding="utf-8")
        words = ("secret", "put", f"{PREFIX}password", "--from-file", str(file), "--yes", "--wait", "none")
        self._system.wait(lambda: not self._system.world.run(*words).code, "a rotation of the password")

    def _write(self, stamp, port):
        self._stamps.append(stamp)
        values = {"stamp": stamp, "copy": stamp, "port": port}
        puts = [{"op": "put", "key": PREFIX + name, "value": value} for name, value in values.items()]
        request = api_client.post(f"{key_requests.KV}/txn", json.dumps({"success": puts}).encode(), uuid.uuid4().hex)
        self._system.wait(lambda: self._system.call(request), "a write of the settings")

    def _wait_for(self, text, *readers):
        for reader in readers:
            file = self._folder / f"live.{reader}"
            self._system.wait(lambda one=file: one.read_text(encoding="utf-8") == text, f"{file.name} has `{text}`")
