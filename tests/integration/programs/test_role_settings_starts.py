"""What a role with `settings` expects from a start with new values, with a real program and a fake server agent."""

import json
import sys

import anyio
import pytest

from nodeagent import testing
from nodeagent.roles import process_type
from nodeagent.roles.programs import settings_feed
from tests.support import conditions
from tiercast.api import readers
from tiercast.common import backoff, key_secrets
from tiercast_core import role
from tiercast_core.settings import program_starts

pytestmark = pytest.mark.integration
SERVER = """if True:
    import os, socket, time
    server = os.environ["SHOP_MODE"] != "hangs" and socket.create_server(("127.0.0.1", 0))
    while not (os.environ["SHOP_MODE"] == "closes" and os.path.exists("close")):
        time.sleep(0.05)
    os.remove("close")
    server.close()
    time.sleep(600)
"""
PARAMS = {"command": [sys.executable, "-S", "-c", SERVER], "settings": "shop/", "settings_turns": False}


class Feed:
    prefix = "/kv/shop/"

    def __init__(self):
        self.snapshot, self.ack = settings_feed.Snapshot({"mode": "good"}, 1), readers.Ack(prefix="", id="none")

    def put(self, mode):
        self.snapshot = settings_feed.Snapshot({"mode": mode}, self.snapshot.revision + 1)

    def await_ack(self, check):
        conditions.until(lambda: check(self.ack), lambda: f"another report follows {self.ack}")
        return self.ack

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


@pytest.fixture
def feed(monkeypatch):
    feed = Feed()
    monkeypatch.setattr(settings_feed, "Feed", lambda *_: feed)
    monkeypatch.setattr(program_starts, "RESCAN_S", 0.05)
    monkeypatch.setattr(backoff, "slow_start_s", lambda longest_s: 2 * longest_s + 1)
    return feed


def test_a_program_that_has_listened_must_listen_again_on_any_port(tmp_path, feed):
    with testing.Node(process_type.TYPE, tmp_path) as node:
        node.start(PARAMS)
        feed.put("closes")
        feed.await_ack(lambda ack: ack.revision == 2)
        (tmp_path / "state/role1/close").touch()
        assert "no longer ready" in feed.await_ack(lambda ack: ack.reason).reason
        feed.put("hangs")
        assert "listens on none" in feed.await_ack(lambda ack: ack.rejected == 3).reason


def test_a_probe_replaces_the_port_and_the_longest_start_outlasts_the_worker(tmp_path, feed):
    params = PARAMS | {"ready": {"after": "1s"}}
    with testing.Node(process_type.TYPE, tmp_path) as node:
        node.start(params)
        feed.put("hangs")
        feed.await_ack(lambda ack: ack.revision == 2)
        node.stop()
        (saved,) = tmp_path.glob("**/settings/*.json")
        saved.write_text(
            json.dumps(
                (old := json.loads(saved.read_text())) | {"longest_start": old["longest_start"] | {"seconds": 400}}
            )
        )
        timeouts_s, acknowledge = [], feed.acknowledge
        feed.acknowledge = lambda ack: timeouts_s.append(ack.ready_timeout_s) or acknowledge(ack)
        feed.put("good")
        node.start(params)
    assert 801 in timeouts_s


def test_a_role_gets_the_folders_secret_only_through_its_parameters_and_restarts_for_a_rotation(tmp_path, feed):
    (marker,) = key_secrets.to_markers({"/kv/shop/db/password": "sx"})
    feed.snapshot = settings_feed.Snapshot({"mode": "good", marker.removeprefix(feed.prefix): ""}, 1)
    script, seen = "trap '' HUP; echo $SHOP_DB_PASSWORD > seen; sleep 600", tmp_path / "state/role1/seen"
    params = PARAMS | {"command": ["sh", "-c", script], "ready": {"after": "0.1s"}, "reload": "SIGHUP"}
    with testing.Node(process_type.TYPE, tmp_path) as node:
        for value in ("first-word", "second-word"):
            wanted = params | {"secrets": {"db": node.secret(value.encode(), "shop/db/password")}}
            node.change(wanted) if seen.exists() else node.start(wanted)
            conditions.until(lambda value=value: seen.exists() and seen.read_text().strip() == value)
        with pytest.raises(role.RoleRefusedError, match="shop/db/password"):
            node.change(params)
        node.stop()
        assert not any(b"-word" in one.read_bytes() for one in tmp_path.glob("**/settings/*.json"))


def test_a_role_that_lacks_the_folders_secret_names_it_and_starts_no_program(tmp_path, feed):
    (marker,) = key_secrets.to_markers({"/kv/shop/password": "sx"})
    feed.snapshot = settings_feed.Snapshot({"mode": "good", marker.removeprefix(feed.prefix): ""}, 1)
    with testing.Node(process_type.TYPE, tmp_path) as node, pytest.raises(testing.FailedError, match="shop/password"):
        node.start(PARAMS | {"command": ["touch", "started"], "start_timeout": "2s"})
    assert not (tmp_path / "state/role1/started").exists()
