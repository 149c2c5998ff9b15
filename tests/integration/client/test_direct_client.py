"""The Python clients on a direct connection: equal results on both paths, changes of the path, threads and forks."""

import asyncio
import concurrent.futures
import contextlib
import copy
import gc
import itertools
import math
import signal
import socket
import subprocess
import sys
import threading
import time
import types
import weakref

import msgspec
import pytest

import tiercast
from bench import https_trust
from coordinator.api.direct import session as direct_session
from coordinator.api.http import connections
from coordinator.state import keys
from coordinator.store import commands
from tests.support import conditions, direct_world, store_history
from tiercast import aio, direct, direct_connection, direct_loop, direct_requests, errors, watches
from tiercast.api import base, binary_items, frames, kv
from tiercast.common import limits
from tiercast.connection import failover
from tiercast.connection.portable import runtimes

pytestmark = pytest.mark.integration
WITHIN_S = direct_world.WITHIN_S
on_both_stores = pytest.mark.parametrize("system", ["memory", "built-in"], indirect=True)


@pytest.fixture
def system(tmp_path, monkeypatch, request):
    monkeypatch.setattr(direct, "STABLE_S", 0.05)
    monkeypatch.setattr(direct, "RETRY_MAX_S", 0.1)
    with direct_world.running(tmp_path, built_in=getattr(request, "param", "") == "built-in") as running:
        yield running


def waits(system):
    return sum(len(session.waits) for session in list(system.direct.sessions))


def drop_connections(system):
    for session in list(system.direct.sessions):
        session._transport.abort()


def outcome(call, client):
    try:
        return call(client)
    except errors.TiercastError as error:
        return type(error), error.message, error.hint


@pytest.mark.parametrize("knows_msgpack", [True, False])
def test_a_large_binary_value_is_the_same_item_with_and_without_base64(system, monkeypatch, knows_msgpack):
    if not knows_msgpack:
        monkeypatch.setattr(binary_items, "encode", lambda _result: None)
    client, value = system.client(), b"\xff\x00" * 100_000
    client.put("a/1", value)
    item, (listed,) = client.get("a/1"), client.get_prefix("a/")
    assert isinstance(item, binary_items.BinaryItem) == knows_msgpack
    assert (item.data, item.key, item.name, item.value) == (value, "/kv/a/1", "/kv/a/1", listed.value)
    assert (item, listed, {item}, item != listed) == (listed, item, {listed}, False)
    assert (msgspec.json.encode(item), copy.deepcopy(item).data) == (msgspec.json.encode(listed), value)
    over_https = system.request(base.Verb.KV_GET, kv.Range(key="a/1"))["items"]
    assert [one["value"] for one in over_https] == [listed.value]


@on_both_stores
def test_keys_leases_watches_and_locks_need_no_https_request(system):
    client = system.client()
    watch = client.watch("a/", prefix=True)
    assert next(watch).reset
    with client.lease(30) as lease, client.lock("lock"):
        revision = client.put("a/1", b"\xff", lease=lease.id)
        assert client.get("a/1").data == b"\xff"
        assert next(watch).events[0].item.mod_revision == revision
    assert next(watch).events[0].type == "delete"
    assert set(system.https_verbs) == {"kv.endpoints"}
    assert len(system.direct.sessions) == 1
    watch.close()
    conditions.until(lambda: not waits(system))


@on_both_stores
def test_results_and_errors_are_equal_on_both_paths(system):
    calls = [
        lambda client: client.get("a"),
        lambda client: client.get("absent"),
        lambda client: client.get_prefix(""),
        lambda client: client.get(""),
        lambda client: client.get("k" * 1024),
        lambda client: client.get("/private/x"),
        lambda client: client.put("/config/x", ""),
        lambda client: client.put("a", "", lease=12345),
        lambda client: client.put("a", "", lease=2**70),
        lambda client: client.delete("a", prefix=1),
        lambda client: client.txn(),
        lambda client: client.txn(success=[tiercast.Put(name, bytes(2**20)) for name in "xy"]),
        lambda client: client.txn(success=[tiercast.Put(name, bytes(2**20)) for name in "xyz"]),
        lambda client: client.txn(success=[tiercast.Get("a"), tiercast.Get("b")]).responses,
        lambda client: client.lease(0.1),
        lambda client: client.poll("a", revision=-1),
        lambda client: client.poll("a", revision=first).events,
        lambda client: next(client.watch("a", revision=first)).events,
        lambda client: next(client.watch("a", revision=-1)),
        lambda client: next(client.watch("/private/", revision=1)),
    ]
    one, other = system.client(), system.client(path="https")
    first = one.put("a", "text")
    one.put("b", b"\xff\x00")
    for number, call in enumerate(calls):
        assert outcome(call, one) == outcome(call, other), number


def test_the_largest_values_pass_in_both_directions_from_several_threads(system):
    client = system.client()

    def exchange(number):
        value = bytes([128 + number]) * limits.STORE_VALUE_BYTES
        client.put(f"large/{number}", value)
        return client.get(f"large/{number}").data == value

    with concurrent.futures.ThreadPoolExecutor(4) as threads:
        assert all(threads.map(exchange, range(4)))
    assert system.count("kv.put") == 4


def test_a_write_whose_response_is_lost_is_repeated_over_https_without_a_second_effect(system):
    client = system.client(retry=0)
    system.world.store.after = lambda txn: (
        any(getattr(operation, "key", b"") == keys.KV + b"a" for operation in txn.success) and drop_connections(system)
    )
    revision = client.put("a", "1")
    item = client.get("a")
    assert (item.version, item.mod_revision) == (1, revision)
    assert "kv.put" in system.https_verbs


def test_a_client_and_its_watch_follow_the_coordinator_to_another_port(system):
    client, writer = system.client(), system.client(path="https")
    watch = client.watch("a", revision=client.put("a", "0"))
    next(watch)
    system.portal.call(system.stop_listening)
    client.put("a", "1")
    assert [event.item.value for event in next(watch).events] == ["1"]
    system.portal.call(system.listen)
    before = system.count("kv.get")
    conditions.until(lambda: client.get("a") and system.count("kv.get") > before)
    writer.put("a", "2")
    assert [event.item.value for event in next(watch).events] == ["2"]
    assert waits(system) == 1


def test_a_failed_request_for_the_endpoints_is_not_repeated_on_every_call(system, monkeypatch):
    monkeypatch.setattr(direct, "RETRY_S", 600)
    monkeypatch.setattr(direct, "RETRY_MAX_S", 600)
    monkeypatch.setattr(direct, "CALL_WAIT_S", WITHIN_S)  # the first call waits for the discovery
    system.is_older = True
    client = system.client(path="any")
    for number in range(20):
        client.put("a", str(number))
    with client.lock("lock"):
        assert next(client.watch("a")).events[0].item.value == "19"
    assert system.https_verbs.count("kv.endpoints") == 1
    assert not system.service.requests


def test_calls_complete_while_the_attempt_to_connect_hangs(system, monkeypatch):
    monkeypatch.setattr(direct, "CONNECT_S", 600)
    with socket.create_server((direct_world.HOST, 0)) as silent:
        system.service.list_endpoints = lambda: (kv.Endpoint(host=direct_world.HOST, port=silent.getsockname()[1]),)
        client = system.client(path="any")
        for number in range(20):
            client.put("a", str(number))
        assert system.https_verbs.count("kv.put") == 20
    conditions.until(lambda: "tiercast connect" not in [thread.name for thread in threading.enumerate()])


def test_a_client_with_a_proxy_opens_no_direct_connection(system, monkeypatch):
    monkeypatch.setattr(direct.proxy, "choose", lambda environment, _host: environment.get("https_proxy"))
    client = system.client(path="any")
    client._api._client._environment = {}
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    client.put("a", "1")
    assert system.https_verbs == ["kv.put"]


def test_a_frozen_coordinator_is_noticed_and_the_call_moves_to_https(system, monkeypatch):
    monkeypatch.setattr(direct_connection, "PING_S", 0.1)
    monkeypatch.setattr(direct_connection, "CHECK_S", 0.05)
    client = system.client(retry=0)
    for session in system.direct.sessions:
        session.data_received = lambda _data: None
    client.put("a", "1")
    assert "kv.put" in system.https_verbs


@pytest.mark.parametrize("is_blocking", [False, True], ids=["asyncio", "blocking"])
def test_a_silent_coordinator_keeps_its_call_until_another_one_is_active(system, monkeypatch, is_blocking):
    monkeypatch.setattr(direct, "CALL_WAIT_S", WITHIN_S)
    monkeypatch.setattr(failover, "LATE_S", 0.01)
    monkeypatch.setattr(direct_connection, "PING_S", 600)
    client = system.client(path="any", retry=0)
    get = client.get if is_blocking else lambda key: asyncio.run(aio.Client(client).get(key))
    get("a")
    (session,), (slot,) = system.direct.sessions, client._api.channel._slots.values()
    session.data_received, slot.connection._search_at = lambda _data: None, 0.0
    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        call = threads.submit(get, "a")
        conditions.until(lambda: slot.connection.is_silent and 0 < slot.connection._search_at < math.inf)
        assert not call.done()
        system.service.list_endpoints = lambda: (kv.Endpoint(host=direct_world.HOST, port=1),)
        slot.connection._search_at = 0.0
        assert call.result(WITHIN_S) is None
    assert "kv.get" in system.https_verbs


@pytest.mark.parametrize("timeout_s", [0.05, 0.3], ids=["timer at once", "late timer"])
def test_an_asyncio_call_times_out_while_other_calls_come_and_go(system, monkeypatch, timeout_s):
    monkeypatch.setattr(direct_connection, "CHECK_S", 0.05)
    monkeypatch.setattr(direct_loop, "TIMER_S", 0.1)
    client = aio.Client(system.client(path="any"))

    async def wait_for_silent_key():
        api = client._api
        connection = await api.channel.connection(api.runtime, WITHIN_S)
        exchange = connection.start(direct_requests.stream("silent", 10**6, prefix=False))
        started = asyncio.get_running_loop().time()
        waiting = asyncio.ensure_future(connection.receive(exchange, timeout_s))
        async with asyncio.timeout(WITHIN_S):
            while not waiting.done():
                await client.get("a")
        assert isinstance(waiting.exception(), TimeoutError)
        assert asyncio.get_running_loop().time() - started >= timeout_s
        assert (connection.failure, connection._deadlines) == ("", {})
        connection.finish(exchange)

    asyncio.run(wait_for_silent_key())


@on_both_stores
def test_a_slow_reader_gets_every_change_while_its_buffer_stays_bounded(system):
    client, value = system.client(), "x" * 50_000
    watch = client.watch("a", revision=client.put("a", ""))
    next(watch)
    revisions = [client.put("a", value) for _ in range(40)]
    (exchange,) = client._api.channel._slots[None].connection._exchanges.values()
    assert sum(len(response.body) for response in exchange.responses) < 2 * frames.WINDOW_BYTES
    events = itertools.chain.from_iterable(changes.events for changes in watch)
    assert [event.item.mod_revision for event in itertools.islice(events, 40)] == revisions


def test_waiters_get_a_lock_in_order_on_either_path_and_keep_their_position_after_a_lost_connection(system):
    holder, order = system.client(), []

    def work(client, name):
        with client.lock("lock", timeout=WITHIN_S):
            order.append(name)

    with concurrent.futures.ThreadPoolExecutor(3) as threads, holder.lock("lock"):
        for count, path in enumerate(("direct", "https", "direct")):
            threads.submit(work, system.client(path=path), count)
            conditions.until(lambda count=count: len(holder.get_prefix("lock/")) == count + 2)
        conditions.until(lambda: waits(system) == 2)
        system.portal.call(drop_connections, system)
    assert order == [0, 1, 2]
    assert holder.get_prefix("lock/") == ()


def test_a_waiter_whose_key_was_deleted_keeps_waiting_and_does_not_get_the_lock(system):
    client, peer = system.client(), system.peer()
    client.put("lock/1", "")
    turn = kv.AwaitTurn(queue="lock/", key="lock/2", revision=client.put("lock/2", ""), wait_s=25)
    client.delete("lock/2")
    peer.send(frames.Request(1, frames.TURN, msgspec.json.encode(turn)))
    conditions.until(lambda: system.mic.ctx.kv.ceilings.watches.by_account)
    client.delete("lock/1")
    assert msgspec.json.decode(peer.receive().body) == {"first": False}


def test_a_cancelled_wait_for_a_lock_leaves_the_queue(system):
    client = system.client()

    async def wait_and_cancel():
        task = asyncio.ensure_future(aio.Client(client).lock("lock").__aenter__())
        await conditions.eventually(lambda: waits(system) == 1)
        task.cancel()
        await asyncio.wait([task])

    with client.lock("lock"):
        asyncio.run(wait_and_cancel())
        conditions.until(lambda: not waits(system))
        assert len(client.get_prefix("lock/")) == 1


def test_the_tasks_of_successive_event_loops_share_one_connection(system, monkeypatch):
    monkeypatch.setattr(direct, "CALL_WAIT_S", WITHIN_S)
    client = aio.Client(system.client(path="any"))

    async def work(key):
        async with contextlib.aclosing(client.watch(key, prefix=True)) as watch:
            await anext(watch)
            revisions = await asyncio.gather(*(client.put(f"{key}{number}", "x" * 20_000) for number in range(200)))
            seen = []
            while len(seen) < len(revisions):
                seen += [event.item.mod_revision for event in (await anext(watch)).events]
        return seen == sorted(revisions)

    assert asyncio.run(work("a"))
    assert asyncio.run(work("b"))
    assert system.https_verbs == ["kv.endpoints"]


def test_a_signal_handler_can_use_the_client_that_it_has_interrupted(system):
    client = system.client()
    watch = client.watch("a")
    next(watch)
    previous = signal.signal(signal.SIGUSR1, lambda *_: client.put("a", "from the handler"))

    def interrupt():
        conditions.until(lambda: waits(system) == 1)
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    try:
        threading.Thread(target=interrupt).start()
        assert next(watch).events[0].item.value == "from the handler"
    finally:
        signal.signal(signal.SIGUSR1, previous)


FORK = """
import os, sys, tiercast
from tiercast import direct
direct.CALL_WAIT_S = direct.CONNECT_S = 15
client = tiercast.Client(servers=sys.argv[1], ca=sys.argv[2], token=os.environ["TOKEN"])
watch = client.watch("a", revision=client.put("a", "parent"))
next(watch)
if not (child := os.fork()):
    client.put("a", "child")
    assert next(watch).events[0].item.value == "child"
    watch.close()
    client.close()
    sys.exit()
assert os.waitpid(child, 0)[1] == 0
assert next(watch).events[0].item.value == "child"
client.put("a", "parent")
"""


def test_a_forked_child_opens_its_own_connection_and_leaves_that_of_its_parent_intact(system):
    command = [sys.executable, "-c", FORK, system.url, system.ca]
    subprocess.run(command, env={"TOKEN": system.world.token.text}, check=True, timeout=60)
    assert system.https_verbs == ["kv.endpoints", "kv.endpoints"]


@pytest.mark.parametrize(
    "condition",
    [("value", "=", "old"), ("mod", "=", 1), ("version", "=", 0), ("mod", "<", 2), ("lease", "!=", 0)],
)
def test_a_busy_writer_does_not_starve_a_transaction_whose_condition_is_false(system, monkeypatch, condition):
    client, commit, numbers = system.client(), system.world.store.commit, itertools.count()

    async def commit_after_another_write(txn):
        await commit(commands.Txn(success=(commands.put(keys.KV + b"a", b"%d" % next(numbers)),)))
        return await commit(txn)

    monkeypatch.setattr(system.world.store, "commit", commit_after_another_write)
    done = client.txn([tiercast.Compare("a", *condition)], [tiercast.Put("b", "yes")], [tiercast.Put("b", "no")])
    assert (done.succeeded, client.get("b").text) == (False, "no")


@on_both_stores
def test_histories_are_linearizable_across_all_paths_and_lost_connections(system):
    direct_only, standby = system.client(), system.start_standby()
    shared, history, numbers = system.client(path="standby"), [], itertools.count()
    clients = [shared, shared, system.client(path="standby"), direct_only, system.client(path="https")]
    kinds = store_history.Kind

    def work(client):
        seen = None
        while (number := next(numbers)) < 600:
            value, start = str(number).encode(), time.monotonic()
            if number % 100 == 99:
                system.portal.call(drop_connections, system)
            if number % 150 == 149:
                system.portal.call(standby.direct.disconnect_all)
            if number % 3 == 0:
                fields = {"kind": kinds.PUT, "value": value, "revision": client.put("a", value)}
            elif number % 3 == 1 or seen is None:
                item = client.get("a")
                seen = item and item.data
                fields = {"kind": kinds.GET, "value": seen, "revision": item.mod_revision if item else 0}
            else:
                done = client.txn([tiercast.Compare("a", "value", "=", seen)], [tiercast.Put("a", value)])
                fields = {"kind": kinds.SWAP, "value": value, "expected": seen, "succeeded": done.succeeded}
            history.append(store_history.Operation(key=b"a", start=start, end=time.monotonic(), **fields))

    with concurrent.futures.ThreadPoolExecutor(len(clients)) as threads:
        list(threads.map(work, clients))
    assert store_history.unexplained(history) + store_history.contradictions(history) == []
    assert shared.get("a").version == sum(one.kind is kinds.PUT or bool(one.succeeded) for one in history)
    assert system.count("kv.txn") > 0
    assert system.count("kv.put") > 0
    assert standby.requests["kv.get", ""] > 0


def test_a_watch_has_every_change_once_while_it_moves_between_coordinators(system):
    standby = system.start_standby()
    client = system.client(path="standby")
    watch = client.watch("a", revision=client.put("a", "first"))
    next(watch)

    def follow_until_served_by(coordinator):
        def is_served():
            expected, received = [client.put("a", "x") for _ in range(3)], []
            while len(received) < len(expected):
                received += [event.item.mod_revision for event in next(watch).events]
            assert received == expected
            return waits(coordinator)

        conditions.until(is_served)

    follow_until_served_by(standby)
    standby.backend.is_serving = False
    system.portal.call(standby.direct.disconnect_all)
    follow_until_served_by(system)
    standby.backend.is_serving = True
    follow_until_served_by(standby)
    watch.close()


@pytest.mark.parametrize("is_standby", [False, True])
def test_a_watch_from_now_does_not_start_at_an_outdated_revision(system, is_standby, monkeypatch):
    standby, store = system.start_standby() if is_standby else None, system.mic.ctx.store
    outdated = system.portal.call(store.status)
    revision = system.client().put("a", "earlier")

    async def report_outdated_status():  # as from an etcd member that lags or does not respond
        return outdated

    monkeypatch.setattr(store, "status", report_outdated_status)
    peer = system.peer(standby=standby)
    peer.send(frames.Request(1, "kv.watch", msgspec.json.encode(kv.Watch(key="a", wait_s=0.05))))
    watched = msgspec.json.decode(peer.receive().body, type=kv.Watched)
    assert watched.events == ()
    assert watched.revision >= revision


def slow_down(deliver, line):
    """Return a function that passes its bytes to `deliver` at 50 kB per second, and advances `line.now` accordingly."""
    queued = bytearray()

    def deliver_part():
        line.now += 0.02
        deliver(bytes(queued[:1000]))
        del queued[:1000]
        if queued:
            asyncio.get_running_loop().call_later(0.02, deliver_part)

    def accept(data):
        if not queued:
            asyncio.get_running_loop().call_soon(deliver_part)
        queued.extend(data)

    return accept


def test_a_large_call_on_a_slow_line_outlasts_its_timeout_in_both_directions(system, monkeypatch):
    monkeypatch.setattr(direct_session, "RECEIPT_S", 0.0)
    client, value = system.client(retry=0), "x" * 75_000
    client._api._response_s = 1.0
    (session,) = system.direct.sessions
    line = types.SimpleNamespace(now=time.monotonic(), monotonic=lambda: line.now)
    monkeypatch.setattr(direct_connection, "time", line)  # a stall of the line's thread is then no silence
    session.data_received = slow_down(session.data_received, line)
    write = slow_down(session._transport.write, line)
    session._outgoing._transport = types.SimpleNamespace(write=write, is_closing=session._transport.is_closing)
    client.put("a", value)
    assert client.get("a").value == value
    assert system.https_verbs == ["kv.endpoints"]


def test_a_call_without_a_response_times_out_although_pings_are_answered(system, monkeypatch):
    monkeypatch.setattr(direct_connection, "PING_S", 0.1)
    monkeypatch.setattr(direct_connection, "CHECK_S", 0.05)
    client = system.client(retry=0)
    client._api._response_s = 0.5
    (session,) = system.direct.sessions
    session._start = lambda _request: None
    with contextlib.suppress(errors.UnreachableError):  # on a busy machine, a late pong moves the call to HTTPS
        client.get("a")
    assert system.count("kv.get") == 0


def test_a_watch_resumes_although_the_stream_of_its_broken_connection_still_counts(system, monkeypatch):
    monkeypatch.setattr(watches, "RESUME_PAUSE_S", 0.05)
    client = system.client()
    watch = client.watch("a", revision=client.put("a", "0"))
    next(watch)
    system.mic.ctx.kv.ceilings.watches.limit = 1
    (broken,) = system.direct.sessions
    assert broken._transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT)
    connection = client._api.channel._slots[None].connection
    connection.failure = "timed out"  # its socket stays open, so the coordinator does not notice
    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        resumed = threads.submit(next, watch)
        try:
            conditions.until(lambda: resumed.done() or system.service.requests[frames.STREAM, "no_space"])
        finally:
            system.portal.call(broken._transport.abort)
            client.put("a", "1")
        assert resumed.result(WITHIN_S).events[0].item.value == "1"
    with pytest.raises(errors.NoSpaceError):
        next(client.watch("a", revision=1))
    connection._close_sockets()


def test_a_client_stays_on_https_after_its_connections_have_repeatedly_fallen_silent(system, monkeypatch):
    monkeypatch.setattr(direct_connection, "PING_S", 0.1)
    monkeypatch.setattr(direct_connection, "CHECK_S", 0.05)
    monkeypatch.setattr(direct, "SILENT_RETRY_S", 300)
    client = system.client()
    channel = client._api.channel
    for _ in range(2):
        conditions.until(lambda: runtimes.run(channel.connection(runtimes.BLOCKING, WITHIN_S)))
        for session in list(system.direct.sessions):
            session.data_received = lambda _data: None
        client.put("a", "1")
    assert runtimes.run(channel.connection(runtimes.BLOCKING, WITHIN_S)) is None
    assert not channel.is_pending(runtimes.BLOCKING)


def test_the_first_listing_of_a_watch_does_not_wait_like_a_stream_for_a_blocked_port(system, monkeypatch):
    monkeypatch.setattr(direct, "CONNECT_S", 600)
    monkeypatch.setattr(direct, "STREAM_WAIT_S", 600)
    with (
        concurrent.futures.ThreadPoolExecutor(1) as threads,
        socket.create_server((direct_world.HOST, 0)) as silent,
    ):
        system.service.list_endpoints = lambda: (kv.Endpoint(host=direct_world.HOST, port=silent.getsockname()[1]),)
        assert threads.submit(next, system.client(path="any").watch("a")).result(WITHIN_S).reset


def test_a_wait_for_a_lock_reads_its_queue_in_pages(system, monkeypatch):
    monkeypatch.setattr(limits, "KV_PAGE_KEYS", 2)
    client, peer, store, sizes = system.client(), system.peer(), system.mic.ctx.kv.store, []
    revisions = [client.put(f"lock/{name}", "") for name in "ecabd"]
    scan = store.scan

    async def record(prefix, **more):
        page = await scan(prefix, **more)
        if prefix == keys.KV + b"lock/":
            sizes.append(len(page.items))
        return page

    def is_first(wait_s):
        turn = kv.AwaitTurn(queue="lock/", key="lock/c", revision=revisions[1], wait_s=wait_s)
        peer.send(frames.Request(1, frames.TURN, msgspec.json.encode(turn)))
        return msgspec.json.decode(peer.receive().body)["first"]

    monkeypatch.setattr(store, "scan", record)
    assert not is_first(0.2)
    client.delete("lock/e")
    assert is_first(25)
    assert max(sizes) == 2


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_an_event_loop_that_is_dropped_unclosed_is_freed_and_passes_on_its_connection(system, monkeypatch):
    monkeypatch.setattr(direct, "CALL_WAIT_S", WITHIN_S)
    client = aio.Client(system.client(path="any"))
    loop = asyncio.new_event_loop()
    loop.run_until_complete(client.put("a", "1"))
    reference = weakref.ref(loop)
    del loop
    gc.collect()
    assert reference() is None
    asyncio.run(client.put("a", "2"))
    assert system.https_verbs == ["kv.endpoints"]


def test_a_closed_https_connection_ends_even_if_the_client_does_not_confirm_the_end(system, monkeypatch):
    monkeypatch.setattr(connections, "SHUTDOWN_S", 0.05)
    plain = socket.create_connection((direct_world.HOST, int(system.url.rpartition(":")[2])), direct_world.WITHIN_S)
    context = https_trust.pinned_client_context(system.ca.read_bytes())
    with plain.dup() as raw, context.wrap_socket(plain, server_hostname=direct_world.HOST) as secured:
        secured.sendall(b"GET /livez HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        assert b"".join(iter(lambda: secured.recv(4096), b"")).endswith(b"ok\n")
        assert raw.recv(1) == b""
