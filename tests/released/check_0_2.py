"""The steps that check the fixtures of 0.2.0. Each fixture has two sites of one server and was stopped cleanly.

`staged` holds a paused staged rollout, `trial` an unconfirmed revision whose time has run out, and `migration` a
migration that is paused after its first step. `kept` holds the data, logs and exits of programs, a standby group after
a switchover, a trace, a freeze, a maintenance window, a program's certificate, keys and a lease. Whatever expires is
judged by the current date.
"""

import base64
import json
import pathlib
import socket
import ssl
import time
import urllib.request
from typing import Any

from tests.released import check_0_1, fixture, system

IN_PROGRESS = (0, 6)
"""Exit codes of a command that shows a rollout or a migration."""


def greets(check: fixture.Check, greetings: dict[str, str], addresses: dict[str, str] | None = None) -> None:
    """Wait until the greeter of each server responds with the given word."""
    for server, word in greetings.items():

        def responds(server: str = server, word: str = word) -> bool:
            with socket.create_connection(((addresses or check.manifest["servers"])[server], 9000), 10) as peer:
                return peer.recv(200).decode().partition(" ")[0] == word

        system.until(responds, f"{server} greets with {word!r}")
        check.compared += 1


def begin(check: fixture.Check) -> None:
    """Start every server, log in, and wait until each server runs the revision that it ran before."""
    running, manifest = check.system, check.manifest
    for name, address in manifest["servers"].items():
        running.start(name, address)
    system.until(lambda: running.run("status").code != 8, "the API responds")
    check_0_1.log_in_within(lambda: check_0_1.log_in(running, manifest["logins"]["ada"]))
    greets(check, manifest["greetings"])
    running.converged(check.found["version"][1] + ("trial" in manifest))
    if "rollout show" in manifest["said"]:
        system.until(lambda: _output(running, "rollout show")["stages"][0]["ready"], "the first stage is ready")


def _output(running: system.System, command: str) -> Any:
    text = running.do(*command.split(), "-o", "json", codes=IN_PROGRESS).out
    return (
        [json.loads(line) for line in text.splitlines()] if command.startswith(("events", "logs")) else json.loads(text)
    )


def history(check: fixture.Check) -> None:
    """Compare revisions, documents, the audit log and recorded output. A list may have grown at its end."""
    running, manifest = check.system, check.manifest
    revisions = {one["version"][1]: one for one in running.ask("history", "--limit", "500")["revisions"]}
    for revision in check.found["revisions"]:
        number, fields = revision["version"][1], list(revision)
        if "trial" in manifest and number >= manifest["trial"]["previous"][1]:
            fields = ["version", "digest", "author", "message"]  # the revert has changed the others
        elif revision["state"] == "active" and revision["outcome"] == "reached":
            fields.remove("outcome")  # the offline servers have returned
        check.same({key: revision[key] for key in fields}, revisions.get(number), f"revision {number}")
    check_0_1.documents(check)
    (running.root / "audit.jsonl").unlink(missing_ok=True)  # a caller may repeat this comparison
    running.do("audit", "--export", "audit.jsonl")
    audit = [json.loads(line) for line in (running.root / "audit.jsonl").read_text("utf-8").splitlines()]
    check.same(manifest["audit"], audit[: len(manifest["audit"])], "audit")
    for command, recorded in manifest.get("said", {}).items():
        output = _output(running, command)
        if isinstance(recorded, list):
            check.same(recorded, output[: len(recorded)], f"`{command}`")
        else:  # each leader counts `index` from the start
            check.same(fixture.without(recorded, "index"), output, f"`{command}`")


def _revised(running: system.System, old: str, new: str) -> str:
    """Write the active document with one replacement, and return the name of the file."""
    text = running.ask("show", "active", "--document")["files"][0]["text"]
    if old not in text:
        raise system.WrongError(f"the active document does not contain {old!r}")
    (running.root / "checked.yaml").write_text(text.replace(old, new), encoding="utf-8")
    return "checked.yaml"


def staged(check: fixture.Check) -> None:
    """The rollout is still paused, blocks other changes, and can be resumed."""
    running = check.system
    check.same(4, running.run("apply", _revised(running, '"old"', '"other"'), "-y").code, "exit code of a change")
    greets(check, check.manifest["greetings"])
    running.do("rollout", "resume", codes=IN_PROGRESS)
    running.converged(3)
    greets(check, {"c1": "new", "n1": "new"})


def check_reverted_revision(check: fixture.Check) -> None:
    """The coordinator has reverted revision 3. It cannot be confirmed any more, but it can be applied again."""
    running = check.system
    revisions = {one["version"][1]: one for one in running.ask("history")["revisions"]}
    check.same("reverted", revisions[3]["outcome"], "outcome of revision 3")
    check.same({"digest": revisions[2]["digest"], "author": "MIC"}, revisions[4], "revision 4")
    check.same(4, running.run("confirm").code, "exit code of a late `confirm`")
    running.do("apply", "3", "-y")
    greets(check, {"c1": "new", "n1": "new"})


def migration(check: fixture.Check) -> None:
    """The migration is still paused after its first step, and can be resumed."""
    running = check.system
    running.do("migration", "resume", codes=IN_PROGRESS)
    system.until(lambda: _output(running, "migration show")["state"] == "done", "the migration is done")
    running.converged(4)
    greets(check, {"n1": "old"}, {"n1": check.manifest["moved"]})
    text = running.ask("show", "active", "--document")["files"][0]["text"]
    if f'"{check.manifest["servers"]["n1"]}"' in text:
        check.fail("the document still contains the old address")


def programs(check: fixture.Check) -> None:
    """Files and exits are kept, `writer` continues in its folder, and `cache2` is still the active instance."""
    running, manifest = check.system, check.manifest
    for name, expected in manifest["files"].items():
        path = running.root / name
        found = [fixture.sha256(path.read_bytes()), path.stat().st_mode & 0o777] if path.exists() else None
        check.same(expected, found, name)
    exits = [one for one in running.ask("describe", "writer")["exits"] if one["at"] <= manifest["exits"][-1]["at"]]
    check.same(manifest["exits"], exits, "exits")
    added = {
        "c1/writer": "started",
        "c1/cache1": f"standby of {manifest['servers']['n1']}",
        "n1/cache2": "active",
    }
    for name, line in added.items():  # a standby may start more than once, but only as a standby
        server, _, role = name.partition("/")
        lines = (running.directory(server) / "state" / role / "lives").read_text("utf-8").splitlines()
        before = manifest["lives"][name]
        check.same([before, [line]], [lines[: len(before)], sorted(set(lines[len(before) :]))], name)
    instances = running.ask("describe", "cache1")["instances"]
    check.same(["cache2"], [one["role"] for one in instances if one["does"] == "active"], "the active instance")


def read_with_etcd_api(endpoint: str, folder: pathlib.Path, key: str) -> str:
    """Return the value of a key, as a client with the certificate in `folder` reads it."""
    tls = ssl.create_default_context(cafile=folder / "ca.pem")
    tls.load_cert_chain(folder / "cert.pem", folder / "key.pem")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    body = json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()
    with opener.open(f"{endpoint}/v3/kv/range", body, timeout=60) as response:
        return base64.b64decode(json.load(response)["kvs"][0]["value"]).decode()


def certificate(check: fixture.Check) -> None:
    """Until its token expires, a program reads its own keys and no others, also through the etcd API."""
    running, folder = check.system, check.system.root / "files" / "app"
    valid = time.time() < check.found["tokens"][0]["expires"]
    environment = {"TIERCAST_CONTEXT_FILE": str(folder / "contexts.yaml")}
    for key, code in (("app/leader", 0 if valid else 9), ("other", 9)):
        check.same(code, running.run("kv", "get", key, environment=environment).code, f"exit code for {key}")
    if not valid:
        return
    endpoint = f"https://{check.manifest['servers']['c1']}:2379"
    check.same("n2", read_with_etcd_api(endpoint, folder, "app/leader"), "app/leader through the etcd API")
    running.do("admin", "token", "renew", folder)


def holds(check: fixture.Check) -> None:
    """The freeze and the maintenance window are in force until they expire."""
    running = check.system
    expected = [one for one in check.manifest["holds"] if time.time() < one["until"]]
    check.same(expected, running.ask("status")["holds"], "holds")
    changed = _revised(running, '"new"', '"checked"')
    if expected:
        check.same(4, running.run("apply", changed, "-y").code, "exit code of a change of the frozen site")
        running.do("thaw", "--site", "north")
        running.do("maintenance", "n1", "--end")
    running.do("apply", changed, "-y")
    greets(check, {"c1": "checked", "n1": "checked"})


_SPECIFIC = {
    "staged": (staged,),
    "trial": (check_reverted_revision,),
    "migration": (migration,),
    "kept": (programs, check_0_1.people, check_0_1.keys, certificate, holds),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (begin, history, *_SPECIFIC[name], more, check_0_1.end)
