"""A role with `metrics` restarts a real program to compare its settings. The server agent is a fake."""

import collections
import sys

import anyio
import pytest

from bench import ports
from nodeagent import testing
from nodeagent.roles import process_type
from nodeagent.roles.programs import settings_feed
from tests.support import conditions, manual
from tiercast.api import readers
from tiercast.metrics import experiment, fetching

pytestmark = pytest.mark.integration
SERVICE = str(manual.DOCS.parent / "tests/support/measured_service.py")


class Feed:
    prefix = "/kv/till/"

    def __init__(self):
        self.snapshot, self.ack = settings_feed.Snapshot({"rule": "good"}, 1), readers.Ack(prefix="", id="none")

    async def follow(self, on_result):
        known = None
        while True:
            if known is not self.snapshot:
                on_result(known := self.snapshot)
            await anyio.sleep(0.02)

    async def frozen_until(self, *_revisions):
        return 0.0

    async def acknowledge(self, ack):
        self.ack = ack
        return readers.Acked()


def test_a_role_rejects_failing_settings_until_its_metrics_are_removed(tmp_path, monkeypatch):
    feed = Feed()
    monkeypatch.setattr(settings_feed, "Feed", lambda *_: feed)
    monkeypatch.setattr(experiment, "SHORT_PAUSE_S", 0.1)
    monkeypatch.setattr(experiment, "SHORTEST_RUN_S", 3.0)
    port = ports.free()
    plain = {
        "command": [sys.executable, "-S", SERVICE, "till", str(port)],
        "ready": {"tcp": port, "address": "127.0.0.1"},
        "settings": "till/",
        "settings_turns": False,
    }

    def await_report(check):
        conditions.until(lambda: check(feed.ack), lambda: f"another report follows {feed.ack}", 60)

    with testing.Node(process_type.TYPE, tmp_path) as node:
        node.start(plain)
        node.change(plain | {"metrics": {"port": port}})
        await_report(lambda ack: ack.metrics and ack.metrics.traffic)
        feed.snapshot = settings_feed.Snapshot({"rule": "bad"}, 2)
        await_report(lambda ack: ack.rejected == 2 and ack.revision == 1 and ack.metrics.traffic)
        assert feed.ack.metrics.is_worse
        assert "requests failed, against 0% before" in feed.ack.reason
        assert (tmp_path / "state/role1/till.rules").read_text().split() == ["good", "bad", "good", "bad", "good"]
        node.change(plain)
        await_report(lambda ack: (ack.revision, ack.rejected, ack.metrics) == (2, 0, None))


def test_the_settings_and_the_release_of_a_role_share_their_readings(tmp_path, monkeypatch):
    feed, read, readings = Feed(), fetching.read, []
    monkeypatch.setattr(settings_feed, "Feed", lambda *_: feed)
    monkeypatch.setattr(experiment, "SHORT_PAUSE_S", 0.05)
    monkeypatch.setattr(fetching, "RESPONSE_S", 600.0)
    monkeypatch.setattr(fetching, "read", lambda *arguments: readings.append(None) or read(*arguments))
    recorded, on_reading = collections.Counter(), experiment.Experiment.on_reading
    monkeypatch.setattr(
        experiment.Experiment, "on_reading", lambda *args: recorded.update(args[:1]) or on_reading(*args)
    )
    port = ports.free()
    params = {
        "command": [sys.executable, "-S", SERVICE, "till", str(port)],
        "ready": {"tcp": port, "address": "127.0.0.1"},
        "settings": "till/",
        "metrics": {"port": port},
    }
    with testing.Node(process_type.TYPE, tmp_path) as node:
        node.start(params)
        conditions.until(
            lambda: sum(count >= 20 for count in list(recorded.values())) == 2, "both have 20 readings", 60
        )
    assert len(readings) < 0.75 * recorded.total()
