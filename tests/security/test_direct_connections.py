"""Direct connections: the same rights as over HTTPS, streams that end with their token, and clients that misbehave."""

import socket
import types

import anyio
import msgspec
import pytest

from coordinator.api.direct import backend, leader, outgoing, server, session
from coordinator.keyspace import key_access
from tests.support import conditions, direct_world, people_world
from tiercast import errors
from tiercast.api import base, frames, kv, people
from tiercast.common import limits

pytestmark = pytest.mark.integration
V = base.Verb


@pytest.fixture
def system(tmp_path):
    with direct_world.running(tmp_path) as running:
        yield running


@pytest.fixture(params=["active", "standby"])
def standby(request, system):
    """The standby to which the test connects, or None for the active coordinator."""
    return system.start_standby() if request.param == "standby" else None


def request(number, verb, body):
    return frames.Request(number, verb, msgspec.json.encode(body))


def code_at_standby(verb, code_at_active):
    """A standby serves only reads, and leaves a denial to the active coordinator, which audits it."""
    if verb not in {V.KV_GET, V.KV_WATCH, frames.STREAM}:
        return errors.NoCoordinatorError.code
    return errors.RefusedError.code if code_at_active == "not_allowed" else code_at_active


def requests_for(key):
    """Each operation of a direct connection, with the HTTPS request that needs the same rights."""
    watch = kv.Watch(key=key, revision=1)
    same = {
        V.KV_GET: kv.Range(key=key),
        V.KV_WATCH: watch,
        V.KV_PUT: kv.Put(key=key),
        V.KV_DELETE: kv.Delete(key=key),
        V.KV_TXN: kv.Txn(success=(kv.Operation(op="put", key=key),)),
        V.KV_GRANT: kv.Grant(ttl_s=60),
        V.KV_KEEPALIVE: {"lease": 999_999},
        V.KV_REVOKE: {"lease": 999_999},
        V.KV_ACK: {"prefix": f"{key}/", "id": "a"},
    }
    assert same.keys() == leader.VERBS
    yield from ((verb, body, verb, body) for verb, body in same.items())
    yield frames.TURN, kv.AwaitTurn(queue=key, key=key, revision=1), V.KV_WATCH, watch
    if not key.startswith("/"):
        yield frames.STREAM, watch, V.KV_WATCH, watch


@pytest.mark.parametrize(
    ("role", "domain", "scopes", "site"),
    [
        ("viewer", "", (), ""),
        ("operator", "", (), ""),
        ("administrator", "", (), ""),
        ("administrator", people_world.BRANCH, (), ""),
        ("operator", "", ("kv:/kv/app/:rw",), ""),
        ("operator", "", ("kv:/kv/app/:r",), ""),
        ("operator", "", ("cfg",), ""),
        ("operator", "", (), "north"),
    ],
)
def test_every_operation_needs_the_same_rights_as_over_https(system, standby, role, domain, scopes, site):
    token = system.new_token("eve", role, domain, site, scopes=scopes)
    codes = set()
    for key in ("app/x", "other/x", f"@{people_world.BRANCH}/x", "/config/x", "/private/x", "/domains/x"):
        if not key.startswith("/"):
            system.request(V.KV_PUT, kv.Put(key=key))
        peer = system.peer(token, standby)
        for number, (verb, body, https_verb, https_body) in enumerate(requests_for(key), 1):
            peer.send(request(number, verb, body))
            code = peer.receive().code
            expected, _ = system.portal.call(
                lambda verb=https_verb, body=https_body: system.world.ask(system.mic, verb, body, token=token)
            )
            assert code == (code_at_standby(verb, expected) if standby else expected), (key, verb)
            codes.add(expected)
    assert "not_allowed" in codes


def test_no_other_operation_is_offered_even_to_an_administrator(system, standby):
    peer = system.peer(standby=standby)
    for verb in set(V) - leader.VERBS:
        peer.send(request(1, verb, {}))
        assert peer.receive().code == (errors.NoCoordinatorError.code if standby else "not_found")


def test_a_denial_is_audited_with_the_address_of_the_client(system):
    peer = system.peer(system.new_token("eve", "viewer"))
    peer.send(request(1, V.KV_PUT, kv.Put(key="a")))
    assert peer.receive().code == "not_allowed"
    entries = system.request(V.AUDIT)["entries"]
    assert ("eve", V.KV_PUT, direct_world.HOST) in {(one["who"], one["verb"], one["source"]) for one in entries}


def revoke(system, token):
    system.request(V.TOKEN_REVOKE, people.RevokeToken(token.split("_")[1]))


def expire(system, _token):
    system.world.clock.ahead += 3601


@pytest.mark.parametrize("end", [revoke, expire])
def test_a_change_after_the_end_of_a_token_is_not_delivered(system, standby, end):
    token, writer = system.new_token("eve", ttl_s=3600.0), system.client()
    client = system.client(token, path="standby" if standby else "direct")
    watch = client.watch("a", revision=writer.put("a", "before"))
    next(watch)
    end(system, token)
    writer.put("a", "after")
    with pytest.raises(errors.UnauthenticatedError):
        next(watch)
    with pytest.raises(errors.UnauthenticatedError):
        client.get("a")


@pytest.mark.parametrize("end", [revoke, expire])
def test_a_stream_without_changes_ends_with_its_token(system, standby, end, monkeypatch):
    monkeypatch.setattr(server, "RECHECK_S", 0.05)
    token = system.new_token("eve", ttl_s=3600.0)
    revision = system.request(V.KV_PUT, kv.Put(key="a"))["revision"]
    peer = system.peer(token, standby)
    peer.send(request(1, frames.STREAM, kv.Watch(key="a", revision=revision)))
    assert peer.receive().more
    end(system, token)
    assert peer.receive().code == "unauthenticated"
    assert peer.receive() is None


@pytest.mark.parametrize("end", [revoke, expire])
def test_a_long_poll_delivers_no_change_after_the_end_of_its_token(system, standby, end):
    token = system.new_token("eve", ttl_s=3600.0)
    revision = system.request(V.KV_PUT, kv.Put(key="a"))["revision"]
    peer = system.peer(token, standby)
    peer.send(request(1, V.KV_WATCH, kv.Watch(key="a", revision=revision + 1, wait_s=25.0)))
    peer.send(request(2, V.KV_GET, kv.Range(key="a")))
    assert peer.receive().number == 2  # so the earlier request has been authorized
    end(system, token)
    system.request(V.KV_PUT, kv.Put(key="a"))
    assert peer.receive().code == "unauthenticated"


@pytest.mark.parametrize("end", [revoke, expire])
@pytest.mark.parametrize("is_released", [False, True])
def test_a_wait_in_the_queue_of_a_lock_ends_with_its_token(system, end, is_released, monkeypatch):
    monkeypatch.setattr(server, "RECHECK_S", 3600.0 if is_released else 0.05)
    token = system.new_token("eve", ttl_s=3600.0)
    system.request(V.KV_PUT, kv.Put(key="lock/1"))
    revision = system.request(V.KV_PUT, kv.Put(key="lock/2"))["revision"]
    peer = system.peer(token)
    turn = kv.AwaitTurn(queue="lock/", key="lock/2", revision=revision, wait_s=25.0)
    peer.send(request(1, frames.TURN, turn))
    conditions.until(lambda: system.mic.ctx.kv.ceilings.watches.by_account)
    end(system, token)
    if is_released:
        system.request(V.KV_DELETE, kv.Delete(key="lock/1"))
    assert peer.receive().code == "unauthenticated"


@pytest.mark.parametrize(
    ("is_authenticated", "data", "code"),
    [
        (False, frames.encode(frames.Hello("wrong")), "unauthenticated"),
        (False, frames.encode(frames.Ping()), "protocol"),
        (False, (frames.HELLO_BYTES + 1).to_bytes(4), "protocol"),
        (True, (frames.REQUEST_BYTES + 1).to_bytes(4), "protocol"),
        (True, b"\0\0\0\3abc", "protocol"),
        (True, b"\0\0\0\0", "protocol"),
        (True, frames.encode(frames.Hello("again")), "protocol"),
        (True, frames.encode(frames.Pong()), "protocol"),
        (True, 2 * frames.encode(request(1, frames.STREAM, kv.Watch(key="a"))), "protocol"),
    ],
)
def test_an_invalid_frame_gets_an_error_and_closes_only_its_connection(system, is_authenticated, data, code):
    other, peer = system.peer(), system.peer("" if is_authenticated else None)
    peer.socket.sendall(data)
    response = peer.receive()
    assert (response.number, response.code) == (frames.CONNECTION, code)
    assert msgspec.json.decode(response.body, type=base.Problem).detail
    assert peer.receive() is None
    other.send(request(1, V.KV_GET, kv.Range(key="a")))
    assert other.receive().code == ""


def test_only_connections_without_a_token_count_against_the_limit_of_the_port(system):
    system.listener._unknown._room = 3
    known = system.peer()
    conditions.until(lambda: system.listener.connections == 0)
    anonymous = [system.peer(None) for _ in range(4)]
    assert anonymous[0].receive() is None
    assert system.listener.unauthenticated_count <= 3
    known.send(request(1, V.KV_GET, kv.Range(key="a")))
    assert known.receive().code == ""


def test_a_connection_that_sends_no_token_is_closed(system):
    assert system.peer(None).receive().code == "timed_out"


def test_requests_with_a_revoked_token_do_not_keep_a_connection_open(system):
    token = system.new_token("eve")
    peer = system.peer(token)
    (connection,) = system.direct.sessions
    revoke(system, token)
    idle_until = system.portal.call(anyio.current_time) + limits.KV_ETCD_IDLE_S
    peer.send(request(1, V.KV_GET, kv.Range(key="a")))
    assert peer.receive().code == "unauthenticated"
    system.portal.call(connection.close_if_unused, idle_until)
    assert peer.receive().number == frames.CONNECTION


def test_one_token_cannot_use_up_the_connections(system):
    system.direct.limit = 5
    for _ in range(4):
        system.peer()
    refused = system.peer(None)
    refused.send(frames.Hello(system.world.token.text))
    assert refused.receive().code == "busy"
    system.peer(system.new_token("eve"))


def test_a_client_that_does_not_read_causes_no_further_work_and_delays_nobody(system):
    system.request(V.KV_PUT, kv.Put(key="large", value="x" * 2**20))
    greedy = system.peer()
    greedy.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    (connection,) = system.direct.sessions
    greedy.send(*(request(number, V.KV_GET, kv.Range(key="large")) for number in range(1, 501)))
    conditions.until(lambda: connection._outgoing.blocked_since is not None)
    assert system.client().get("absent") is None
    assert system.count(V.KV_GET) < outgoing.TURNS
    assert len(connection.calls) <= session.CALLS
    assert connection._transport.get_write_buffer_size() < 2 * 2**20


def test_a_burst_of_requests_on_one_connection_does_not_run_ahead_of_another_connection(system):
    busy, other = system.peer(), system.peer()

    def send_both():  # in the coordinator's thread, so that both have arrived when it reads again
        busy.send(*(request(number, V.KV_PUT, kv.Put(key="a")) for number in range(1, 601)))
        other.send(request(1, V.KV_GET, kv.Range(key="a")))

    system.portal.call(send_both)
    items = msgspec.json.decode(other.receive().body, type=kv.Ranged).items
    assert sum(item.version for item in items) <= 2 * outgoing.TURNS
    assert {busy.receive().code for _ in range(600)} == {""}


@pytest.fixture
def stalled(system):
    """A client that does not read yet, and its session, whose responses may take 4 MiB."""
    system.direct._responses.connection_bytes = 4 * 2**20
    peer = system.peer()
    peer.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65536)
    (connection,) = system.direct.sessions
    connection._transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 65536)
    return peer, connection


def test_the_streams_of_a_client_that_does_not_read_do_not_each_copy_a_change(system, stalled, monkeypatch):
    (peer, connection), copies, convert = stalled, [], key_access.to_api_item
    monkeypatch.setattr(key_access, "to_api_item", lambda item, **more: copies.append(1) or convert(item, **more))
    peer.send(*(request(number, frames.STREAM, kv.Watch(key="a")) for number in range(1, 41)))
    conditions.until(lambda: len(connection._windows) == 40)
    system.request(V.KV_PUT, kv.Put(key="a", value="x" * 2**19))
    conditions.until(lambda: len(connection._outgoing._reserving._waiters or ()) + len(copies) >= 39)
    assert len(copies) <= 10
    assert {peer.receive().number for _ in range(40)} == set(range(1, 41))
    conditions.until(lambda: system.direct._responses.held_bytes == 0)


def send_suspending_calls(system, peer, verb, body):
    """Send 40 calls that all start before the first one responds, as on a store that needs a round trip."""
    respond, started, finished, all_started = (
        system.direct._backend.respond,
        [],
        [],
        system.portal.call(anyio.Event),
    )

    async def respond_later(verb, call):
        started.append(verb)
        if len(started) == 40:
            all_started.set()
        await all_started.wait()
        result = await respond(verb, call)
        finished.append(verb)
        return result

    system.direct._backend.respond = respond_later
    peer.send(*(request(number, verb, body) for number in range(1, 41)))
    conditions.until(lambda: len(finished) >= 40)


@pytest.mark.parametrize("verb", [V.KV_GET, V.KV_WATCH])
def test_concurrent_reads_stay_within_the_budget_and_are_all_answered(system, stalled, verb):
    peer, connection = stalled
    revision = system.request(V.KV_PUT, kv.Put(key="a", value="x" * 2**19))["revision"]
    body = kv.Range(key="a") if verb == V.KV_GET else kv.Watch(key="a", revision=revision, wait_s=25)
    send_suspending_calls(system, peer, verb, body)
    assert system.portal.call(connection._transport.get_write_buffer_size) < 5 * 2**20
    assert all(len(peer.receive().body) > 2**19 for _ in range(40))
    conditions.until(lambda: system.direct._responses.held_bytes == 0)


def test_a_transaction_whose_response_exceeds_the_budget_reports_an_unknown_outcome(system, stalled):
    system.request(V.KV_PUT, kv.Put(key="a", value="x" * 2**19))
    send_suspending_calls(system, stalled[0], V.KV_TXN, kv.Txn(success=(kv.Operation(op="get", key="a"),)))
    assert {stalled[0].receive().code for _ in range(40)} == {"", errors.UnknownOutcomeError.code}


def test_a_client_that_does_not_read_is_disconnected_when_another_needs_its_room(system, stalled, monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_CONTENDED_S", 0.0)
    peer, connection = stalled
    system.direct._responses.port_bytes = 3 * 2**19
    system.request(V.KV_PUT, kv.Put(key="a", value="x" * 2**20))
    peer.send(request(1, V.KV_GET, kv.Range(key="a")))
    conditions.until(lambda: system.direct._responses.held_bytes)
    assert len(system.client().get("a").value) == 2**20
    assert connection.is_closed


def test_the_streams_of_a_revoked_token_share_one_failed_check():
    calls = []

    async def identify(call):
        calls.append(call)
        await anyio.lowlevel.checkpoint()
        raise errors.UnauthenticatedError("the token was revoked")

    async def check(checks):
        with pytest.raises(errors.UnauthenticatedError):
            await checks.current_rights(None)

    async def check_all():
        checks = backend.TokenChecks(types.SimpleNamespace(identify=identify))
        async with anyio.create_task_group() as tasks:
            for _ in range(100):
                tasks.start_soon(check, checks)

    anyio.run(check_all)
    assert len(calls) == 2
