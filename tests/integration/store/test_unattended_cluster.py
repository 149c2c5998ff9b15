"""Three members form a cluster through the container's entry point, with a real DNS server."""

import contextlib
import functools
import json
import pathlib
import re
import secrets
import shutil
import signal
import subprocess

import pytest
import yaml

from tests.support import conditions, installation, manifests, named_hosts
from tests.support.named_hosts import name_of

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.timeout(1200)]
ENTRYPOINT = pathlib.Path(__file__).parents[3] / "distribution/entrypoint.sh"
WAIT_S = 240
SERVICE = "tiercast.shop.svc"
SERVICE_NAMES = ("tiercast", "tiercast.shop", SERVICE, f"{SERVICE}.cluster.local")
PASSWORD = "correct horse battery\n"
VOLUMES = ("ca", "login", "tiercast", "data", "certificate", "passphrase", "backups", "archive")
PROMETHEUS_RESULTS = {
    'sum(up{pod!=""})': 6,
    'count(tiercast_revision_active{pod!=""})': 3,
    'count(tiercast_server_info{pod!="", job="tiercast-servers"})': 3,
}
SHOP = """
import os, socket
listener = socket.create_server(("127.0.0.1", 8080))
print(os.environ["SHOP_COLOUR"], flush=True)
while True:
    with listener.accept()[0] as connection:
        connection.recv(4096)
        connection.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n")
"""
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
                "TIERCAST_CLUSTER_ADDRESS": SERVICE,
                "TIERCAST_CONTEXT_FILE": str(one.volume / "contexts.yaml"),
            }
        network.publish()
        self.volumes = {name: network.folder / "volumes" / name for name in VOLUMES}
        for folder in self.volumes.values():
            folder.mkdir(parents=True)

    def open_service(self, member):
        """Let the Service lead the client to a member, log in there, and publish the CA."""
        (hosts := self.network.folder / "service").write_text(f"{member.address} {' '.join(SERVICE_NAMES)}\n")
        self.client.shell(f"mount --bind {hosts} /etc/hosts")
        member.tiercast("login", "ada", "--password-stdin", input=PASSWORD)
        member.tiercast("web", "--ca", self.volumes["ca"] / "TIERCAST_CA")

    def give_token(self, member, name):
        """Put a token with the scopes that the chart names for a service account where its pod has its own token. The
        login with a service account needs Kubernetes, and `test_pod_login.py` covers it.
        """
        settings = json.loads(manifests.from_chart("ConfigMap", "tiercast-settings")["data"]["settings.json"])
        scopes = (f"--scope={scope}" for scope in settings["service_accounts"][f"shop/{name}"])
        member.tiercast("admin", "add", name, "--role=viewer", "--no-password")
        token = member.tiercast("admin", "token", "create", name, *scopes, "-o", "name").stdout
        (self.volumes["login"] / "token").write_text(token)
        return token

    def back_up(self, member):
        (self.volumes["passphrase"] / "passphrase").write_text(secrets.token_hex(32) + "\n")
        self.give_token(member, "tiercast-backup")
        self.client.run(*manifests.Manifest(manifests.from_chart("CronJob", "tiercast-backup"), self.volumes).argv)
        return self.volumes["backups"] / "latest"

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
        self.network.publish()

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


@pytest.mark.etcd
@pytest.mark.prometheus
def test_members_wait_for_each_other_rejoin_with_an_empty_volume_and_serve_the_example_manifests(cluster):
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
    assert c1.tiercast("kv", "get", "k").stdout.strip() == "kept"
    assert cluster.count_creations() == 1

    manifests.apply_network_policy(cluster.members)
    cluster.open_service(c1)
    check_application(cluster, c1)
    check_etcd_client(cluster, c1)
    check_prometheus(cluster, c1)
    assert cluster.back_up(c1).resolve().suffix == ".tcb"

    worker = re.search(r"worker +mic.* pid (\d+)", c1.tiercast("server", "status").stdout)[1]
    assert "lack of memory" not in c1.log.read_text()
    c1.run("nsenter", f"--pid=/proc/{c1.process.pid}/ns/pid_for_children", "sh", "-c", f"kill -KILL {worker}")
    cluster.wait_for_log(c1, "lack of memory")
    c2.stop(signal.SIGKILL)
    c3.stop(signal.SIGKILL)
    cluster.wait_for_log(c1, "a majority of the store's members is not responding")


def check_application(cluster, member):
    texts = {"/tiercast/tiercast": "tiercast", "/dev/shm": cluster.volumes["data"], "args: [/shop]": "args: []"}
    app = manifests.Manifest("app.yaml", cluster.volumes, texts | {"--restart,": "--restart, --stop-delay, 0s,"})
    app.prepare(member)
    token = cluster.give_token(member, "shop")
    with cluster.client.spawn(*app.argv, installation.python(), "-c", SHOP, stdout=subprocess.PIPE) as program:
        try:
            assert program.stdout.readline() == "green\n"
            member.tiercast("kv", "put", "shop/colour", "red", "--no-wait")
            assert program.stdout.readline() == "red\n"
        finally:
            program.terminate()
    variables = f"TIERCAST_TOKEN={token}", f"TIERCAST_CA={cluster.volumes['ca']}/TIERCAST_CA"
    for name in SERVICE_NAMES:
        get = "tiercast", "kv", "get", "shop/colour", "--server", f"https://{name}:8443"
        assert cluster.client.run("env", *variables, *get).stdout.strip() == "red"


def check_etcd_client(cluster, member):
    etcd = manifests.Manifest("etcd-client.yaml", cluster.volumes, {"/dev/shm/etcd": cluster.volumes["certificate"]})
    etcd.prepare(member)
    for name in SERVICE_NAMES:
        argv = (word.replace(f"//{SERVICE}:", f"//{name}:") for word in etcd.argv)
        cluster.client.run(*argv, "--dial-timeout=60s", "--command-timeout=60s")
    assert member.tiercast("kv", "get", "greeting").stdout.strip() == "hello"


def check_prometheus(cluster, member):
    jobs = manifests.prepare_service_monitor(cluster.members, cluster.volumes)
    config = cluster.volumes["data"] / "prometheus.yml"
    config.write_text(yaml.safe_dump({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}))
    argv = "prometheus", f"--config.file={config}", f"--storage.tsdb.path={cluster.volumes['data']}/metrics"

    def has_result(query, value):
        command = "promtool", "query", "instant", "http://127.0.0.1:9090", query
        return f"=> {value} " in cluster.client.run(*command, check=False).stdout

    with cluster.client.spawn(*argv) as program:
        try:
            for query, value in PROMETHEUS_RESULTS.items():
                conditions.until(functools.partial(has_result, query, value), query, WAIT_S, pause_s=1)
        finally:
            program.terminate()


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
def test_members_wait_after_the_loss_of_two_volumes_until_an_operator_recovers_or_restores_the_store(cluster):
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
    recover = manifests.Manifest("recover.yaml", {"data": c3.volume})
    assert "next: start this member's container" in c3.run(*recover.argv).stderr
    add_empty_members(cluster, c3)

    cluster.open_service(c3)
    shutil.copy(cluster.back_up(c3), archive := cluster.volumes["archive"] / "backup.tcb")
    report = c3.tiercast("backup", "verify", archive, "--passphrase-file", cluster.volumes["passphrase"] / "passphrase")
    (owner,) = (one for one in cluster.members if f"keys of {one.name} " in report.stdout)
    for one in cluster.members:
        one.stop()
        shutil.rmtree(one.volume)
        one.volume.mkdir()
        one.environment["TIERCAST_CLUSTER_ADDRESS"] = "tiercast.other.svc"
    texts = {"RELEASE-N": owner.name, "RELEASE-members.$(NAMESPACE).svc": named_hosts.DOMAIN}
    owner.run(*manifests.Manifest("restore.yaml", cluster.volumes, texts).argv)
    cluster.start(*(one for one in cluster.members if one is not owner))
    add_empty_members(cluster, owner, "ada")
    cluster.wait_for_log(owner, "TIERCAST_CLUSTER_ADDRESS is ignored")
    assert cluster.count_creations() == 1


def add_empty_members(cluster, kept, account=""):
    empty = [one for one in cluster.members if one is not kept]
    names = ",".join(one.name for one in empty)
    cluster.start(kept)
    request = ("login", account, "--password-stdin") if account else ("kv", "get", "k")
    conditions.until(
        lambda: not kept.tiercast(*request, input=PASSWORD, check=False).returncode, "a response", WAIT_S, pause_s=1
    )
    cluster.wait_for_log(empty[0], f"tiercast apply --remove-coordinators {names} --strand {names}")
    kept.tiercast("apply", "--remove-coordinators", names, "--strand", names, "--yes")
    conditions.until(lambda: parked_and_online(kept) == {*names.split(",")}, empty[0].log.read_text, WAIT_S, pause_s=1)
    kept.tiercast("apply", "--add-coordinators", ",".join(f"{one.name}={name_of(one.name)}" for one in empty), "--yes")
    cluster.wait_until_ready(*cluster.members)
    assert (
        kept.tiercast("kv", "get", "k", "--server", f"https://{name_of(empty[0].name)}:8443").stdout.strip() == "kept"
    )
