"""The policies of the etcd port's HTTP/2 server: turns, budgets, deadlines, progress and the limits on calls."""

import anyio
import pytest

from coordinator.api.etcd import http2, http2_server
from tests.support import conditions, http2_client, http2_fuzz
from tests.support.http2_client import message, settle
from tiercast.common import limits

pytestmark = pytest.mark.anyio
OK, DEADLINE_EXCEEDED, NOT_FOUND, RESOURCE_EXHAUSTED, INTERNAL, UNAVAILABLE, UNAUTHENTICATED = map(
    str, (0, 4, 5, 8, 13, 14, 16)
)
MIB, WIDE = 2**20, 2**30
HEALTH = "/grpc.health.v1.Health"


@pytest.fixture
async def port(monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_PORT_BYTES", 8 * MIB)
    monkeypatch.setattr(limits, "KV_ETCD_REQUEST_BYTES", 2 * MIB)
    monkeypatch.setattr(limits, "KV_ETCD_RESPONSE_BYTES", 2 * MIB)
    monkeypatch.setattr(http2_server, "CHECK_S", 0.005)
    port = http2_client.Port()
    yield port
    await port.http2.close(0.001)
    await settle()
    assert (port.http2.requests.held_bytes, port.http2.responses.held_bytes, port.http2.calls) == (0, 0, {})


async def test_requests_are_read_while_the_socket_is_full_and_a_small_response_goes_first(port):
    client = http2_client.Client(port, WIDE)
    client.socket_bytes = 0
    large = [client.open("/t/Read", message(MIB // 2)) for _ in range(2)]
    await settle()
    small = client.open("/t/Stream", message(10), last=False)
    await settle()
    assert (port.handled, client.is_read) == (3, True)
    client.order.clear()
    client.empty_socket()
    await conditions.eventually(lambda: client.ended >= set(large))
    assert client.order[:7] == [small, *large * 3]


async def test_a_client_that_only_sends_pings_and_never_reads_is_no_longer_read(port):
    client = http2_client.Client(port)
    client.socket_bytes = 0
    await settle()
    client.send(http2.encode_frame(http2.PING, 0, 0, bytes(8)) * 10_000)
    assert not client.is_read
    client.empty_socket()
    assert client.is_read


@pytest.mark.parametrize("method", ["/t/Read", "/t/Stream"])
async def test_unread_responses_stay_within_the_budget_and_all_arrive_later(port, method):
    client = http2_client.Client(port)
    calls = [client.open(method, message(MIB // 2)) for _ in range(20)]
    await settle()
    assert MIB < port.http2.responses.held_bytes <= 2 * MIB
    for number in (0, *calls):
        client.grant(number, WIDE)
    await conditions.eventually(lambda: client.ended == set(calls))
    assert {(client.status(number), len(client.data[number]) // 1024) for number in calls} == {(OK, 512)}


async def test_a_write_runs_only_once_even_if_its_response_does_not_fit(port):
    client = http2_client.Client(port)
    calls = [client.open("/t/Write", message(MIB)) for _ in range(10)]
    await settle()
    assert (port.handled, client.status(calls[-1])) == (10, UNAVAILABLE)
    assert port.http2.responses.held_bytes <= 4 * MIB


async def test_slow_readers_leave_room_for_other_clients_and_are_ended_first(port, monkeypatch):
    slow = [http2_client.Client(port) for _ in range(3)]
    for client in slow * 10:
        client.open("/t/Read", message(MIB // 2))
    await settle()
    other = http2_client.Client(port, WIDE)
    number = other.open("/t/Read", message(2 * MIB))
    await conditions.eventually(lambda: other.status(number) == OK)
    assert not slow[0].resets
    monkeypatch.setattr(limits, "KV_ETCD_CONTENDED_S", 0.0)
    await conditions.eventually(lambda: slow[0].resets)


async def test_a_response_that_is_not_read_is_ended_but_a_watch_has_more_time(port, monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_STALL_S", 0.01)
    client = http2_client.Client(port)
    stream, read = (client.open(method, message(MIB // 2)) for method in ("/t/Stream", "/t/Read"))
    await conditions.eventually(lambda: client.resets)
    assert client.resets == {read: http2.Code.INTERNAL_ERROR}
    monkeypatch.setattr(limits, "KV_ETCD_WATCH_STALL_S", 0.01)
    await conditions.eventually(lambda: stream in client.resets and not port.http2.calls)


async def test_a_request_that_does_not_arrive_is_ended_but_an_idle_stream_is_not(port, monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_STALL_S", 0.01)
    client = http2_client.Client(port)
    idle = client.open("/t/Stream")
    calls = client.open("/t/Write"), client.open("/t/Stream", message(1)[:-1], last=False)
    await conditions.eventually(lambda: client.ended >= set(calls))
    assert [client.status(number) for number in (idle, *calls)] == [None, UNAVAILABLE, UNAVAILABLE]


async def test_a_request_above_the_budget_is_rejected_instead_of_waiting(port):
    client = http2_client.Client(port)
    calls = [client.open("/t/Write", message(1, 200_000)[:1000], last=False) for _ in range(12)]
    await settle()
    assert [client.status(number) for number in calls] == [None] * 10 + [RESOURCE_EXHAUSTED] * 2


@pytest.mark.parametrize(
    ("method", "header", "status"),
    [
        ("Hang", "5m", DEADLINE_EXCEEDED),
        ("Write", "0S", DEADLINE_EXCEEDED),
        ("Write", "1H", OK),
        ("Write", "1s", INTERNAL),
    ],
)
async def test_a_call_ends_at_its_deadline(port, method, header, status):
    client = http2_client.Client(port)
    number = client.open(f"/t/{method}", message(1), grpc_timeout=header)
    await conditions.eventually(lambda: number in client.ended)
    assert (client.status(number), port.handled) == (status, status == OK)


async def test_a_deadline_in_the_middle_of_a_response_resets_the_stream(port):
    client = http2_client.Client(port)
    number = client.open("/t/Read", message(MIB), grpc_timeout="5m")
    await conditions.eventually(lambda: client.resets)
    assert client.resets == {number: http2.Code.CANCEL}


@pytest.mark.parametrize(("method", "status"), [("/t/Write", UNAUTHENTICATED), (f"{HEALTH}/Watch", RESOURCE_EXHAUSTED)])
async def test_a_connection_without_credentials_keeps_only_a_few_calls_open(port, method, status):
    client = http2_client.Client(port)
    calls = [client.open(method, token="") for _ in range(100)]
    await settle()
    assert (len(port.http2.calls), client.status(calls[-1])) == (http2_server.FEW_CALLS, status)
    assert not client.server.is_trusted


async def test_no_connection_uses_up_the_calls_of_the_port(port, monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_STREAMS", 400)
    monkeypatch.setattr(limits, "KV_ETCD_CONNECTION_STREAMS", 100)
    greedy = [http2_client.Client(port) for _ in range(4)]
    for client in greedy:
        for _ in range(101):
            client.open("/t/Stream")
    await settle()
    assert list(greedy[0].resets.values()) == [http2.Code.REFUSED_STREAM]
    other = http2_client.Client(port)
    number = other.open("/t/Write", message(1))
    await conditions.eventually(lambda: other.status(number) == OK)


async def test_the_health_service_knows_only_the_whole_port(port):
    client = http2_client.Client(port)
    whole, named = bytes(5), b"\0\0\0\0\3\x0a\1x"
    calls = [
        client.open(f"{HEALTH}/{method}", body, token="") for method in ("Check", "Watch") for body in (whole, named)
    ]
    await settle()
    assert [(client.status(number), client.data.get(number, b"")[5:]) for number in calls] == [
        (OK, b"\x08\1"), (NOT_FOUND, b""), (None, b"\x08\1"), (None, b"\x08\3"),
    ]  # fmt: skip


async def test_the_content_type_selects_the_protocol(port):
    client = http2_client.Client(port)
    kinds = ("application/grpc+proto", "application/grpc-web", "application/json")
    calls = [client.open("/t/Read", message(1), content_type=kind) for kind in kinds]
    await settle()
    assert [client.headers[number][":status"] for number in calls] == ["200", "404", "404"]


async def test_random_conversations_keep_the_invariants(seed):
    with anyio.fail_after(15):
        endings = await http2_fuzz.play(seed, 150)
    assert {"valid", "survived", "PROTOCOL_ERROR"} <= endings.keys()
