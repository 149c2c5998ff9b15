"""The steps that check the fixtures of 0.8.0. The first three were left by a power cut on every server.

- `history` has a head office with every kind of entry in the histories of its keys, two keys with a TTL whose leases
  have aged, a semaphore with two holders and a waiter, and a backup archive.
- In `cache`, a branch of two servers has stored several revisions in place. The last write on n2 is torn.
- `cluster` has three coordinators from `apply --add-coordinators`, and a context that has learned two addresses.
- `dev` is the directory of `tiercast dev --dir`. The released `tiercast-client` is stored beside it.
- `volume` has the volumes of a container and of its application. Nobody has logged in yet.
"""

import contextlib
import json
import os
import pathlib
import subprocess
import time
from collections.abc import Iterator
from typing import Any

from tests.released import check_0_1, check_0_2, check_0_3, check_0_4, check_0_5, fixture, releases, system

APPLICATION = releases.HERE / "application_0_8.py"
ENTRY_POINT = releases.HERE.parents[1] / "distribution" / "entrypoint.sh"
ENDED_HISTORY_S = 29 * check_0_3.DAY_S
"""How long the histories of deleted and unlisted keys are compared. The coordinator removes them a day later."""
CHECKPOINT_S, TAKEOVER_S = 30, 60
"""The interval at which a coordinator saves the remaining time of a lease, and the most that a restart adds to it."""
EXPIRING_KEY = "/kv/app/soon"


def relocate(check: fixture.Check) -> None:
    for root in (check.system.root, check.system.root / "data"):
        check_0_5.relocate(root, check_0_5.NEUTRAL_ROOT, str(check.system.root))


def read_history(running: system.System, *words: str, **options: Any) -> list[Any]:
    return running.ask("kv", "history", *words, codes=(0, 1), **options)["entries"]


def _list_leases(running: system.System) -> dict[int, Any]:
    return {lease["lease"]: lease for lease in running.ask("kv", "lease", "list")["leases"]}


# --- history ----------------------------------------------------------------------------------------------------------


def start_with_aged_leases(check: fixture.Check) -> None:
    """Each lease has the time that it had left, and not its whole TTL."""
    started_s = time.monotonic()
    check_0_4.head_office(check)
    leases = _list_leases(check.system)
    elapsed_s = time.monotonic() - started_s
    for stored in check.found["leases"]:
        left_s = leases.get(stored["lease"], {"left_s": 0})["left_s"]
        least_s = max(stored["left_s"] - CHECKPOINT_S, TAKEOVER_S) - elapsed_s
        is_kept = least_s <= left_s <= stored["left_s"] + TAKEOVER_S
        check.same(True, is_kept, f"whether {left_s:.0f} s remain of the {stored['left_s']:.0f} s of a lease")


def compare_lasting_keys(check: fixture.Check) -> None:
    """One key can have expired by now, so `expire_key` compares that key."""
    expiring = next(item for item in check.found["keys"] if item["key"] == EXPIRING_KEY)
    lasting = {
        name: [one for one in check.found[name] if one["lease"] != expiring["lease"]] for name in ("keys", "leases")
    }
    check_0_1.keys(check, lasting)


def compare_histories(check: fixture.Check) -> None:
    """Every entry has its type, value, revision, account and time, and nothing remains of the purged key."""
    running, manifest = check.system, check.manifest
    ended = manifest["ending"] if time.time() < manifest["made"] + ENDED_HISTORY_S else {}
    for key, entries in (manifest["histories"] | ended | {"app/purged": []}).items():
        check.same(entries, read_history(running, key), f"the history of {key}")
    check.same(1, running.run("kv", "get", "app/purged").code, "exit code for the purged key")


def enter_semaphore(check: fixture.Check) -> None:
    """The semaphore keeps its limit, and admits a new client only after two of the three stored clients have left."""
    running = check.system

    def enter(*options: object) -> int:
        return running.run("kv", "lock", "pool/db", *options, "--", "true").code

    queue = sorted(running.ask("kv", "get", "pool/", "--prefix")["items"], key=lambda item: item["create_revision"])
    check.same(4, enter("--limit", 3), "exit code for another limit")
    running.do("kv", "lease", "revoke", queue[0]["lease"])
    check.same(6, enter("--limit", 2, "--timeout", "5s"), "exit code after one client has left")
    running.do("kv", "lease", "revoke", queue[1]["lease"])
    check.same(0, enter("--limit", 2), "exit code after two clients have left")
    check.same([], read_history(running, "pool/", "--prefix"), "the history of the semaphore's keys")


def continue_histories(check: fixture.Check) -> None:
    """A revert finds the stored value and drops the oldest entry. A stored lease ends when its key is overwritten."""
    running, histories = check.system, check.manifest["histories"]
    running.do("kv", "revert", "app/busy")
    expected = [{"value": histories["app/busy"][1]["value"], "account": "ada"}, *histories["app/busy"][:19]]
    check.same(expected, read_history(running, "app/busy")[:20], "the history after a revert")
    running.do("kv", "put", "app/banner", "permanent")
    system.until(lambda: histories["app/banner"][0]["lease"] not in _list_leases(running), "the banner's lease ends")


def expire_key(check: fixture.Check) -> None:
    """The key with the short TTL expires, and its history shows the stored value."""
    running = check.system
    stored = next(item for item in check.found["keys"] if item["key"] == EXPIRING_KEY)
    system.until(lambda: running.run("kv", "get", EXPIRING_KEY).code == 1, "the key expires", pause_s=2)
    put = {"type": "put", "value": stored["value"], "revision": stored["mod_revision"], "lease": stored["lease"]}
    check.same([{"type": "expire"}, put], read_history(running, EXPIRING_KEY), "the history of the expired key")


def restore_histories(check: fixture.Check) -> None:
    """The archive alone brings back the histories."""
    check_0_4.restore_head_office(check)
    compare_histories(check)


# --- cache ------------------------------------------------------------------------------------------------------------


def _expect_starts(check: fixture.Check, server: str, *words: str) -> None:
    role = f"{server}-shop"
    system.until(lambda: len(check_0_3.new_lives(check, role)) >= len(words), f"{role} starts")
    check.same(list(words), check_0_3.new_lives(check, role), f"the starts of {role}")


def _start_branch(check: fixture.Check) -> None:
    for server in check_0_4.BRANCH:
        check.system.start(server, check.manifest["servers"][server])


def start_each_server_alone(check: fixture.Check) -> None:
    """Each server starts the last revision from its own files. A torn write does not count as damage."""
    running = check.system
    for server in reversed(check_0_4.BRANCH):
        running.start(server, check.manifest["servers"][server])
        _expect_starts(check, server, "five")
        check.same([], [path.name for path in running.directory(server).rglob("*.damaged")], f"damage on {server}")
        running.kill(server)


def cut_power_again(check: fixture.Check) -> None:
    """The branch stores a further revision in the same files, and starts that revision after a power cut."""
    running = check.system
    _start_branch(check)
    running.converged()
    for server in check_0_4.BRANCH:
        _expect_starts(check, server, "five", "five")
    text = (running.root / "active.yaml").read_text(encoding="utf-8")
    (running.root / "next.yaml").write_text(text.replace('"five"', '"six"'), encoding="utf-8")
    running.do("apply", "next.yaml", "-y", "--wait", "all")
    running.kill("c1", *check_0_4.BRANCH)
    _start_branch(check)
    for server in check_0_4.BRANCH:
        _expect_starts(check, server, "five", "five", "six", "six")


# --- cluster ----------------------------------------------------------------------------------------------------------


def use_learned_addresses(check: fixture.Check) -> None:
    """While c1 is off, the stored context reaches the other two coordinators."""
    running, servers = check.system, check.manifest["servers"]
    first, *learned = (f"https://{address}:8443" for address in servers.values())
    check.same([{"servers": [first], "learned": learned}], running.ask("context", "list"), "the context")
    for server in ("c2", "c3"):
        running.start(server, servers[server])
    check_0_1.log_in_within(lambda: check_0_1.log_in(running, check.manifest["logins"]["ada"]))
    system.until(lambda: running.do("kv", "put", "written", "without c1"), "a key is written")


def complete_cluster(check: fixture.Check) -> None:
    """When c1 returns, the document still counts as generated, so the same coordinators can be added again."""
    running, servers = check.system, check.manifest["servers"]
    running.start("c1", servers["c1"])
    check.same(check.found["digest"], running.converged()["digest"], "the active document")
    revisions = running.ask("history", "--limit", "500")["revisions"]
    check.same(check.found["revisions"][1:], revisions[1:], "the earlier revisions")
    running.do("apply", "--add-coordinators", f"c2={servers['c2']},c3={servers['c3']}", "--yes")


def lose_coordinator(check: fixture.Check) -> None:
    check.system.kill("c2")
    values = system.until(lambda: check_0_5.values(check.system, "written"), "the other coordinators respond")
    check.same(["without c1"], values, "the key without c2")


# --- dev --------------------------------------------------------------------------------------------------------------


def with_program_on_path(running: system.System) -> dict[str, str]:
    folder = pathlib.Path(running.program_of()).parent
    return running.environment | {"PATH": f"{folder}{os.pathsep}{running.environment['PATH']}"}


@contextlib.contextmanager
def _development_server(running: system.System) -> Iterator[dict[str, str]]:
    """Run `tiercast dev` on the stored directory, and yield the variables that it gives to its command."""
    command = [running.program_of(), "dev", "--dir", "data", "--", "sh", "-c", "env; echo; cat"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=running.environment, cwd=running.root, text=True, **pipes) as process:
        lines = list(iter(lambda: process.stdout.readline().strip(), ""))
        if not lines:
            raise system.WrongError(f"`tiercast dev` has exited with {process.wait()}")
        yield dict(line.split("=", 1) for line in lines)


def reuse_development_server(check: fixture.Check) -> None:
    """The server has the same ports, token and history, and accepts the stored certificate."""
    running = check.system
    with _development_server(running) as variables:
        relative = {name: value.removeprefix(f"{running.root}/") for name, value in variables.items()}
        check.same(check.manifest["variables"], relative, "the variables")
        history = read_history(running, "app/colour", environment=variables)
        check.same(check.manifest["histories"]["app/colour"], history, "the history")
        value = check_0_2.read_with_etcd_api(variables["ETCDCTL_ENDPOINTS"], running.root / "data/client", "app/colour")
        check.same("blue", value, "the key through the etcd API")
    running.do("store", "check", "--dir", "data/server")


def run_with_client(running: system.System, *words: object, token: str = "") -> Any:
    """Run a Python program with the current client, and return the JSON that it prints."""
    command = [system.python_of(running.program_of()), "-P", *map(str, words)]
    environment = with_program_on_path(running) | ({"TIERCAST_TOKEN": token} if token else {})
    ran = subprocess.run(command, env=environment, cwd=running.root, capture_output=True, text=True, check=False)
    if ran.returncode:
        raise system.WrongError(f"the program has failed: {ran.stderr[-500:]}")
    return json.loads(ran.stdout)


def run_application(check: fixture.Check) -> None:
    """A program sees what it saw with 0.8.0."""
    check.same(check.manifest["application"], run_with_client(check.system, APPLICATION), "what the program sees")


# --- volume -----------------------------------------------------------------------------------------------------------


def _start_entry_point(running: system.System) -> None:
    """Start what the image starts, without a container."""
    running.environment = with_program_on_path(running) | {
        "TIERCAST_DIR": str(running.directory("volume")),
        "TIERCAST_CONTEXT_FILE": str(running.directory("volume") / "contexts.yaml"),
        "TIERCAST_APP_DIR": str(running.root / "app"),
        "TIERCAST_NAME": "localhost",
    }
    running.shells["volume"] = running.spawn("volume", "sh", ENTRY_POINT, "tiercast", "server", "run")


def reuse_volumes(check: fixture.Check) -> None:
    """The entry point keeps the system. The application keeps its token, the token's scope and its certificate."""
    running, folder = check.system, check.system.root / "app"
    environment = {"TIERCAST_CONTEXT_FILE": str(folder / "contexts.yaml")}

    def read_tokens() -> list[str]:
        return [one["token"] for one in json.loads((folder / "contexts.yaml").read_bytes())["contexts"].values()]

    tokens = read_tokens()
    _start_entry_point(running)
    item = system.until(lambda: running.ask("kv", "get", "app/colour", environment=environment), "the key is read")
    check.same({"items": [{"value": "green"}]}, item, "the application's key")
    check.same(check.found["digest"], running.converged()["digest"], "the active document")
    value = system.until(
        lambda: check_0_2.read_with_etcd_api("https://localhost:2379", folder, "app/colour"), "the etcd API responds"
    )
    check.same("green", value, "the key through the etcd API")
    check.same(9, running.run("admin", "list", environment=environment).code, "exit code outside the token's scope")
    check.same(True, read_tokens() == tokens, "whether the application has kept its token")


def create_first_account(check: fixture.Check) -> None:
    """The one-time secret is still valid."""
    check.system.do("login", "eve", "--password-stdin", given="the first login\n")
    check.same({"name": "eve", "role": "administrator"}, check.system.ask("whoami"), "the first account")


_STORED = (check_0_4.history, check_0_4.source)
_STEPS = {
    "history": (
        *(start_with_aged_leases, compare_lasting_keys, compare_histories, *_STORED),
        *(enter_semaphore, continue_histories, expire_key, restore_histories),
    ),
    "cache": (start_each_server_alone, check_0_4.head_office, *_STORED, cut_power_again),
    "cluster": (use_learned_addresses, check_0_1.keys, complete_cluster, lose_coordinator),
    "dev": (reuse_development_server, run_application),
    "volume": (reuse_volumes, create_first_account),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (relocate, *_STEPS[name], more, check_0_1.end)
