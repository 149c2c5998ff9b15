"""The steps that check the fixtures of 0.9.0. The first three have a head office and a branch of one server each.

- `settings` has two schemas, histories that begin late or were dropped, a purged key that was published, renewed
  tokens, and the caches of `client.settings` and `kv exec`.
- `copies` has two restores of one backup: an isolated copy, and a coordinator that has not started yet.
- In `skipped`, one release was reverted automatically. A broken one waits for a window, and its wait was skipped.
- `replaced` has three coordinators, the old disk of the replaced c3, and a contexts file with cached addresses.
- `volumes` has the volumes of three containers that formed a cluster with DNS names.
- `client` has only the output of a program. The released `tiercast-client` is stored beside it.
"""

import base64
import contextlib
import json
import re
import shutil
import signal
import time
import urllib.request
from typing import Any

from tests.released import check_0_1, check_0_2, check_0_3, check_0_4, check_0_7, check_0_8, fixture, releases, system
from tests.support import named_hosts

APPLICATION = releases.HERE / "application_0_9.py"
DOMAIN = "cluster.test"
USE_LAG_S = 3600
"""The most by which the stored last use of a token is older than the real one."""
REFUSED, UNAVAILABLE, INVALID_VALUE = 4, 8, 64


def start(check: fixture.Check, *servers: str) -> None:
    for server in servers:
        check.system.start(server, check.manifest["servers"][server])


def read_values(running: system.System, prefix: str, **options: Any) -> dict[str, str]:
    return {item["key"]: item["value"] for item in running.ask("kv", "get", prefix, "--prefix", **options)["items"]}


def _expect_shop(check: fixture.Check, expected: dict[str, str], where: str, **options: Any) -> None:
    """Compare the keys under `shop/`, of which there must be no others."""
    values = system.until(lambda: read_values(check.system, "shop/", **options), f"{where} are read")
    check.same(sorted(expected.items()), sorted(values.items()), where)


def _using_contexts(running: system.System, path: str) -> dict[str, str]:
    return {"TIERCAST_CONTEXT_FILE": str(running.root / path)}


# --- settings ---------------------------------------------------------------------------------------------------------


def _expect_settings(check: fixture.Check, expected: dict[str, Any]) -> None:
    check.same(expected, check_0_8.run_with_client(check.system, APPLICATION, "files/shop.cache"), "the settings")


def start_from_caches(check: fixture.Check) -> None:
    """Programs get their stored settings while no server runs."""
    _expect_settings(check, check.manifest["settings"] | {"is_stale": True})
    names = (f"SHOP_{name}" for name in ("DB_HOST", "DB_PORT", "GREETING", "POOL_SIZE"))
    ran = check.system.do("kv", "exec", "shop/", "--cache", "files/exec.cache", "--", "printenv", *names)
    check.same(check.manifest["exec"], ran.out, "the variables of `kv exec`")


def read_published_keys(check: fixture.Check) -> None:
    """The branch starts alone, and the purged key does not come back."""
    running = check.system
    start(check, "n1")
    command = ("kv", "get", "flags/", "--prefix", "--local", "--dir", running.directory("n1"))
    items = system.until(lambda: running.ask(*command)["items"], "the branch has its keys")
    check.same([{"key": "/kv/flags/on", "value": "three"}], items, "the published keys")


def compare_histories(check: fixture.Check) -> None:
    for key, entries in (check.manifest["histories"] | {"purged/key": []}).items():
        check.same(entries, check_0_8.read_history(check.system, key), f"the history of {key}")


def compare_last_uses(check: fixture.Check) -> None:
    """The metrics show the last use of two tokens, and none of the third."""

    def read_uses() -> dict[str, float]:
        metrics = check_0_7.send(check.system, "/metrics").decode().splitlines()
        lines = [line for line in metrics if line.startswith("tiercast_token_last_use_timestamp_seconds{")]
        uses = {re.search(r'\bid="(\w+)"', line)[1]: float(line.split()[-1]) for line in lines}
        return uses if check.manifest["tokens"]["used"]["id"] in uses else {}

    uses = system.until(read_uses, "the metrics have the last use of the used token")
    for name, token in check.manifest["tokens"].items():
        recorded, shown = check.manifest["uses"].get(token["id"], 0), uses.get(token["id"], 0)
        check.same(True, -1 <= recorded - shown <= USE_LAG_S, f"whether the {name} token's {shown} fits {recorded}")


def _read_without_tls(endpoint: str, token: str, key: str) -> str:
    """Log in to the etcd API with a token, and return the value of a key."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(path: str, body: dict[str, str], headers: dict[str, str]) -> Any:
        request = urllib.request.Request(f"{endpoint}/v3/{path}", json.dumps(body).encode(), headers)
        with opener.open(request, timeout=system.COMMAND_S) as response:
            return json.load(response)

    login = call("auth/authenticate", {"name": "robot", "password": token}, {})
    found = call("kv/range", {"key": base64.b64encode(key.encode()).decode()}, {"Authorization": login["token"]})
    return base64.b64decode(found["kvs"][0]["value"]).decode()


def use_tokens(check: fixture.Check) -> None:
    """A token and a certificate can be renewed again, and work at the two etcd ports."""
    running, used, address = check.system, check.manifest["tokens"]["used"], check.manifest["servers"]["c1"]
    running.do("kv", "put", "by/robot", "later", environment={"TIERCAST_TOKEN": used["token"]})
    for credential in (used["id"], "files/robot"):
        running.do("admin", "token", "renew", credential)
    folder = running.root / "files/robot"
    readers = {
        "with TLS": lambda: check_0_2.read_with_etcd_api(f"https://{address}:2379", folder, "by/robot"),
        "without TLS": lambda: _read_without_tls(f"http://{address}:2378", used["token"], "by/robot"),
    }
    for port, read in readers.items():
        check.same("later", system.until(read, f"the etcd port {port} responds"), f"the key at the etcd port {port}")


def enforce_schemas(check: fixture.Check) -> None:
    """The schema of `shop/` comes from the first document, and that of `late/` from `kv configure`."""
    rejected = {
        "shop/db/port": ("http", "70000"),
        "shop/db/host": ("Two.Example",),
        "shop/unknown": ("1",),
        "late/key": ("more than twenty characters",),
    }
    for key, values in rejected.items():
        for value in values:
            check.same(INVALID_VALUE, check.system.run("kv", "put", key, value).code, f"exit code for {key}={value}")
    check.system.do("kv", "put", "shop/pool_size", "25")


def revert_prefixes(check: fixture.Check) -> None:
    """A prefix returns to its earlier values, but not to a time before its history begins."""
    running, first = check.system, check.manifest["first"]
    has_ended_histories = time.time() < check.manifest["made"] + check_0_8.ENDED_HISTORY_S
    for prefix, revision, code in check.manifest["rewinds"]:
        if has_ended_histories or prefix == "late/":
            ran = running.run("kv", "revert", prefix, "--prefix", "--to", revision, "--dry-run")
            check.same(code, ran.code, f"exit code for reverting {prefix} to revision {revision}")
    if has_ended_histories:
        running.do("kv", "revert", "shop/", "--prefix", "--to", first["revision"], "--yes")
        _expect_shop(check, first["values"], "the reverted keys")
        current = {"db": {"host": "one.example", "port": 5432}, "greeting": "first", "pool_size": 5}
        _expect_settings(check, {"current": current, "is_stale": False})


def publish_key(check: fixture.Check) -> None:
    running = check.system
    running.do("kv", "put", "flags/on", "four", "--wait")
    items = running.ask("kv", "get", "flags/", "--prefix", "--local", "--dir", running.directory("n1"))["items"]
    check.same([{"key": "/kv/flags/on", "value": "four"}], items, "the published keys after a change")


# --- copies -----------------------------------------------------------------------------------------------------------


def start_isolated_copy(check: fixture.Check) -> None:
    """The copy has kept its own write and its isolation."""
    running, environment = check.system, _using_contexts(check.system, "copy/contexts.yaml")
    running.start("copy", check.manifest["copy"])
    _expect_shop(check, check.manifest["in_copy"], "the keys of the copy", environment=environment)
    status = running.ask("status", codes=check_0_1.SETTLED, environment=environment)
    check.same({"isolated": True}, status, "the status of the copy")
    ran = running.run("kv", "configure", "other/", "--history", "--yes", environment=environment)
    check.same(REFUSED, ran.code, "exit code for a change of the copy's document")


def export_backup(check: fixture.Check) -> None:
    ran = check.system.do("backup", "export", "files/hq.tcb", "shop/", *check_0_4.PASSPHRASE)
    check.same(check.manifest["export"], ran.out, "the keys of the backup")


def start_restored_coordinator(check: fixture.Check) -> None:
    """The running copy does not prevent the first start. The branch follows the coordinator, and runs the only shop."""
    running = check.system
    start(check, "n1")
    check_0_4.head_office(check)
    check.same(check.manifest["digest"], running.converged()["digest"], "the active document")
    _expect_shop(check, check.manifest["backed_up"], "the restored keys")
    check.same(INVALID_VALUE, running.run("kv", "put", "shop/db/port", "http").code, "exit code for an invalid port")
    started = [path.parent.name for path in running.directory("copy").glob("state/*/lives")]
    check.same([], started, "the programs that the copy has started")


# --- skipped ----------------------------------------------------------------------------------------------------------


def wait_for_window(check: fixture.Check) -> None:
    """The branch starts the old release, and keeps it when the coordinator returns."""
    running = check.system
    start(check, "n1")
    system.until(lambda: check_0_3.new_lives(check, "shop"), "the shop starts")
    check_0_4.head_office(check)
    system.until(lambda: running.ask("servers", "--site", "north")[0]["sync"] == "held", "the branch waits")
    check.same(["good"], check_0_3.new_lives(check, "shop"), "the starts of the shop before the window")


def compare_reasons(check: fixture.Check) -> None:
    revisions = json.loads(check_0_7.send(check.system, "/api/admin/v1/cfg/revisions?reasons=true"))["revisions"]
    reasons = [(str(revision["version"][1]), revision["reason"]) for revision in revisions if revision["reason"]]
    check.same(sorted(check.manifest["reasons"].items()), sorted(reasons), "the reasons for reverts")


def revert_skipped_release(check: fixture.Check) -> None:
    """The release fails in its window, and is still reverted automatically."""
    running = check.system
    running.do("server", "open-window", "--dir", running.directory("n1"))
    system.until(lambda: "broken" in check_0_3.new_lives(check, "shop"), "the broken release starts")
    system.until(lambda: check_0_3.new_lives(check, "shop")[-1] == "good", "the old release starts again")
    running.converged()
    document = running.do("show", "active", "--document").out
    check.same(False, "echo broken" in document, "whether the document has the broken release")


# --- replaced ---------------------------------------------------------------------------------------------------------


def use_cached_addresses(check: fixture.Check) -> None:
    """The contexts file names only c1, which is off. The client reaches the others, and leaves that file alone."""
    running, path = check.system, "files/reader.yaml"
    environment, before = _using_contexts(running, path), (running.root / path).read_bytes()
    start(check, "c2", "c3")
    system.until(lambda: running.do("kv", "put", "written", "without c1", environment=environment), "a key is written")
    check.same(fixture.sha256(before), fixture.sha256((running.root / path).read_bytes()), f"the digest of {path}")


def complete_cluster(check: fixture.Check) -> None:
    check_0_4.head_office(check)
    check.same(check.found["digest"], check.system.converged()["digest"], "the active document")


def _list_role_codes(running: system.System, server: str) -> list[str]:
    return [role["code"] for node in running.own(server)["nodes"] for role in node["roles"]]


def reject_old_disk(check: fixture.Check) -> None:
    """c1 has no majority with the old disk of c3, and has one with the new disk."""
    running = check.system
    running.kill("c2", "c3")
    running.start("dead", check.manifest["servers"]["c3"])
    for server in ("dead", "c1"):
        system.until(
            lambda server=server: "no_quorum" in _list_role_codes(running, server), f"{server} finds no leader"
        )
    check.same(UNAVAILABLE, running.run("kv", "put", "lost", "with the old disk").code, "exit code with the old disk")
    running.kill("dead")
    start(check, "c3")
    values = system.until(lambda: read_values(running, "written"), "c1 and the new c3 respond")
    check.same({"/kv/written": "without c1"}, values, "the key with the new c3")


# --- volumes ----------------------------------------------------------------------------------------------------------


def _add_members(check: fixture.Check, network: named_hosts.Network) -> list[named_hosts.Machine]:
    """Return a machine for each stored volume, with the variables of its container and a new address."""
    running, names = check.system, check.manifest["servers"]
    members = [network.add(name, number) for number, name in enumerate(names, 11)]
    for member in members:
        member.log = running.root / "logs" / member.log.name
        member.environment |= check_0_8.with_program_on_path(running) | {
            "TIERCAST_CONTEXT_FILE": str(member.volume / "contexts.yaml"),
            "TIERCAST_MEMBERS": ",".join(named_hosts.name_of(name, DOMAIN) for name in names),
            "TIERCAST_MEMBERS_SECRET_FILE": str(running.root / "files/members.secret"),
            "TIERCAST_CLUSTER_ADDRESS": named_hosts.name_of("all", DOMAIN),
        }
    network.publish(all=members)
    return members


def _wait_for_success(member: named_hosts.Machine, *words: str, given: str = "") -> str:
    """Repeat a command in a container until it succeeds, and return its output."""

    def attempt() -> system.Ran:
        done = member.tiercast(*words, check=False, input=given)
        ran = system.Ran(words, done.returncode, done.stdout, done.stderr)
        if ran.code:
            raise system.WrongError(str(ran))
        return ran

    return system.until(attempt, f"a command succeeds on {member.name}", pause_s=2).out


def _start_containers(*members: named_hosts.Machine) -> None:
    for member in members:
        member.start("sh", check_0_8.ENTRY_POINT, "tiercast", "server", "run")
    for member in members:
        _wait_for_success(member, "store", "ready")


def reuse_cluster(check: fixture.Check) -> None:
    """The members find each other at new addresses. c2 rejoins with an empty volume, and then makes the majority."""
    with contextlib.closing(named_hosts.Network(check.system.root, DOMAIN)) as network:
        c1, c2, c3 = _add_members(check, network)
        _start_containers(c1, c2, c3)
        name, _domain, _role, password = check.manifest["logins"]["ada"]
        _wait_for_success(c1, "login", name, "--password-stdin", given=f"{password}\n")
        status = json.loads(_wait_for_success(c1, "status", "-o", "json"))
        check.same(check.found["digest"], status["digest"], "the active document")
        c2.stop(signal.SIGKILL)
        shutil.rmtree(c2.volume)
        c2.volume.mkdir()
        _start_containers(c2)
        c3.stop(signal.SIGKILL)
        listing = json.loads(_wait_for_success(c1, "kv", "get", "/kv/", "--prefix", "-o", "json"))
        check.same(check.found["keys"], listing["items"], "the keys without c3")


# --- client -----------------------------------------------------------------------------------------------------------


def run_application(check: fixture.Check) -> None:
    """A program sees what it saw with 0.9.0."""
    seen = check_0_8.run_with_client(check.system, APPLICATION)
    check.same(check.manifest["application"], seen, "what the program sees")


_STORED = (check_0_4.history, check_0_1.keys)
_STEPS = {
    "settings": (
        *(start_from_caches, read_published_keys, check_0_4.head_office, *_STORED, check_0_4.source),
        *(compare_histories, compare_last_uses, check_0_1.people),
        *(use_tokens, enforce_schemas, revert_prefixes, publish_key),
    ),
    "copies": (start_isolated_copy, export_backup, start_restored_coordinator),
    "skipped": (check_0_4.outside_the_window, wait_for_window, *_STORED, compare_reasons, revert_skipped_release),
    "replaced": (use_cached_addresses, complete_cluster, *_STORED, check_0_1.people, reject_old_disk),
    "volumes": (reuse_cluster,),
    "client": (run_application,),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (check_0_8.relocate, *_STEPS[name], more, check_0_1.end)
