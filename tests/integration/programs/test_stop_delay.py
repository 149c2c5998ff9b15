"""A rolling restart behind HAProxy, whose backends `kv render` keeps up to date."""

import concurrent.futures
import contextlib
import http.client
import json
import os
import pathlib
import signal
import subprocess
import sys
import threading

import pytest

from bench.demo import addresses, cluster
from tests.integration import two_site_cluster
from tests.support import conditions, loaded_commands

pytestmark = [pytest.mark.integration, pytest.mark.haproxy, pytest.mark.system]

ADDRESS = "127.0.91.11"
REPLICAS = {"shop1": 8001, "shop2": 8002}
CLIENTS = 2
SHOP = """
import http.server, os, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"%d" % os.getpid())
    def log_message(self, *words):
        pass
http.server.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
"""
TEMPLATE = f"""
global
  stats socket "$FOLDER/admin.sock" level admin expose-fd listeners
defaults
  mode http
  retries 0
  timeout connect 60s
  timeout client 60s
  timeout server 60s
listen shops
  bind {ADDRESS}:8080
  balance roundrobin
  http-response set-header Backends "roles {{{{ services("shop") | map(attribute="role") | join(" ") }}}}"
{{% for shop in services("shop") %}}
  server {{{{ shop.role }}}} {{{{ shop.address }}}}:{{{{ shop.port }}}}
{{% endfor %}}
"""
# Unlike a signal to a master process, which is ignored during a reload, this command returns when the reload is done.
RELOAD = """
cd "$FOLDER"
haproxy -D -q -f haproxy.cfg -p haproxy.pid $(test -e haproxy.pid && echo -x admin.sock -sf $(cat haproxy.pid))
"""


def succeed(world, *words):
    result = world.run(*map(str, words))
    assert result.code == 0, (result, world.log_ends(10))


def request(port=8080):
    """Return the status, the body and the backends of the HAProxy process that has responded."""
    with contextlib.closing(http.client.HTTPConnection(ADDRESS, port, timeout=60)) as connection:
        connection.request("GET", "/")
        response = connection.getresponse()
        return response.status, response.read(), set(response.getheader("Backends", "").split()[1:])


def start_shops(world):
    def replica(port):
        command = [sys.executable, "{files}/shop.py", "{address}", str(port)]
        return {"like": "shop", "params": {"command": command, "ready": {"tcp": port}}}

    params = {"files": {"shop.py": {"text": SHOP, "placeholders": False}}, "stop": {"delay": "10m"}}
    document = {
        "schema": "tiercast/2",
        "templates": {"shop": {"type": "process", "params": params}},
        "roles": {name: replica(port) for name, port in REPLICAS.items()},
        "sites": {"central": {"servers": {"c1": {"address": ADDRESS, "roles": list(REPLICAS)}}}},
    }
    succeed(world, "server", "init", "--name", "c1", "--address", ADDRESS, "--dir", world.directory("c1"))
    world.start("c1")
    two_site_cluster.until(lambda: two_site_cluster.mic_answers(world), "the API responds")
    (world.root / "system.json").write_text(json.dumps(document))
    succeed(world, "apply", world.root / "system.json", "--yes")


def find_proxies(folder):
    """Return the HAProxy processes, each of which is a daemon."""
    pids = []
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "comm").read_text() == "haproxy\n" and (process / "cwd").readlink() == folder:
                pids.append(int(process.name))
    return pids


@contextlib.contextmanager
def balancing(world, folder):
    (folder / "haproxy.j2").write_text(TEMPLATE)
    render = ("kv", "render", "--dir", world.directory("c1"), "--watch", "haproxy.j2", "haproxy.cfg")
    command, environment = [cluster.command(), *render, "--", "sh", "-c", RELOAD], {**os.environ, "FOLDER": str(folder)}
    with subprocess.Popen(command, cwd=folder, env=environment) as process:
        try:
            yield
        finally:
            process.kill()
            for pid in find_proxies(folder):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)


@contextlib.contextmanager
def load():
    """Send requests without a pause, and yield the list of their statuses."""
    statuses, is_over = [], threading.Event()

    def send():
        while not is_over.is_set():
            statuses.append(request()[0])

    with concurrent.futures.ThreadPoolExecutor() as pool:
        clients = [pool.submit(send) for _ in range(CLIENTS)]
        try:
            yield statuses
        finally:
            is_over.set()
        for client in clients:
            client.result()


def wait_for_backends(folder, expected):
    """Wait until the only remaining HAProxy process has these backends."""
    conditions.until(lambda: request()[2] == expected and len(find_proxies(folder)) == 1, request, ignoring=(OSError,))


def test_a_rolling_restart_behind_haproxy_loses_no_request():
    """The test ends each delay by ending the replica once HAProxy has dropped it, so the machine's speed does not
    matter. The simulation covers the delay's length.
    """
    with contextlib.ExitStack() as stack:
        world = stack.enter_context(loaded_commands.World({"c1": addresses.ServerAddress("c1", "central", ADDRESS)}))
        stack.callback(world.cut_power, ["c1"])  # a clean stop would wait for the delay
        start_shops(world)
        folder = world.root.resolve()
        stack.enter_context(balancing(world, folder))
        wait_for_backends(folder, set(REPLICAS))
        old = {name: int(request(port)[1]) for name, port in REPLICAS.items()}
        with load() as statuses:
            restart = world.begin("restart", "--like", "shop")
            for name, pid in old.items():
                wait_for_backends(folder, REPLICAS.keys() - {name})
                assert int(request(REPLICAS[name])[1]) == pid, "the replica still serves"
                os.kill(pid, signal.SIGTERM)
            output = restart.communicate()
            assert restart.returncode == 0, output
            wait_for_backends(folder, set(REPLICAS))
        assert set(statuses) == {200}
        assert not {int(request(port)[1]) for port in REPLICAS.values()} & set(old.values())
