"""The users' keys, etcd's API and the local watch on real processes: MIC killed under them, every parent away."""

import itertools
import json
import os
import pathlib
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from bench.demo import addresses, cleanup, cluster, observe
from tests.integration import two_site_cluster as clusters
from tests.support import both_stores, collectors, etcd_cluster, files_in_use, loaded_commands
from tiercast import errors
from tiercast.api import kv
from tiercast.common import limits
from tiercast.connection import api_client, contexts, https, key_requests

pytestmark = [pytest.mark.integration, pytest.mark.etcd]

C1, N1 = (
    addresses.ServerAddress("c1", "central", "127.0.62.1"),
    addresses.ServerAddress("n1", "north", "127.0.62.2"),
)
ETCD_PORT = 2379
FOLLOWS = pathlib.Path(__file__).parents[3] / "examples" / "local_watch.py"
KEYS = FOLLOWS.with_name("watch_keys.py")
DOCUMENT = f"""
schema: tiercast/1
general: {{master_domain: acme}}
domains: {{acme: {{fqdn: acme.example}}, branch: {{fqdn: branch.acme.example}}}}
sites:
  central: {{type: master_communication, domains: [acme]}}
  north: {{type: communication, domains: [branch]}}
servers:
  c1: {{interfaces: {{lan: "{C1.address}"}}}}
  n1: {{interfaces: {{lan: "{N1.address}"}}}}
roles:
  mic1: {{type: mic, order: 1, params: {{etcd_port: {ETCD_PORT}}}}}
  dc1: {{type: dc, order: 1}}
  ws1: {{type: ws, order: 1}}
  icc1: {{type: ic, order: 1}}
  icn1: {{type: ic, order: 1}}
  follow: {{type: process, params: {{command: ["{sys.executable}", "{FOLLOWS}"]}}}}
structure:
  central: {{c1: [mic1, dc1, ws1, icc1]}}
  north: {{n1: [icn1, follow]}}
"""
MIC = (C1.address, limits.PORT_MIC)


class Pair:
    """Two servers, and somebody who puts keys."""

    def __init__(self, running: cluster.World) -> None:
        self.world = running
        self.acked: dict[str, str] = {}

    def good(self, *words: str) -> str:
        ran = self.world.run(*words)
        assert ran.code == 0, ran
        return ran.out

    def put(self, key: str, value: str) -> int:
        """By HTTP, again under its id until somebody says that it is done; its revision."""
        known = contexts.read(self.world.context_file)
        client = https.HttpsClient(known.contexts[known.current])
        body = msgspec.json.encode({"key": key, "value": value})
        ask = api_client.post("/api/admin/v1/kv/put", body, f"request-{key}-{value}")
        found: list[int] = []

        def done() -> bool:
            try:
                found.append(json.loads(client.call(ask).body)["revision"])
            except errors.UnreachableError, api_client.ProblemError:
                return False
            return True

        clusters.until(done, f"{key} is put")
        self.acked[key] = value
        return found[-1]

    def log(self, role: str) -> str:
        logs = files_in_use.contents(self.world.directory("n1") / "logs")
        return "\n".join(
            data.decode(errors="replace") for path, data in logs if path.name.startswith(role) and path.suffix == ".log"
        )


@pytest.fixture(scope="module", params=both_stores.STORES)
def pair(request: pytest.FixtureRequest) -> Iterator[Pair]:
    with (
        both_stores.init_options(request.param) as store,
        loaded_commands.World({"c1": C1, "n1": N1}) as running,
    ):
        made = Pair(running)
        words = ("--name", "c1", "--address", C1.address, "--site", "central", "--master-domain", "acme")
        made.good("server", "init", *words, *store, "--dir", str(running.directory("c1")))
        running.start("c1")
        clusters.until(lambda: running.run("status").code == 0, "the API answers")
        identity = running.root / "n1.identity"
        made.good("server", "enroll", "n1", "-o", str(identity))
        running.start("n1", identity)
        document = running.root / "system.yaml"
        document.write_text(DOCUMENT, encoding="utf-8")
        applied = running.run("apply", str(document), "--yes", "--wait", "all", "--timeout", "60s")
        assert applied.code == 0, applied
        yield made


class Watching:
    """Runs `tiercast kv watch` concurrently with the test."""

    def __init__(self, pair: Pair, *words: str) -> None:
        self.process = pair.world.begin("kv", "watch", *words, "-o", "json")
        self.lines: list[dict[str, Any]] = []
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.lines.append(json.loads(line))

    def saw(self, key: str, value: str) -> bool:
        return any((one["item"]["key"], one["item"].get("value")) == (key, value) for one in self.lines)

    def end(self) -> str:
        self.process.send_signal(signal.SIGINT)
        self.process.wait(clusters.WAIT_S)
        self._reader.join()
        with self.process:  # which closes its pipes
            assert self.process.stderr is not None
            stderr = self.process.stderr.read()
        assert self.process.returncode == 130
        return stderr


def test_every_command_of_kv_works_through_ws_and_mic(pair: Pair) -> None:
    pair.good("kv", "put", "app/leader", "n1")
    assert pair.good("kv", "get", "app/leader") == "n1\n"
    lease = pair.good("kv", "lease", "grant", "60s").strip()
    pair.good("kv", "put", "app/alive", "yes", "--lease", lease)
    swap = {
        "compare": [{"key": "app/leader", "target": "value", "value": "n1"}],
        "success": [{"op": "put", "key": "app/leader", "value": "n2"}],
        "failure": [],
    }
    file = pair.world.root / "swap.json"
    for expected in ("success", "failure"):
        file.write_text(json.dumps({**swap, "failure": [{"op": "get", "key": "app/leader"}]}))
        assert pair.good("kv", "txn", str(file)).startswith(expected)
    pair.good("kv", "lease", "revoke", lease)
    assert pair.world.run("kv", "get", "app/alive").code == 1
    collectors.wait_until_settled(pair.world.run)
    assert "1 of 500000 keys" in pair.good("kv", "usage")
    assert pair.good("kv", "del", "app/", "--prefix", "--yes") == "1\n"


def test_keys_are_exported_and_imported_and_a_lock_is_held_by_one_at_a_time(pair: Pair) -> None:
    pair.good("kv", "put", "copy/a", "1")
    pair.good("kv", "put", "copy/b", "2")
    file = pair.world.root / "copy.jsonl"
    file.write_text(pair.good("kv", "export", "copy/"), encoding="utf-8")
    pair.good("kv", "put", "copy/a", "other")
    pair.good("kv", "del", "copy/b")
    refused = pair.world.run("kv", "import", str(file))
    assert (refused.code, "1 new, 1 to be overwritten, 0 unchanged" in refused.stderr) == (64, True), refused
    pair.good("kv", "import", str(file), "--yes")
    assert pair.good("kv", "export", "copy/") == file.read_text(encoding="utf-8")
    order = pair.world.root / "order"
    appends = f"echo begin >> {order}; sleep 0.2; echo end >> {order}; exit 3"
    holders = [pair.world.begin("kv", "lock", "copy/lock", "--", "sh", "-c", appends) for _ in range(3)]
    for holder in holders:
        with holder:
            assert holder.wait(clusters.WAIT_S) == 3
    assert order.read_text().split() == ["begin", "end"] * 3
    pair.good("kv", "del", "copy/", "--prefix", "--yes")


def test_the_largest_change_of_a_file_is_applied_and_reverted_at_one_revision(pair: Pair) -> None:
    file, revisions = pair.world.root / "settings.json", []
    pair.good("kv", "configure", "many/", "--history", "--yes")

    def write(value: str, *words: str) -> int:
        revision: int = json.loads(pair.good("kv", *words, "--yes", "-o", "json"))["revision"]
        items = json.loads(pair.good("kv", "get", "many/", "--prefix", "-o", "json"))["items"]
        assert [(item["value"], item["mod_revision"]) for item in items] == [(value, revision)] * 400
        return revision

    for value in ("first", "x" * 3000):
        file.write_text(json.dumps(dict.fromkeys(map(str, range(limits.KV_TXN_CONDITIONS)), value)))
        revisions.append(write(value, "apply", str(file), "many/"))
    write("first", "revert", "many/", "--prefix", "--to", str(revisions[0]))
    dropped = json.loads(pair.good("kv", "drop-history", "/kv/", "--yes", "-o", "json"))
    assert dropped["entries"] == 3 * 400 + 3  # the markers of the types were written once
    assert pair.world.run("kv", "revert", "many/", "--prefix", "--to", str(revisions[1]), "--yes").code == 4
    assert pair.good("kv", "del", "many/", "--prefix", "--yes") == "400\n"


def test_the_keys_of_a_real_etcd_are_imported_byte_for_byte(pair: Pair, tmp_path: pathlib.Path) -> None:
    values = {b"moved/text": b"1\r\n", b"/moved/bytes": bytes(range(256)), b"moved/\xff": b"2", b"moved/empty": b""}
    with etcd_cluster.running(tmp_path / "etcd") as old:

        def etcdctl(*words: str | bytes, value: bytes = b"") -> bytes:
            command = ["etcdctl", f"--endpoints={old.endpoint('e0')}", "--command-timeout=60s", *words]
            return subprocess.check_output(command, input=value, env={**os.environ, "ETCDCTL_API": "3"})

        def imported(*options: str) -> Any:
            (tmp_path / "keys").write_bytes(etcdctl("get", "", "--prefix", "-w", "json", *options))
            return pair.world.run("kv", "import", str(tmp_path / "keys"), "--yes")

        for key, value in values.items():
            etcdctl("put", key, *(() if value else ("",)), value=value)
        etcdctl("put", "moved/alive", "yes", "--lease", etcdctl("lease", "grant", "3600").split()[1])
        done = imported()
        assert (done.code, "4 keys written, 1 skipped" in done.stderr, "moved/alive" in done.stderr) == (0, True, True)
        assert [imported(option).code for option in ("--keys-only", "--limit=2")] == [64, 64]
    stored = {}
    for prefix in ("moved/", "/kv//moved/"):
        for line in pair.good("kv", "export", prefix).splitlines():
            item = msgspec.json.decode(line, type=kv.Item)
            stored[key_requests.key_bytes(item).removeprefix(b"/kv/")] = item.data
        pair.good("kv", "del", prefix, "--prefix", "--yes")
    assert stored == values


def test_a_killed_mic_loses_no_acknowledged_put_and_its_watch_goes_on(pair: Pair) -> None:
    watching = Watching(pair, "run/", "--prefix")
    counted = itertools.count()

    def begun() -> bool:
        pair.put("run/begin", str(next(counted)))
        return bool(watching.lines)

    clusters.until(begun, "the watch has begun")
    before = observe.holder(MIC).pid
    for number in range(40):
        if number == 15:
            os.kill(before, signal.SIGKILL)
        pair.put(f"run/{number}", str(number))
    assert observe.holder(MIC).pid != before
    clusters.until(lambda: watching.saw("/kv/run/39", "39"), "the watch has gone on")
    stderr = watching.end()
    reported = {one["item"]["key"]: one["item"]["value"] for one in watching.lines}
    revisions = [one["item"]["mod_revision"] for one in watching.lines]
    assert revisions == sorted(revisions)
    acked = {f"/kv/{key}": value for key, value in pair.acked.items()}
    if "have been removed" not in stderr:
        assert reported == acked
    kept = json.loads(pair.good("kv", "get", "run/", "--prefix", "-o", "json"))["items"]
    assert {one["key"]: one["value"] for one in kept} == acked
    assert all(one["version"] == 1 for one in kept if one["key"] != "/kv/run/begin"), "nothing was done twice"


def test_etcdctl_speaks_with_the_mic_of_the_document(pair: Pair) -> None:
    pair.good("admin", "add", "tool", "--no-password", "--role", "operator")
    token = pair.good("admin", "token", "create", "tool", "--scope", "kv:/kv/tool/:rw", "--ttl", "1h").strip()
    identity = pair.world.directory("n1") / "identity"
    words = [
        "etcdctl", f"--endpoints={C1.address}:{ETCD_PORT}", f"--cacert={identity / 'ca.pem'}",
        f"--cert={identity / 'server.pem'}", f"--key={identity / 'server.key'}", "--command-timeout=30s",
    ]  # fmt: skip

    def etcdctl(*more: str) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "ETCDCTL_API": "3", "ETCDCTL_USER": f"tool:{token}"}
        return subprocess.run([*words, *more], env=environment, capture_output=True, text=True, timeout=60, check=False)

    def puts() -> bool:
        return etcdctl("put", "tool/a", "1").stdout == "OK\n"

    clusters.until(puts, lambda: f"it is let in: {etcdctl('put', 'tool/a', '1')}")
    assert pair.good("kv", "get", "tool/a") == "1\n"
    refused = etcdctl("put", "other", "1")
    assert (refused.returncode, "permission denied" in refused.stderr) == (1, True)


def test_the_example_follows_keys_by_http_from_their_present_values_on(pair: Pair, tmp_path: pathlib.Path) -> None:
    known = contexts.read(pair.world.context_file)
    context = known.contexts[known.current]
    ca = tmp_path / "ca.pem"
    ca.write_text(context.ca, encoding="utf-8")
    pair.put("app/rate", "5")
    words = [
        sys.executable,
        str(KEYS),
        f"https://{C1.address}:{limits.PORT_WS}",
        str(ca),
        "app/",
    ]
    log = tmp_path / "log"
    with (
        log.open("w", encoding="utf-8") as out,
        subprocess.Popen(words, env=os.environ | {"TIERCAST_TOKEN": context.token}, stdout=out) as program,
    ):
        clusters.until(lambda: "/kv/app/rate 5\n" in log.read_text(encoding="utf-8"), "it has read the key")
        pair.put("app/rate", "6")
        pair.good("kv", "del", "app/rate")
        end = "/kv/app/rate 5\n/kv/app/rate 6\n/kv/app/rate deleted\n"
        clusters.until(lambda: log.read_text(encoding="utf-8").endswith(end), "it has seen both changes")
        program.kill()


def test_programs_see_their_servers_view_with_every_parent_away(pair: Pair) -> None:
    here = ("watch", "--local", "--once", "--dir", str(pair.world.directory("n1")))
    revision = pair.good("show", "active", "-o", "name").strip()
    seen = f"revision {revision}: icn1, follow"
    clusters.until(lambda: seen in pair.log("follow"), lambda: f"the program has looked: {pair.log('follow')}")
    pair.world.cut_power(["c1"])
    assert pair.good(*here).startswith(f"revision {revision} ")
    reported = pair.log("follow").count(seen)
    shell = pair.world.shells.pop("n1")
    shell.kill()
    shell.wait(clusters.WAIT_S)
    pair.world.start("n1")
    clusters.until(lambda: pair.world.run(*here).code == 0, "the server looks again, alone")
    (program,) = (
        one.pid
        for one in cleanup.belonging(pair.world.directory("n1"))
        if str(FOLLOWS).encode() in _command(pathlib.Path(f"/proc/{one.pid}"))
    )
    os.kill(program, signal.SIGKILL)
    clusters.until(lambda: pair.log("follow").count(seen) > reported, "the program is back and looks again")
    assert "follow" in pair.good(*here)


def _command(process: pathlib.Path) -> bytes:
    try:
        return (process / "cmdline").read_bytes()
    except OSError:
        return b""
