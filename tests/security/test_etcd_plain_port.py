"""The etcd port without TLS serves only tokens that are limited to keys, at the active coordinator and at a standby."""

import aiohttp
import grpc.aio
import pytest

from coordinator.api.etcd import leader_route, listener
from coordinator.auth import accounts
from tests.support import conditions, etcd_accounts, etcd_json, etcd_standby

pytestmark = [pytest.mark.anyio, pytest.mark.integration]
HOST = etcd_standby.HOST


@pytest.fixture
async def cluster(tmp_path):
    async with etcd_standby.running(tmp_path) as running:
        yield running


@pytest.fixture(params=["leader", "standby"])
async def address(cluster, request):
    return f"{HOST}:{await getattr(cluster, request.param).listen_plain(HOST, 0)}"


def token_with(cluster, *scopes):
    return etcd_accounts.known(cluster.shop, "app", accounts.Rank.ADMINISTRATOR, *scopes)[0].partition(":")[2]


async def test_every_method_needs_a_token_that_is_limited_to_keys(cluster, address):
    refused = {"": "INVALID_ARGUMENT", "wrong": "UNAUTHENTICATED"}
    refused |= dict.fromkeys((token_with(cluster), token_with(cluster, "kv", "cfg:r")), "PERMISSION_DENIED")
    async with grpc.aio.insecure_channel(address) as channel:
        limited = etcd_standby.Client(channel, (("token", token_with(cluster, "kv:app/:rw")),))
        await limited.Put(key=b"app/a", value=b"1")  # from now on, the connection is eligible for the shortcut
        assert (await etcd_standby.status_of(limited.Put(key=b"other")))[0] == "PERMISSION_DENIED"
        for token, expected in refused.items():
            client = etcd_standby.Client(channel, (("token", token),))
            for row in listener.ROWS:
                fields = {"key": b"app/a"} if row.method in {"Put", "Range"} else {}
                if row.method != "Authenticate":
                    status, message = await etcd_standby.status_of(getattr(client, row.method)(**fields))
                    assert status == expected, (row.method, message)
                    assert ("plain-text port" in message) == (expected == "PERMISSION_DENIED")
            status, message = await etcd_standby.status_of(client.Authenticate(name="app", password=token))
            assert status == (expected if expected == "PERMISSION_DENIED" else "INVALID_ARGUMENT")
            assert not token or token not in message
        assert (await limited.Range(key=b"app/a")).kvs[0].value == b"1"


async def test_a_json_client_logs_in_and_is_not_sent_to_the_tls_port(cluster, address):
    token = token_with(cluster, "kv")
    async with aiohttp.ClientSession(f"http://{address}") as session:
        login = await session.post("/v3/auth/authenticate", json={"name": "app", "password": token})
        headers = {"Authorization": (await login.json())["token"]}
        for sent, status in ((headers, 200), ({}, 400), ({"Authorization": cluster.shop.world.token.text}, 403)):
            async with session.post("/v3/kv/put", json={"key": "YQ=="}, headers=sent) as response:
                assert response.status == status
        members = await session.post("/v3/cluster/member/list", headers=headers)
        assert [member.get("clientURLs") for member in (await members.json())["members"]] == [None]


async def test_a_client_cannot_claim_to_be_a_standby(cluster):
    metadata = (("tiercast-client", "ipv4:127.0.0.9:1"), ("token", cluster.shop.world.token.text))
    async with grpc.aio.insecure_channel(f"{HOST}:{await cluster.leader.listen_plain(HOST, 0)}") as channel:
        status, _message = await etcd_standby.status_of(etcd_standby.Client(channel, metadata).Put(key=b"a"))
    assert status == "PERMISSION_DENIED"


@pytest.mark.parametrize("take_over", ["elect", "promote"])
async def test_a_waiter_at_a_standby_gets_the_lock_after_a_failover(cluster, take_over):
    async with grpc.aio.insecure_channel(f"{HOST}:{await cluster.standby.listen_plain(HOST, 0)}") as channel:
        client = etcd_standby.Client(channel, (("token", token_with(cluster, "kv")),))
        holder, waiter = [(await client.LeaseGrant(TTL=600)).ID for _ in range(2)]
        held = await client.Lock(name=b"job", lease=holder)
        waiting = client.Lock(name=b"job", lease=waiter)
        key = b"/kv/job/%x" % waiter
        queued = await conditions.eventually(lambda: cluster.shop.world.store.get(key))
        await cluster.leader.close()
        await getattr(cluster, take_over)()
        await client.Unlock(key=held.key)
        await waiting
        assert await cluster.shop.world.store.get(key) == queued


async def test_a_standby_without_a_leader_is_alive_but_not_ready(cluster, monkeypatch):
    monkeypatch.setattr(leader_route, "TAKEOVER_S", 0.05)
    cluster.crash()
    plain = await cluster.standby.listen_plain(HOST, 0)
    async with aiohttp.ClientSession(f"http://{HOST}:{plain}") as session, etcd_json.asking(cluster.shop) as secure:
        for one in (session, secure):
            assert [(await one.get(path)).status for path in ("/livez", "/readyz")] == [200, 503]
