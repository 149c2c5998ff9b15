"""nginx and redis as roles of two servers: no request fails, no key is lost, and what has been started ends."""

import json
import pathlib
import socket
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Any, Self

import pytest
import yaml

from bench.demo import addresses, cluster, observe
from tests.integration import redis_writer, two_site_cluster
from tests.support import loaded_commands, manual
from tiercast_core.host import procfs

pytestmark = [pytest.mark.integration, pytest.mark.programs]

PLACES = {
    at.name: at
    for at in (
        addresses.ServerAddress("c1", "central", "127.0.32.1"),
        addresses.ServerAddress("c2", "central", "127.0.32.2"),
    )
}
WEB, REDIS = 8080, 6379
PAGE = """
daemon off;
pid {{state}}/nginx.pid;
error_log stderr;
worker_processes 1;
events {{}}
http {{
  access_log off;
  client_body_temp_path {{state}}/body; proxy_temp_path {{state}}/proxy; fastcgi_temp_path {{state}}/fastcgi;
  uwsgi_temp_path {{state}}/uwsgi; scgi_temp_path {{state}}/scgi;
  server {{ listen {{address}}:8080; location / {{ return 200 "{word}"; }} {extra} }}
}}
"""
KEEPS = "dir {state}\nbind {address}\nport 6379\nsave 3600 1\n"
UNRULY = """
trap '' TERM HUP INT
setsid sh -c 'echo $$ >> "$0/pids"; trap "" TERM; while :; do sleep 1000; done' "$PWD" &
setsid env -i PATH=/usr/bin:/bin sh -c 'echo $$ >> "$0/pids"; sleep 1000' "$PWD" &
(setsid env -i PATH=/usr/bin:/bin sh -c 'echo $$ >> "$0/pids"; exec sleep 1000' "$PWD" &)
echo $$ >> pids
while :; do sleep 0.2; done
"""


def web(word: str, extra: str = "") -> dict[str, Any]:
    """Return an nginx role that is checked and reloaded as in the guide."""
    guide = (manual.DOCS / "how-to" / "run-a-program.md").read_text(encoding="utf-8")
    documented = yaml.safe_load(guide.partition("```yaml")[2].partition("```")[0])["roles"]["web"]["params"]
    params = {
        "command": ["nginx", "-e", "stderr", "-c", "{files}/nginx.conf"],
        "files": {"nginx.conf": PAGE.format(word=word, extra=extra)},
        **{name: documented[name] for name in ("check", "reload", "applied")},
        "ready": {"http": {"port": WEB}, "interval": "200ms"},
    }
    return {"type": "process", "params": params}


def redis_with_standby(**more: Any) -> dict[str, Any]:
    """It may move, and takes everything along."""
    start, client = ["redis-server", "{files}/redis.conf"], ["redis-cli", "-h", "{address}"]
    synced = "redis-cli -h $0 info replication | grep master_link_status:up"
    role = redis()
    role["params"] |= {
        "standby": [*start, "--replicaof", "{active}", str(REDIS)],
        "synced": ["sh", "-c", synced, "{address}"],
        "promote": [*client, "replicaof", "no", "one"],
        "stop": {"timeout": "20s"},
        **more,
    }
    return role


def redis(**more: Any) -> dict[str, Any]:
    params = {
        "command": ["redis-server", "{files}/redis.conf"],
        "files": {"redis.conf": KEEPS},
        "ready": {"exec": ["redis-cli", "-h", "{address}", "ping"]},
    }
    return {"type": "process", "params": params, **more}


class Servers:
    """Two servers, and documents of roles for them."""

    def __init__(self, world: cluster.World) -> None:
        self.world = world

    def begin(self) -> None:
        at = PLACES["c1"].address
        words = ["--name", "c1", "--address", at, "--site", "central", "--master-domain", "acme"]
        self.run("server", "init", *words, "--dir", str(self.world.directory("c1")))
        self.world.start("c1")
        two_site_cluster.until(lambda: self.world.run("status").code == 0, "the API answers")
        identity = self.world.root / "c2.identity"
        self.run("server", "enroll", "c2", "-o", str(identity))
        self.world.start("c2", identity)
        self.run("apply", str(self.document({})), "--yes", "--wait", "all")  # later ones wait for linked servers only

    def run(self, *words: str) -> cluster.Ran:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran}"
        return ran

    def document(self, on: Mapping[str, Mapping[str, Any]]) -> pathlib.Path:
        """`on` has by server its roles by name."""
        own = {name: {"type": name[:-1], "order": 1} for name in ("mic1", "dc1", "ws1")}
        laid = {"c1": {**own, **on.get("c1", {})}, "c2": on.get("c2", {})}
        whole = {
            "schema": "tiercast/1",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}},
            "sites": {"central": {"type": "master", "domains": ["acme"]}},
            "servers": {name: {"interfaces": {"lan": place.address}} for name, place in PLACES.items()},
            "roles": {name: one for roles in laid.values() for name, one in roles.items()},
            "structure": {"central": {name: list(roles) for name, roles in laid.items()}},
        }
        path = self.world.root / "document.json"
        path.write_text(json.dumps(whole), encoding="utf-8")
        return path

    def apply(self, **on: Mapping[str, Any]) -> cluster.Ran:
        return self.world.run("apply", str(self.document(on)), "--yes", "--timeout", "60s")

    def applied(self, **on: Mapping[str, Any]) -> str:
        ran = self.apply(**on)
        assert ran.code == 0, f"{ran}\n{self.world.run('status').out}"
        return ran.out + ran.stderr


class Visitors:
    """Ask for pages all the time, each over a connection of its own."""

    def __init__(self) -> None:
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.failed: list[str] = []
        self.seen: set[str] = set()

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def see(self, word: str) -> None:
        """Return once one of them has seen this page."""
        two_site_cluster.until(lambda: word in self.seen, lambda: f"{word} is seen: {self.seen} {self.failed[:3]}")

    def _run(self) -> None:
        while not self._over.is_set():
            for place in PLACES.values():
                try:
                    self.seen.add(observe.page(place.address, WEB))
                except OSError as problem:
                    self.failed.append(repr(problem))
            time.sleep(0.002)


def redis_says(server: str, *words: str) -> str:
    with socket.create_connection((PLACES[server].address, REDIS), two_site_cluster.WAIT_S) as connected:
        connected.sendall(" ".join(words).encode() + b"\r\n")
        lines = connected.makefile(encoding="utf-8", newline="\r\n")
        first = lines.readline().strip()
        return lines.readline().strip() if first.startswith("$") and first != "$-1" else first


@pytest.fixture(scope="module")
def servers() -> Iterator[Servers]:
    with loaded_commands.World(PLACES) as world:
        made = Servers(world)
        made.begin()
        yield made


def test_no_request_fails_while_files_change_and_a_bad_one_is_refused_everywhere(servers: Servers) -> None:
    servers.applied(c1={"web1": web("one")}, c2={"web2": web("one")})
    with Visitors() as visitors:
        visitors.see("one")
        for word in ("two", "three"):
            servers.applied(c1={"web1": web(word)}, c2={"web2": web(word)})
            visitors.see(word)
        bad = str(servers.document({"c1": {"web1": web("four", "nonsense;")}}))
        prepared = servers.world.run("apply", bad, "--prepare", "--yes")
        refused = servers.apply(c1={"web1": web("four", "nonsense;")}, c2={"web2": web("four", "nonsense;")})
        assert refused.code != 0
        roles = servers.run("roles").out
        assert {observe.page(place.address, WEB) for place in PLACES.values()} == {"three"}
        servers.applied(c1={"web1": web("five")}, c2={"web2": web("five")})
        visitors.see("five")
    assert 'unknown directive "nonsense"' in prepared.out + prepared.stderr, prepared
    assert roles.count("check_failed") == 2, roles
    assert 'unknown directive "nonsense"' in roles
    assert visitors.failed == []
    assert visitors.seen == {"one", "two", "three", "five"}


def test_apply_fails_if_nginx_keeps_its_old_configuration(servers: Servers) -> None:
    """`nginx -t` passes, but a running nginx cannot bind every address while it holds the port on one."""
    servers.applied(c1={"web1": web("old")})
    role = web("new")
    role["params"]["files"]["nginx.conf"] = role["params"]["files"]["nginx.conf"].replace("{address}:8080", "8080")
    assert servers.apply(c1={"web1": role}).code == 5
    assert "reload_not_taken" in servers.run("roles").out
    assert observe.page(PLACES["c1"].address, WEB) == "old"
    servers.applied(c1={"web1": web("new")})
    assert observe.page(PLACES["c1"].address, WEB) == "new"


def test_redis_keeps_its_keys_whatever_becomes_of_its_role(servers: Servers) -> None:
    servers.applied(c2={"db": redis()})
    assert redis_says("c2", "set", "key", "value") == "+OK"
    planned = servers.run("plan", str(servers.document({}))).out
    assert "its data stays in state/db/ on c2" in planned
    for change in (redis(enabled=False), redis(node="other"), None, redis()):
        servers.applied(c2={} if change is None else {"db": change})
        if change is not None and change.get("enabled", True):
            assert redis_says("c2", "get", "key") == "value"
    before = servers.run("status").out.split("revision ")[1].split()[0].strip(",:")
    servers.applied()
    assert "db " in servers.run("server", "clean", "--dir", str(servers.world.directory("c2"))).out
    servers.run("rollback", "--to", before, "--yes")
    assert redis_says("c2", "get", "key") == "value"
    servers.run("server", "stop", "--dir", str(servers.world.directory("c2")))
    servers.world.shells.pop("c2").wait(two_site_cluster.WAIT_S)
    servers.world.start("c2")
    two_site_cluster.until(lambda: _answers("c2"), "redis is back")
    assert redis_says("c2", "get", "key") == "value"


def _answers(server: str) -> bool:
    try:
        return redis_says(server, "ping") == "+PONG"
    except OSError:
        return False


def test_a_program_is_read_and_restarted_from_afar_and_writes_on_while_its_servershell_is_away(
    servers: Servers,
) -> None:
    script = 'i=0; while :; do i=$((i+1)); echo "tick $i" > /dev/stderr; sleep 0.1; done'
    ticks = {"type": "process", "params": {"command": ["sh", "-c", script], "ready": {"after": "20ms"}}}
    servers.applied(c2={"ticks": ticks})
    log = servers.world.directory("c2") / "logs" / "ticks.log"
    two_site_cluster.until(log.exists, "it runs")
    shell = servers.world.shells.pop("c2")
    shell.terminate()
    shell.wait(two_site_cluster.WAIT_S)
    before = log.stat().st_size
    two_site_cluster.until(lambda: log.stat().st_size > before + 100, "it writes on")
    servers.world.start("c2")
    two_site_cluster.until(lambda: servers.world.run("logs", "ticks").code == 0, "its server answers")
    everything = ("logs", "ticks", "-o", "plain", "--tail", "1000")
    lines = servers.run(*everything).out.splitlines()
    assert lines == [f"tick {number}" for number in range(1, len(lines) + 1)]
    two_site_cluster.until(
        lambda: "(ready)" in servers.run("describe", "ticks").out, "the new ServerShell knows that it runs"
    )
    assert "ticks on c2: ready after" in servers.run("restart", "ticks").out
    assert servers.run(*everything, "--previous").out.startswith("\n".join(lines))
    described = servers.run("describe", "ticks").out
    assert "restarts: 1 (1 request)" in described
    assert "ended by SIGTERM" in described


def test_a_tree_that_forks_ignores_signals_and_goes_into_the_background_ends(servers: Servers) -> None:
    stop = {"signal": "SIGTERM", "timeout": "1500ms"}
    unruly = {"command": ["sh", "{files}/unruly.sh"], "files": {"unruly.sh": UNRULY}, "stop": stop}
    servers.applied(c2={"unruly": {"type": "process", "params": unruly}})
    pids = servers.world.directory("c2") / "state" / "unruly" / "pids"
    two_site_cluster.until(lambda: pids.exists() and len(pids.read_text().split()) == 4, "all four have begun")
    servers.applied()
    left = [one for pid in pids.read_text(encoding="utf-8").split() if (one := procfs.stat(int(pid))) is not None]
    assert [one for one in left if one.is_running] == []


def test_nothing_acknowledged_is_lost_while_redis_moves_to_its_standby(servers: Servers) -> None:
    old, new = (PLACES[name].address for name in ("c1", "c2"))
    servers.applied(c1={"moving1": redis_with_standby()})
    with redis_writer.Writer((old, new)) as writer:
        two_site_cluster.until(lambda: old in writer.by, "redis takes what is written")
        assert "in 3 steps" in servers.applied(c2={"moving1": redis_with_standby()})
        two_site_cluster.until(lambda: new in writer.by, "the other redis takes what is written")
    assert redis_says("c2", "DBSIZE") == f":{writer.acknowledged}"
    assert redis_writer.ask(old, "PING") == "", "it has left"
