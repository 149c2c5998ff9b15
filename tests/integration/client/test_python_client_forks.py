"""What a forked child or a daemon does with an inherited client harms neither the parent nor the child's own files."""

import json
import sys
import textwrap

import anyio
import pytest

from tests.integration.client import scripted_server

pytestmark = pytest.mark.anyio
server = scripted_server.server

HELPERS = """
import ctypes, gc, os, sys, threading, tiercast
from tiercast.connection import portable

def join(child):
    assert os.waitpid(child, 0)[1] == 0

def join_discovery():  # a call does not wait for a slow discovery, whose thread uses a descriptor and locks
    for thread in threading.enumerate():
        if thread.name == "tiercast connect":
            thread.join()

def reuse_descriptors():
    os.closerange(3, 64)
    return [os.open(os.devnull, os.O_WRONLY) for _ in range(8)]

def check_open(descriptors):
    for descriptor in descriptors:
        assert os.path.samestat(os.fstat(descriptor), os.stat(os.devnull))
"""
FORK_WITH_THREADS = "ignore:This process:DeprecationWarning"
FORKS = {"fork": "os.fork()", "fork without hooks": "ctypes.PyDLL(None).fork()"}


async def run_program(program, settings=None, prelude=""):
    client = f"client = tiercast.Client(**{settings})\n" if settings else ""
    command = [sys.executable, "-W", FORK_WITH_THREADS, "-c", prelude + HELPERS + client + textwrap.dedent(program)]
    with anyio.fail_after(scripted_server.WITHIN_S):
        result = await anyio.run_process(command, check=False)
    assert (result.returncode, result.stderr.decode()) == (0, "")


@pytest.mark.parametrize("fork", FORKS.values(), ids=FORKS)
async def test_a_child_leaves_the_lease_and_the_lock_to_its_parent(server, fork):
    server.items = [{"key": "/kv/job/1", "lease": 1, "create_revision": 7}]
    program = f"""
        with client.lease() as lease, client.lock("job") as lock:
            join_discovery()
            lease._ended._cond.acquire()  # as the thread that renews the lease does at times
            if child := {fork}:
                join(child)
                assert lease.alive and lock.held
                os._exit(0)
            assert not lease.alive and not lock.held and lease.wait_lost() and lock.wait_lost()
    """
    await run_program(program, server.settings)
    assert server.leases == {1}


@pytest.mark.parametrize("fork", FORKS.values(), ids=FORKS)
@pytest.mark.parametrize("has_same_id", [False, True], ids=["own ID", "same ID"])
async def test_each_child_has_its_own_idempotency_keys_and_tls_context(server, fork, has_same_id):
    program = f"""
        if {has_same_id} and sys.platform == "linux":  # as in a new PID namespace
            os.getpid = lambda: 1
        client.put("a", "1")
        join_discovery()
        tls = client._api._client.tls
        for _ in range(2):
            if not (child := {fork}):
                client.put("a", "1")
                os._exit(client._api._client.tls is tls)
            join(child)
        client.put("a", "1")
    """
    await run_program(program, server.settings)
    first, *children, last = (key.split(":")[1] for key in server.writes)
    assert first == last
    assert len({first, *children}) == len(server.transports) == 3


async def test_a_child_does_not_continue_a_registration_in_a_thread_of_gevent(server):
    program = """
        from tests.support import conditions
        parent, maintain = os.getpid(), tiercast.Registration._maintain
        def maintain_and_exit(*arguments):
            maintain(*arguments)
            if os.getpid() != parent:
                os._exit(0)
        tiercast.Registration._maintain = maintain_and_exit
        import gevent
        gevent.get_hub().loop.install_sigchld()  # otherwise, gevent misses a first child that exits at once
        with client.register("a", "1", ttl=600) as registration:
            join_discovery()
            if not (child := os.fork()):
                registration._lease._ended.set()  # wakes the thread, as the end of its wait does
                conditions.until(lambda: not registration._lease.is_inherited)
                os._exit(1)
            join(child)
    """
    await run_program(program, server.settings, "from gevent import monkey; monkey.patch_all()")
    assert len(server.writes) == 1


async def test_a_process_that_cannot_start_threads_holds_a_lock_and_logs_the_cause(server):
    server.items = [{"key": "/kv/job/1", "lease": 1, "create_revision": 7}]
    program = """
        import logging.handlers
        logging.getLogger("tiercast").addHandler(log := logging.handlers.BufferingHandler(10))
        def refuse(_thread):
            raise RuntimeError("can't start new thread")
        threading.Thread.start = refuse
        with client.lock("job", ttl=600) as lock:
            assert lock.held
            assert ["cannot start a thread" in record.getMessage() for record in log.buffer] == [True]
    """
    await run_program(program, server.settings)
    assert not server.leases


@pytest.mark.parametrize("ending", ["sys.exit()", "return"])
async def test_a_child_of_a_handler_neither_removes_nor_releases_the_entry(server, ending):
    program = f"""
        def handle(entry):
            if child := os.fork():
                join(child)
                os._exit(0)
            {ending}
        try:
            client.take("sales/", handle)
        except tiercast.UsageError:
            pass
    """
    await run_program(program, server.settings)
    assert (server.entries, server.leases) == (["1", "2", "3"], {1})


@pytest.mark.parametrize("fork", [*FORKS.values(), "0"], ids=[*FORKS, "no fork"])
@pytest.mark.parametrize("action", ["client.get('a')", "client.close()", "del client; gc.collect()"])
async def test_a_daemon_keeps_the_files_that_reuse_the_descriptors_of_connections(server, fork, action):
    program = f"""
        client.get("a")
        join_discovery()
        if child := {fork}:
            join(child)
            client.get("a")
            sys.exit()
        descriptors = reuse_descriptors()
        {action}
        check_open(descriptors)
    """
    await run_program(program, server.settings)
    assert len(server.transports) == 1 + ("get" in action)


@pytest.mark.parametrize("module", ["tiercast", "portable"])
@pytest.mark.parametrize("fork", FORKS.values(), ids=FORKS)
async def test_a_child_continues_a_local_watch_and_sends_on_connections_of_its_own(tmp_path, module, fork):
    requests = []

    async def respond(stream):
        requests.append(own := [])
        async with stream:
            async for line in stream:
                own.append(kind := "send" if "write" in json.loads(line) else "watch")
                batch = {"generation": 1, "revision": 1, "age_s": 0, "reset": True, "events": []}
                await stream.send(json.dumps({"key": "k"} if kind == "send" else batch).encode() + b"\n")

    program = f"""
        os.environ["TIERCAST_SOCKET"] = "{tmp_path}/s"
        local = {module}.Local()
        watch = local.watch("flag")
        next(watch), local.send("sales/", "1")
        if child := {fork}:
            join(child)
            sys.exit()
        descriptors = reuse_descriptors()
        assert next(watch).reset
        local.send("sales/", "2")
        check_open(descriptors)
    """
    async with (
        await anyio.create_unix_listener(tmp_path / "s") as listener,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(listener.serve, respond)
        await run_program(program)
        tasks.cancel_scope.cancel()
    assert requests == [["watch"], ["send"]] * 2


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
async def test_a_client_works_in_a_process_that_is_not_forked(server, method):
    server.items = [{"key": "/kv/a", "value": "1"}]
    program = f"""
        import multiprocessing, operator
        with client, multiprocessing.get_context({method!r}).Pool(1) as pool:
            item = client.get("a")
            assert item and pool.apply(operator.methodcaller("get", "a"), (client,)) == item
    """
    await run_program(program, server.settings)


async def test_what_belongs_to_one_process_says_what_to_pass_instead(server):
    program = """
        import dataclasses, pickle
        from tiercast import aio
        @dataclasses.dataclass
        class Shop:
            port: int = 1
        def advise(value):
            try:
                pickle.dumps(value)
            except TypeError as error:
                return str(error).partition("; ")[2]
        with client.lease() as lease, client.watch("a") as watch, client.settings("a/", Shop, allow_empty=True) as shop:
            assert {advise(one)[:15] for one in (lease, watch, client.lock("job"))} == {"pass the client"}
            assert advise(shop).startswith("pass its `current`")
        for one in (tiercast.Local("/a"), portable.Local("/a"), aio.Local("/a"), aio.Client(client)):
            assert type(pickle.loads(pickle.dumps(one))) is type(one)
    """
    await run_program(program, server.settings)


async def test_the_end_of_a_with_block_ends_the_watches_of_every_client_without_a_warning(server):
    program = """
        import asyncio
        from tiercast import aio
        for one in (client, tiercast.Local("/a"), portable.Local("/a")):
            with one as entered:
                watch = entered.watch("a")
            assert entered is one and list(watch) == []
        async def main():
            for one in (aio.Client(client), aio.Local("/a")):
                async with one as entered:
                    watch = entered.watch("a")
                assert [changes async for changes in watch] == []
        asyncio.run(main())
    """
    await run_program(program, server.settings)
