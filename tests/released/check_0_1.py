"""The steps that check the fixtures of 0.1.0."""

import json
import pathlib
import shutil
import socket
import subprocess
import time
from collections.abc import Callable
from typing import Any

from tests.released import etcd, fixture, system

AUDITED = ("number", "at", "who", "source", "verb", "outcome", "detail", "request", "digest", "version")
"""Fields of an audit entry in the released version."""
SETTLED = (0, 5, 6, 7)
"""Exit codes of `status`, whatever the state."""


def begin(check: fixture.Check) -> None:
    """Start every server, log in, and wait until the system has converged."""
    running, manifest = check.system, check.manifest
    if "etcd" in manifest:
        etcd.start(running, manifest["etcd"][0], running.root / manifest["etcd"][1])
    if "hand_over" in manifest:
        check.joining = hand_over(running, manifest)
    else:
        for name, address in {
            **manifest["servers"],
            **manifest.get("waiting", {}),
            **manifest.get("out", {}),
        }.items():
            running.start(name, address)
    system.until(lambda: running.run("status").code != 8, "the API answers")
    if manifest.get("first"):
        reported = log_in_within(
            lambda: running.do("login", "eve", "--password-stdin", given="the first login\n")
        ).stderr
        if "first login" not in reported:
            check.fail(f"the one-time secret does not allow the first login: {reported.strip()}")
    else:
        log_in_within(lambda: log_in(running, manifest["logins"]["ada"]))
    running.converged(check.found["version"][1])


def hand_over(running: system.System, manifest: dict[str, Any]) -> list[subprocess.Popen[bytes]]:
    """Continue after `store members`: the other members join, and serve until a document places mic on
    their servers.
    """
    file, _document, others = manifest["hand_over"]
    for name in others:
        running.start(name, manifest["servers"][name])
    joining = []
    for name in others:
        words = ("store", "join", running.root / file, "--dir", running.directory(name))
        joining.append(running.background(f"join-{name}", name, *words))
    running.start("c1", manifest["servers"]["c1"])
    return joining


def log_in_within(act: Callable[[], system.Ran], within_s: float = system.SETTLED_S) -> system.Ran:
    """A system that was off for over a year refuses requests until its servers have renewed their certificates."""
    return system.until(act, "a login succeeds", within_s)


def log_in(running: system.System, who: list[str], **more: Any) -> system.Ran:
    name, domain, _role, password = who
    return running.do("login", f"{name}@{domain}", "--password-stdin", given=password + "\n", **more)


def documents(check: fixture.Check) -> None:
    """The files of every revision, byte for byte."""
    running, found = check.system, check.found
    for number, files in found["documents"].items():
        shown = running.ask("show", number, "--document")
        check.same(
            files,
            {one["name"]: fixture.sha256(one["text"]) for one in shown["files"]},
            f"document of {number}",
        )


def history(check: fixture.Check) -> None:
    """Revisions, their documents byte for byte, drafts and the audit."""
    running, found = check.system, check.found
    status = running.ask("status", codes=SETTLED)
    check.same([found["version"], found["digest"]], [status["version"], status["digest"]], "active")
    check.same(found["revisions"], running.ask("history", "--limit", "500")["revisions"], "history")
    documents(check)
    check.same(found["drafts"], running.ask("history", "--drafts")["drafts"], "drafts")
    place, expected = running.root / "audit.jsonl", found["audit"]
    running.do("audit", "--export", place)
    every = [json.loads(line) for line in place.read_text(encoding="utf-8").splitlines()][: expected["entries"]]
    entries = [{key: one[key] for key in AUDITED} for one in every]
    check.same(
        expected["digest"],
        fixture.sha256(json.dumps(entries, sort_keys=True)),
        f"the first {expected['entries']} audit entries",
    )


def people(check: fixture.Check) -> None:
    """People, domains, tokens and join lines; every login and API token."""
    running, manifest, found, now = check.system, check.manifest, check.found, time.time()
    if manifest.get("first"):
        return
    domains = {who[1]: 0 for who in manifest["logins"].values()}
    got = [one for domain in domains for one in running.ask("admin", "list", "--domain", domain)["people"]]
    check.same(
        [fixture.without(one, "tokens") for one in found["people"]],
        [fixture.without(one, "tokens") for one in got],
        "people",
    )
    check.same(found["domains"], running.ask("domains", "list")["domains"], "domains")
    tokens = {one["id"]: one for one in running.ask("admin", "token", "list")["tokens"]}
    for one in found["tokens"]:
        if now < one["expires"]:  # expired ones are deleted at the next login
            check.same(one, tokens.get(one["id"]), f"token {one['id']}")
    lines = [
        {**one, "state": "expired"} if one["state"] == "open" and now >= one["expires"] else one
        for one in found["lines"]
    ]
    check.same(lines, running.ask("token", "list", "--all")["lines"], "join lines")
    own = {"TIERCAST_CONTEXT_FILE": str(running.root / "others.yaml")}
    for who in manifest["logins"].values():
        shutil.copyfile(running.root / "contexts.yaml", own["TIERCAST_CONTEXT_FILE"])
        (running.root / "others.yaml").chmod(0o600)
        log_in(running, who, environment=own)
        response = running.ask("whoami", environment=own)
        check.same(who[:3], [response["name"], response["domain"], response["role"]], f"login of {who[0]}")
    expires = {one["id"]: one["expires"] for one in found["tokens"]}
    for name, token in manifest.get("api_tokens", {}).items():
        ran = running.run("whoami", "-o", "json", environment={"TIERCAST_TOKEN": token})
        wanted = 9 if now >= expires[token.split("_")[1]] else 0
        check.same(wanted, ran.code, f"exit code of whoami with the token {name!r}")


def keys(check: fixture.Check, found: dict[str, Any] | None = None) -> None:
    """Users' keys with their revisions and leases; every acknowledged write. `found` replaces the manifest's lists."""
    found = found or check.found
    got = {one["key"]: one for one in check.system.ask("kv", "get", "/kv/", "--prefix")["items"]}
    for one in found["keys"]:
        check.same(one, got.get(one["key"]), f"key {one['key']}")
    for key, least in check.manifest.get("acknowledged", {}).items():
        if int(got.get(key, {"value": 0})["value"]) < least:
            check.fail(f"{key}: {least} was acknowledged (got {fixture.short(got.get(key))})")
    leases = {one["lease"]: one for one in check.system.ask("kv", "lease", "list")["leases"]}
    for one in found["leases"]:
        check.same(fixture.without(one, "left_s"), leases.get(one["lease"]), f"lease {one['lease']}")


def servers(check: fixture.Check) -> None:
    """The document that each server has accepted, read from its view socket; parked and expelled servers."""
    running, manifest = check.system, check.manifest
    for name in manifest["servers"]:
        view, field = ask_view(running.directory(name), "document"), b'"document":'
        body = view[view.index(field) + len(field) :].rstrip()[:-1]
        check.same(check.found["digest"], fixture.sha256(body), f"the document of {name}")
    for name in manifest.get("waiting", {}):

        def parked(name: str = name) -> bool:
            own = running.own(name)
            return own["state"] == "parked" and bool(own["parent"])

        system.until(parked, f"{name} is parked")
    for name in manifest.get("out", {}):
        check.same("", running.own(name)["parent"], f"parent of the expelled {name}")
    status = running.ask("status", codes=SETTLED)
    for word in ("parked", "expelled"):
        check.same(check.found[word], sorted(one["server"] for one in status[word]), word)


def ask_view(directory: pathlib.Path, what: str) -> bytes:
    """The answer of `TIERCAST_SOCKET`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as link:
        link.settimeout(30)
        link.connect(str(directory / "run" / "view.sock"))
        link.sendall(json.dumps({"get": what}).encode() + b"\n")
        data = b""
        while not data.endswith(b"\n") and (more := link.recv(1 << 20)):
            data += more
        return data


def restarts(check: fixture.Check, when: str) -> None:
    """Every counted program was started once since the fixture was made, and has its data of before."""
    counted = {name: starts(check.system.root, name) for name in check.manifest["starts"]}
    expected = {name: count + 1 for name, count in check.manifest["starts"].items()}
    check.same(expected, counted, f"starts {when}")
    for name in check.manifest["servers"]:
        for node in check.system.own(name)["nodes"]:
            check.same(0, node["restarts"], f"restarts of {node['node']} {when}")


def starts(root: pathlib.Path, name: str) -> int:
    """A program writes a line into its HOME at every start; that folder was the node's in the released version."""
    server, _, node = name.partition("/")
    role = node.partition("@")[0]
    workers = (root / server / "nodes" / node, root / server / "state" / role)
    files = {(directory / "starts").resolve() for directory in workers if (directory / "starts").exists()}
    return sum(file.read_text().count("started") for file in files)


def apply(running: system.System, *words: object) -> int:
    """The revision that it made; `status` may be a kept answer while no MIC is active."""
    response = running.ask("apply", *words, "-y")
    return int(response["applied"]["version"][1])


def change(check: fixture.Check) -> None:
    """Finish what was under way, and apply one more document; programs that it does not concern keep running."""
    running, manifest = check.system, check.manifest
    if "hand_over" in manifest:
        document = running.root / manifest["hand_over"][1]
        revision = system.until(lambda: apply(running, document, "--wait", "none"), "three MICs are applied")
        running.converged(revision)
        for one in check.joining:
            check.same(0, one.wait(90), "exit code of `store join`")
    if (running.root / "files" / "change.plan").exists() and manifest["prepared"]:
        running.converged(apply(running, running.root / "files" / "change.plan"))
    elif manifest.get("prepared"):
        running.do("apply", "--prepared", "-y")
    text = running.ask("show", "active", "--document")["files"][0]["text"]
    old, new = manifest.get("replace", ['"type": "master"', '"type": "master", "description": "checked"'])
    if old not in text:
        check.fail(f"the active document does not contain {old!r}")
    (running.root / "checked.yaml").write_text(text.replace(old, new), encoding="utf-8")
    running.converged(apply(running, "checked.yaml", "-m", "by a later program"))
    running.do("kv", "put", "checked", "yes")


def joining(check: fixture.Check) -> None:
    """A server that was enrolled and one that got a join line with the released version come in."""
    running, manifest = check.system, check.manifest
    for name, file in manifest.get("enrolled", {}).items():
        running.start(name, "127.0.50.30", "--identity", running.root / file)

        def accepted(name: str = name) -> Any:
            return running.own(name)["parent"]

        system.until(accepted, f"{name} is accepted with its identity file")
    for name, (line, place, ends) in manifest.get("join", {}).items():
        at = ("--at", place, "--dir", running.directory(name), "--local-address", "127.0.50.31")
        ran = running.run("server", "join", line, *at)
        check.same(9 if time.time() >= ends else 0, ran.code, f"exit code of joining with the line of {name}")


def recovery(check: fixture.Check) -> None:
    """The master's machine is lost; its sealed keys, an old snapshot and the servers restore it."""
    running, manifest = check.system, check.manifest
    files = running.root / "files"
    if "passphrase" not in manifest or not (files / "c1.keys").exists():
        return
    response = running.ask("domains", "import", files / "branch.json", "--dry-run")
    check.same([], response["conflicts"], "conflicts with an old export of a domain")
    before = running.ask("status", codes=SETTLED)["digest"]
    running.stop("c1")
    shutil.rmtree(running.directory("c1"))
    (running.root / "passphrase").write_text(manifest["passphrase"] + "\n", encoding="utf-8")
    at = ("--dir", running.directory("c1"))
    running.do("server", "import-keys", files / "c1.keys", "--passphrase-file", running.root / "passphrase", *at)
    ask = manifest["servers"]["n1"]
    running.do("store", "recover", "--snapshot", files / "store.snapshot", "--ask", ask, "--yes", *at)
    running.start("c1", manifest["servers"]["c1"])
    system.until(lambda: running.run("status").code != 8, "the API answers")
    log_in_within(lambda: log_in(running, manifest["logins"]["ada"]))
    check.same(before, running.converged()["digest"], "digest after recovery")


def end(check: fixture.Check) -> None:
    """Stop every server; `store check` finds no damage."""
    running = check.system
    running.stop_all()
    for name in check.manifest["servers"]:
        if (running.directory(name) / "store").is_dir() or "etcd" in check.manifest:
            running.do("store", "check", "--dir", running.directory(name))


def first_starts(check: fixture.Check) -> None:
    restarts(check, "at first")


def change_without_restarts(check: fixture.Check) -> None:
    change(check)
    restarts(check, "after a change")


def parts(_name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for a fixture, in order. `more` runs while the system still has all of its servers."""
    return (
        begin,
        history,
        people,
        keys,
        servers,
        first_starts,
        change_without_restarts,
        joining,
        more,
        recovery,
        end,
    )
