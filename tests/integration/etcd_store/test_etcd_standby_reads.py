"""Three coordinators on a real etcd, whose standbys serve the Python client's reads and watches."""

import base64
import contextlib
import itertools
import json

import pytest

import tiercast
from bench.demo import addresses, observe
from tests.integration import two_site_cluster
from tests.support import conditions, etcd_cluster, loaded_commands
from tiercast import direct_requests, errors
from tiercast.common import limits
from tiercast.connection import key_requests
from tiercast.connection.portable import runtimes

pytestmark = [pytest.mark.integration, pytest.mark.etcd, pytest.mark.story]

SERVERS = {
    name: addresses.ServerAddress(name, "central", f"127.0.95.{number}")
    for number, name in enumerate(("c1", "c2", "c3"), 1)
}
DOCUMENT = {
    "schema": "tiercast/2",
    "general": {"master_domain": "acme"},
    "domains": {"acme": {"fqdn": "acme.example"}, "shop": {"fqdn": "shop.acme.example"}},
    "keys": {"report": ["status/{server}/"]},
    "sites": {"central": {"type": "master_communication", "domains": ["acme", "shop"]}},
    "servers": {name: {"interfaces": {"lan": one.address}} for name, one in SERVERS.items()},
    "roles": {
        **{f"mic{number}": {"type": "mic", "order": number} for number in (1, 2, 3)},
        "dc1": {"type": "dc", "order": 1},
        "ws1": {"type": "ws", "order": 1},
    },
    "structure": {"central": {"c1": ["mic1", "dc1", "ws1"], "c2": ["mic2"], "c3": ["mic3"]}},
}


def run(world, *words):
    ran = world.run(*words)
    assert ran.code == 0, (ran, world.log_ends(10))
    return ran.out.strip()


def start_three_coordinators(world, store):
    first = ("--dir", str(world.directory("c1")))
    names = (
        "--name",
        "c1",
        "--address",
        SERVERS["c1"].address,
        "--site",
        "central",
        "--master-domain",
        "acme",
    )
    run(world, "server", "init", *names, *store, *first)
    world.start("c1")
    client = tiercast.Client(retry=120)
    client.status()
    for name in ("c2", "c3"):
        run(world, "server", "enroll", name, "-o", str(world.root / f"{name}.identity"))
        world.start(name, world.root / f"{name}.identity")
    (world.root / "system.json").write_text(json.dumps(DOCUMENT))
    applied = client.apply(world.root / "system.json", steps=100)
    two_site_cluster.until(lambda: client.wait(applied).state == "converged", lambda: world.log_ends(10))


@pytest.fixture(scope="module")
def etcd(tmp_path_factory):
    with etcd_cluster.running(tmp_path_factory.mktemp("etcd") / "cluster") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def world(etcd):
    with (
        loaded_commands.World(SERVERS) as world,
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("TIERCAST_CONTEXT_FILE", str(world.context_file))
        start_three_coordinators(world, ("--store", f"etcd://{etcd.endpoint('e0')}/tiercast"))
        serving = set()

        def are_both_serving():
            with contextlib.closing(tiercast.Client(retry=60)) as client:
                serving.add(standby_of(client).url)
            return len(serving) == 2

        conditions.until(are_both_serving, "reads on both standbys", within_s=60)
        yield world


def standby_of(client):
    """Wait until the client has a connection to a standby, and return that connection."""
    channel = client._api.channel
    two_site_cluster.until(lambda: runtimes.run(channel.connection(runtimes.BLOCKING, 5)), "a connection")
    return conditions.until(
        lambda: runtimes.run(channel.standby(runtimes.BLOCKING, 5)), "a standby", two_site_cluster.WAIT_S
    )


def code_at(connection, key):
    """Read a key over one connection, and return the error code."""
    exchange = connection.start(direct_requests.translate(key_requests.get("keys", {"key": key})))
    try:
        return runtimes.run(connection.receive(exchange, 60)).code
    finally:
        connection.finish(exchange)


def code_at_standby(client, key):
    """Read a key at a standby that is serving. After a stall of etcd, a standby drops its clients for a while."""

    def read():
        code = code_at(standby_of(client), key)
        return [] if code in errors.OUTAGE else [code]

    return conditions.until(read, "a serving standby", ignoring=(ConnectionError,))[0]


def reject_requests_to_the_active(client, patch):
    async def reject(*_arguments):
        raise AssertionError("the request went to the active coordinator")

    patch.setattr(client._api, "send", reject)


def test_clients_take_turns_at_the_standbys_and_read_their_own_writes(world, monkeypatch):
    writer, readers = tiercast.Client(retry=60), [tiercast.Client(retry=60) for _ in range(3)]
    writer.put("app/a", "first")
    assert len({standby_of(reader).url for reader in readers}) == 2
    watch = readers[0].watch("app/", prefix=True)
    assert next(watch).reset
    for reader in readers:
        reject_requests_to_the_active(reader, monkeypatch)
    numbers = itertools.count()

    def is_watched_at_standby():  # a watch that has left its standby returns only after a change
        for number in itertools.islice(numbers, 20):
            revision = writer.put("app/a", str(number))
            assert {reader.get("app/a").text for reader in readers} == {str(number)}
            assert [event.item.mod_revision for event in next(watch).events] == [revision]
        return not standby_of(readers[0]).is_idle

    conditions.until(is_watched_at_standby, "the watch runs at a standby")
    watch.close()


def test_a_standby_enforces_scopes_domains_and_revocations_and_the_active_one_audits(world):
    run(world, "admin", "add", "narrow", "--role", "operator", "--no-password")
    run(world, "admin", "add", "clerk", "--domain", "shop", "--role", "operator", "--no-password")
    token = run(world, "admin", "token", "create", "narrow", "--ttl", "1h", "--scope", "kv:/kv/app/:r")
    narrow = tiercast.Client(token=token, retry=60)
    clerk = tiercast.Client(
        token=run(world, "admin", "token", "create", "clerk", "--domain", "shop", "--ttl", "1h"), retry=60
    )
    for client, own_key in ((narrow, "app/a"), (clerk, "@shop/a")):
        codes = [code_at_standby(client, key) for key in (own_key, "other", "/domains/tokens/x")]
        assert codes == ["", errors.RefusedError.code, errors.RefusedError.code]
        with pytest.raises(tiercast.NotAllowedError):
            client.get("other")
        with pytest.raises(tiercast.NotAllowedError):
            next(client.watch("other", revision=1))
    assert "clerk@shop" in run(world, "audit", "--outcome", "not_allowed")

    watch = narrow.watch("app/a")
    writer = tiercast.Client(retry=60)
    next(watch)
    writer.put("app/a", "seen")
    next(watch)
    run(world, "admin", "token", "revoke", token.split("_")[1])
    writer.put("app/a", "hidden")
    with pytest.raises(errors.UnauthenticatedError):
        next(watch)
    with pytest.raises(errors.UnauthenticatedError):
        narrow.get("app/a")


def test_the_active_coordinator_serves_the_keys_that_depend_on_the_servers(world):
    client = tiercast.Client(retry=60)
    assert tiercast.Local(world.directory("c2")).put("status/c2/till", "open", wait=120).committed
    assert code_at_standby(client, "status/c2/till") == errors.RefusedError.code
    assert client.get("status/c2/till").text == "open"
    assert client.get_prefix("/acks/")


def test_the_server_of_a_standby_exports_the_standbys_metrics(world):
    assert code_at_standby(tiercast.Client(retry=60), "app/a") == ""
    texts = []

    def count_exporters():  # a server omits the metrics of a role that does not respond within a second
        texts[:] = [run(world, "server", "metrics", "--dir", str(world.directory(name))) for name in SERVERS]
        return sum("tiercast_direct_port_limit{" in text for text in texts)

    conditions.until(lambda: count_exporters() == len(SERVERS) - 1, lambda: texts)
    assert any('tiercast_direct_requests_total{code="ok",operation="kv.get"}' in text for text in texts)


@pytest.mark.real_timeouts("client")
def test_reads_and_watches_continue_when_their_standby_freezes(world):
    client = tiercast.Client(retry=60)
    frozen, watch = standby_of(client), client.watch("app/b")
    next(watch)
    client.put("app/b", "before")
    next(watch)
    address = next(one.address for one in SERVERS.values() if one.address in frozen.url)
    with conditions.frozen(observe.holder((address, limits.PORT_MIC)).pid):
        client.put("app/b", "after")
        assert client.get("app/b").text == "after"
        assert [event.item.text for event in next(watch).events] == ["after"]
        assert standby_of(client).url != frozen.url
    watch.close()


def test_a_standby_stops_serving_when_the_store_needs_recovery(world, etcd):
    """This test comes last, because it leaves the store in need of recovery."""
    client = tiercast.Client(retry=60)
    assert code_at_standby(client, "app/a") == ""
    connection = standby_of(client)
    start, end = (base64.b64encode(key).decode() for key in (b"/tiercast/", b"/tiercast0"))
    stored = etcd.ask("e0", "/v3/kv/range", key=start, range_end=end, keys_only=True)["kvs"]
    counter = next(item["key"] for item in stored if base64.b64decode(item["key"]).endswith(b"/mark"))
    etcd.ask("e0", "/v3/kv/deleterange", key=counter)  # an older copy lacks the counter's latest values
    with contextlib.suppress(errors.TiercastError):  # the loss may have been noticed already
        tiercast.Client(retry=0).put("app/a", "the counter is checked after a write")

    def is_refused():
        try:
            return code_at(connection, "app/a") != ""
        except errors.TiercastError, OSError:  # the standby has closed the connection
            return True

    def needs_recovery():
        active = runtimes.run(client._api.channel.connection(runtimes.BLOCKING, 5))
        return active and code_at(active, "app/a") == errors.NeedsRecoveryError.code

    conditions.until(needs_recovery, "the active coordinator notices the loss", ignoring=(ConnectionError,))
    conditions.until(is_refused, "a refused read", within_s=20)
