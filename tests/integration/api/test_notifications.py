"""A real server, a real crash and a real webhook, while a release waits and 97 branches are not installed."""

import datetime as dt
import http.server
import json
import threading

import pytest

from bench.demo import addresses
from tests.integration import two_site_cluster as clusters
from tests.support import loaded_commands

pytestmark = [pytest.mark.integration, pytest.mark.system]

C1 = addresses.ServerAddress("c1", "central", "127.0.164.1")


@pytest.fixture
def webhook():
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            server.messages.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_arguments):
            pass

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.messages, thread = [], threading.Thread(target=server.serve_forever)
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def document(world, version):
    hour, broken = dt.datetime.now(dt.UTC).hour, world.root / "broken"
    script = f"while [ ! -e {broken} ]; do sleep 0.2; done; echo no database for {version}; exit 1"
    branches = {
        f"b{number:03}": {"network": "private", "servers": {f"b{number:03}-a": "127.0.164.2"}} for number in range(97)
    }
    whole = {
        "schema": "tiercast/2",
        "rollout": {"window": f"{(hour + 6) % 24:02}:00-{(hour + 8) % 24:02}:00"},
        "notify": {"ops": {"url": {"secret": "hook"}, "after": "1s"}},
        "roles": {"shop": {"type": "process", "params": {"command": ["sh", "-c", script]}}},
        "sites": {"central": {"servers": {"c1": {"address": C1.address, "roles": ["shop"]}}}, **branches},
    }
    (world.root / "system.json").write_text(json.dumps(whole))
    return str(world.root / "system.json")


def test_one_crash_makes_one_message_and_its_end_one_more(webhook):
    with loaded_commands.World({"c1": C1}) as world:
        words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
        assert world.run("server", "init", *words, "--dir", str(world.directory("c1"))).code == 0
        world.start("c1")
        clusters.until(lambda: world.run("status").code == 0, "the API responds")
        first = world.run("apply", document(world, "one"), "--yes", "--now")
        assert (first.code, "tiercast secret put hook" in first.out + first.stderr) == (0, True), first
        assert world.run("notify", "test", "ops").code == 5
        (world.root / "url").write_text(f"http://127.0.0.1:{webhook.server_port}/T0KEN\n")
        assert world.run("secret", "put", "hook", "--from-file", str(world.root / "url")).code == 0
        assert world.run("notify", "test", "ops").code == 0
        tests = [(one["status"], one["commonLabels"]["kind"]) for one in webhook.messages]
        assert tests == [("firing", "test"), ("resolved", "test")]
        webhook.messages.clear()

        assert world.run("apply", document(world, "two"), "--yes", "--wait", "none").code == 0
        clusters.until(lambda: clusters.mic_says(world, "scheduled: 1/98 servers ready, 97 not installed"), "it waits")
        (world.root / "broken").touch()
        clusters.until(lambda: webhook.messages, "the crash is reported")
        status = world.run("status", "--exit-code")
        assert (status.code, status.out.splitlines()[1].split()[:2]) == (5, ["critical", "central"])
        (world.root / "broken").unlink()
        assert world.run("restart", "shop").code == 0
        clusters.until(lambda: len(webhook.messages) > 1, "the end of the crash is reported")

    assert [(one["status"], len(one["alerts"])) for one in webhook.messages] == [
        ("firing", 1),
        ("resolved", 1),
    ]
    annotations = webhook.messages[0]["commonAnnotations"]
    assert annotations["summary"] == "central: shop on c1 has failed"
    assert "its log ends with: no database for one" in annotations["description"]
