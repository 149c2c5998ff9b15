"""The Python clients during an outage: timeouts at a frozen coordinator, and releases that fail at first."""

import asyncio
import subprocess
import sys
import threading

import pytest

import tiercast
from coordinator import errors, names
from coordinator.apitypes import base
from coordinator.client import time_limits
from tests.support import conditions, direct_world, idle_time
from tiercast import aio, leases, rollouts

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

    def begin(self, kind):
        self.kind = kind
        for session in list(self._system.direct.sessions) if kind == "frozen" else ():
            session.data_received = lambda _data: None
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


@on_both_paths
@with_both_clients
@pytest.mark.usefixtures("short_limits")
def test_the_timeout_of_a_lock_applies_at_a_frozen_coordinator(system, outage, path, is_asyncio):
    client = system.client(path=path)
    outage.begin("frozen")
    with idle_time.at_most(3), pytest.raises(tiercast.TimedOutError):
        hold(client, is_asyncio, lambda one: one.lock("frozen", timeout=0.1))


@pytest.mark.usefixtures("short_limits")
def test_calls_with_short_timeouts_leave_a_frozen_direct_connection(system, outage):
    client = system.client()
    outage.begin("frozen")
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
