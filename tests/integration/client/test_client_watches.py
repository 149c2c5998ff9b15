"""The watches of all Python clients: batches, closing from another thread, the first read and previous values."""

import asyncio
import collections.abc
import concurrent.futures
import contextlib
import itertools
import json
import socket
import threading

import pytest

import tiercast
from coordinator.keys import previous_values
from tests.support import conditions, direct_world, etcd_cluster
from tiercast import aio, direct, transport
from tiercast.common import limits
from tiercast.connection import portable
from tiercast.connection.portable import runtimes

pytestmark = pytest.mark.integration
WITHIN_S = direct_world.WITHIN_S
on_both_paths = pytest.mark.parametrize("path", ["direct", "https"])
with_both_clients = pytest.mark.parametrize("is_asyncio", [False, True], ids=["blocking", "asyncio"])


@pytest.fixture(scope="module")
def shared_system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("watches")) as running:
        yield running


@pytest.fixture
def system(shared_system, monkeypatch):
    monkeypatch.setattr(runtimes, "INTERRUPT_S", 0.02)
    monkeypatch.setattr(direct, "STREAM_WAIT_S", WITHIN_S)
    yield shared_system
    shared_system.cleanups.close()
    conditions.until(lambda: not count_watches(shared_system))


@pytest.fixture
def read():
    """Return a function that returns the next batch of either kind of watch, or None at its end."""
    with asyncio.Runner() as runner:

        async def read_next(watch):
            return await anext(watch, None)

        yield lambda watch: next(watch, None) if isinstance(watch, tiercast.Watch) else runner.run(read_next(watch))


def count_watches(system):
    return system.mic.ctx.kv.ceilings.watches.by_account.total()


def connect(system, path, is_asyncio):
    return aio.Client(system.client(path=path)) if is_asyncio else system.client(path=path)


def close_while_reading(read, watch, is_waiting, closed):
    """Close `closed` from another thread once the watch is waiting, and check that the watch ends normally."""

    def close():
        try:
            conditions.until(is_waiting)
        finally:
            closed.close()

    with concurrent.futures.ThreadPoolExecutor(1) as threads:
        closing = threads.submit(close)
        assert read(watch) is None
        closing.result()
    assert read(watch) is None


@on_both_paths
@with_both_clients
def test_a_slow_watcher_gets_all_changes_that_have_arrived_in_one_batch(system, read, path, is_asyncio):
    writer = system.client(path="https")
    with connect(system, path, is_asyncio).watch("slow", revision=writer.put("slow", "")) as watch:
        read(watch)
        revisions = [writer.put("slow", str(number)) for number in range(40)]
        writer.get("slow")  # the coordinator has sent the last change by now
        changes = read(watch)
    assert [event.item.mod_revision for event in changes.events] == revisions
    assert changes.revision >= revisions[-1]


@on_both_paths
@with_both_clients
@pytest.mark.parametrize("closed", ["watch", "client"])
def test_another_thread_ends_a_waiting_watch(system, read, path, is_asyncio, closed):
    client = connect(system, path, is_asyncio)
    watch, other = client.watch("quiet"), system.client().watch("quiet")
    assert read(watch).reset
    close_while_reading(read, watch, lambda: count_watches(system), watch if closed == "watch" else client)
    conditions.until(lambda: not count_watches(system))
    assert read(other).reset
    assert read(client.watch("quiet")).reset


@on_both_paths
@with_both_clients
def test_a_waiting_watch_continues_after_its_client_is_closed_without_watches(system, read, path, is_asyncio):
    client, writer = connect(system, path, is_asyncio), system.client()

    def close_and_write():
        conditions.until(lambda: count_watches(system))
        client.close(watches=False)
        return writer.put("continued", "new")

    with client.watch("continued") as watch, concurrent.futures.ThreadPoolExecutor(1) as threads:
        assert read(watch).reset
        written = threads.submit(close_and_write)
        assert [event.item.mod_revision for event in read(watch).events] == [written.result()]


@with_both_clients
@pytest.mark.parametrize("watches", [None, True])
def test_closing_a_client_warns_only_if_it_ends_an_open_watch_unasked(system, read, caplog, is_asyncio, watches):
    client = connect(system, "direct", is_asyncio)
    watch, closed, failed = client.watch("quiet"), client.watch("quiet"), client.watch(1)
    assert read(watch).reset
    closed.close()
    with pytest.raises(tiercast.UsageError):
        read(failed)
    client.close(watches=watches)
    client.close()
    assert read(watch) is None
    warnings = [record.getMessage() for record in caplog.records if record.name == "tiercast"]
    assert ["1 watch " in one and "close(watches=False)" in one for one in warnings] == ([] if watches else [True])


@with_both_clients
def test_a_watch_can_be_closed_while_the_server_is_frozen(system, read, is_asyncio):
    with socket.create_server((direct_world.HOST, 0)) as frozen, contextlib.ExitStack() as accepted:
        client = tiercast.Client(servers=f"{direct_world.HOST}:{frozen.getsockname()[1]}", ca=system.ca)
        client._api.channel = None
        watch = (aio.Client(client) if is_asyncio else client).watch("a")
        close_while_reading(read, watch, lambda: accepted.enter_context(frozen.accept()[0]), client)


def test_a_watch_can_be_closed_while_a_name_lookup_hangs(system, read, monkeypatch):
    started, may_end = threading.Event(), threading.Event()

    def look_up(*_arguments, flags=0, **_options):
        if not flags:
            started.set()
            may_end.wait()
        raise socket.gaierror

    client = tiercast.Client(servers="localhost:1", ca=system.ca)
    client._api.channel = None
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    close_while_reading(read, client.watch("a"), started.is_set, client)
    may_end.set()


def test_a_watch_is_still_a_generator(system):
    client = system.client()
    watch = client.watch("kept", revision=client.put("kept", "1"))
    assert isinstance(watch, collections.abc.Generator)
    assert iter(watch) is watch
    assert watch.send(None).events
    with pytest.raises(KeyError):
        watch.throw(KeyError())
    assert list(watch) == []
    assert next(client.watch("kept", revision=client.put("kept", "2"))).events
    conditions.until(lambda: not count_watches(system))  # dropping a watch ends it


def test_an_asyncio_watch_is_still_a_generator_and_another_task_can_end_it(system):
    client = aio.Client(system.client())

    async def use():
        async with client.watch("kept") as watch:
            assert isinstance(watch, collections.abc.AsyncGenerator)
            assert (await watch.asend(None)).reset
            waiting = asyncio.create_task(anext(watch, None))
            await conditions.eventually(lambda: count_watches(system))
        assert await waiting is None
        with pytest.raises(KeyError):
            await client.watch("kept").athrow(KeyError())

    asyncio.run(use())


# --- previous values --------------------------------------------------------------------------------------------------


def describe(events):
    return [(event.type, event.item.key[-1], event.previous and event.previous.data) for event in events]


@on_both_paths
@with_both_clients
def test_a_watch_can_ask_for_previous_values(system, read, path, is_asyncio):
    writer = system.client()
    writer.txn(success=[tiercast.Put(f"was/{name}", name) for name in "abcde"])
    first = writer.put("was/a", b"\xff")
    writer.txn(success=[tiercast.Put("was/a", ""), tiercast.Delete("was/b"), tiercast.Put("was/e", "5")])
    writer.put("was/b", "new")
    writer.delete("was/", prefix=True)
    client = connect(system, path, is_asyncio)
    events = read(client.watch("was/", prefix=True, revision=first, previous=True)).events
    assert describe(events) == [
        ("put", "a", b"a"),
        *[("put", "a", b"\xff"), ("delete", "b", b"b"), ("put", "e", b"e")],
        ("put", "b", None),
        *[("delete", name, old) for name, old in zip("abcde", (b"", b"new", b"c", b"d", b"5"), strict=True)],
    ]
    assert (events[1].previous.key, events[1].previous.mod_revision) == ("/kv/was/a", first)
    assert not any(event.previous for event in read(client.watch("was/", prefix=True, revision=first)).events)


@on_both_paths
def test_previous_values_are_complete_in_a_backlog_of_several_responses(system, monkeypatch, path):
    monkeypatch.setattr(limits, "KV_PAGE_BYTES", 30)
    client = system.client(path=path)
    revisions = [client.put("long", str(number)) for number in range(10)]
    with client.watch("long", revision=revisions[1], previous=True) as watch:
        events = itertools.islice((event for changes in watch for event in changes.events), 9)
        assert [event.previous.mod_revision for event in events] == revisions[:-1]


@on_both_paths
@pytest.mark.parametrize("cause", ["compacted", "too large"])
def test_a_change_whose_previous_value_is_unavailable_becomes_a_reset(system, monkeypatch, path, cause):
    client = system.client(path=path)
    client.put("lost", "old")
    revision = client.put("lost", "new")
    if cause == "compacted":
        system.portal.call(system.mic.ctx.store.compact, revision)
    else:
        monkeypatch.setattr(previous_values, "TRANSACTION_BYTES", 2)
    assert not next(client.watch("lost", revision=revision)).reset
    assert next(client.watch("lost", revision=revision, previous=True)).reset


# --- reads in pages ---------------------------------------------------------------------------------------------------


def compact(system):
    revision = system.client().put("other", "")
    system.portal.call(system.mic.ctx.store.compact, revision)


def interfere_after_each_page(client, monkeypatch, interfere):
    read_page = transport.Transport.read

    async def read_and_interfere(api, request):
        answer = await read_page(api, request)
        interfere()
        return answer

    monkeypatch.setattr(limits, "KV_PAGE_KEYS", 2)
    monkeypatch.setattr(transport.Transport, "read", read_and_interfere)
    write_all(client, "first")


def write_all(client, value):
    client.txn(success=[tiercast.Put(f"paged/{number}", value) for number in range(7)])


@on_both_paths
@pytest.mark.parametrize("built_in", [False, True], ids=["memory", "built-in"])
def test_a_read_in_pages_finishes_although_each_page_loses_the_history(tmp_path, monkeypatch, path, built_in):
    with direct_world.running(tmp_path, built_in=built_in) as system:
        client, pages = system.client(path=path), itertools.count()

        def interfere():
            assert next(pages) < 4
            write_all(client, "later")
            compact(system)

        interfere_after_each_page(client, monkeypatch, interfere)
        changes = next(client.watch("paged/", prefix=True))
        assert [event.item.text for event in changes.events] == ["first"] * 7
        assert system.world.store._replica._paged_reads.keys_at(changes.revision) is None


def test_a_read_in_pages_starts_again_if_the_store_has_not_kept_its_revision(system, monkeypatch):
    client, pages = system.client(), itertools.count()
    monkeypatch.setattr(system.world.store, "note_page", lambda *_, **__: None)
    interfere_after_each_page(client, monkeypatch, lambda: next(pages) or (write_all(client, "later"), compact(system)))
    assert [item.text for item in client.get_prefix("paged/")] == ["later"] * 7


# --- local watches ----------------------------------------------------------------------------------------------------

LOCALS = pytest.mark.parametrize("kind", [tiercast.Local, portable.Local, aio.Local], ids=["full", "portable", "aio"])


def batch(revision, *, reset=False, **values):
    events = [
        {"type": "delete" if value is None else "put", "item": {"key": key, "value": value or ""}}
        for key, value in values.items()
    ]
    return {"generation": 1, "revision": revision, "age_s": 0, "events": events, "reset": reset}


@pytest.fixture
def agent(tmp_path, monkeypatch):
    """Return a function that makes the server agent respond to the next watch with all given lines at once."""
    monkeypatch.setattr(runtimes, "INTERRUPT_S", 0.02)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TIERCAST_SOCKET", "agent.sock")

    def serve(responses):
        with listener.accept()[0] as connection:
            connection.settimeout(WITHIN_S)
            connection.recv(4096)
            connection.sendall(b"".join(json.dumps(one).encode() + b"\n" for one in responses))
            return connection.recv(1)

    with socket.socket(socket.AF_UNIX) as listener, concurrent.futures.ThreadPoolExecutor(1) as threads:
        listener.settimeout(WITHIN_S)
        listener.bind("agent.sock")
        listener.listen()
        yield lambda *responses: threads.submit(serve, responses)


@LOCALS
def test_a_slow_local_watcher_gets_one_batch_between_resets_and_errors(agent, read, kind):
    changes = (batch(2, a="2"), batch(3, a=None), batch(4, reset=True, b="4"), batch(5, b="5"), batch(6, c="6"))
    agent(batch(1, reset=True, a="1"), *changes, {"error": "denied", "code": "not_allowed"})
    with kind().watch("", prefix=True) as watch:
        batches = [read(watch) for _ in range(4)]
        with pytest.raises((tiercast.NotAllowedError, portable.NotAllowedError)):
            read(watch)
    assert [(one.revision, one.reset, [event.item.text for event in one.events]) for one in batches] == [
        (1, True, ["1"]),
        (3, False, ["2", ""]),
        (4, True, ["4"]),
        (6, False, ["5", "6"]),
    ]


@LOCALS
@pytest.mark.parametrize("subject", ["watch", "watch_services"])
def test_another_thread_ends_a_local_watch(agent, read, kind, subject):
    local, served = kind(), agent(batch(1, reset=True) | {"services": []})
    watch = getattr(local, subject)("a")
    assert read(watch)
    is_waiting = lambda: getattr(watch._changes, "gi_running", False) or getattr(watch, "_waits", None)  # noqa: E731 brief
    close_while_reading(read, watch, is_waiting, local)
    assert served.result() == b""


@LOCALS
def test_a_local_watch_can_ask_for_previous_values(agent, read, kind):
    agent(batch(1, reset=True, a="1"), batch(2, a="2", b="2"), batch(3, a=None), batch(4, reset=True, b="4"))
    with kind().watch("", prefix=True, previous=True) as watch:
        assert [describe(read(watch).events) for _ in range(3)] == [
            [("put", "a", None)],
            [("put", "a", b"1"), ("put", "b", None), ("delete", "a", b"2")],
            [("put", "b", None)],
        ]


# --- the store in etcd ------------------------------------------------------------------------------------------------


@pytest.mark.etcd
def test_batches_previous_values_and_reads_in_pages_work_with_etcd(tmp_path, monkeypatch, read):
    @contextlib.asynccontextmanager
    async def use_etcd(system):
        async with await etcd.store("/watches") as system.world.store:
            yield

    monkeypatch.setattr(direct_world.System, "use_built_in_store", use_etcd)
    with etcd_cluster.running(tmp_path / "etcd") as etcd, direct_world.running(tmp_path, built_in=True) as system:
        client, pages = system.client(path="https"), itertools.count()
        write_all(client, "first")
        client.put("paged/0", large := "x" * 1_200_000)
        revision = client.delete("paged/", prefix=True)
        for path in ("direct", "https"):
            with system.client(path=path).watch("paged/", prefix=True, revision=revision, previous=True) as watch:
                assert [event.previous.text for event in read(watch).events] == [large] + ["first"] * 6
        revisions = [client.put("slow", str(number)) for number in range(40)]
        conditions.until(
            lambda: len(client.poll("slow", revision=revisions[0]).events) == 40, "one poll has all changes"
        )
        interfere_after_each_page(
            client, monkeypatch, lambda: next(pages) or (write_all(client, "later"), compact(system))
        )
        assert [item.text for item in client.get_prefix("paged/")] == ["later"] * 7
