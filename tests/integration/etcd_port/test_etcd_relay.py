"""A MIC that stands by passes connections on; the other end is whoever the store says."""

import anyio
import anyio.abc
import pytest

from bench import ports
from coordinator.runtime.roles import etcd_relay
from coordinator.state import keys
from tests.support import conditions, etcd_shop, mic_world
from tiercast import errors
from tiercast.common import endpoints
from tiercast_core import names

pytestmark = [pytest.mark.anyio, pytest.mark.integration]
HOST = "127.0.0.1"


async def echo(stream: anyio.abc.SocketStream) -> None:
    async with stream:
        async for data in stream:
            await stream.send(data.upper())


async def connected(port: int) -> anyio.abc.SocketStream:
    return await conditions.eventually(lambda: anyio.connect_tcp(HOST, port), ignoring=(OSError,))


async def test_bytes_flow_in_both_directions_until_either_end_closes() -> None:
    active, standby = ports.several(2)

    async def find() -> endpoints.Endpoint | None:
        return endpoints.Endpoint(HOST, active)

    async with (
        anyio.create_task_group() as tasks,
        await anyio.create_tcp_listener(local_host=HOST, local_port=active) as listener,
    ):
        tasks.start_soon(listener.serve, echo)
        made = etcd_relay.LeaderProxy(find, None)
        tasks.start_soon(made.run, HOST, standby)
        async with await connected(standby) as client:
            for word in (b"one", b"two" * 100_000):
                await client.send(word)
                got = b""
                while len(got) < len(word):
                    got += await client.receive()
                assert got == word.upper()
            await made.close()
            with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
                await client.receive()
        async with await anyio.create_tcp_listener(local_host=HOST, local_port=standby):
            tasks.cancel_scope.cancel()


async def test_a_silent_connection_to_a_former_leader_is_closed(monkeypatch):
    monkeypatch.setattr(etcd_relay, "LEADER_CHECK_S", 0.01)
    old, new, standby = ports.several(3)
    leader = [endpoints.Endpoint(HOST, old)]

    async def find():
        return leader[0]

    async with (
        await anyio.create_tcp_listener(local_host=HOST, local_port=old) as listener,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(listener.serve, echo)
        tasks.start_soon(etcd_relay.LeaderProxy(find, None).run, HOST, standby)
        async with await connected(standby) as client:
            await client.send(b"watch")
            assert await client.receive() == b"WATCH"
            leader[0] = endpoints.Endpoint(HOST, new)
            with anyio.fail_after(mic_world.DEADLINE_S), pytest.raises(anyio.EndOfStream):
                await client.receive()
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("successor", ["another server", "this server"])
async def test_a_connection_that_a_frozen_leader_never_answered_reaches_the_next_leader(successor, monkeypatch):
    monkeypatch.setattr(etcd_relay, "LEADER_CHECK_S", 0.01)
    monkeypatch.setattr(etcd_relay, "TAKEOVER_S", mic_world.DEADLINE_S)
    old, new, standby = ports.several(3)
    leader, swallowed = [endpoints.Endpoint(HOST, old)], anyio.Event()

    async def find():
        return leader[0]

    async def frozen(stream):
        async with stream:
            await stream.receive()
            swallowed.set()
            await anyio.sleep_forever()

    async with (
        await anyio.create_tcp_listener(local_host=HOST, local_port=old) as listener,
        anyio.create_task_group() as tasks,
    ):
        relay = etcd_relay.LeaderProxy(find, None)
        tasks.start_soon(listener.serve, frozen)
        tasks.start_soon(relay.run, HOST, standby)
        async with await connected(standby) as client:
            await client.send(b"hello")
            await swallowed.wait()
            if successor == "this server":
                await relay.close()
                new = standby
            else:
                leader[0] = endpoints.Endpoint(HOST, new)
            async with await anyio.create_tcp_listener(local_host=HOST, local_port=new) as next_leader:
                with anyio.fail_after(mic_world.DEADLINE_S):
                    async with await next_leader.listeners[0].accept() as forwarded:
                        assert await forwarded.receive() == b"hello"
                        await forwarded.send(b"welcome")
                        assert await client.receive() == b"welcome"
        tasks.cancel_scope.cancel()


@pytest.mark.parametrize("known", ["none", "away", "no quorum"])
async def test_a_client_is_not_kept_waiting_for_a_mic_that_is_not_there(known: str, monkeypatch) -> None:
    monkeypatch.setattr(etcd_relay, "TAKEOVER_S", 0.1)

    async def find() -> endpoints.Endpoint | None:
        if known == "no quorum":
            raise errors.NoQuorumError("no quorum")
        return None if known == "none" else endpoints.Endpoint(HOST, ports.free())

    async with anyio.create_task_group() as tasks:
        port, made = ports.free(), etcd_relay.LeaderProxy(find, None)
        tasks.start_soon(made.run, HOST, port)
        async with await connected(port) as client:
            with (
                anyio.fail_after(mic_world.DEADLINE_S),
                pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)),
            ):
                await client.receive()
        await made.close()


async def test_the_active_coordinator_is_found_from_its_lease_and_the_document() -> None:
    for document, found in ((None, None), (etcd_shop.with_port(2379), endpoints.Endpoint(HOST, 2379))):
        world = mic_world.World(document=document)
        async with world.running():
            other = names.ServerId("id-other")
            assert await etcd_relay.LeaderLocator(world.store, other).find() == found
            assert await etcd_relay.LeaderLocator(world.store, mic_world.FIRST).find() is None


async def test_the_lookup_does_not_read_the_other_servers_or_the_history(monkeypatch) -> None:
    world = mic_world.World(document=etcd_shop.with_port(2379))
    await world.open()
    scanned, scan = [], world.store.scan
    monkeypatch.setattr(world.store, "scan", lambda prefix, **more: scanned.append(prefix) or scan(prefix, **more))
    assert await etcd_relay.LeaderLocator(world.store, names.ServerId("id-other")).find()
    assert {keys.ADMISSIONS, keys.RECORDS}.isdisjoint(scanned)
