"""The Python clients against a scripted HTTPS server: connections, handlers of `take`, and cancellation."""

import asyncio
import concurrent.futures
import contextlib
import functools
import subprocess
import sys
import threading

import anyio
import pytest
from aiohttp import web

import tiercast
from tests.integration.client import scripted_server
from tests.integration.client.scripted_server import WITHIN_S
from tests.support import conditions
from tiercast import aio
from tiercast.api import base
from tiercast.common import names

server = scripted_server.server
pytestmark = pytest.mark.anyio


async def cancel(task):
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def client_threads():
    return [thread.name for thread in threading.enumerate() if thread.name.startswith("tiercast")]


async def test_both_clients_and_any_event_loop_share_one_connection(server):
    await server.client.put("a", "1")
    await anyio.to_thread.run_sync(server.client.blocking.get, "a")
    await anyio.to_thread.run_sync(asyncio.run, server.client.get("a"))
    assert len(server.transports) == 1


async def test_a_connection_that_the_server_has_closed_is_not_used_for_a_write(server):
    client = aio.Client(tiercast.Client(**server.settings, retry=0))
    await client.get("a")
    server.transports[0].abort()
    await anyio.wait_all_tasks_blocked()
    assert await client.put("a", "1") == 7
    assert len(server.writes) == 1


async def test_a_write_whose_connection_breaks_is_repeated_only_with_its_idempotency_key(server):
    await server.client.get("a")
    server.dropped_responses = 1
    assert await server.client.put("a", "1") == 7
    assert (len(server.writes), len(set(server.writes))) == (2, 1)
    server.dropped_responses = 1
    with pytest.raises(tiercast.UnknownOutcomeError):
        await aio.Client(tiercast.Client(**server.settings, retry=0)).put("a", "1")
    assert len(server.writes) == 3


async def test_a_forked_process_opens_its_own_connection(server):
    script = (
        f"import os, tiercast\nclient = tiercast.Client(**{server.settings})\nclient.get('a')\n"
        "if child := os.fork(): assert os.waitpid(child, 0)[1] == 0\nclient.get('a')"
    )
    await anyio.run_process([sys.executable, "-c", script])
    assert len(server.transports) == 2


@pytest.mark.parametrize(
    ("status", "page"), [(502, "<html>Bad Gateway</html>"), (503, ""), (504, '{"message": "timeout"}')]
)
async def test_an_error_page_of_a_proxy_is_an_outage(server, status, page):
    def fail(count):
        server.error_pages = [web.Response(status=status, text=page) for _ in range(count)]

    fail(2)
    assert await server.client.get("a")
    fail(1)
    assert await server.client.put("a", "1") == 7
    assert (len(server.writes), len(set(server.writes))) == (2, 1)
    impatient = aio.Client(tiercast.Client(**server.settings, retry=0))
    fail(2)
    with pytest.raises(tiercast.UnreachableError, match=str(status)):
        await impatient.get("a")
    with pytest.raises(tiercast.UnknownOutcomeError):
        await impatient.put("a", "1")


@pytest.mark.parametrize(("name", "lease"), [("last-run", 0), ("last-run", 26), ("inner/1a", 26)])
async def test_an_ordinary_key_is_not_the_leader_and_is_named_as_the_obstacle(server, caplog, name, lease):
    async def on_watch(_request, _body):
        return {"revision": 5}

    server.on_watch = on_watch
    candidate = {"key": "/kv/vote/1b", "lease": 27, "create_revision": 3}
    server.items = [candidate, {"key": f"/kv/vote/{name}", "lease": lease, "create_revision": 2}]
    assert await server.client.leader("vote") is None
    with pytest.raises(tiercast.TimedOutError) as raised:
        async with server.client.campaign("vote", "n1", timeout=0):
            pass
    assert f"vote/{name}" in raised.value.hint
    assert "vote/1b" not in raised.value.hint
    assert caplog.messages == [raised.value.hint]
    candidate["create_revision"] = 1
    assert (await server.client.leader("vote")).key == "/kv/vote/1b"


def handlers(server, booked, pool):
    """Return handlers of every kind. Each notes whether its entry was still stored when it finished."""

    def plain(entry):
        booked.append((entry.id, entry.id in server.entries))

    async def coroutine(entry):
        await asyncio.sleep(0.01)
        plain(entry)

    async def forgets_await(entry):
        return coroutine(entry)

    def generator(entry):
        yield plain(entry)

    async def async_generator(entry):
        yield plain(entry)

    return {
        "plain": plain,
        "coroutine": coroutine,
        "partial": functools.partial(coroutine),
        "lambda": lambda entry: coroutine(entry),  # noqa: PLW0108 not recognisable as a coroutine function
        "forgets await": forgets_await,
        "future": lambda entry: pool.submit(asyncio.run, coroutine(entry)),
        "generator": generator,
        "async generator": async_generator,
    }


KINDS = list(handlers(None, None, None))


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_blocking", [False, True], ids=["asyncio", "blocking"])
async def test_take_removes_an_entry_only_after_its_handler_has_finished(server, kind, is_blocking):
    booked = []
    with concurrent.futures.ThreadPoolExecutor() as pool:
        handler = handlers(server, booked, pool)[kind]
        call = (
            anyio.to_thread.run_sync(server.client.blocking.take, "sales/", handler)
            if is_blocking
            else server.client.take("sales/", handler)
        )
        if "generator" in kind or (is_blocking and kind not in {"plain", "future"}):
            with pytest.raises(tiercast.UsageError):
                await call
            assert (server.entries, booked) == (["1", "2", "3"], [])
        else:
            assert await call == 3
            assert (server.entries, booked) == ([], [("1", True), ("2", True), ("3", True)])
    assert not server.leases


@pytest.mark.parametrize("keep_going", [False, True])
@pytest.mark.parametrize("returns_future", [False, True])
async def test_a_stop_iteration_of_a_handler_reaches_the_caller_and_keeps_the_entry(server, returns_future, keep_going):
    stop = StopIteration("no receipts")

    def handler(_entry):
        if not returns_future:
            raise stop
        future = concurrent.futures.Future()
        future.set_exception(stop)
        return future

    def take_blocking():
        with pytest.raises(StopIteration) as raised:
            server.client.blocking.take("sales/", handler, keep_going=keep_going)
        return raised.value

    assert await anyio.to_thread.run_sync(take_blocking) is stop
    with anyio.fail_after(WITHIN_S), pytest.raises(RuntimeError) as raised:
        await server.client.take("sales/", handler, keep_going=keep_going)
    assert (raised.value.__cause__, server.entries, server.leases) == (stop, ["1", "2", "3"], set())


async def test_cancelling_take_interrupts_a_coroutine_and_keeps_its_entry(server):
    task = asyncio.create_task(server.client.take("sales/", lambda entry: server.hang(entry, None)))
    await conditions.eventually(lambda: server.waiting)
    await cancel(task)
    assert (server.entries, server.leases, server.waiting) == (["1", "2", "3"], set(), 0)


async def test_cancelling_take_lets_a_plain_function_finish_its_entry_and_starts_no_other(server):
    started, may_finish = [], threading.Event()

    def handle_entry(entry):
        started.append(entry.id)
        assert may_finish.wait(WITHIN_S)

    task = asyncio.create_task(server.client.take("sales/", handle_entry, follow=True))
    await conditions.eventually(lambda: started)
    task.cancel()
    await anyio.wait_all_tasks_blocked()
    assert server.leases
    may_finish.set()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert (started, server.entries, server.leases) == (["1"], ["2", "3"], set())


async def hold(context, server):
    async with context:
        await server.hang(None, None)


APPLIED = base.Applied(names.Version(1, 8), "digest", "r", unchanged=False)
CALLS = {
    "poll": lambda server: server.client.poll("a", revision=3),
    "watch": lambda server: anext(server.client.watch("a", revision=3)),
    "wait_published": lambda server: server.client.wait_published("a", 3),
    "status": lambda server: server.client.status(),
    "apply": lambda server: server.client.apply(),
    "wait": lambda server: server.client.wait(APPLIED),
    "take": lambda server: server.client.take("sales/", lambda _: None, follow=True),
    "lease": lambda server: hold(server.client.lease(600), server),
    "lock": lambda server: hold(server.client.lock("held", ttl=600), server),
    "campaign": lambda server: hold(server.client.campaign("held", "me", ttl=600), server),
}


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("is_repeated", [False, True], ids=["asyncio", "anyio"])
async def test_a_cancelled_call_leaves_no_request_lease_or_thread(server, name, is_repeated):
    threads = client_threads()
    if is_repeated:  # a cancel scope also cancels the clean-up
        async with anyio.create_task_group() as tasks:

            async def call():
                await CALLS[name](server)

            tasks.start_soon(call)
            await conditions.eventually(lambda: server.waiting)
            tasks.cancel_scope.cancel()
    else:
        task = asyncio.ensure_future(CALLS[name](server))
        await conditions.eventually(lambda: server.waiting)
        await cancel(task)
        assert not server.leases
    await conditions.eventually(lambda: not (server.waiting or server.leases) and set(client_threads()) <= set(threads))


async def test_a_cancelled_local_call_closes_its_connection(tmp_path, monkeypatch):
    events = []

    async def never_respond(reader, writer):
        with contextlib.closing(writer):
            events.append(await reader.readline())
            events.append(await reader.read())

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TIERCAST_SOCKET", "agent.sock")
    local = aio.Local()
    async with await asyncio.start_unix_server(never_respond, "agent.sock"):
        for call in (local.get("a"), local.view(), local.send("a/", "1", wait=600), anext(local.watch("a"))):
            events.clear()
            task = asyncio.ensure_future(call)
            await conditions.eventually(lambda: events)
            await cancel(task)
            await conditions.eventually(lambda: events[1:] == [b""])


@pytest.mark.parametrize("own_file", ["coordinator.py", "coordinator/errors.py"])  # the released path
@pytest.mark.parametrize("imports", ["tiercast, {}", "{}, tiercast"])
async def test_the_client_works_in_a_program_with_its_own_coordinator_module(server, tmp_path, own_file, imports):
    (tmp_path / own_file).parent.mkdir(exist_ok=True)
    (tmp_path / own_file).write_text("OWN = True\n")
    if "/" in own_file:
        (tmp_path / "coordinator/__init__.py").touch()
    own = own_file.removesuffix(".py").replace("/", ".")
    (tmp_path / "app.py").write_text(
        f"import asyncio, {imports.format(own)}\nfrom tiercast import aio, rollouts\n"
        f"item = asyncio.run(aio.Client(tiercast.Client(**{server.settings})).get('a'))\n"
        f"print({own}.OWN, isinstance(item, tiercast.Item), item.text)"
    )
    done = await anyio.run_process([sys.executable, tmp_path / "app.py"], stderr=subprocess.STDOUT, check=False)
    assert done.stdout.decode().splitlines() == ["True True 1"]
