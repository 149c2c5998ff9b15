"""The locks of the Python clients: timeouts, releases during an outage, semaphores, and the recipes of the guide."""

import asyncio
import concurrent.futures
import queue
import subprocess
import sys
import threading

import pytest

import tiercast
from tests.support import conditions, direct_world, idle_time, manual
from tiercast import aio, errors, leases, rollouts, transport
from tiercast.api import base, kv
from tiercast.connection import time_limits
from tiercast.connection.portable import runtimes
from tiercast_core import names

pytestmark = pytest.mark.integration
on_both_paths = pytest.mark.parametrize("path", ["direct", "https"])
with_both_clients = pytest.mark.parametrize("is_asyncio", [False, True], ids=["blocking", "asyncio"])


class Outage:
    """Keeps requests from the coordinator: `frozen` delays them, and `down` rejects them."""

    def __init__(self, system, monkeypatch):
        self.kind = ""
        self._system, handle_request = system, system.mic.handle_request

        async def handle(*arguments):
            await conditions.eventually(lambda: self.kind != "frozen")
            if self.kind == "down":
                raise errors.NoCoordinatorError("no coordinator responds")
            return await handle_request(*arguments)

        monkeypatch.setattr(system.mic, "handle_request", handle)

    def begin(self, kind, on_data=lambda _data: None):
        self.kind = kind
        for session in list(self._system.direct.sessions) if kind == "frozen" else ():
            session.data_received = on_data
        if kind == "down":
            self._system.portal.call(self._system.stop_listening)

    def end(self):
        if self.kind == "down":
            self._system.portal.call(self._system.listen)
        self.kind = ""
        for thread in threading.enumerate():
            if thread.name.startswith(("tiercast revocation", "tiercast connect")):
                thread.join()


@pytest.fixture(scope="module")
def shared_system(tmp_path_factory):
    with direct_world.running(tmp_path_factory.mktemp("locks")) as running:
        yield running


@pytest.fixture
def system(shared_system):
    yield shared_system
    shared_system.cleanups.close()


@pytest.fixture
def outage(system, monkeypatch):
    yield (outage := Outage(system, monkeypatch))
    outage.end()


@pytest.fixture
def short_limits(monkeypatch):
    for name in ("FIRST_ATTEMPT_S", "LAST_RESPONSE_S", "LEAVE_S"):
        monkeypatch.setattr(time_limits, name, 0.1)
    monkeypatch.setattr(rollouts, "_LEAST_S", 0.1)


def hold(client, is_asyncio, create, work=lambda: None):
    """Run `work` inside the context manager that `create` returns for either kind of client."""

    async def hold_awaited():
        async with create(aio.Client(client)):
            work()

    if is_asyncio:
        asyncio.run(hold_awaited())
    else:
        with create(client):
            work()


@on_both_paths
@with_both_clients
def test_a_timeout_of_zero_takes_a_free_lock(system, path, is_asyncio):
    client, held = system.client(path=path), []
    hold(client, is_asyncio, lambda one: one.lock("free", timeout=0), lambda: held.extend(client.get_prefix("free/")))
    assert len(held) == 1


@with_both_clients
def test_a_lock_is_acquired_although_its_first_lease_ends_before_the_key_is_written(system, monkeypatch, is_asyncio):
    """An outage that begins between the two requests can outlast the lease."""
    client, grant, granted, held = system.client(), leases.Lease.grant, [], []

    async def grant_and_lose_the_first(api, ttl_s, **options):
        granted.append(lease := await grant(api, ttl_s, **options))
        if len(granted) == 1:
            await lease.end(api.runtime)
        return lease

    monkeypatch.setattr(leases.Lease, "grant", grant_and_lose_the_first)
    hold(client, is_asyncio, lambda one: one.lock("late"), lambda: held.extend(client.get_prefix("late/")))
    assert [item.lease for item in held] == [granted[1].id]


def test_a_lease_that_has_ended_before_its_grant_is_answered_is_replaced(system, monkeypatch):
    client, submit, now, lost = system.client(), transport.Transport.submit, leases._now, []

    async def answer_the_first_grant_late(api, path, body=None):
        answer = await submit(api, path, body)
        if path.endswith("/leases") and not lost:
            lost.append(answer.as_(kv.Lease).lease)
            await submit(api, f"{path}/{lost[0]}/revoke")
        return answer

    monkeypatch.setattr(transport.Transport, "submit", answer_the_first_grant_late)
    monkeypatch.setattr(leases, "_now", lambda: now() + 600 * len(lost))
    with client.lease(600) as lease:
        assert lease.alive
        assert lease.id != lost[0]


def test_a_lock_keeps_waiting_while_every_new_lease_expires_before_its_grant_is_answered(system, monkeypatch):
    client, request_grant, failures = system.client(), leases.Lease._request_grant, [None] * 3

    async def expire_three_times(lease, api):
        if failures and not failures.pop():
            raise tiercast.NotFoundError("the lease does not exist or has expired")
        await request_grant(lease, api)

    monkeypatch.setattr(leases.Lease, "_request_grant", expire_three_times)
    with client.lock("overloaded") as lock:
        assert (lock.held, failures) == (True, [])


@on_both_paths
@with_both_clients
@pytest.mark.usefixtures("short_limits")
def test_the_timeout_of_a_lock_applies_at_a_frozen_coordinator(system, outage, path, is_asyncio):
    client = system.client(path=path)
    outage.begin("frozen")
    with idle_time.at_most(3), pytest.raises(tiercast.TimedOutError):
        hold(client, is_asyncio, lambda one: one.lock("frozen", timeout=0.1))


@pytest.mark.usefixtures("short_limits")
def test_calls_with_short_timeouts_leave_a_frozen_direct_connection(system, outage, monkeypatch):
    client, allow_wait, received = system.client(), runtimes.allow_wait, []

    def reach_the_limit_once_the_request_has_arrived(runtime, wait_s, _wake=None):
        step_s = allow_wait(runtime, wait_s)  # in short steps, so that the new limit is noticed
        if received and isinstance(runtime, runtimes.Limited):
            runtime.deadline = 0.0
        return step_s

    monkeypatch.setattr(time_limits, "FIRST_ATTEMPT_S", 600.0)
    monkeypatch.setattr(runtimes, "allow_wait", reach_the_limit_once_the_request_has_arrived)
    outage.begin("frozen", received.append)
    with pytest.raises(tiercast.TimedOutError):
        client.lock("moved", timeout=0).acquire()
    conditions.until(lambda: client._api.channel._slots[None].connection.failure, "the connection is closed")


@pytest.mark.usefixtures("short_limits")
def test_the_other_timeouts_apply_at_a_frozen_coordinator(system, outage):
    client = system.client(path="https")
    outage.begin("frozen")
    applied = base.Applied(names.Version(1, 8), "digest", "r", unchanged=False, staged=True)
    with idle_time.at_most(5):
        with pytest.raises(tiercast.UnreachableError):
            client.wait_published("a", 1, timeout=0.1)
        assert client.wait(applied, timeout=0.1).state == "running"
        assert asyncio.run(aio.Client(client).wait(applied, timeout=0.1)).state == "running"


HOLDS = {
    "lock": lambda client: client.lock("released", ttl=600),
    "campaign": lambda client: client.campaign("released", "me", ttl=600),
    "register": lambda client: client.register("released/me", "here", ttl=600),
}


@pytest.mark.parametrize(
    ("kind", "path", "is_asyncio"),
    [("lock", "direct", False), ("campaign", "https", True), ("register", "https", False)],
)
def test_a_release_during_an_outage_is_repeated_and_logged(system, outage, caplog, kind, path, is_asyncio):
    client = system.client(path=path)
    hold(client, is_asyncio, HOLDS[kind], lambda: outage.begin("down"))
    conditions.until(lambda: any("released/" in message for message in caplog.messages), "a warning names the key")
    outage.end()
    assert system.client(path="https").get_prefix("released/") == ()


def test_a_release_is_given_up_with_a_warning_when_the_lease_expires(system, outage, caplog, monkeypatch):
    lease = system.client(path="https").lease(600)
    outage.begin("down")
    lease.revoke()
    monkeypatch.setattr(leases, "_now", lambda: lease._until)
    conditions.until(lambda: any("could not release" in message for message in caplog.messages), "the last warning")


EXITING = """
import os, sys, tiercast
client = tiercast.Client(servers=sys.argv[1], ca=sys.argv[2], token=os.environ["TOKEN"])
client._api.channel = None
with client.lock("exiting", ttl=600):
    print(flush=True)
    input()
"""


def test_a_program_that_exits_during_an_outage_still_releases_its_lock(system, outage):
    command, pipes = [sys.executable, "-c", EXITING, system.url, system.ca], subprocess.PIPE
    environment = {"TOKEN": system.world.token.text}
    with subprocess.Popen(command, env=environment, stdin=pipes, stdout=pipes, stderr=pipes, bufsize=0) as program:
        program.stdout.readline()
        outage.begin("down")
        program.stdin.write(b"\n")
        assert b"retrying" in program.stderr.readline()
        outage.end()
    assert (program.returncode, system.client(path="https").get_prefix("exiting/")) == (0, ())


# --- semaphores -------------------------------------------------------------------------------------------------------


def until_queued(client, name, count):
    conditions.until(lambda: len(client.get_prefix(f"{name}/")) == count, f"{count} keys are in the queue")


@on_both_paths
@with_both_clients
def test_a_semaphore_admits_its_waiters_in_order_whichever_holder_leaves(system, path, is_asyncio):
    client, entered, may_leave = system.client(path=path), queue.Queue(), threading.Event()
    holders = [client.semaphore("permits", 3, timeout=0) for _ in range(3)]
    for holder in holders:
        holder.acquire()
    with pytest.raises(tiercast.TimedOutError, match="waiting for the semaphore permits"):
        client.semaphore("permits", 3, timeout=0).acquire()

    def wait(number):
        hold(
            client, is_asyncio, lambda one: one.semaphore("permits", 3), lambda: (entered.put(number), may_leave.wait())
        )

    with concurrent.futures.ThreadPoolExecutor(2) as threads:
        try:
            for number in range(2):
                threads.submit(wait, number)
                until_queued(client, "permits", 4 + number)
            for number in range(2):
                assert entered.empty()
                holders[number].release()
                assert entered.get(timeout=direct_world.WITHIN_S) == number
            assert client.txn([holders[2].condition], [tiercast.Get("a")]).succeeded
        finally:
            may_leave.set()
            for holder in holders:
                holder.release()
    assert client.get_prefix("permits/") == ()


@pytest.mark.parametrize(("held", "wanted"), [(3, 2), (2, 3), (1, 3), (3, 1)])
def test_clients_that_disagree_about_the_limit_get_an_error(system, held, wanted):
    client = system.client()

    def create(limit):
        return client.lock("shared") if limit == 1 else client.semaphore("shared", limit)

    with create(held) as holder:
        with pytest.raises(tiercast.ConflictError):
            create(wanted).acquire()
        assert [item.key for item in client.get_prefix("shared/")] == [f"/kv/{holder.key}"]
        assert (client.leader("shared") is None) == (held > 1)
    with create(wanted) as holder:
        assert holder.held


@pytest.mark.parametrize("name", ["{lease:x}", "limit=5/{lease:x}", "notes"])
def test_a_semaphore_does_not_pass_a_waiting_key_of_another_kind(system, name):
    client = system.client()
    with client.semaphore("mixed", 9), client.lease() as lease:
        client.put(f"mixed/{name.format(lease=lease.id)}", "", lease=lease.id)
        with pytest.raises(tiercast.TimedOutError):
            client.semaphore("mixed", 9, timeout=0).acquire()


@pytest.mark.parametrize("limit", [0, -1, 2.0, "2", True, None, 10**9])
def test_an_invalid_limit_is_rejected(system, limit):
    with pytest.raises(tiercast.UsageError):
        system.client(path="https").semaphore("a", limit)


# --- the recipes of the guide -----------------------------------------------------------------------------------------


def start_recipe(threads, client, word, printed):
    (recipe,) = (text for text in manual.python_examples("how-to/coordinate.md") if word in text)
    names = {"client": client, "tiercast": tiercast, "print": lambda *values: printed.append(values)}
    return names, threads.submit(exec, recipe, names)


def test_the_work_queue_runs_each_job_once_and_repeats_that_of_a_dead_worker(system):
    client, printed = system.client(), []
    dead = client.lease()
    client.txn(success=[tiercast.Put("mail/jobs/0", "0"), tiercast.Put("mail/claims/0", "", dead.id)])
    with concurrent.futures.ThreadPoolExecutor(3) as threads:
        try:
            workers = [start_recipe(threads, client, "run_next_job", printed)[1] for _ in range(3)]
            for number in range(1, 6):
                client.put(f"mail/jobs/{number}", str(number))
            conditions.until(lambda: len(printed) == 8, "the free jobs have run")
            assert ("sending", "0") not in printed
            dead.revoke()
            until_queued(client, "mail", 0)
        finally:
            conditions.until(lambda: client.close() or all(worker.done() for worker in workers), "the workers end")
    assert [worker.result() for worker in workers] == [None] * 3
    assert sorted(job for _, job in printed) == [*"012345", *["receipt 1042"] * 3]


@pytest.mark.parametrize("ttl", [float("inf"), float("nan"), "30"])
def test_every_call_rejects_a_ttl_that_is_not_a_finite_number(system, ttl):
    client = system.client()
    for call in (
        lambda: client.put("endless", "", ttl=ttl),
        lambda: client.lease(ttl),
        lambda: client.take("endless/", print, ttl=ttl),
        client.lock("endless", ttl=ttl).acquire,
        client.register("endless", "", ttl).__enter__,
    ):
        with pytest.raises(tiercast.UsageError, match="number of seconds"):
            call()
