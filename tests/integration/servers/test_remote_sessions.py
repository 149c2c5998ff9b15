"""Exact streams, uploads and a forwarded port reach a real server behind a router that masquerades."""

import hashlib
import json
import random
import shutil
import signal
import subprocess
import sys

import pytest

from bench.demo import cluster
from tests.integration import two_site_cluster
from tests.integration.servers import nat_network
from tests.support import loaded_commands

pytestmark = [
    pytest.mark.root,
    pytest.mark.system,
    pytest.mark.skipif(shutil.which("nft") is None, reason="needs nftables"),
]
network = nat_network.network

PLACES = {name: nat_network.PLACES[name] for name in ("hq1", "b2-a")}
SINK = """
import socket
for connection, _ in iter(socket.create_server(("", 9000)).accept, None):
    try:
        connection.sendall(b"hello")
        connection.shutdown(socket.SHUT_WR)
        if data := connection.makefile("rb").read():
            open("received", "wb").write(data)
    except OSError:
        pass
    connection.close()
"""
LATE_SENDER = """
import socket, sys
host, port = sys.argv[1].split(":")
with socket.create_connection((host, port)) as connection:
    assert connection.makefile("rb").read() == b"hello"
    connection.sendall(open(sys.argv[2], "rb").read())
"""
DOCUMENT = f"""\
schema: tiercast/2
sites:
  b2:
    network: private
    exec: {{user: root, roles: [shop, sink], upload: true, ports: [8080, 9000]}}
    servers: {{b2-a: 192.168.1.11}}
    roles:
      shop:
        type: process
        params:
          command: [{sys.executable}, -m, http.server, --bind, "{{address}}", "8080"]
          environment: {{TAX: "7"}}
          ready: {{tcp: 8080}}
      sink: {{type: process, params: {{command: [{sys.executable}, -c, {json.dumps(SINK)}], ready: {{tcp: 9000}}}}}}
    structure: {{b2-a: [shop, sink]}}
"""
DATA = random.Random(0).randbytes(3_000_000)
DOWNLOAD = (
    "import hashlib, sys, http.client as h; c = h.HTTPConnection(sys.argv[1]); c.request('GET', '/import/data'); "
    "print(hashlib.sha256(c.getresponse().read()).hexdigest())"
)


def test_bytes_pass_exactly_through_commands_copies_and_a_forward(network):
    with loaded_commands.World(PLACES) as world:
        world.inside = {
            "": nat_network.inside("hq"),
            **{name: nat_network.inside(place.site) for name, place in PLACES.items()},
        }

        def run(*words, data=b""):
            command = [*world.inside[""], cluster.command(), *words]
            done = subprocess.run(
                command,
                input=data,
                capture_output=True,
                env=world._environment,
                cwd=world.root,
                timeout=240,
                check=False,
            )
            assert done.returncode == 0, f"{done.stderr}\n{world.log_ends(20)}"
            return done

        place = ("--name", "hq1", "--address", nat_network.HEAD_OFFICE, "--site", "hq")
        run("server", "init", *place, "--master-domain", "acme", "--dir", str(world.directory("hq1")))
        world.start("hq1")
        two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")
        run("server", "enroll", "b2-a", "-o", "b2-a.identity")
        world.start("b2-a", world.root / "b2-a.identity")
        (world.root / "system.yaml").write_text(DOCUMENT)
        run("apply", "system.yaml", "--yes", "--wait", "all", "--timeout", "200s")

        piped = run("exec", "--as", "b2-shop", "-i", "--", "sh", "-c", "cat; echo $TAX >&2", data=DATA)
        assert (piped.stdout == DATA, piped.stderr) == (True, b"7\n")
        (world.root / "data").write_bytes(DATA)
        (world.root / "data").chmod(0o600)
        run("cp", "data", "b2-shop:import/")
        assert run("exec", "--as", "shop", "--site", "b2", "--", "cat", "import/data").stdout == DATA
        assert (world.directory("b2-a") / "state/b2-shop/import/data").stat().st_mode & 0o777 == 0o600

        forward = world.begin("port-forward", "b2-a", ":8080", ":9000")
        local, sink = (forward.stdout.readline().split()[1] for _ in range(2))
        sender = [*world.inside[""], sys.executable, "-c", LATE_SENDER, sink, world.root / "data"]
        subprocess.run(sender, check=True, timeout=240)
        received = world.directory("b2-a") / "state/b2-sink/received"
        two_site_cluster.until(
            lambda: received.exists() and received.read_bytes() == DATA, "the late input has arrived"
        )
        digest = subprocess.check_output(
            [*world.inside[""], sys.executable, "-c", DOWNLOAD, local], text=True, timeout=240
        )
        forward.send_signal(signal.SIGINT)
        forward.communicate(timeout=60)
        assert (local.partition(":")[0], digest.strip()) == ("127.0.0.1", hashlib.sha256(DATA).hexdigest())
        assert b"forward port 8080" in run("audit", "-o", "json").stdout
