"""The permission matrix of a forwarded call: who may name a client, and what that client may then do."""

import contextlib

import grpc.aio
import pytest

from coordinator.api.etcd import forwarded_calls, listener, refusals
from coordinator.store import commands
from tests.support import etcd_accounts, etcd_standby
from tiercast.api import base, people

pytestmark = pytest.mark.anyio
REQUESTS = {
    "Watch": {"progress_request": {}},
    "LeaseKeepAlive": {"ID": 1},
    "Authenticate": {"name": "app"},
    "Observe": {"name": b"other"},  # an election that only the administrator may observe
    **{method: {"name": b"app/job", "lease": 1} for method in ("Lock", "Campaign")},
    **{method: {"key": b"app/a"} for method in ("Range", "Put", "DeleteRange", "Unlock")},
}


async def outcomes(directory, port, metadata=()):
    """Call every method, and return the status and the message of each."""
    results = {}
    async with etcd_standby.connect(directory, port, metadata) as client:
        for row in listener.ROWS:
            fields = REQUESTS.get(row.method, {})
            call = getattr(client, row.method)(**fields)
            if row.stream:
                with contextlib.suppress(grpc.aio.AioRpcError):
                    await call.read()
                    results[row.method] = "OK", ""
                    call.cancel()
                    continue
            results[row.method] = await etcd_standby.status_of(call)
    return results


@pytest.mark.parametrize("certificates_required", [True, False])
@pytest.mark.parametrize("sender", ["program", "server"])
async def test_only_a_coordinator_may_name_a_client(tmp_path, sender, certificates_required):
    async with etcd_standby.running(tmp_path, certificates_required=certificates_required) as cluster:
        await etcd_accounts.as_program(cluster.shop, tmp_path / "app", "kv:/kv/app/:rw")
        named = (
            (forwarded_calls.CLIENT.decode(), "ipv4:127.0.0.9:1"),
            (forwarded_calls.CERTIFICATE.decode(), (tmp_path / "app" / "cert.pem").read_text().replace("\n", ",")),
        )
        directory = tmp_path / "app" if sender == "program" else tmp_path
        results = await outcomes(directory, cluster.endpoint.port, named)
        assert set(results.values()) == {("PERMISSION_DENIED", refusals.NOT_COORDINATOR)}
        # A standby replaces the headers with what it has seen itself.
        assert await outcomes(tmp_path, cluster.shop.port, named) == await outcomes(tmp_path, cluster.endpoint.port)


@pytest.mark.parametrize(
    ("client", "put"),
    [
        ("server without a token", "INVALID_ARGUMENT"),
        ("server with a wrong token", "UNAUTHENTICATED"),
        ("server with a token", "OK"),
        ("kv:/kv/app/:rw", "OK"),
        ("kv:/kv/app/:r", "PERMISSION_DENIED"),
        ("kv:/kv/more/:rw", "PERMISSION_DENIED"),
        ("revoked", "PERMISSION_DENIED"),
    ],
)
async def test_a_client_has_the_same_rights_at_a_standby_as_at_the_leader(tmp_path, client, put):
    async with etcd_standby.running(tmp_path) as cluster:
        shop = cluster.shop
        token = {"server with a token": shop.world.token.text, "server with a wrong token": "a b"}.get(client)
        await shop.world.store.commit(commands.Txn(success=(commands.Put(b"/kv/other/1", b""),)))
        if not client.startswith("server"):
            issued = await etcd_accounts.as_program(
                shop, tmp_path / "app", client if ":" in client else "kv:/kv/app/:rw"
            )
        if client == "revoked":
            await shop.world.ask(shop.mic, base.Verb.TOKEN_REVOKE, people.RevokeToken(issued.id))
        metadata = [("token", token)] if token else []
        direct, forwarded = [
            await outcomes(shop.directory, one, metadata) for one in (cluster.endpoint.port, shop.port)
        ]
        assert forwarded == direct
        assert forwarded["Put"][0] == put
