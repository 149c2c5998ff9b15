"""An idle blocking watch wakes only for its pings, and still notices its end and a frozen coordinator."""

import concurrent.futures
import signal
import threading

import pytest

from tests.support import conditions, direct_world
from tiercast import direct, direct_connection
from tiercast.connection.portable import runtimes

pytestmark = pytest.mark.integration
NEVER_S = 3600.0


@pytest.fixture
def system(tmp_path, monkeypatch):
    monkeypatch.setattr(direct, "STREAM_WAIT_S", direct_world.WITHIN_S)
    monkeypatch.setattr(direct_connection, "PING_S", NEVER_S)
    monkeypatch.setattr(direct_connection, "CHECK_S", NEVER_S)
    with direct_world.running(tmp_path) as running:
        yield running


def start(client):
    """Return a watch that has nothing left to read, and its connection."""
    watch = client.watch("quiet")
    assert next(watch).reset
    return watch, client._api.channel._slots[None].connection


def test_an_idle_watch_sleeps_until_its_next_ping_is_due(system, monkeypatch):
    monkeypatch.setattr(runtimes, "INTERRUPT_S", 0.001)
    monkeypatch.setattr(direct_connection, "CHECK_S", 0.001)
    (watch, connection), timeouts_ms = start(system.client()), []
    poller = connection._poller

    class Recorder:
        modify = poller.modify

        def poll(self, timeout_ms):
            timeouts_ms.append(timeout_ms)
            watch.close()
            return poller.poll(timeout_ms)

    connection._poller = Recorder()
    assert next(watch, None) is None
    assert len(timeouts_ms) == 1
    assert timeouts_ms[0] > 1000 * NEVER_S / 2


@pytest.mark.parametrize("is_reader", [True, False], ids=["reads the socket", "leaves that to another thread"])
@pytest.mark.parametrize("closer", ["thread", "signal handler"])
def test_closing_wakes_a_sleeping_watch_and_no_other(system, is_reader, closer):
    client = system.client()
    (watch, connection), (other, _) = start(client), start(client)

    def read_other():
        conditions.until(lambda: not is_reader or connection._reader)
        return next(other)

    def close():
        conditions.until(lambda: connection._sleepers)
        if closer == "thread":
            watch.close()
        else:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    previous = signal.signal(signal.SIGUSR1, lambda *_: watch.close())
    with concurrent.futures.ThreadPoolExecutor(2) as threads:
        try:
            changes, closing = threads.submit(read_other), threads.submit(close)
            conditions.until(lambda: is_reader or connection._reader)
            assert next(watch, None) is None
            closing.result()
            revision = system.client().put("quiet", "1")
            assert changes.result(direct_world.WITHIN_S).revision == revision
        finally:
            other.close()
            signal.signal(signal.SIGUSR1, previous)
    assert not connection.failure


def test_an_idle_watch_gives_up_a_frozen_coordinator(system, monkeypatch):
    watch, connection = start(system.client())
    (session,) = system.direct.sessions
    session.data_received = lambda _data: None
    monkeypatch.setattr(direct_connection, "PING_S", 0.1)
    with concurrent.futures.ThreadPoolExecutor(1) as threads, watch:
        threads.submit(next, watch, None)
        conditions.until(lambda: connection.fell_silent)
