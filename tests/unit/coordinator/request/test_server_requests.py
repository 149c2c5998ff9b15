"""Requests to servers share the capacity of a connection, and fail with one set of errors."""

import functools
from types import SimpleNamespace

import anyio
import msgspec
import pytest

from coordinator.request import server_requests
from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import orders

pytestmark = pytest.mark.anyio
SERVERS = [names.ServerId(f"s{number}") for number in range(200)]


class Site:
    """A coordinator with one connection, behind which all servers wait to be told to respond."""

    def __init__(self):
        ack = SimpleNamespace(epoch=names.Epoch(7, 0), program="0.2.0")
        facts = {server: SimpleNamespace(ack=ack, links=[1], heard=True, since=0.0) for server in SERVERS}
        self.convergence = SimpleNamespace(facts=facts, targets={})
        self.served = SimpleNamespace(content=SimpleNamespace(admissions={}))
        self.pending = {}
        self.link = names.LinkId(1)
        clock, signer = SimpleNamespace(monotonic=lambda: 0.0), SimpleNamespace(sign=lambda _kind, data: data)
        self.requests = server_requests.ServerRequests(self, clock, self.pending.update, lambda: (signer, 1, 1))

    def route_to(self, server):
        return self.link

    def ask(self, number, server, verb, data, now):
        return [(number, data)]

    async def respond(self, code="", data=b"{}"):
        """Respond to all requests, including those that are waiting for a slot. Return them in the order sent."""
        sent = []
        await anyio.wait_all_tasks_blocked()
        while self.pending:
            assert len(self.pending) <= limits.REQUESTS_IN_FLIGHT
            for number in list(self.pending):
                sent.append(self.pending.pop(number))
                self.requests.on_response(number, code, data)
            await anyio.wait_all_tasks_blocked()
        return sent


async def test_concurrent_fan_outs_all_succeed_and_leave_room_for_a_single_request():
    site, results = Site(), []

    async def fan_out():
        targets = {server: (server, None) for server in SERVERS}
        results.extend((await site.requests.call_each(operations.COUNTS, targets, 600)).values())

    async with anyio.create_task_group() as tasks:
        for _ in range(6):
            tasks.start_soon(fan_out)
        await anyio.wait_all_tasks_blocked()
        before = len(site.pending)
        tasks.start_soon(site.requests.call, operations.COUNTS, SERVERS[0], None)
        await anyio.wait_all_tasks_blocked()
        assert len(site.pending) == before + 1
        await site.respond()
    assert len(results) == 6 * len(SERVERS)
    assert not any(isinstance(result, server_requests.Failure) for result in results)


async def test_abandoned_requests_keep_their_slots_and_a_further_one_is_busy_rather_than_offline():
    site = Site()
    async with anyio.create_task_group() as tasks:
        for server in SERVERS[: limits.REQUESTS_IN_FLIGHT]:
            tasks.start_soon(site.requests.try_call, operations.STATUS, server, None)
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    failure = await site.requests.try_call(operations.STATUS, SERVERS[0], None, 0.01)
    assert (failure.code, len(site.pending)) == (requests.BUSY, limits.REQUESTS_IN_FLIGHT)
    assert isinstance(failure.error, errors.BusyError)
    await site.respond()
    assert len(site.requests) == 0


@pytest.mark.parametrize("is_in_flight", [False, True])
async def test_a_request_reaches_a_server_that_is_moving_to_its_relay(is_in_flight):
    site, results = Site(), []

    async def call():
        results.append(await site.requests.try_call(operations.METRICS, SERVERS[0], None))

    site.link = site.link if is_in_flight else None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(call)
        await anyio.wait_all_tasks_blocked()
        site.link = None
        await site.respond(requests.LOST)
        site.link = names.LinkId(2)
        while not results:
            await site.respond(data=b"[]")
    assert results == [()]


async def test_a_request_does_not_wait_for_a_server_that_has_been_offline_for_a_while():
    site = Site()
    site.link, site.convergence.facts[SERVERS[0]].since = None, -server_requests.MOVING_S
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(site.requests.try_call, operations.METRICS, SERVERS[0], None)
        await anyio.wait_all_tasks_blocked()
        site.link = names.LinkId(2)
    assert not site.pending


async def test_signed_requests_are_sent_in_the_order_of_their_numbers():
    site, order = Site(), functools.partial(orders.Order, role="web1")
    async with anyio.create_task_group() as tasks:
        targets = dict.fromkeys(range(100), (SERVERS[0], order))
        tasks.start_soon(site.requests.call_each, operations.RESTART, targets, 600)
        await anyio.wait_all_tasks_blocked()
        tasks.start_soon(site.requests.call, operations.RESTART, SERVERS[0], order)
        numbers = [msgspec.msgpack.decode(data, type=orders.Order).number for data in await site.respond()]
    assert numbers == sorted(set(numbers))
    assert len(numbers) == 101


@pytest.mark.parametrize(
    ("operation", "code", "error"),
    [
        (operations.STATUS, requests.UNREACHABLE, errors.UnreachableError),
        (operations.STATUS, requests.LOST, errors.UnreachableError),
        (operations.STATUS, "", errors.ProtocolError),
        (operations.STATUS, "not_allowed", errors.RefusedError),
        (operations.RESTART, requests.LOST, errors.UnknownOutcomeError),
        (operations.RESTART, "conflict", errors.ConflictError),
    ],
)
async def test_a_failure_becomes_an_error(operation, code, error):
    site = Site()
    request = functools.partial(orders.Order, role="web1") if operation.signed else None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(site.respond, code, b"\xff")
        with pytest.raises(error):
            await site.requests.call(operation, SERVERS[0], request)
