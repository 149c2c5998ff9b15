"""Reported keys and the outbox on real processes: a head office, and a branch with a relay and a second server."""

import concurrent.futures
import json
import os
import pathlib
import sys
import time

import pytest

import tiercast
from bench.demo import addresses
from tests.integration import two_site_cluster
from tests.support import both_stores, loaded_commands
from tiercast.common import limits
from tiercast.connection import local_socket
from tiercast.connection.portable import agent
from tiercast_cli.console import exits
from tiercast_core.host import procfs

pytestmark = [pytest.mark.integration, pytest.mark.story, pytest.mark.system]

PLACES = {
    "hq": addresses.ServerAddress("hq", "central", "127.0.69.11"),
    "a1": addresses.ServerAddress("a1", "north", "127.0.69.21"),
    "a2": addresses.ServerAddress("a2", "north", "127.0.69.22"),
}
CONSUMER = """
import os, sys, time
lock = sys.argv[1] + "." + os.environ["TIERCAST_KEY"].split("/")[4]
os.mkdir(lock)
with open(sys.argv[1], "a") as book:
    print(os.environ["TIERCAST_ENTRY_ID"], sys.stdin.read(), file=book)
os.rmdir(lock)
"""


def write_document(world, servers=("a1", "a2"), outbox=("sales/{site}/{server}/", "logs/{server}/"), **site):
    document = {
        "schema": "tiercast/2",
        "keys": {"report": ["status/{site}/{server}/"], "outbox": outbox},
        "sites": {"north": {"servers": {name: PLACES[name].address for name in servers}, **site}},
    }
    path = world.root / "system.json"
    path.write_text(json.dumps(document))
    return str(path)


def run(world, *words, code=0):
    ran = world.run(*words)
    assert ran.code == code, (ran, world.log_ends(10))
    return ran


def at(world, server, *words, code=0):
    return run(world, *words, "--dir", str(world.directory(server)), code=code)


def local(world, server):
    return tiercast.Local(world.directory(server))


def backlog(world, server):
    return json.loads(run(world, "describe", server, "-o", "json").out).get("outbox")


def is_running(pid):
    return (stat := procfs.stat(pid)) is not None and stat.is_running


def restart(world, server):
    world.cut_power([server])
    world.start(server)
    two_site_cluster.until(
        lambda: world.run("kv", "del", f"status/north/{server}/x", "--dir", str(world.directory(server))).code == 0,
        server,
    )


@pytest.fixture(scope="module", params=both_stores.STORES)
def world(request):
    with (
        both_stores.init_options(request.param) as store,
        loaded_commands.World(PLACES) as world,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("TIERCAST_CONTEXT_FILE", str(world.context_file))
        at(
            world,
            "hq",
            "server",
            "init",
            "--name",
            "hq",
            "--address",
            PLACES["hq"].address,
            "--site",
            "central",
            *store,
        )
        world.start("hq")
        tiercast.Client(retry=120).status()
        for name in ("a1", "a2"):
            run(world, "server", "enroll", name, "-o", str(world.root / f"{name}.identity"))
            world.start(name, world.root / f"{name}.identity")
        run(world, "apply", write_document(world), "--yes", "--wait", "none")
        two_site_cluster.until(
            lambda: world.run("status", "-o", "json").out.count('"converged"') and _has_outbox(world),
            "the start",
            120,
        )
        yield world


def _has_outbox(world):
    return all(
        "sales/north" in world.run("kv", "send", "x/", "x", "--dir", str(world.directory(name))).stderr
        for name in ("a1", "a2")
    )


@pytest.fixture
def client(world):
    return tiercast.Client(retry=120)


def test_a_reported_key_reaches_the_store_and_only_its_server_writes_it(world, client):
    at(world, "a2", "kv", "put", "status/north/a2/till", "open", "--wait")
    listed = json.loads(run(world, "kv", "get", "status/", "--prefix", "-o", "json").out)
    assert [(item["key"], item["value"]) for item in listed["items"]] == [("/kv/status/north/a2/till", "open")]
    assert [(one["server"], one["online"], one["age_s"]) for one in listed["reporters"]] == [("a2", True, 0)]
    for write in (
        lambda: client.put("status/north/a2/till", "closed"),
        lambda: client.put("sales/north/a2/forged", "1"),
        lambda: client.delete("status/", prefix=True),
    ):
        with pytest.raises(tiercast.NotAllowedError):
            write()
    with pytest.raises(tiercast.UsageError):
        local(world, "a1").put("status/north/a2/till", "closed")
    assert at(world, "a2", "kv", "get", "status/north/a2/till").last == "open"
    assert local(world, "a2").put("status/north/a2/door", b"\xff", wait=120).committed
    assert local(world, "a2").delete("status/north/a2/none", wait=120).committed
    deleted = at(world, "a2", "kv", "del", "status/north/a2/till", "--wait", "-o", "json")
    assert json.loads(deleted.out)["committed"]
    assert [item.data for item in client.get_prefix("status/")] == [b"\xff"]


def test_a_batch_arrives_once_and_in_order_although_it_is_repeated(world, client):
    till, taken = local(world, "a2"), []
    entries = {f"batch-{number}": os.urandom(400_000 if number < 3 else 4) for number in range(1100)}
    for invalid in ([b"no ID"], {"": b"empty ID"}, {"a" * 201: b"long ID"}, {"number": 1}):
        with pytest.raises(tiercast.UsageError):
            till.send_many("logs/", invalid)
    first, again = till.send_many("logs/", entries), till.send_many("logs/", entries)
    assert [(one.id, one.repeated) for one in again] == [(one.id, not one.repeated) for one in first]
    two_site_cluster.until(lambda: client.get(first[-1].key), "the delivery", 120)
    client.take("logs/", taken.append, batch=1000)
    assert [(one.id, one.data) for one in taken] == [
        (one.id, value) for one, value in zip(first, entries.values(), strict=True)
    ]


def test_the_largest_entry_arrives_and_a_larger_one_is_rejected(world, client):
    value = bytes(range(256)) * (limits.OUTBOX_ENTRY_BYTES // 256)
    sent = local(world, "a2").send("logs", value, wait=120)
    assert (sent.committed, sent.key) == (True, f"/kv/logs/a2/{sent.id}")
    with pytest.raises(tiercast.TooLargeError):
        local(world, "a2").send("logs", value + b"x")
    taken = []
    assert client.take("logs/", taken.append) == 1
    assert [(entry.id, entry.data) for entry in taken] == [(sent.id, value)]


def test_entries_from_an_outage_and_a_power_cut_are_each_taken_once_and_in_order(world, client):
    world.cut_power(["hq"])
    sent = {name: [local(world, name).send("sales/", f"{name}-{n}").id for n in range(4)] for name in ("a1", "a2")}
    restart(world, "a2")
    unconfirmed = at(
        world, "a2", "kv", "send", "sales/", "a2-4", "--wait", "--timeout", "100ms", code=exits.Exit.TIMED_OUT
    )
    sent["a2"].append(unconfirmed.last)
    world.start("hq")
    two_site_cluster.until(lambda: len(client.get_prefix("sales/")) == 9, "the delivery", 120)
    run(world, "kv", "take", "sales/", "--", "sh", "-c", "exit 3", code=3)
    journal = world.root / "book"
    commands = [
        ("kv", "take", prefix, "--", sys.executable, "-S", "-c", CONSUMER, str(journal))
        for prefix in ("sales/", "sales/north/")
    ]
    consumers = [world.begin(*words) for words in commands]
    assert [world.ended(one, (), 0).code for one in consumers] == [0, 0]
    lines = pathlib.Path(journal).read_text().splitlines()
    for name, ids in sent.items():
        assert [line for line in lines if f" {name}-" in line] == [f"{one} {name}-{n}" for n, one in enumerate(ids)]
    assert not client.get_prefix("sales/")


def test_a_killed_consumer_leaves_no_process_and_does_not_keep_its_entry(world, client):
    sent, file = local(world, "a2").send("logs/", "held", wait=120), world.root / "consumer"
    consumer = world.begin(
        "kv",
        "take",
        "logs/",
        "--ttl",
        "5s",
        "--",
        "sh",
        "-c",
        f"exec >&- 2>&-; (env -i setsid sleep 600 & echo $$ $! > {file}); sleep 600",
    )
    two_site_cluster.until(lambda: file.exists() and file.read_text(), "the command", 120)
    pids = list(map(int, file.read_text().split()))
    consumer.kill()
    world.ended(consumer, (), 0)
    taken = []
    assert client.take("logs/", lambda entry: taken.append((entry.id, any(map(is_running, pids))))) == 1
    assert taken == [(sent.id, False)]


def test_a_send_waits_through_a_restart_of_the_agent_and_its_own_id_prevents_a_second_entry(world, client):
    first = at(world, "a2", "kv", "send", "logs/", "sale", "--id", "till-1").last
    world.cut_power(["a2"])
    with pytest.raises(tiercast.UnreachableError):
        local(world, "a2").send("logs/", "never", retry=0)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        repeated = pool.submit(local(world, "a2").send, "logs/", "sale", id="till-1", retry=120, wait=120)
        world.start("a2")
        assert (repeated.result().id, repeated.result().repeated, repeated.result().committed) == (
            first,
            True,
            True,
        )
    waiting = {"write": "send", "key": repeated.result().key, "stored": True}
    assert json.loads(local_socket.ask(local(world, "a2").path, waiting))["id"] == first
    at(world, "a2", "kv", "send", "logs/", "other", "--id", "till-1", code=exits.Exit.CONFLICT)
    assert client.take("logs/", lambda _entry: None) == 1


def test_a_sender_waits_for_a_stopped_server_only_on_request(world, client):
    notice = world.directory("a2") / agent.RESTART_FILE
    assert notice.exists()
    world.run("server", "stop", "--dir", str(world.directory("a2")))
    assert (world.shells["a2"].wait(120), notice.exists()) == (0, False)
    at(world, "a2", "kv", "send", "logs/", "never", code=exits.Exit.NO_COORDINATOR)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        sent = pool.submit(at, world, "a2", "kv", "send", "logs/", "sale", "--retry", "2m", "--wait")
        world.start("a2")
        sent.result()
    notice.unlink()
    world.shells["a2"].terminate()
    assert (world.shells["a2"].wait(120), notice.exists()) == (0, True)
    world.start("a2")
    two_site_cluster.until(lambda: _has_outbox(world), "the restart", 120)
    assert client.take("logs/", lambda _entry: None) == 1


def test_a_bad_entry_holds_only_its_server(world, client):
    for name, values in (("a1", ["bad", "held"]), ("a2", ["1", "2", "3"])):
        assert [local(world, name).send("sales/", value, wait=120) for value in values][-1].committed
    bad = client.get_prefix("sales/north/a1/")[0].key
    consumer = ("--", "sh", "-c", 'entry=$(cat); [ "$entry" != bad ] || exit 7; echo "$entry"')
    assert run(world, "kv", "take", "sales/", "--keep-going", *consumer, code=7).out.split() == [
        "1",
        "2",
        "3",
    ]
    run(world, "kv", "take", "sales/", "--follow", *consumer, code=7)
    assert bad.removeprefix("/kv/") in run(world, "describe", "a1").out
    for value in ("4", "5", "6"):
        assert local(world, "a2").send("sales/", value, wait=120).committed
    booked = []
    with pytest.raises(ValueError, match="bad"):
        client.take("sales/", lambda entry: booked.append(int(entry.data)), batch=2, keep_going=True)
    assert booked == [4, 5, 6]
    client.delete(bad)
    assert run(world, "kv", "take", "sales/", *consumer).out.split() == ["held"]


def test_an_offline_backlog_is_unknown_and_is_delivered_although_its_prefix_was_removed(world, client):
    world.cut_power(["hq"])
    sent = local(world, "a2").send("logs/", "late")
    world.cut_power(["a2"])
    world.start("hq")
    client.status()
    assert "no longer lists logs/{server}/" in str(
        run(
            world,
            "apply",
            write_document(world, outbox=["sales/{site}/{server}/"]),
            "--yes",
            "--wait",
            "none",
        )
    )
    two_site_cluster.until(
        lambda: "may hold more: a2" in run(world, "kv", "take", "sales/", "--", "true").stderr,
        "the return of a1, which leaves only a2 offline",
        120,
    )
    assert "may be out of date: a2" in run(world, "kv", "get", "status/", "--prefix").stderr
    assert "since the last contact are not counted" in run(world, "describe", "a2").out
    assert "a2 is offline, and may hold" in str(world.run("plan", write_document(world, servers=["a1"])))
    assert "a2 is offline, and may hold" in world.run("server", "expel", "a2").stderr
    world.start("a2")
    two_site_cluster.until(lambda: client.get(sent.key), "the delivery", 120)
    two_site_cluster.until(lambda: not backlog(world, "a2").get("entries"), "the end of the backlog", 120)
    assert "1 entry (4 B) in the store" in run(world, "describe", "a2").out
    assert client.take("logs/", lambda _entry: None) == 1


def test_entries_are_no_faster_than_the_sites_bandwidth(world):
    run(world, "apply", write_document(world, bandwidth="256kbit"), "--yes", "--wait", "none")
    began = time.monotonic()
    assert local(world, "a2").send("logs/", os.urandom(96_000), wait=120).committed
    assert time.monotonic() - began > 2.5


def test_a_server_that_was_removed_while_offline_tells_its_backlog_before_it_leaves(world, client):
    world.cut_power(["hq"])
    local(world, "a2").send("sales/", "stranded")
    world.cut_power(["a2"])
    world.start("hq")
    client.status()
    removal = ("--yes", "--wait", "none", "--allow-removals", "1")
    smaller = write_document(world, servers=["a1"])
    assert "--strand a2" in run(world, "apply", smaller, *removal, code=exits.Exit.CONFLICT).stderr
    run(world, "apply", smaller, *removal, "--strand", "a2")
    world.start("a2")
    two_site_cluster.until(
        lambda: "parked" in world.run("server", "status", "--dir", str(world.directory("a2"))).out,
        "a2 is parked",
        120,
    )
    leaving = at(world, "a2", "server", "leave", "--yes", code=exits.Exit.CONFLICT)
    assert "a2 has not delivered 1 entry" in str(leaving)
    at(world, "a2", "server", "leave", "--strand", code=exits.Exit.USAGE)  # only the confirmation is missing
    assert "outbox_backlog_entries 1" in at(world, "a2", "server", "metrics").out
    assert "a2 has not delivered 1 entry" in world.run("server", "expel", "a2").stderr
