"""Two lasting readers of a folder of settings: a forked worker with both clients, and a program of `kv exec`."""

import json
import shutil
import uuid

from bench.demo import cluster
from tests.support import outage_system
from tiercast.connection import api_client, key_requests

PREFIX = "live/"
FORKED_WORKER = """
import asyncio, dataclasses, os, pathlib, sys, time, tiercast
from tiercast import aio

@dataclasses.dataclass
class Live:
    stamp: str
    copy: str
    port: int

client, folder = tiercast.Client(retry=300), pathlib.Path(sys.argv[1])
blocking = client.settings("live/", Live, cache=folder / "live.cache")
asynchronous = asyncio.run(aio.Client(client).settings("live/", Live))
if os.fork():
    client.close(watches=True)
    sys.exit(os.wait()[1])
while True:
    for name, settings in (("blocking", blocking), ("asyncio", asynchronous)):
        live = settings.current
        if live.stamp != live.copy or live.port != 8080:
            (folder / "live.wrong").write_text(f"the {name} client had the settings {live}")
        (folder / f"live.{name}").write_text(f"{live.stamp} {'invalid' if settings.error else 'current'}")
    time.sleep(0.1)
"""
PROGRAM = """
[ "$LIVE_STAMP" = "$LIVE_COPY" ] || echo "kv exec mixed $LIVE_STAMP and $LIVE_COPY" > "$0/live.wrong"
printf '%s current' "$LIVE_STAMP" > "$0/live.exec"
exec sleep 86400
"""


class Readers:
    def __init__(self, system, python, folder):
        self._system, self._python, self._folder = system, str(python), folder

    def start(self):
        world, folder = self._system.world, str(self._folder)
        self._write("first", "8080")
        inside = world.inside[outage_system.OPERATOR]
        world.launch("settings", [*inside, self._python, "-B", "-c", FORKED_WORKER, folder])
        self._wait_for("first current", "blocking", "asyncio")
        cache = shutil.copy(f"{folder}/live.cache", f"{folder}/exec.cache")  # a busy machine can look like an outage
        options = [PREFIX, "--restart", "--cache", cache]
        world.launch("exec", [*inside, cluster.command(), "kv", "exec", *options, "--", "sh", "-c", PROGRAM, folder])
        self._wait_for("first current", "exec")

    def follow(self, stamp):
        """Check that all readers get a change, and that the clients then keep it despite a typo."""
        self._write(stamp, "8080")
        self._wait_for(f"{stamp} current", "blocking", "asyncio", "exec")
        self._write(f"after {stamp}", "808O")
        self._wait_for(f"{stamp} invalid", "blocking", "asyncio")

    def violations(self):
        return [file.read_text(encoding="utf-8") for file in self._folder.glob("live.wrong")]

    def _write(self, stamp, port):
        values = {"stamp": stamp, "copy": stamp, "port": port}
        puts = [{"op": "put", "key": PREFIX + name, "value": value} for name, value in values.items()]
        request = api_client.post(f"{key_requests.KV}/txn", json.dumps({"success": puts}).encode(), uuid.uuid4().hex)
        self._system.wait(lambda: self._system.call(request), "a write of the settings")

    def _wait_for(self, text, *readers):
        for reader in readers:
            file = self._folder / f"live.{reader}"
            self._system.wait(lambda one=file: one.read_text(encoding="utf-8") == text, f"{file.name} has `{text}`")
