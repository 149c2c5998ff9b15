"""Three members form a cluster through the container's entry point, with a real DNS server."""

import contextlib
import json
import pathlib
import secrets
import shutil
import signal
import subprocess

import pytest

from tests.support import conditions, installation, named_hosts
from tests.support.named_hosts import name_of

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.timeout(1200)]
ENTRYPOINT = pathlib.Path(__file__).parents[3] / "distribution/entrypoint.sh"
WAIT_S = 240
WRITER = """
import select, sys, tiercast
client, count = tiercast.Client(), 0
with client.lock("lock", ttl=10) as lock:
    print("holding", flush=True)
    while not select.select([sys.stdin], [], [], 0.2)[0]:
        client.put(f"written/{count}", "x")
        count += 1
    assert lock.held
assert len(client.get_prefix("written/")) == count
print(count)
"""


class Cluster:
    def __init__(self, network):
        self.network, self.secret = network, secrets.token_hex(32)
        self.members = [network.add(f"c{n}", 10 + n) for n in (1, 2, 3)]
        self.client, self._numbers = network.add("client", 10), iter(range(20, 250))
        (network.folder / "secret").write_text(self.secret + "\r\n")
        for one in self.members:
            one.volume.mkdir()
            one.environment |= {
                "TIERCAST_MEMBERS": ", ".join(name_of(member.name) for member in self.members),
                "TIERCAST_MEMBERS_SECRET_FILE": str(network.folder / "secret"),
                "TIERCAST_CLUSTER_ADDRESS": name_of("all"),
                "TIERCAST_CONTEXT_FILE": str(one.volume / "contexts.yaml"),
            }
        network.publish(all=self.members)

    def start(self, *members):
        for one in members:
            one.start("sh", ENTRYPOINT, "tiercast", "server", "run")

    def wait_until_ready(self, *members):
        for one in members:
            conditions.until(
                lambda one=one: not one.tiercast("store", "ready", check=False).returncode,
                lambda one=one: one.tiercast("store", "ready", check=False).stdout + one.log.read_text()[-2000:],
                WAIT_S,
                pause_s=1,
            )

    def restart(self, *members, is_wiped=False):
        """Restart members at new addresses, as Kubernetes does."""
        for one in members:
            one.stop()
        for one in members:
            if is_wiped:
                shutil.rmtree(one.volume)
                one.volume.mkdir()
            one.plug_in(next(self._numbers))
        self.start(*members)
        self.network.publish(all=self.members)

    def wait_for_log(self, member, text):
        conditions.until(lambda: text in member.log.read_text(), member.log.read_text, WAIT_S, pause_s=0.5)

    def count_creations(self):
        return sum(one.log.read_text().count("created cluster") for one in self.members)


@pytest.fixture
def cluster(tmp_path):
    with contextlib.closing(named_hosts.Network(tmp_path)) as network:
        result = Cluster(network)
        yield result
    files = (path for path in tmp_path.rglob("*") if path.is_file() and path.name != "secret")
    assert [path for path in files if result.secret.encode() in path.read_bytes()] == []


def test_members_wait_for_each_other_and_the_first_rejoins_with_an_empty_volume(cluster):
    c1, c2, c3 = cluster.members
    cluster.start(c2, c1)
    cluster.wait_for_log(c1, f"volume: {name_of('c3')}: it does not respond")
    assert c1.tiercast("store", "ready", check=False).returncode == 1
    assert list(c1.volume.iterdir()) == []
    cluster.start(c3)
    cluster.wait_until_ready(c1, c2, c3)
    c3.tiercast("kv", "put", "k", "kept")
    cluster.restart(c1, is_wiped=True)
    cluster.wait_until_ready(c1)
    assert c1.tiercast("kv", "get", "k", "--server", f"https://{name_of('all')}:8443").stdout.strip() == "kept"
    assert cluster.count_creations() == 1


@pytest.mark.alone  # the lock expires in real time
def test_a_client_writes_and_holds_a_lock_while_members_move_restart_and_lose_a_volume(cluster):
    members, client = cluster.members, cluster.client
    cluster.start(*members)
    cluster.wait_until_ready(*members)
    cluster.restart(*members)
    cluster.wait_until_ready(*members)
    shutil.copy(members[0].volume / "contexts.yaml", client.environment["TIERCAST_CONTEXT_FILE"])
    with client.spawn(installation.python(), "-c", WRITER, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as writer:
        assert writer.stdout.readline() == "holding\n"
        for one, is_wiped in ((members[1], True), *((one, False) for one in members)):
            cluster.restart(one, is_wiped=is_wiped)
            cluster.wait_until_ready(*members)
        count, _ = writer.communicate("stop\n")
    assert writer.returncode == 0
    assert int(count) > 0
    assert cluster.count_creations() == 1


def parked_and_online(member):
    servers = json.loads(member.tiercast("servers", "-o", "json").stdout)
    return {server["server"] for server in servers if server["sync"] == "parked" and server["linked"]}


@pytest.mark.extended
def test_members_wait_after_the_loss_of_two_volumes_until_an_operator_recovers_the_store(cluster):
    c1, c2, c3 = cluster.members
    cluster.start(c1, c2, c3)
    cluster.wait_until_ready(c1, c2, c3)
    c3.tiercast("kv", "put", "k", "kept")
    c3.tiercast("kv", "get", "k")
    c1.stop(signal.SIGKILL)
    cluster.restart(c1, c2, is_wiped=True)
    cluster.wait_for_log(c1, "tiercast store recover")
    assert c3.tiercast("store", "ready", check=False).returncode == 1

    c3.stop()
    assert "next: start this member's container" in c3.tiercast("store", "recover", "--yes").stderr
    cluster.start(c3)
    conditions.until(lambda: not c3.tiercast("kv", "get", "k", check=False).returncode, "keys", WAIT_S, pause_s=1)
    cluster.wait_for_log(c1, "tiercast apply --remove-coordinators c1,c2 --strand c1,c2")
    c3.tiercast("apply", "--remove-coordinators", "c1,c2", "--strand", "c1,c2", "--yes")
    conditions.until(lambda: parked_and_online(c3) == {"c1", "c2"}, c1.log.read_text, WAIT_S, pause_s=1)
    c3.tiercast("apply", "--add-coordinators", f"c1={name_of('c1')},c2={name_of('c2')}", "--yes")
    cluster.wait_until_ready(c1, c2, c3)
    assert c1.tiercast("kv", "get", "k").stdout.strip() == "kept"
    assert cluster.count_creations() == 1
