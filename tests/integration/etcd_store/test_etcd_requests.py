"""The number of etcd requests for each operation, and the checks that travel with those requests."""

import asyncio
import collections
import contextlib
import re
import sys
import urllib.request

import aiohttp
import anyio
import msgspec
import pytest
from aetcd.rpc import rpc_pb2
from aiohttp import test_utils, web

from coordinator.api.etcd import service
from coordinator.auth import accounts
from coordinator.state import keys, records
from coordinator.store import commands
from coordinator.store.backends.etcd import access, gateway, grpc_transactions, messages, premises
from coordinator.store.backends.etcd import store as etcd
from tests.support import conditions, etcd_cluster, mic_world
from tiercast import errors
from tiercast.api import base, kv

pytestmark = [pytest.mark.integration, pytest.mark.etcd, pytest.mark.anyio]
V = base.Verb
WITHIN_S = 90
STARTED = re.compile(r'^grpc_server_started_total\{grpc_method="(\w+)".* (\d+)$', re.MULTILINE)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with etcd_cluster.running(tmp_path_factory.mktemp("etcd") / "c") as running:
        yield running


@pytest.fixture(autouse=True)
def patient_probes(monkeypatch):
    monkeypatch.setattr(grpc_transactions, "PROBE_S", WITHIN_S)
    monkeypatch.setattr(grpc_transactions, "PAUSE_S", WITHIN_S)


@pytest.fixture
async def store(cluster):
    cluster.revoke_leases()
    async with await cluster.store(f"/t-{etcd_cluster.RANDOM.token(4)}") as opened:
        opened.gateway.patience_s = WITHIN_S
        await use_grpc(opened)
        yield opened


async def use_grpc(store):
    """Wait until the store's transactions go over gRPC."""
    channel = store.gateway._channels[store.gateway.members.current.endpoint]

    async def is_accepted():
        headers = await store.gateway.stream_headers(store.gateway.members.current)
        return await channel.send({"success": []}, headers, WITHIN_S) is not None

    await conditions.eventually(is_accepted, within_s=WITHIN_S)


@pytest.fixture
async def api(store):
    """A coordinator without its controllers, whose requests would be counted too."""
    world = mic_world.World()
    world.store = store
    served, _tree = await world.open()
    following = asyncio.ensure_future(served.ctx.kv.usage.follow())
    api = Api(world, served)
    await api.ok(V.KV_PUT, kv.Put(key="a", value="first", request=api.next_request()))
    await served.ctx.kv.usage.wait_for_revision(api.revision)
    yield api
    following.cancel()
    await asyncio.wait((following,))


class Api:
    def __init__(self, world, served):
        self.world, self.served = world, served
        self.token_key = accounts.token_key(world.token.id)
        self.number = self.revision = 0

    def next_request(self):
        self.number += 1
        return f"session:{'a' * 32}:{self.number}"

    async def code(self, verb, request):
        return (await self.world.ask(self.served, verb, request))[0]

    async def ok(self, verb, request):
        code, response = await self.world.ask(self.served, verb, request)
        assert code == "", response
        self.revision = response.get("revision", self.revision)
        return response

    async def take_lock(self):
        """Send the Python client's requests for a free lock, and return the lease."""
        lease = (await self.ok(V.KV_GRANT, kv.Grant(ttl_s=600)))["lease"]
        await self.ok(V.KV_PUT, kv.Put(key=f"lock/{lease:x}", value="", lease=lease, request=self.next_request()))
        assert len((await self.ok(V.KV_GET, kv.Range(key="lock/", prefix=True)))["items"]) == 1
        return lease

    async def change_token(self, **fields):
        record = accounts.TOKEN.decode((await self.world.store.get(self.token_key)).value)
        changed = records.encode(msgspec.structs.replace(record, **fields))
        await self.world.store.commit(commands.Txn(success=(commands.put(self.token_key, changed),)))

    async def user_keys(self):
        return {item.key: item.value for item in (await self.world.store.scan(keys.KV)).items}


@contextlib.contextmanager
def counted(cluster):
    """Yield a counter that afterwards has the requests of the block, according to etcd's metrics."""

    def read():
        with urllib.request.urlopen(f"http://{cluster.endpoint('e0')}/metrics", timeout=WITHIN_S) as response:
            return collections.Counter({name: int(n) for name, n in STARTED.findall(response.read().decode())})

    before, requests = read(), collections.Counter()
    yield requests
    requests.update(read() - before)


async def test_a_put_and_a_get_take_one_request_and_a_free_lock_takes_six(cluster, api):
    with counted(cluster) as put:
        await api.ok(V.KV_PUT, kv.Put(key="a", value="second", request=api.next_request()))
    with counted(cluster) as get:
        found = await api.ok(V.KV_GET, kv.Range(key="a"))
    assert (put, get, found["items"][0]["value"]) == ({"Txn": 1}, {"Txn": 1}, "second")

    await api.ok(V.KV_REVOKE, {"lease": await api.take_lock()})  # it saves the lease clock
    with counted(cluster) as lock:
        await api.ok(V.KV_REVOKE, {"lease": await api.take_lock()})
    assert lock == {"LeaseGrant": 1, "Txn": 4, "LeaseRevoke": 1}
    assert await api.user_keys() == {b"/kv/a": b"second"}


@pytest.mark.parametrize("by_user", [True, False])
async def test_a_large_lease_ends_at_one_revision_and_an_expiry_is_conditional_on_the_term(api, store, by_user):
    lease = (await api.ok(V.KV_GRANT, kv.Grant(ttl_s=600)))["lease"]
    puts = tuple(kv.Operation(op="put", key=f"big/{number}", value="", lease=lease) for number in range(400))
    await api.ok(V.KV_TXN, kv.Txn(success=puts))
    send, deleted_before_revocation = store._send_exactly_once, []

    async def note(path, *arguments):
        deleted_before_revocation.append(len(await api.user_keys()) == 1)
        await send(path, *arguments)

    store._send_exactly_once = note
    with contextlib.closing(store.watch(b"/kv/big/", api.revision + 1)) as watch:
        await (api.ok(V.KV_REVOKE, {"lease": lease}) if by_user else api.served.ctx.kv.revoke(lease))
        events = (await watch.next()).events
    assert (len(events), len({event.item.mod_revision for event in events})) == (400, 1)
    assert deleted_before_revocation == [not by_user]


async def test_the_etcd_port_needs_no_request_for_the_header_of_a_known_revision(cluster, api, store):
    with counted(cluster) as requests:
        header = await service.build_header(api.served.ctx, rpc_pb2.ResponseHeader, 7)
    assert (requests, header.revision, header.raft_term) == ({}, 7, (await store.status()).term)


REQUESTS = {
    "get": lambda _lease: (V.KV_GET, kv.Range(key="a")),
    "get of a future revision": lambda _lease: (V.KV_GET, kv.Range(key="a", revision=2**40)),
    "get of an invalid key": lambda _lease: (V.KV_GET, kv.Range(key="")),
    "put": lambda _lease: (V.KV_PUT, kv.Put(key="a", value="x")),
    "put with a TTL": lambda _lease: (V.KV_PUT, kv.Put(key="a", value="x", ttl_s=10, request="once")),
    "repeated put": lambda _lease: (V.KV_PUT, kv.Put(key="b", value="x", request="earlier")),
    "delete": lambda _lease: (V.KV_DELETE, kv.Delete(key="a", prefix=True)),
    "failure branch": lambda _lease: (
        V.KV_TXN,
        kv.Txn(
            compare=(kv.Compare(key="a", target="version", relation="=", number=9),),
            failure=(kv.Operation(op="delete", key="a"),),
        ),
    ),
    "grant": lambda _lease: (V.KV_GRANT, kv.Grant(ttl_s=10)),
    "revoke": lambda lease: (V.KV_REVOKE, {"lease": lease}),
}


async def test_the_first_request_after_another_process_has_ended_the_token_is_denied_without_effect(api, store):
    await api.ok(V.KV_PUT, kv.Put(key="b", value="x", request="earlier"))
    lease = await api.take_lock()
    before = await api.user_keys(), (await store.scan(keys.KV_LEASES)).items
    for name, build in REQUESTS.items():
        await api.change_token(expires=1.0)
        assert await api.code(*build(lease)) == errors.UnauthenticatedError.code, name
        assert (await api.user_keys(), (await store.scan(keys.KV_LEASES)).items) == before, name
        await api.change_token(expires=0.0)
        await api.ok(V.KV_GET, kv.Range(key="a"))  # the remembered token has expired, but the stored one is valid
    other_token = commands.put(accounts.token_key("other"), b"")  # without any token, the first one stays valid
    await store.commit(commands.Txn(success=(commands.delete(api.token_key), other_token)))
    assert await api.code(V.KV_GET, kv.Range(key="a")) == errors.UnauthenticatedError.code


async def test_a_request_runs_once_with_the_new_rights_of_a_changed_token(api, store):
    await api.change_token(note="changed")
    done = await api.ok(V.KV_PUT, kv.Put(key="new", value="x", request=api.next_request()))
    assert ((await store.get(b"/kv/new")).version, done.get("repeated", False)) == (1, False)
    await api.change_token(rank=accounts.Rank.VIEWER)
    assert await api.code(V.KV_PUT, kv.Put(key="new", value="y")) == errors.NotAllowedError.code
    await api.change_token(rank=accounts.Rank.ADMINISTRATOR)
    await api.ok(V.KV_PUT, kv.Put(key="new", value="z"))


async def test_a_deposed_coordinator_writes_nothing_and_releases_no_lock(api, store):
    lease = await api.take_lock()
    before = await api.user_keys(), (await store.scan(keys.KV_LEASES)).items
    await store.commit(commands.Txn(success=(commands.put(keys.TERM, b"another term"),)))
    for name in ("put", "put with a TTL", "delete", "failure branch", "grant", "revoke"):
        assert await api.code(*REQUESTS[name](lease)) == errors.NoCoordinatorError.code, name
    assert (await api.user_keys(), (await store.scan(keys.KV_LEASES)).items) == before


async def test_a_write_whose_response_is_lost_is_reported_as_done_although_its_token_has_ended(api, store, monkeypatch):
    send = store.gateway.call

    async def lose_one_response(path, *arguments):
        response = await send(path, *arguments)
        if path == messages.TXN and arguments[-1] is gateway.RetryMode.REPEATABLE:
            monkeypatch.undo()
            await send(messages.TXN, {"success": [{"request_delete_range": {"key": etcd_key}}]}, messages.Txn)
            raise errors.UnknownOutcomeError("the response was lost")
        return response

    etcd_key = (await store.ensure_connected()).root.to_etcd_key(api.token_key)
    monkeypatch.setattr(store.gateway, "call", lose_one_response)
    done = await api.ok(V.KV_PUT, kv.Put(key="new", value="x", request=api.next_request()))
    item = await store.get(b"/kv/new")
    assert (item.version, item.mod_revision, await store.get(api.token_key)) == (1, done["revision"], None)


async def test_a_premise_fits_into_a_transaction_with_many_conditions_and_ends_with_its_request(store):
    await store.commit(commands.Txn(success=(commands.put(b"/token", b"1"),)))
    absent = tuple(commands.compare_absent(b"/c/%d" % number) for number in range(400))
    puts = tuple(commands.put(b"/c/%d" % number, b"") for number in range(400))
    session, seen, ended = await store.open_session(), [], anyio.Event()

    async def outlive():
        await ended.wait()
        return premises.current()

    async def act():
        seen.append((await store.get(b"/token")).value)
        task = asyncio.ensure_future(outlive())
        result = await store.commit(commands.Txn(absent, puts, puts, commands.RequestId(session, len(seen), 1)))
        return result.succeeded, task

    await store.run_presuming(b"/token", lambda: anyio.sleep(0))
    await store.commit(commands.Txn(success=(commands.put(b"/token", b"2"),)))
    succeeded, task = await store.run_presuming(b"/token", act)
    ended.set()
    assert (succeeded, seen, await task, (await store.get(b"/c/0")).version) == (True, [b"1", b"2"], None, 1)


async def test_an_expiry_deletes_exactly_the_keys_that_are_attached_by_then(cluster, store):
    async def commit(through, term, *operations):
        guard = (commands.compare_value(b"/term", term),)
        assert (await through.commit(commands.Txn(guard, operations))).succeeded
        return guard

    await store.commit(commands.Txn(success=(commands.put(b"/term", b"1"),)))
    moved, shared = await store.grant(600), await store.grant(600)
    await commit(store, b"1", commands.put(b"/k/left", b"", lease=moved), commands.put(b"/k/a", b"", lease=moved))
    await store.expire(moved, await commit(store, b"1", commands.put(b"/k/left", b"")))

    await commit(store, b"1", commands.put(b"/k/b", b"", lease=shared), commands.put(b"/term", b"2"))
    async with await cluster.store(store.gateway.access.address.prefix) as other:
        await commit(other, b"2", commands.put(b"/k/c", b"", lease=shared), commands.put(b"/term", b"3"))
    guard = await commit(store, b"3", commands.put(b"/k/d", b"", lease=shared))
    watch = store.watch(b"/k/", (await store.scan(b"/k/")).revision + 1)
    await store.expire(shared, guard)
    deleted = await watch.next()
    assert sorted((event.item.key, event.item.mod_revision) for event in deleted.events) == [
        (key, deleted.revision) for key in (b"/k/b", b"/k/c", b"/k/d")
    ]
    assert [item.key for item in (await store.scan(b"/k/")).items] == [b"/k/left"]


def record_gateway_paths(store, monkeypatch):
    send, paths = store.gateway.members.send, []

    async def record(member, path, *arguments, **options):
        paths.append(path)
        return await send(member, path, *arguments, **options)

    monkeypatch.setattr(store.gateway.members, "send", record)
    return paths


async def test_grpc_uses_tls_and_logs_in_again_when_its_token_is_rejected(tmp_path, monkeypatch):
    with etcd_cluster.running(tmp_path / "c", tls=True) as cluster:
        etcd_cluster.guard(cluster, "tiercast", "secret")
        async with await cluster.store("/mine", user="tiercast", password="secret") as store:
            store.gateway.patience_s = WITHIN_S
            await use_grpc(store)
            paths, store.gateway.logins.token = record_gateway_paths(store, monkeypatch), "ended.1"
            await store.commit(commands.Txn(success=(commands.put(b"/a", b"1"),)))
            with pytest.raises(errors.NotFoundError):
                await store.commit(commands.Txn(success=(commands.put(b"/a", b"2", lease=7),)))
            assert (messages.LOGIN in paths, messages.TXN in paths) == (True, False)
            assert (await store.get(b"/a")).value == b"1"


async def test_an_endpoint_that_serves_only_http_gets_every_transaction_through_the_gateway(cluster):
    async def forward(request):
        async with session.request(request.method, request.path, data=await request.read()) as response:
            return web.Response(status=response.status, body=await response.read())

    async with (
        aiohttp.ClientSession(f"http://{cluster.endpoint('e0')}") as session,
        test_utils.RawTestServer(forward) as proxy,
    ):
        used = access.Access(access.Address((f"{proxy.host}:{proxy.port}",), "/proxied"))
        async with etcd.EtcdStore(used, "c1", etcd_cluster.CLOCK, etcd_cluster.RANDOM, create=True) as store:
            store.gateway.patience_s = WITHIN_S
            store.gateway.enable_grpc()
            await store.commit(commands.Txn(success=(commands.put(b"/a", b"1"),)))
            (channel,) = store.gateway._channels.values()
            await channel._probe.code()
            await store.commit(commands.Txn(success=(commands.put(b"/a", b"2"),)))
            assert (await store.get(b"/a")).version == 2


async def test_an_installation_without_the_extra_uses_the_gateway(cluster, monkeypatch):
    monkeypatch.setitem(sys.modules, "grpc", None)
    monkeypatch.delitem(sys.modules, grpc_transactions.__name__)
    monkeypatch.delattr(grpc_transactions.__name__)
    async with await cluster.store("/without") as store:
        store.gateway.patience_s = WITHIN_S
        assert (await store.commit(commands.Txn(success=(commands.put(b"/a", b"1"),)))).succeeded
        assert not store.gateway._channels
