"""The reports that the thread of a watch sends itself."""

import contextlib
import dataclasses

import pytest

from coordinator.mic.kv import readers as coordinator_readers
from tests.support import conditions, direct_world
from tiercast import errors, settings_reports
from tiercast.api import base, readers

pytestmark = pytest.mark.integration


@dataclasses.dataclass
class Pool:
    size: int = 5


def test_the_reporting_thread_sends_a_change_only_after_a_refusal(tmp_path, monkeypatch):
    def send(api, ack):
        pause_s = send_ack(api, ack)
        by_thread.append(ack.revision)
        return 3600 + pause_s

    def refuse_first(ctx, caller, ack):
        if first.setdefault(ack.revision, ack.number) == ack.number:
            raise errors.BusyError("too many reports")
        record(ctx, caller, ack)

    def await_report(revision):
        request = readers.ListReaders(prefix="shop/")
        conditions.until(
            lambda: [one["revision"] for one in system.request(base.Verb.KV_READERS, request)["readers"]] == [revision]
        )
        return revision

    send_ack, record, by_thread, first = settings_reports.send_ack, coordinator_readers._record, [], {}
    monkeypatch.setattr(settings_reports, "send_ack", send)
    monkeypatch.setattr(settings_reports, "SPACING_S", 0.0)
    with direct_world.running(tmp_path) as system, contextlib.closing(system.client()) as client:
        reporter = client.settings("shop/", Pool)._process.get().reporter
        conditions.until(lambda: by_thread and reporter.watch and reporter.watch._stream)
        accepted = await_report(client.put("shop/size", "1"))
        monkeypatch.setattr(coordinator_readers, "_record", refuse_first)
        refused = await_report(client.put("shop/size", "2"))
        conditions.until(lambda: refused in by_thread)
        assert accepted not in by_thread
