"""Makes and checks the stored systems whose roles behave differently since 0.13.0.

- In `shared`, made by 0.1.0, two programs share a directory, and two others use the placeholders of that release.
- `unsynced`, made by 0.12.0, has a standby without `synced`.
"""

import json
from typing import Any

from tests.released import check_0_1, fixture, maker, system

ADA = {"ada": ["ada", "acme", "administrator", maker.PASSWORD]}
SHARED = {"c1": "127.0.72.1"}
UNSYNCED = {"c1": "127.0.73.1", "c2": "127.0.73.2"}
REVIEWED = ("reader", "sign", "till", "writer")


def _program(script: str, **params: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", f"{script}; exec sleep 1000000"], "ready": {"after": "1s"}, **params}


def _document(servers: dict[str, str], roles: dict[str, Any], placed: dict[str, list[str]]) -> str:
    core = {f"{kind}1": {"type": kind, "order": 1} for kind in ("mic", "dc", "ws", "ic")}
    document = {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}},
        "sites": {"central": {"type": "master_communication", "domains": ["acme"]}},
        "servers": {name: {"interfaces": {"lan": address}} for name, address in servers.items()},
        "roles": core | roles,
        "structure": {"central": placed | {"c1": [*core, *placed["c1"]]}},
    }
    return json.dumps(document, indent=1)


def make_shared(made: maker.Maker) -> None:
    made.begin(SHARED["c1"])
    made.log_in()
    sharing = {"writer": _program("echo written >> notes"), "reader": _program("touch read")}
    separate = {
        "sign": _program('echo "$TEXT" >> starts', environment={"TEXT": "${site}"}),
        "till": _program('echo "$TEXT" >> starts', environment={"TEXT": "{state}"}),
        "plain": _program('echo "$TEXT" >> starts', environment={"TEXT": "{site}"}),
    }
    roles = {name: {"type": "process", "node": "shop", "params": params} for name, params in sharing.items()}
    roles |= {name: {"type": "process", "params": params} for name, params in separate.items()}
    made.apply("programs", _document(SHARED, roles, {"c1": list(roles)}))
    made.converged(2)
    made.do("kv", "put", "app/leader", "c1")
    manifest = {"servers": SHARED, "logins": ADA, "found": made.found()}
    made.stop("c1")
    made.pack("shared", manifest, SHARED)


def make_unsynced(made: maker.Maker) -> None:
    made.begin(UNSYNCED["c1"])
    made.log_in()
    made.join("c2", UNSYNCED["c2"])
    params = _program("echo active >> starts", standby=["sleep", "1000000"], standby_on="c2")
    roles = {"db": {"type": "process", "params": params}}
    made.apply("a standby", _document(UNSYNCED, roles, {"c1": ["db"], "c2": []}))
    made.converged(2)
    made.do("kv", "put", "app/leader", "c1")
    manifest = {"servers": UNSYNCED, "logins": ADA, "found": made.found()}
    made.stop("c2")
    made.stop("c1")
    made.pack("unsynced", manifest, UNSYNCED)


def _lines(check: fixture.Check, role: str, file: str = "starts") -> list[str]:
    return (check.system.directory("c1") / "state" / role / file).read_text(encoding="utf-8").splitlines()


def _await_refused(check: fixture.Check, expected: tuple[str, ...]) -> dict[str, str]:
    """Wait until these roles are unreviewed and all others are healthy. Return the reasons."""

    def poll() -> list[Any]:
        roles = [role for node in check.system.own("c1")["nodes"] for role in node["roles"]]
        waiting = {role["role"]: role["code"] for role in roles if role["health"] != "healthy"}
        if len(roles) < 9 or waiting != dict.fromkeys(expected, "unreviewed"):
            raise system.WrongError(f"the roles that are not healthy: {waiting}")
        return roles

    return {role["role"]: role["detail"] for role in system.until(poll, f"only {expected} are refused")}


def upgrade_events(check: fixture.Check) -> list[str]:
    events = map(json.loads, check.system.do("events", "--since", "1h", "-o", "json").out.splitlines())
    return [event["reason"] for event in events if event["kind"] == "upgrade"]


def refuse_changed_programs(check: fixture.Check) -> None:
    """The affected programs do not start, also after another start of the server, and their data has moved."""
    running = check.system
    running.start("c1", SHARED["c1"])
    _await_refused(check, REVIEWED)
    running.stop("c1")
    running.start("c1", SHARED["c1"])
    reasons = _await_refused(check, REVIEWED)
    for role, cause in (("sign", "${site}"), ("till", "{state}"), ("reader", "working directory")):
        check.same([True, True], [words in reasons[role] for words in (cause, f"tiercast restart {role}")], role)
    check.same([["$central"], ["{state}"]], [_lines(check, "sign"), _lines(check, "till")], "starts while refused")
    check.same(["central"] * 3, _lines(check, "plain"), "starts of the unaffected program")
    check.same([["written"]] * 2, [_lines(check, role, "notes") for role in ("reader", "writer")], "shared data")
    check.same("off", (running.directory("c1") / "compatibility").read_text(encoding="utf-8"), "the server's mode")
    check_0_1.log_in_within(lambda: check_0_1.log_in(running, ADA["ada"]))


def review_programs(check: fixture.Check) -> None:
    """A restart or a change starts the one program that it concerns."""
    running = check.system
    running.do("restart", "till", "writer", "-y")
    _await_refused(check, ("reader", "sign"))
    check.same(["{state}", str(running.directory("c1") / "state" / "till")], _lines(check, "till"), "starts of till")
    check.same(["written"] * 2, _lines(check, "reader", "notes"), "the shared file")
    running.do("restart", "reader")
    text = running.do("show", "active", "--document").out
    (running.root / "next.json").write_text(text.replace('"${site}"', '"at {site}"'), encoding="utf-8")
    running.converged(check_0_1.apply(running, "next.json"))
    check.same(["$central", "at central"], _lines(check, "sign"), "starts of sign")
    check.same(["ended the compatibility mode 0.1"], upgrade_events(check), "events of the upgrade")


def keep_group_running(check: fixture.Check) -> None:
    """The active instance starts again, and the group has a problem that names the step."""
    running = check.system
    system.until(lambda: _lines(check, "db") == ["active"] * 2, "the active instance has started")

    def has_problem() -> bool:
        return any("`synced`" in json.dumps(one) for one in running.ask("status", codes=check_0_1.SETTLED)["problems"])

    system.until(has_problem, "a problem names `synced`", 90)


def add_synced(check: fixture.Check) -> None:
    running = check.system
    document = json.loads(running.do("show", "active", "--document").out)
    document["roles"]["db"]["params"]["synced"] = ["true"]
    (running.root / "next.json").write_text(json.dumps(document), encoding="utf-8")
    running.converged(check_0_1.apply(running, "next.json"))
    system.until(lambda: running.ask("status")["groups"][0]["state"] == "protected", "the group is protected")


STEPS: dict[str, tuple[fixture.Part, ...]] = {
    "shared": (refuse_changed_programs, check_0_1.documents, check_0_1.keys, review_programs),
    "unsynced": (check_0_1.begin, check_0_1.documents, check_0_1.keys, keep_group_running, add_synced),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (*STEPS[name], more, check_0_1.end)
