"""A site relay forwards writes over its own connection, within that connection's limits."""

from types import SimpleNamespace

import anyio
import grpc
import pytest
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import forwarded_writes, listener, refusals
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import parent_requests
from tiercast_core.propagation import operations
from tiercast_core.propagation.keys import messages
from tiercast_core.propagation.parent import requests

pytestmark = pytest.mark.anyio
PUT = next(row for row in listener.ROWS if row.method == "Put")
CALL = SimpleNamespace(token="secret", peer=lambda: "10.1.0.5", time_remaining=lambda: 90.0)


class Relay:
    def __init__(self):
        self.sent = {}
        self.upward = parent_requests.PendingRequests(lambda number, _verb, data: self.sent.update({number: data}))
        self.forwarder = forwarded_writes.Forwarder(self.upward)

    async def put(self, size_bytes=1):
        return await self.forwarder.forward(PUT, rpc_pb2.PutRequest(key=b"k", value=bytes(size_bytes)), CALL)

    async def respond(self, code="", written=None):
        await anyio.wait_all_tasks_blocked()
        number, data = self.sent.popitem()
        write = operations.KV_WRITE.decode_request(data)
        assert (write.token, write.within_s) == ("secret", 90.0)
        self.upward.on_response(number, code, operations.KV_WRITE.encode_response(written or messages.Written()))


async def test_writes_that_their_clients_have_given_up_cannot_overflow_a_slow_connection():
    relay = Relay()
    for _ in range(3):
        async with anyio.create_task_group() as tasks:
            for size_bytes in (limits.STORE_VALUE_BYTES, 8000) * 40:
                tasks.start_soon(relay.put, size_bytes)
            await anyio.wait_all_tasks_blocked()
            tasks.cancel_scope.cancel()
    assert len(relay.sent) == limits.REQUESTS_IN_FLIGHT // 2
    assert sum(map(len, relay.sent.values())) < limits.WRITE_BUFFER_BYTES
    relay.upward.fail_all()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(relay.respond)
        assert await relay.put(limits.STORE_VALUE_BYTES) == rpc_pb2.PutResponse()


@pytest.mark.parametrize(
    ("code", "written", "status", "words"),
    [
        (requests.UNREACHABLE, None, grpc.StatusCode.UNAVAILABLE, "nothing was written"),
        (requests.LOST, None, grpc.StatusCode.UNAVAILABLE, "may or may not"),
        (
            "",
            messages.Written(status="PERMISSION_DENIED", message="no"),
            grpc.StatusCode.PERMISSION_DENIED,
            "no",
        ),
    ],
)
async def test_a_failure_says_whether_the_write_may_have_been_made(code, written, status, words):
    relay = Relay()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(relay.respond, code, written)
        with pytest.raises(refusals.EtcdError, match=words) as raised:
            await relay.put()
    assert raised.value.status is status


@pytest.mark.parametrize("is_cut", [False, True])
async def test_a_large_response_arrives_part_by_part(is_cut):
    relay, remainders = Relay(), forwarded_writes.UnsentResponseParts()
    response = rpc_pb2.PutResponse()
    response.prev_kv.value = bytes(range(256)) * (limits.KV_ETCD_ANSWER_BYTES // 256)

    async def coordinator():
        written = remainders.first_part(response.SerializeToString())
        await relay.respond(written=written)
        while written.rest:
            await anyio.wait_all_tasks_blocked()
            number, data = relay.sent.popitem()
            written = remainders.next_part(operations.KV_WRITE.decode_request(data).rest)
            assert len(written.response) <= limits.KV_FORWARDED_BYTES
            if is_cut:
                return relay.upward.on_response(number, requests.UNREACHABLE, b"")
            relay.upward.on_response(number, "", operations.KV_WRITE.encode_response(written))
        return None

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(coordinator)
        if is_cut:
            with pytest.raises(refusals.EtcdError, match="was carried out"):
                await relay.put()
        else:
            assert await relay.put() == response


def test_responses_that_no_relay_fetches_are_dropped_oldest_first(monkeypatch):
    monkeypatch.setattr(limits, "KV_ETCD_PORT_BYTES", 15)
    remainders = forwarded_writes.UnsentResponseParts()
    older, newer = (remainders.first_part(bytes(limits.KV_FORWARDED_BYTES + 10)) for _ in range(2))
    assert "was carried out" in remainders.next_part(older.rest).message
    assert remainders.next_part(newer.rest) == messages.Written(bytes(10))


def test_a_write_may_take_longer_than_other_requests():
    asks, link = requests.RequestTracker(), names.LinkId(1)
    asks.timeouts_s = {operations.KV_WRITE.name: operations.KV_WRITE.timeout_s}
    for number, verb in enumerate((operations.KV_WRITE.name, operations.SECRET.name)):
        asks.ask(requests.Requester(None, number), link, verb, "", b"", 0.0)
    assert [ended.id for ended in asks.tick(asks.deadline)] == [1]
    assert asks.deadline == limits.KV_FORWARDED_S
