"""The reports of settings on a direct connection: which thread sends them, and what the connection's end means."""

import contextlib
import dataclasses
import threading

import msgspec
import pytest

from coordinator.keys import followers
from coordinator.settings import readers as coordinator_readers
from coordinator.state import token_table
from tests.integration.client import report_threads
from tests.support import conditions, direct_world
from tiercast import errors
from tiercast.api import base, frames, readers
from tiercast.settings import reports

pytestmark = pytest.mark.integration


@dataclasses.dataclass
class Pool:
    size: int = 5


def is_idle(reporter):
    return reporter._last_sent == reporter._get_status() and not (reporter._must_repeat or reporter._failures)


def test_the_reporting_thread_sends_a_change_only_after_a_refusal(tmp_path, monkeypatch):
    def send(api, ack):
        pause_s = send_ack(api, ack)
        by_thread.append(ack.revision)
        return 3600 + pause_s

    def refuse_first(ctx, caller, ack, *connection):
        if first.setdefault(ack.revision, ack.number) == ack.number:
            raise errors.BusyError("too many reports")
        record(ctx, caller, ack, *connection)

    def await_report(revision):
        request = readers.ListReaders(prefix="shop/")
        conditions.until(
            lambda: [one["revision"] for one in system.request(base.Verb.KV_READERS, request)["readers"]] == [revision]
        )
        return revision

    send_ack, record, by_thread, first = reports.send_ack, coordinator_readers._record, [], {}
    report_threads.intercept(monkeypatch, send)
    monkeypatch.setattr(reports, "SPACING_S", 0.0)
    with direct_world.running(tmp_path) as system, contextlib.closing(system.client()) as client:
        reporter = client.settings("shop/", Pool, allow_empty=True)._process.get().reporter
        conditions.until(lambda: by_thread and reporter.watch and reporter.watch._stream)
        conditions.until(lambda: is_idle(reporter), "the thread has sent its first reports")
        accepted = await_report(client.put("shop/size", "1"))
        monkeypatch.setattr(coordinator_readers, "_record", refuse_first)
        refused = await_report(client.put("shop/size", "2"))
        conditions.until(lambda: refused in by_thread)
        assert accepted not in by_thread


def test_a_wait_gives_up_early_only_on_a_program_that_has_disconnected_and_stays_silent(tmp_path, monkeypatch):
    def report(name, number):
        ack = readers.Ack(prefix="shop/", id=name, program=name, number=number, revision=revision, keys=1)
        (peer := system.peer(system.world.token.text)).send(
            frames.Request(1, base.Verb.KV_ACK, msgspec.json.encode(ack))
        )
        assert not peer.receive().code
        return peer

    def states(wait_s=0.0):
        found = system.request(base.Verb.KV_READERS, readers.ListReaders(prefix="shop/", wait_s=wait_s))["readers"]
        return {one["program"]: one["state"] for one in found}

    monkeypatch.setattr(readers, "ATTEMPT_S", 0.0)
    with direct_world.running(tmp_path) as system, contextlib.closing(system.client()) as client:
        conditions.until(lambda: system.mic.ctx.component(token_table.TokenTable).records)
        table, revision = system.mic.ctx.component(followers.Reports).table, client.put("shop/size", "1")
        killed, moved, slow = (report(name, 1) for name in ("killed", "moved", "slow"))
        killed.socket.close()
        moved.socket.close()
        conditions.until(lambda: len(table.connections) == 1)
        assert states() == {"killed": "silent", "moved": "silent", "slow": "current"}
        moved = report("moved", 2)
        client.put("shop/size", "2")
        assert set(states().values()) == {"waiting"}
        assert states() == {"killed": "silent", "moved": "waiting", "slow": "waiting"}
        closing = threading.Timer(0.1, lambda: (moved.socket.close(), slow.socket.close()))
        closing.start()
        assert set(states(wait_s=20.0).values()) == {"silent"}
        closing.join()


def test_a_report_is_recorded_without_a_response_and_a_refused_one_gets_its_error(tmp_path):
    def report(number, prefix):
        return frames.Request(number, frames.REPORT, msgspec.json.encode(readers.Ack(prefix=prefix, id="a", pid=7)))

    with direct_world.running(tmp_path) as system:
        conditions.until(lambda: system.mic.ctx.component(token_table.TokenTable).records)
        peer = system.peer(system.world.token.text)
        peer.send(report(1, "shop/"), report(2, "not a folder"))
        response = peer.receive()
        assert (response.number, response.code) == (2, "usage")
        assert [one["pid"] for one in system.request(base.Verb.KV_READERS, readers.ListReaders())["readers"]] == [7]
        assert system.service.requests[base.Verb.KV_ACK, ""] == 1


def test_a_periodic_report_needs_a_response_only_while_nobody_reads_the_watch(tmp_path, monkeypatch):
    def send(api, ack):
        send_ack(api, ack)
        confirmed.append(ack.number)
        return readers.REPORT_S

    send_ack, confirmed, may_return = reports.send_ack, [], threading.Event()
    report_threads.intercept(monkeypatch, send)
    monkeypatch.setattr(readers, "REPORT_S", 0.05)
    with direct_world.running(tmp_path) as system, contextlib.closing(system.client()) as client:
        client.put("shop/size", "0")
        settings = client.settings("shop/", Pool, on_change=lambda _pool: may_return.wait(direct_world.WITHIN_S))
        requests = system.service.requests
        # Any other frame takes the waiting reports along.
        conditions.until(lambda: not client.get("other") and requests[base.Verb.KV_ACK, ""] > len(confirmed) + 5)
        client.put("shop/size", "1")
        conditions.until(lambda: settings.current.size == 1)
        before = len(confirmed)
        conditions.until(lambda: len(confirmed) > before + 5)
        may_return.set()
