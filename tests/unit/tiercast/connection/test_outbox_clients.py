"""A sender repeats a request only where that is safe, and a consumer tries a failed entry again later."""

import contextlib
import json
import socket
import threading
import time

import pytest

from nodeagent.servershell.local import restart_notice
from tiercast.common import settings
from tiercast.connection import taking
from tiercast.connection.portable import agent, exceptions, runtimes

STORED = {"key": "/kv/sales/a1/1", "id": "1", "committed": False}
UNKNOWN_FIELD = {"error": "unknown key", "code": "usage"}


@pytest.fixture
def scripted(tmp_path_factory):
    """Return a function that starts an agent. For each connection, the agent has a list with the responses to each
    request.
    """
    place, requests, threads = str(tmp_path_factory.mktemp("run") / "s"), [], []

    def serve(connections):
        for exchanges in connections:
            with listener.accept()[0] as connection, connection.makefile("rb") as lines:
                for responses in exchanges:
                    requests.append(json.loads(lines.readline()))
                    connection.sendall(b"".join(json.dumps(one).encode() + b"\n" for one in responses))

    def start(*connections, wait_s=0.0):
        threads.append(threading.Thread(target=serve, args=(connections,), daemon=True))
        threads[-1].start()
        sending = agent.Sending(runtimes.BLOCKING, place, wait_s, 60.0)
        return lambda: json.loads(runtimes.run(sending.send("sales/", "sale"))), requests

    with socket.socket(socket.AF_UNIX) as listener, contextlib.ExitStack() as stack:
        stack.callback(agent._close_idle)
        listener.bind(place)
        listener.listen()
        yield start
        for thread in threads:
            thread.join(60)


def test_a_request_without_a_response_is_repeated_under_the_same_name_and_the_next_entry_has_another(
    scripted, monkeypatch
):
    monkeypatch.setattr(agent, "_REUSE_S", 3600)
    send, requests = scripted([[]], [[STORED], [STORED]])
    assert [send(), send()] == [STORED, STORED]
    assert requests[0] == requests[1]
    assert requests[1]["request"] != requests[2]["request"]


def test_a_rejection_after_a_lost_response_leaves_the_outcome_unknown(scripted):
    send, _requests = scripted([[]], [[{"error": "denied", "code": "not_allowed"}]])
    with pytest.raises(exceptions.UnknownOutcomeError):
        send()


def test_the_wait_for_a_commit_continues_after_a_restart_without_sending_the_entry_again(scripted):
    send, requests = scripted([[STORED]], [[STORED, STORED | {"committed": True}]], wait_s=600.0)
    assert send()["committed"]
    assert (requests[1]["key"], requests[1]["stored"], "value" in requests[1]) == (STORED["key"], True, False)


def leave_socket(layout):
    for path in (layout.socket("view"), str(layout.keys_socket)):
        with socket.socket(socket.AF_UNIX) as killed:
            killed.bind(path)


@pytest.mark.parametrize("name", ["run/view.sock", "keys.sock"])
@pytest.mark.parametrize(
    ("events", "retry_s", "expected_s"),
    [
        ([], None, 0),
        ([], 50, 50),
        ([restart_notice.announce_start], None, agent.RESTART_S),
        ([restart_notice.announce_start], 0, 0),
        ([restart_notice.announce_start, restart_notice.announce_exit], None, agent.RESPAWN_S),
        ([leave_socket], None, agent.RESPAWN_S),
        ([restart_notice.announce_start, leave_socket, restart_notice.withdraw], None, 0),
    ],
)
def test_a_sender_waits_only_for_a_restarting_agent_or_on_request(
    tmp_path_factory, monkeypatch, name, events, retry_s, expected_s
):
    layout, pauses_s = settings.ServerDirectoryLayout(tmp_path_factory.mktemp("server")), []
    layout.run.mkdir()
    monkeypatch.setattr(time, "sleep", pauses_s.append)
    monkeypatch.setattr(time, "monotonic", lambda: sum(pauses_s))
    monkeypatch.setattr(time, "time", lambda: 1e9 + sum(pauses_s))
    for event in events:
        event(layout)
    sending = agent.Sending(runtimes.BLOCKING, str(layout.root / name), 0.0, retry_s)
    with pytest.raises(exceptions.UnreachableError):
        runtimes.run(sending.send("sales/", "sale"))
    assert sum(pauses_s) == pytest.approx(expected_s, abs=0.2)


def test_an_entry_does_not_wait_for_a_stopped_agent(tmp_path_factory, monkeypatch):
    layout, pauses_s = settings.ServerDirectoryLayout(tmp_path_factory.mktemp("server")), []
    monkeypatch.setattr(time, "sleep", pauses_s.append)
    monkeypatch.setattr(time, "monotonic", lambda: sum(pauses_s))
    sending, waited_s = agent.Sending(runtimes.BLOCKING, str(layout.keys_socket), 0.0, agent.DEFAULT_RETRY_S), []
    for call in (sending.send("s/", "a"), sending.send("s/", "a", "1"), sending.send_many("s/", {"2": "a"})):
        with pytest.raises(exceptions.UnreachableError) as caught:
            runtimes.run(call)
        assert "--retry" in caught.value.hint
        waited_s.append(sum(pauses_s))
        pauses_s.clear()
    assert waited_s == pytest.approx([0, 0, 0], abs=0.2)


@pytest.mark.parametrize("follow", [False, True])
def test_only_a_following_consumer_tries_a_failed_entry_again_and_waits_longer_each_time(follow):
    clock = [0.0]
    consumer = taking.Consumer(None, "sales/", lambda: "token", follow=follow, now=lambda: clock[0])

    def is_skipped(now):
        clock[0] = now
        return "skip" in json.loads(consumer.request(1, 10.0).body)

    consumer.fail("sales/a1/1", "code 3")
    assert [is_skipped(0.5), is_skipped(1.5)] == [True, not follow]
    consumer.fail("sales/a1/1", "code 3")
    assert [is_skipped(3.0), is_skipped(4.0)] == [True, not follow]
