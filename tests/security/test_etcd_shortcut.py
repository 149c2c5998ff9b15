"""The puts and gets that skip the etcd port's ordinary handler have its rights, limits and results."""

import asyncio  # noqa: TID251 the server is an asyncio protocol
import struct

import msgspec
import pytest
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import client_certificates, http2, listener
from coordinator.state import keys
from coordinator.store import commands
from tests.security import etcd_port_calls
from tests.security.etcd_port_calls import (
    DEADLINE,
    DENIED,
    EXHAUSTED,
    INTERNAL,
    OK,
    UNAUTHENTICATED,
    UNAVAILABLE,
    put,
)
from tests.support import builders, conditions, http2_client, people_world
from tiercast.api import base, kv, people
from tiercast.common import limits
from tiercast_core.document import model
from tiercast_core.support import rate_limit
from tiercast_core.trust import certificates

system = etcd_port_calls.system
pytestmark = pytest.mark.anyio
V = base.Verb


def get(key=b"app/x", **more):
    return rpc_pb2.RangeRequest(key=key, **more)


async def test_the_shortcut_gives_the_responses_of_the_ordinary_handler(system):
    lease = (await system.world.ask(system.mic, V.KV_GRANT, kv.Grant(ttl_s=60)))[1]["lease"]
    async with system.mic.ctx.leadership._turn:  # each response has the store's revision
        for key, value, attached in ((b"app/x", b"", 0), (b"/kv/x", b"\xff\0", lease), (b"\0", b"v", 0)):
            client = system.client()
            quick = rpc_pb2.PutResponse.FromString((await client.call(put(key, value, lease=attached)))[2])
            found = [await client.call(get(name), grpc_timeout="1H") for name in (key, b"app/")]
            assert system.handled == []
            assert found == [await client.call(get(name), is_split=True) for name in (key, b"app/")]
            (item,) = rpc_pb2.RangeResponse.FromString(found[0][2]).kvs
            assert (item.value, item.lease, item.mod_revision) == (value, attached, quick.header.revision)
            quick.header.revision += 1
            assert await client.call(put(key), is_split=True) == (OK, None, quick.SerializeToString())
            assert system.handled == [V.KV_GET, V.KV_GET, V.KV_PUT]


async def test_requests_with_options_or_errors_take_the_ordinary_handler(system):
    client = system.client()
    requests = (
        *(put(prev_kv=True), put(value=b"", ignore_value=True), put(ignore_lease=True), put(b""), put(b"k" * 1024)),
        *(put(lease=12345), put(lease=-1), put(b"big", bytes(5000)), get(b"big"), get(b""), get(b"k" * 1024)),
        *(get(keys_only=True), get(count_only=True), get(range_end=b"b"), get(revision=2**60), get(sort_order=9)),
    )
    for request in requests:
        system.handled.clear()
        result = await client.call(request)
        assert system.handled, request
        assert result[:2] == (await client.call(request, is_split=True))[:2]


@pytest.mark.parametrize(
    ("role", "domain", "scopes"),
    [
        ("viewer", "", ()),
        ("administrator", people_world.BRANCH, ()),
        ("operator", "", ("kv:/kv/app/:rw",)),
        ("operator", "", ("kv:/kv/app/:r",)),
        ("operator", "", ("cfg",)),
    ],
)
async def test_the_shortcut_needs_the_rights_of_the_ordinary_handler(system, role, domain, scopes):
    client, statuses = system.client(await system.new_token(role, domain, scopes=scopes)), set()
    for key in (b"app/x", b"other/x", f"@{people_world.BRANCH}/x".encode()):
        for request in (get(key), put(key)):
            statuses.add(status := (await client.call(request))[0])
            assert status == (await client.call(request, is_split=True))[0], request
    assert DENIED in statuses


@pytest.mark.parametrize("end", ["revoked", "expired", "forged"])
async def test_the_next_request_after_the_end_of_a_token_is_rejected(system, end):
    client = system.client(token := await system.new_token(ttl_s=3600))
    assert (await client.statuses(put(), get()), system.handled) == ([OK, OK], [])
    if end == "revoked":
        await system.world.ask(system.mic, V.TOKEN_REVOKE, people.RevokeToken(token.split("_")[1]))
    elif end == "expired":
        system.world.clock.ahead += 7200
    else:
        client.token = token[:-2] + ("a" if token[-2] != "a" else "b") + token[-1]
    assert await client.statuses(put(value=b"late"), get()) == [UNAUTHENTICATED] * 2
    assert system.stored().value == b"v"


async def issue_certificate(system):
    """Return a token of the account `app`, and the auth context of its certificate. The port then needs one."""
    await system.world.add(system.mic, "app", "operator")
    signing_request = certificates.signing_request(certificates.new_key(), "program").decode()
    wanted = people.CreateToken(name="app", scopes=("kv:/kv/app/:rw",), request_pem=signing_request)
    issued = (await system.world.ask(system.mic, V.TOKEN_CREATE, wanted))[1]
    system.port = listener.Listener(system.mic)
    return issued, {client_certificates.AUTH_PROPERTY: [issued["certificate_pem"].encode()]}


async def test_a_certificate_has_the_rights_of_its_token_and_ends_with_it(system):
    issued, auth_context = await issue_certificate(system)
    alone, with_token, without_certificate = system.client(""), system.client(), system.client()
    alone.server.auth_context = with_token.server.auth_context = auth_context
    assert (await alone.statuses(put(), get()), system.handled) == ([OK, OK], [])
    assert await alone.statuses(put(b"other"), get(b"other")) == [DENIED] * 2
    assert await with_token.statuses(put(b"other")) == [OK]
    assert OK not in await without_certificate.statuses(put(), get())
    await system.world.ask(system.mic, V.TOKEN_REVOKE, people.RevokeToken(issued["id"]))
    assert await alone.statuses(put(), get()) + await with_token.statuses(put(), get()) == [DENIED] * 4


async def test_the_history_has_the_account_of_every_put(system):
    """Two accounts share a connection, as behind a proxy, and a third one has only a certificate."""
    document = msgspec.structs.replace(builders.document(), schema="tiercast/2", keys=model.Keys(history=("app/",)))
    admin, eve, shared = system.world.token.text, await system.new_token(), system.client()
    _issued, auth_context = await issue_certificate(system)
    assert (await system.world.apply(system.mic, document))[0] == ""
    assert await shared.statuses(put(value=b"first")) == [OK]  # it may have to wait until the keys have been counted
    program, started = system.client(""), []
    program.server.auth_context = auth_context
    for number, (client, token) in enumerate([(shared, eve), (shared, admin), (program, "")] * 2):
        client.token = token
        started.append((client, client.start(put(value=b"%d" % number))))
    assert ([(await client.result(number))[0] for client, number in started], system.handled) == ([OK] * 6, [])
    entries = (await system.world.ask(system.mic, V.KV_HISTORY, kv.ReadHistory(key="app/x")))[1]["entries"]
    assert [(entry["value"], entry["account"]) for entry in reversed(entries)] == [
        ("first", "admin"),
        *zip("012345", ("eve", "admin", "app") * 2, strict=True),
    ]
    assert entries[0]["revision"] == system.stored().mod_revision


async def test_a_coordinator_whose_term_has_ended_neither_writes_nor_reads(system, monkeypatch):
    monkeypatch.setattr(system.mic.ctx, "step_down", lambda _reason: None)  # it has not noticed yet
    client, held = system.client(), system.hold_puts(monkeypatch)
    admitted = client.start(put())
    await system.world.store.commit(commands.Txn(success=(commands.put(keys.TERM, b"another"),)))
    held.pop()()
    assert [(await client.result(admitted))[0], *await client.statuses(put(), get())] == [UNAVAILABLE] * 3
    assert system.stored() is None


async def test_each_request_counts_once_against_the_rate_limit(system):
    client = system.client(await system.new_token(scopes=("kv:/kv/app/:rw",)))
    system.space.rates, system.space.pace = rate_limit.Buckets(), rate_limit.RateLimit(4, 1000.0)
    requests = put(), get(), put(b"other"), get(b"other"), put(), get()
    assert await client.statuses(*requests) == [OK, OK, DENIED, DENIED, EXHAUSTED, EXHAUSTED]


async def test_a_burst_of_puts_stays_within_the_quota(system, monkeypatch):
    client = system.client()
    monkeypatch.setattr(limits, "KV_QUOTA_BYTES", 3500)
    numbers = [client.start(put(b"app/%d" % number, bytes(1000))) for number in range(6)]
    assert [(await client.result(number))[0] for number in numbers] == [OK] * 3 + [EXHAUSTED] * 3


async def test_a_put_whose_outcome_is_unknown_is_not_repeated(system, monkeypatch):
    submit = system.world.store.submit
    monkeypatch.setattr(system.world.store, "submit", lambda txn, finish: submit(txn, lambda _result: finish(None)))
    status, message, _data = await system.client().call(put())
    assert (status, message, system.stored().version) == (UNAVAILABLE, "etcdserver: request timed out", 1)


async def test_a_response_waits_for_the_window_of_the_client(system):
    client = system.client(window_bytes=0)
    number = client.start(put())
    await conditions.eventually(lambda: number in client.headers)
    client.grant(number, 100)
    assert ((await client.result(number))[0], system.handled, system.stored().version) == (OK, [], 1)


async def test_a_put_keeps_its_deadline_and_counts_as_a_call_until_it_ends(system, monkeypatch):
    client, held = system.client(), system.hold_puts(monkeypatch)
    assert (await client.call(put(), grpc_timeout="soon"))[0] == INTERNAL
    assert (await client.call(put(), grpc_timeout="1m"))[0] == DEADLINE
    cancelled = client.start(put())
    client.send(http2.encode_frame(http2.RST_STREAM, 0, cancelled, struct.pack(">I", http2.Code.CANCEL)))
    monkeypatch.setattr(limits, "KV_ETCD_STREAMS", 2)
    assert await client.statuses(get()) == [EXHAUSTED]
    for submit in held:
        submit()
    await conditions.eventually(lambda: not system.port.http2.calls)
    assert (client.status(cancelled), system.stored().version) == (None, 2)


async def test_a_closing_port_lets_a_put_finish(system, monkeypatch):
    client, held = system.client(), system.hold_puts(monkeypatch)
    number = client.start(put())
    closing = asyncio.ensure_future(system.port.http2.close(3600))
    await http2_client.settle()
    held.pop()()
    await closing
    assert client.status(number) == OK
