"""Tests when a direct connection checks a token without a round trip to the store's quorum."""

import math

import msgspec
import pytest

from coordinator.api.direct import leader
from coordinator.keyspace import transactions
from coordinator.state import keys
from tests.support import builders, people_world, store_group
from tiercast import errors
from tiercast.api import base, kv, people

pytestmark = pytest.mark.anyio
V = base.Verb


@pytest.fixture
async def served(tmp_path, monkeypatch):
    """Yield a coordinator on three members, a function that sends it a request, and the keys read from a quorum."""
    group, world, reads = store_group.Group(tmp_path), people_world.World(), []
    await group.make()
    await group.open()
    try:
        await group.risen()
        world.store = group.stores[await group.leader()]
        async with world.running() as (mic, _tree):
            assert (await world.apply(mic, builders.document()))[0] == ""
            await world.add(mic, "eve", "operator")
            token, get = await world.new_token(mic, "eve", ttl_s=3600.0), world.store.get
            monkeypatch.setattr(world.store, "get", lambda key: reads.append(key) or get(key))

            async def count_token_reads(verb, request):
                reads.clear()
                await leader.Leader(mic).respond(verb, base.Call(token, "", "", msgspec.json.encode(request)))
                return sum(token.split("_")[1].encode() in key for key in reads)

            yield world, mic, token, count_token_reads
    finally:
        await group.close()


async def test_only_a_write_soon_after_a_commit_checks_its_token_locally(served, monkeypatch):
    *_, count_token_reads = served
    put = kv.Put(key="a", value="1")
    monkeypatch.setattr(transactions, "CONFIRMED_S", math.inf)
    assert await count_token_reads(V.KV_PUT, put) == 1
    assert await count_token_reads(V.KV_PUT, put) == 0
    assert await count_token_reads(V.KV_GET, kv.Range(key="a")) == 1
    monkeypatch.setattr(transactions, "CONFIRMED_S", 0.0)
    assert await count_token_reads(V.KV_PUT, put) == 1


@pytest.mark.parametrize("end", ["revoked", "expired"])
async def test_a_write_directly_after_the_end_of_its_token_is_rejected(served, monkeypatch, end):
    world, mic, token, count_token_reads = served
    monkeypatch.setattr(transactions, "CONFIRMED_S", math.inf)
    await count_token_reads(V.KV_PUT, kv.Put(key="a", value="before"))
    if end == "revoked":
        assert (await world.ask(mic, V.TOKEN_REVOKE, people.RevokeToken(token.split("_")[1])))[0] == ""
    else:
        later = world.clock.wall() + 3601
        monkeypatch.setattr(world.clock, "wall", lambda: later)
    with pytest.raises(errors.UnauthenticatedError):
        await count_token_reads(V.KV_PUT, kv.Put(key="a", value="after"))
    assert (await world.store.get(b"/kv/a")).value == b"before"


async def test_the_revocation_of_a_lease_checks_its_token_locally(served, monkeypatch):
    world, mic, _token, count_token_reads = served
    monkeypatch.setattr(transactions, "CONFIRMED_S", math.inf)
    await count_token_reads(V.KV_GRANT, kv.Grant(ttl_s=60.0))
    (lease,) = mic.ctx.kv.leases.ids()
    assert await count_token_reads(V.KV_KEEPALIVE, {"lease": lease}) == 1
    assert await count_token_reads(V.KV_REVOKE, {"lease": lease}) == 0
    assert await world.store.get(keys.kv_lease(lease)) is None
    with pytest.raises(errors.NotFoundError):
        await count_token_reads(V.KV_REVOKE, {"lease": lease})
