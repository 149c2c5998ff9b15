"""A rolling restart behind HAProxy, whose backends `kv render` keeps up to date."""

import concurrent.futures
import contextlib
import http.client
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import threading

import pytest

from bench.demo import addresses, cluster
from tests.integration import two_site_cluster
from tests.support import conditions, loaded_commands, manual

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


def recipe(language, folder):
    """Return a block of the manual's recipe, with paths that the test may write."""
    section = (manual.DOCS / "reference" / "render.md").read_text(encoding="utf-8").partition("### Reload HAProxy")[2]
    block = re.search(rf"```{language}\n(.*?)```", section, re.DOTALL)[1]
    return re.sub(r"/run/|/etc/haproxy/", f"{folder}/", block).replace("bind :", f"bind {ADDRESS}:")


def template(folder):
    """Return the manual's template. HAProxy also reports its backends, and hides no failure by retrying."""
    header = """http-response set-header Backends "roles {{ services("shop") | map(attribute="role") | join(" ") }}\""""
    return recipe("jinja", folder).replace("connect 5s", "connect 60s") + f"  retries 0\n  {header}\n"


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
    (folder / "haproxy.j2").write_text(template(folder))
    render = ("kv", "render", "--dir", world.directory("c1"), "--watch", "haproxy.j2", "haproxy.cfg")
    command = [cluster.command(), *render, "--check", "haproxy -c -f {file}", "--", "sh", "-c", recipe("sh", folder)]
    with subprocess.Popen(command, cwd=folder) as process:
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


def test_the_second_of_two_quick_reloads_is_not_lost():
    with tempfile.TemporaryDirectory() as name:  # short enough for a socket
        folder = pathlib.Path(name).resolve()
        beginning = recipe("jinja", folder).partition("{%")[0]

        def reload(line):
            (folder / "haproxy.cfg").write_text(f"{beginning}  {line}\n")
            return subprocess.run(["sh", "-c", recipe("sh", folder)], cwd=folder, check=False).returncode

        try:
            codes = [reload(f"http-request return status 200 content-type text/plain string {n}") for n in range(3)]
            assert codes == [0, 0, 0]
            assert reload("misspelt") != 0
            conditions.until(lambda: len(find_proxies(folder)) == 1, "the earlier processes have exited")
            assert request()[1] == b"2"
        finally:
            for pid in find_proxies(folder):
                os.kill(pid, signal.SIGKILL)
