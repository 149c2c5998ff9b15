"""Published keys and the Python client on real processes, with etcdctl at a branch through a line cut and a reboot."""

import asyncio
import base64
import concurrent.futures
import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import types

import pytest
import yaml

import tiercast
from bench.demo import addresses, cluster
from coordinator.runtime.store import inspect
from tests.integration import two_site_cluster
from tests.support import both_stores, conditions, loaded_commands, manual, small_client
from tiercast import aio, transport
from tiercast.common import limits, settings
from tiercast.connection import portable
from tiercast_cli.console import exits
from tiercast_core.hop.keys import journal

pytestmark = [
    pytest.mark.integration,
    pytest.mark.story,
    pytest.mark.etcd,
    pytest.mark.root,
    pytest.mark.skipif(shutil.which("nft") is None, reason="needs nftables"),
]

EXAMPLE = pathlib.Path(__file__).parents[3] / "examples" / "branch-etcd.yaml"
HEAD_OFFICE, NORTH = "127.0.63.11", "127.0.64."
BRANCH = ["north-a", "north-b", "north-c"]
PLACES = {
    "c1": addresses.ServerAddress("c1", "central", HEAD_OFFICE),
    **{name: addresses.ServerAddress(name, "north", f"{NORTH}{11 + number}") for number, name in enumerate(BRANCH)},
}
CUT = f"""
table ip published_keys {{
  chain line {{
    type filter hook input priority 0
    ip saddr {NORTH}0/24 ip daddr {HEAD_OFFICE} drop
    ip saddr {HEAD_OFFICE} ip daddr {NORTH}0/24 drop
  }}
}}
"""
WEB_CUT = """
table ip published_keys {
  chain line {
    type filter hook input priority 0
    tcp dport 8443 drop
  }
}
"""
READER = """
import json, os, socket, time
with open(os.environ["TIERCAST_STATE"] + "/responses", "w") as responses:
    for request in ({"get": "view"}, {"get": "keys", "key": "sites/north/tax"}, {"watch": "keys", "prefix": True}):
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(os.environ["TIERCAST_SOCKET"])
            connection.sendall(json.dumps(request).encode() + b"\\n")
            print(connection.makefile().readline(), end="", file=responses, flush=True)
time.sleep(600)
"""
SMALL_PROGRAM = """
import asyncio, sys, tiercast
from tiercast import aio

client, local = tiercast.Client(), tiercast.Local(sys.argv[1])
watch = client.watch("small/a")
next(watch)
with client.lease(30) as lease, client.lock("small-lock") as lock, client.campaign("small-election", "a"):
    client.txn([lock.condition], [tiercast.Put("small/a", "1", lease=lease.id)])
    client.wait_published("flags/small", client.put("flags/small", "2"))
    print(next(watch).events[0].item.text, client.leader("small-election").text, local.get("flags/small").text)

async def main():
    client, local = aio.Client(), aio.Local(sys.argv[1])
    watch = client.watch("small/b")
    await anext(watch)
    async with client.lease(30) as lease, client.lock("small-lock"), client.campaign("small-election", "b"):
        await client.put("small/b", "3", lease=lease.id)
        changes, leader = await anext(watch), await client.leader("small-election")
        print(changes.events[0].item.text, leader.text, (await local.get("flags/small")).text)
    await client.wait_published("flags/small", await client.delete("flags/small"))

asyncio.run(main())
try:
    client.put("/config/a", "1")
except tiercast.NotAllowedError:
    print(client.wait(client.apply(sys.argv[2])).state)
"""


class System:
    def __init__(self, world):
        self.world = world
        self.client = None
        self.token = ""

    def run(self, *words, code=0):
        ran = self.world.run(*words)
        assert ran.code == code, (ran, self.world.log_ends(10))
        return ran.out

    def local(self, server):
        return tiercast.Local(self.world.directory(server))

    def value(self, server, key):
        with contextlib.suppress(tiercast.UnreachableError):
            return item.text if (item := self.local(server).get(key)) else None
        return None

    def etcdctl(self, *words, account="app"):
        """The command line for the relay's etcd port."""
        files = self.world.root / account
        tls = [f"--cacert={files}/ca.pem", f"--cert={files}/cert.pem", f"--key={files}/key.pem"]
        return ["etcdctl", f"--endpoints=https://{NORTH}11:2479", *tls, *words]

    def context_of(self, account):
        (context,) = yaml.safe_load((self.world.root / account / "contexts.yaml").read_text())["contexts"].values()
        return context


def finished(command, text=None):
    return subprocess.run(command, input=text, capture_output=True, text=True, timeout=30, check=False)


@contextlib.contextmanager
def line_cut(rules=CUT):
    subprocess.run(["nft", "-f", "-"], input=rules, text=True, check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete", "table", "ip", "published_keys"], check=True)


def document_for(system):
    document = yaml.safe_load(EXAMPLE.read_text().replace("10.1.0.11", HEAD_OFFICE).replace("10.2.0.", NORTH))
    del document["templates"]["etcd"]["params"]["user"]  # the test need not run as root
    branch = document["site_templates"]["branch"]
    tokens = json.loads(system.run("admin", "token", "list", "-o", "json"))["tokens"]
    branch["roles"]["relay"]["params"]["etcd_tokens"] = [
        token["id"] for token in tokens if token["name"] in {"app", "narrow"}
    ]
    reader = {"command": ["/usr/bin/python3", "-c", READER], "user": "nobody", "keys": ["flags/"]}
    branch["roles"]["reader"] = {"type": "process", "params": reader}
    branch["structure"]["b"].append("reader")
    path = system.world.root / "system.json"
    path.write_text(json.dumps(document))
    return path


@pytest.fixture(scope="module", params=both_stores.STORES)
def system(request):
    with (
        both_stores.init_options(request.param) as store,
        loaded_commands.World(PLACES) as world,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("TIERCAST_CONTEXT_FILE", str(world.context_file))
        os.chmod(world.root, 0o711)  # noqa: PTH101 a role runs as another user
        system = System(world)
        words = ("--name", "c1", "--address", HEAD_OFFICE, "--site", "central", "--master-domain", "acme")
        system.run("server", "init", *words, *store, "--dir", str(world.directory("c1")))
        world.start("c1")
        system.client = client = tiercast.Client(retry=60)
        client.txn(success=[tiercast.Put(key, "old") for key in ("flags/x", "sites/north/tax", "sites/south/tax")])
        for name in BRANCH:
            system.run("server", "enroll", name, "-o", str(world.root / f"{name}.identity"))
            world.start(name, world.root / f"{name}.identity")
        for account, scope in (("app", ()), ("unlisted", ()), ("narrow", ("--scope", "kv:/kv/flags/:r"))):
            system.run("admin", "add", account, "--role", "operator", "--no-password")
            system.run(
                "admin",
                "token",
                "create",
                account,
                "--ttl",
                "1d",
                *scope,
                "--certificate",
                str(world.root / account),
            )
        applied = client.apply(document_for(system), message="publish keys")
        two_site_cluster.until(
            lambda: client.wait(applied).state == "converged",
            lambda: (client.wait(applied), world.log_ends(10)),
        )
        yield system


def test_put_with_wait_returns_once_every_server_has_the_value(system):
    delivery = json.loads(system.run("kv", "put", "flags/x", "on", "--wait", "-o", "json"))["delivery"]
    assert (delivery["confirmed"], delivery["waiting"], delivery["offline"]) == (4, [], [])
    assert [system.value(server, "flags/x") for server in PLACES] == ["on"] * 4
    local = ("--local", "--dir", str(system.world.directory("north-c")))
    response = json.loads(system.run("kv", "get", "--prefix", *local, "-o", "json"))
    assert [item["key"] for item in response["items"]] == ["/kv/flags/x", "/kv/sites/north/tax"]
    assert response["revision"] == delivery["revision"]
    assert 0 <= response["age_s"] < 60
    system.run("kv", "get", "sites/south/tax", *local, code=exits.Exit.USAGE)
    assert json.loads(system.run("kv", "put", "flags/x", "on", "-o", "json"))["delivery"]["confirmed"] == 4
    assert "delivery" not in json.loads(system.run("kv", "put", "private/x", "1", "-o", "json"))


@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_a_purge_removes_the_values_of_a_key_from_the_files_of_servers_and_relays(system, is_deleted_first):
    def copies():
        files = [path for server in BRANCH for path in system.world.directory(server).rglob(journal.FILE)]
        return [path for path in files if b"correct-horse" in path.read_bytes()]

    system.run("kv", "put", "flags/password", "correct-horse", "--wait")
    conditions.until(lambda: len(copies()) > len(BRANCH))
    if is_deleted_first:
        system.client.wait_published("flags/password", system.client.delete("flags/password"))
    system.run("kv", "del", "flags/password", "--purge", code=int(is_deleted_first))
    conditions.until(lambda: not copies())


def test_a_role_with_its_own_user_reads_only_the_prefixes_that_it_lists(system):
    path = system.world.directory("north-b") / "state" / "north-reader" / "responses"
    two_site_cluster.until(lambda: path.exists() and path.read_text().count("\n") == 3, "the role has its responses")
    view, unlisted, keys = map(json.loads, path.read_text().splitlines())
    assert (view["code"], unlisted["code"]) == ("not_allowed", "not_allowed")
    assert [event["item"]["key"] for event in keys["events"]] == ["/kv/flags/x"]


def test_the_relay_forwards_writes_and_admits_only_listed_tokens(system):
    user = f"--user=app:{system.context_of('app')['token']}"
    assert finished(system.etcdctl(user, "put", "flags/y", "forwarded")).stdout == "OK\n"
    assert system.client.get("flags/y").text == "forwarded"
    assert "permission denied" in finished(system.etcdctl("get", "flags/x", account="unlisted")).stderr
    for login in ((), ("--user=app:wrong",)):  # the relay's own certificate must not authorize a write
        assert finished(system.etcdctl(*login, "put", "flags/y", "denied")).returncode
    assert system.client.get("flags/y").text == "forwarded"
    assert "does not support leases" in finished(system.etcdctl(user, "lease", "grant", "10")).stderr


def test_the_relay_serves_the_values_of_its_site_and_forwards_no_write_to_them(system):
    def apply(sections, *words):
        files = {"base.json": {"tax": 19, "tills": 2}, "sites.json": sections}
        for name, content in files.items():
            (system.world.root / name).write_text(json.dumps(content))
        base, sites = (str(system.world.root / name) for name in files)
        system.run("kv", "apply", base, "flags/till/", "--sites", sites, "--yes", "--wait", *words)

    def read():
        return json.loads(finished(system.etcdctl("get", "flags/till/tax", "-w", "json")).stdout)["kvs"][0]

    (schema := system.world.root / "till.json").write_text("{}")
    apply({"site:north": {"tax": 20}}, "--schema", str(schema))
    assert [system.value(server, "flags/till/tax") for server in PLACES] == ["19", "20", "20", "20"]
    own, user = read(), f"--user=app:{system.context_of('app')['token']}"
    assert "has values by site" in finished(system.etcdctl(user, "put", "flags/till/tax", "20")).stderr
    assert finished(system.etcdctl(user, "put", "flags/till/tills", "3")).stdout == "OK\n"
    apply({}, "--no-schema", "--overwrite")
    inherited = read()
    assert [base64.b64decode(one["value"]) for one in (own, inherited)] == [b"20", b"19"]
    assert inherited["mod_revision"] > own["mod_revision"]
    swap = f'mod("flags/till/tax") = "{inherited["mod_revision"]}"\n\nput flags/till/tax 21\n\n\n'
    assert [finished(system.etcdctl(user, "txn"), swap).stdout.split()[0] for _ in range(2)] == ["SUCCESS", "FAILURE"]
    system.run("kv", "del", "flags/till/", "--prefix", "--yes")
    two_site_cluster.until(lambda: not any(system.value(one, "flags/till/tax") for one in PLACES), "the keys are gone")


def test_the_relay_enforces_the_scopes_and_the_revocation_of_a_listed_token(system):
    def get(key, *login, account="narrow"):
        return finished(system.etcdctl(*login, "get", key, account=account))

    assert get("flags/x").returncode == 0
    assert "permission denied" in get("sites/north/tax").stderr
    login = f"--user=narrow:{system.context_of('narrow')['token']}"
    assert "permission denied" in get("sites/north/tax", login, account="app").stderr
    system.run("admin", "token", "revoke", system.run("admin", "token", "list", "narrow", "-o", "name").strip())
    two_site_cluster.until(lambda: "permission denied" in get("flags/x").stderr, "the relay knows of the revocation")
    assert get("sites/north/tax", account="app").returncode == 0


def test_the_client_runs_transactions_locks_and_elections(system):
    client = system.client
    assert client.status().sites
    watch = client.watch("app/", prefix=True)
    assert next(watch).reset
    absent = [tiercast.Compare("app/a", "version", "=", 0)]
    assert client.txn(absent, [tiercast.Put("app/a", b"\xff")]).succeeded
    assert client.txn(absent, failure=[tiercast.Get("app/a")]).responses[0].items[0].data == b"\xff"
    assert [event.item.data for event in next(watch).events] == [b"\xff"]
    with client.campaign("vote", "first") as leadership:
        assert client.leader("vote").text == "first"
        assert client.txn([leadership.condition], [tiercast.Put("app/b", "1")]).succeeded
        with pytest.raises(tiercast.TimedOutError):
            client.lock("vote", timeout=0.1).acquire()
        system.run("kv", "lock", "vote", "--timeout", "1s", "--", "true", code=exits.Exit.TIMED_OUT)
        two_site_cluster.until(lambda: len(client.get_prefix("vote/")) == 1, "both waiters have left the queue", 15)
    assert client.leader("vote") is None
    assert not client.txn([leadership.condition], [tiercast.Put("app/b", "2")]).succeeded
    with pytest.raises(tiercast.NotAllowedError):
        client.put("/config/x", "1")


def test_a_transaction_may_have_the_documented_number_of_conditions(system):
    client, names = system.client, [f"many/{number}" for number in range(limits.KV_TXN_OPERATIONS - 1)]
    client.txn(success=[tiercast.Put(name, "1") for name in names])
    unchanged = [tiercast.Compare(name, "value", "=", "1") for name in names]
    assert client.txn(unchanged, [tiercast.Put("many/result", "all")]).succeeded
    for name in (names[0], names[70], names[-1]):
        client.delete(name)
        assert not client.txn(unchanged, [tiercast.Put("many/result", name)]).succeeded
        assert client.get("many/result").text == "all"
        assert not client.txn(unchanged, failure=[tiercast.Put(name, "1")]).succeeded
        assert client.get(name).text == "1"


def test_the_examples_of_the_manual_run(system, monkeypatch):
    client, printed = system.client, []
    monkeypatch.chdir(system.world.root)
    monkeypatch.setenv("TIERCAST_DIR", str(system.world.directory("north-b")))
    shutil.copy("system.json", "system.yaml")

    class StopError(Exception):
        pass

    def record(*values):
        printed.append(values)
        if any(isinstance(value, tuple) for value in values):  # the events of the endless local watch
            raise StopError

    def watch(*arguments, **options):
        batches = client.watch(*arguments, **options)
        yield next(batches)
        client.put("app/logo", b"\x89PNG")
        yield next(batches)
        client.delete("app/logo")
        yield next(batches)

    names = {"print": record}
    for example in manual.python_examples("reference/python-client.md"):
        if "client.watch(" in example:
            exec(example, watching := {"client": types.SimpleNamespace(watch=watch)})
        else:
            exec(example, names)
    with pytest.raises(StopError):
        asyncio.run(names["main"]())
    assert watching["settings"]["/kv/app/greeting"] == b"hello"
    assert "/kv/app/logo" not in watching["settings"]
    assert names["result"].succeeded
    assert names["addresses"] == ["10.2.0.21:8000"]
    assert not client.get_prefix("services/")
    assert [values[0] for values in printed[:2]] == ["hello", "n1"]
    assert "/kv/flags/x" in printed[2][2]
    assert printed[3][0] == "converged"


def test_both_clients_work_with_only_the_small_distribution(system, tmp_path):
    arguments = [system.world.directory("north-b"), system.world.root / "system.json"]
    command = [small_client.install(tmp_path).python, "-I", "-c", SMALL_PROGRAM, *arguments]
    assert subprocess.check_output(command, text=True).splitlines() == ["1 a 2", "3 b 2", "converged"]


def test_the_examples_of_the_manual_pass_mypy(tmp_path):
    program = tmp_path / "examples.py"
    program.write_text("\n".join(manual.python_examples("reference/python-client.md")))
    done = subprocess.run(
        [sys.executable, "-m", "mypy", program],
        cwd=manual.DOCS.parent,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout


def test_the_local_client_without_dependencies_reads_what_the_full_client_reads(system, tmp_path):
    shutil.copytree(pathlib.Path(portable.__file__).parent, tmp_path / "tiercast")
    directory = system.world.directory("north-b")
    system.client.wait_published("flags/logo", system.client.put("flags/logo", b"\x89PNG"))
    program = f"""
import tiercast
local = tiercast.Local({str(directory)!r})
watched = next(local.watch("flags/", prefix=True))
print([(one.key, one.data, one.mod_revision) for one in local.read("flags/", prefix=True).items])
print(watched.reset, local.get("flags/logo") in [event.item for event in watched.events], sorted(local.view()))
try:
    local.send("unknown/", "1")
except tiercast.TiercastError as error:
    print(type(error).__name__, error.code, error.message)
"""
    printed = subprocess.check_output([sys.executable, "-S", "-c", program], cwd=tmp_path, text=True)
    full = tiercast.Local(directory)
    with pytest.raises(tiercast.TiercastError) as caught:
        full.send("unknown/", "1")
    assert printed.splitlines() == [
        str([(one.key, one.data, one.mod_revision) for one in full.read("flags/", prefix=True).items]),
        f"True True {sorted(full.view())}",
        f"{caught.typename} {caught.value.code} {caught.value.message}",
    ]


def test_a_watch_notices_that_the_machine_of_its_web_role_is_silent(system, monkeypatch):
    monkeypatch.setattr(transport, "SILENT_S", 2)
    client = tiercast.Client()
    client._api.channel = None  # a direct connection would bypass the web role
    revision = client.poll("quiet").revision + 1
    with concurrent.futures.ThreadPoolExecutor() as threads:
        poll = threads.submit(client.poll, "quiet", revision=revision)
        sockets = ["ss", "-Hto", "state", "established", "dport", "8443"]
        two_site_cluster.until(lambda: "keepalive" in finished(sockets).stdout, "the poll has been sent")
        with line_cut(WEB_CUT):
            assert poll.result(20) is None  # the poll itself lasts 25 s


def test_asyncio_tasks_take_turns_at_a_lock_and_watch_locally(system):
    client, order, watched = aio.Client(system.client), [], []

    async def work():
        async with client.lock("turns") as lock:
            order.append(lock.revision)
            await client.put("flags/turn", str(lock.revision))
            order.append(lock.revision)

    async def main():
        await asyncio.gather(work(), work(), work())
        async with contextlib.aclosing(aio.Local(system.world.directory("north-b")).watch("flags/turn")) as watch:
            while order[-1] not in watched:  # a branch may skip a value, or deliver several in one batch
                watched.extend(int(event.item.text) for event in (await anext(watch)).events)

    asyncio.run(asyncio.wait_for(main(), 30))
    assert order == sorted(order)
    assert len(set(order)) == 3
    assert watched == sorted(set(order) & set(watched))


def test_a_snapshot_with_published_keys_needs_a_recovery_instead_of_a_restore(system):
    snapshot, directory = system.world.root / "snapshot", system.world.directory("c1")
    system.run("store", "snapshot", "-o", str(snapshot), "--dir", str(directory))
    with pytest.raises(tiercast.RefusedError):
        list(inspect.store_commands_for(settings.ServerDirectoryLayout(directory)).restore(snapshot))


def test_a_branch_keeps_its_keys_and_its_own_locks_through_a_line_cut_and_a_reboot(system):
    world, client = system.world, system.client
    watch = system.local("north-b").watch("flags/", prefix=True)
    alias = world.root / "alias"  # the power cut kills every process that names the server's directory
    alias.symlink_to(world.directory("north-c"))
    world.launch("consumer", system.etcdctl("watch", "flags/x"))
    world.launch("command", [cluster.command(), "kv", "watch", "flags/x", "--dir", str(alias)])
    logs = world.log("consumer"), world.log("command")
    two_site_cluster.until(
        lambda: client.put("flags/x", "on") and all("flags/x" in log.read_text() for log in logs),
        "both watch",
    )
    assert not client.wait_published("flags/x", client.delete("flags/missing"), timeout=10).waiting
    before = next(watch)
    with line_cut():
        world.cut_power(BRANCH)
        for name in BRANCH:
            world.start(name)
        client.delete("flags/y")
        delivery = json.loads(system.run("kv", "put", "flags/x", "off", "--wait", "-o", "json"))["delivery"]
        assert (delivery["confirmed"], delivery["offline"]) == (1, BRANCH)
        two_site_cluster.until(lambda: system.value("north-b", "flags/x") == "on", "the stored copy is served")
        rebooted = next(watch)
        assert (rebooted.reset, rebooted.revision, rebooted.events) == (True, before.revision, before.events)
        assert rebooted.age_s > before.age_s
        read = system.etcdctl("get", "flags/x", "--print-value-only")
        two_site_cluster.until(lambda: finished(read).stdout == "on\n", "the relay serves its stored copy")
        assert "read-only; nothing was written" in finished(system.etcdctl("put", "flags/x", "lost")).stderr
        lock = ["etcdctl", f"--endpoints={NORTH}12:2379", "lock", "till", "echo", "locked"]
        two_site_cluster.until(lambda: finished(lock).stdout == "locked\n", "the branch's etcd grants a lock")
    caught_up = next(watch)
    assert [(event.type, event.item.key) for event in caught_up.events] == [
        ("put", "/kv/flags/x"),
        ("delete", "/kv/flags/y"),
    ]
    two_site_cluster.until(lambda: "PUT\nflags/x\noff\n" in logs[0].read_text(), logs[0].read_text, 30)
    two_site_cluster.until(lambda: logs[1].read_text().endswith("/kv/flags/x  off\n"), logs[1].read_text, 30)
    world.stop_helpers()


@pytest.mark.alone
def test_a_lease_outlives_its_ttl_while_the_line_to_a_branch_is_cut(system):
    client = system.client
    with client.lease(ttl=3) as renewed, line_cut():
        client.put("flags/renewed", "1", lease=renewed.id)
        client.put("flags/expiring", "1", ttl=4)
        two_site_cluster.until(lambda: client.get("flags/expiring") is None, "a later and longer lease expires")
        assert (renewed.alive, client.get("flags/renewed").lease) == (True, renewed.id)
    assert client.get("flags/renewed") is None
