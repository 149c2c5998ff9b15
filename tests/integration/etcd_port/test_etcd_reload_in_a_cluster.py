"""Three coordinators open, move and close their etcd port while a program holds a lock and writes."""

import concurrent.futures
import contextlib
import json
import pathlib
import shlex
import socket
import ssl
import threading
import urllib.request

import pytest

import tiercast
from bench.demo import addresses, cluster
from coordinator.runtime.store import control_socket
from tests.support import conditions
from tiercast.common import settings
from tiercast.connection import contexts

pytestmark = [pytest.mark.integration, pytest.mark.extended, pytest.mark.timeout(900)]

PLACES = {f"c{n}": addresses.ServerAddress(f"c{n}", "central", f"127.0.141.{n}") for n in (1, 2, 3)}
WITHIN_S = 240.0


def must(world, *words):
    ran = world.run(*words)
    assert ran.code == 0, ran
    return ran.out


@pytest.fixture
def world():
    with cluster.World(PLACES, WITHIN_S) as running:
        first = PLACES["c1"].address
        must(running, "server", "init", "--name", "c1", "--address", first, "--dir", str(running.directory("c1")))
        running.start("c1")
        conditions.until(lambda: running.run("status").code == 0, "the API responds", WITHIN_S, pause_s=2)
        joins = must(running, "token", "create", "--server", "c2,c3").splitlines()
        for name, line in zip(("c2", "c3"), joins, strict=True):
            must(running, *shlex.split(line)[1:], "--dir", str(running.directory(name)))
            running.start(name)
        added = ",".join(f"{name}={PLACES[name].address}" for name in ("c2", "c3"))
        must(running, "apply", "--add-coordinators", added, "--yes")
        yield running


def apply(world, params):
    servers = {name: {"address": place.address, "roles": ["coordinator", "web"]} for name, place in PLACES.items()}
    roles = {f"mic{n}": {"type": "mic", "order": n, "params": params} for n in (1, 2, 3)}
    document = {"schema": "tiercast/2", "sites": {"central": {"servers": servers}}, "roles": roles}
    (world.root / "system.json").write_text(json.dumps(document))
    must(world, "apply", "system.json", "--yes")


def start_times(world):
    """A coordinator creates its control socket whenever it starts."""
    paths = (settings.ServerDirectoryLayout(world.directory(name)).socket(control_socket.NAME) for name in PLACES)
    return [pathlib.Path(path).stat().st_ctime_ns for path in paths]


def etcd_version(world, address, port):
    trust = ssl.create_default_context(cafile=world.directory("c1") / "identity" / "ca.pem")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=trust))
    with opener.open(f"https://{address}:{port}/version", timeout=WITHIN_S) as response:
        return json.load(response)["etcdserver"]


def is_open(address, port):
    with socket.socket() as probe:
        return probe.connect_ex((address, port)) == 0


def test_no_coordinator_restarts_and_no_call_fails(world, monkeypatch):
    monkeypatch.setenv(contexts.VARIABLE, str(world.context_file))
    started = conditions.until(lambda: start_times(world), "all have started", WITHIN_S, ignoring=(FileNotFoundError,))
    is_over = threading.Event()
    with (
        contextlib.closing(tiercast.Client()) as client,
        client.lock("job", ttl=10) as lock,
        concurrent.futures.ThreadPoolExecutor() as threads,
    ):

        def write():
            count = 0
            while not is_over.wait(0.2):
                count += 1
                client.put("count", str(count))
            return count

        written = threads.submit(write)
        try:
            for port in (2379, 2479, None):
                apply(world, {"etcd_port": port, "etcd_certificates": False} if port else {})
                for place in PLACES.values():
                    assert [one for one in (2379, 2479) if is_open(place.address, one)] == ([port] if port else [])
                    assert not port or etcd_version(world, place.address, port)
        finally:
            is_over.set()
        assert written.result() == client.get("count").version
        assert lock.held
    assert start_times(world) == started
