"""The steps that check `grants`, the fixture of 0.7.0: a head office, and a branch of one server after a power cut.

- The application `signs` has a grant, and its team has made a release with its own token.
- Two accounts have used the same client session ID, and one request had an ordinary idempotency key.
- A lock has a holder and a waiter.
- One key has a long lease, and the lease of another key ends soon after the coordinator starts.

The granted program runs as the user `daemon`, so the fixture needs root.
"""

import json
import ssl
import time
import urllib.error
import urllib.request
from typing import Any

from tests.released import check_0_1, check_0_3, check_0_4, check_0_5, fixture, system

NAME = "grants"
SESSION = f"session:{'07' * 16}"
LOCK = "migration"


def send(running: system.System, path: str, body: bytes | None = None, *, token: str = "", key: str = "") -> bytes:
    """Send a request to the first server of the current context, and return the body of the response."""
    contexts = json.loads((running.root / "contexts.yaml").read_bytes())
    context = contexts["contexts"][contexts["current"]]
    server = context["server"] if isinstance(context["server"], str) else context["server"][0]
    headers = {"Authorization": f"Bearer {token or context['token']}", "Content-Type": "application/json"}
    headers |= {"Idempotency-Key": key} if key else {}
    request = urllib.request.Request(f"{server}{path}", body, headers)
    tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata=context["ca"]))
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
    with opener.open(request, timeout=system.COMMAND_S) as response:
        return response.read()


def post(running: system.System, operation: str, body: dict[str, Any], *, token: str = "", key: str = "") -> Any:
    """Send a request for keys with an optional idempotency key. Return the response, or the status of an error."""
    path = f"/api/admin/v1/kv/{operation}"
    try:
        return json.loads(send(running, path, json.dumps(body).encode(), token=token, key=key))
    except urllib.error.HTTPError as error:
        with error:
            return {"status": error.code}


def put_counter(running: system.System, value: str, key: str, token: str = "") -> Any:
    return post(running, "put", {"key": "counter", "value": value}, token=token, key=key)


def create_team_token(running: system.System) -> Any:
    scopes = ("--scope", "cfg:r", "--scope", "deploy:signs")
    return running.ask("admin", "token", "create", "signs-ci", *scopes, "--ttl", "366d")


def _expect_starts(check: fixture.Check, *banners: str) -> None:
    expected = [f"{banner} daemon NoNewPrivs: 1" for banner in banners]
    system.until(lambda: len(check_0_3.new_lives(check, "signs")) >= len(expected), "the signs start")
    check.same(expected, check_0_3.new_lives(check, "signs"), "the starts of the signs")


def start_branch(check: fixture.Check) -> None:
    """Without a coordinator, the program starts as the granted user and cannot gain privileges."""
    root = check.system.root
    check_0_5.relocate(root, check_0_5.NEUTRAL_ROOT, str(root))
    root.chmod(0o755)  # the granted user must reach its state directory
    check.system.start("n1", check.manifest["servers"]["n1"])
    _expect_starts(check, "sale")


def repeat_requests(check: fixture.Check) -> None:
    """A repeated request returns its first revision and writes nothing. The session then continues."""
    running, robot = check.system, check.manifest["robot"]
    for request in check.manifest["requests"]:
        if not request["token"] or time.time() < robot["expires"]:
            response = put_counter(running, request["value"], request["key"], request["token"])
            check.same({"revision": request["revision"], "repeated": True}, response, request["value"])
    check.same({"status": 422}, put_counter(running, "other", f"{SESSION}:2"), "a reused idempotency key")
    check.same(["overwritten"], check_0_5.values(running, "counter"), "the key after the repetitions")
    put_counter(running, "next", f"{SESSION}:3")
    check.same(["next"], check_0_5.values(running, "counter"), "the key after the session's next request")


def release_lock(check: fixture.Check) -> None:
    """A new caller gets the lock only after both the holder and the waiter have left."""
    running = check.system
    for name, lease in check.manifest["queue"].items():
        ran = running.run("kv", "lock", LOCK, "--timeout", "1s", "--", "echo", "locked")
        check.same([check.manifest["lock_timeout_code"], ""], [ran.code, ran.out], f"a caller behind the {name}")
        running.do("kv", "lease", "revoke", lease)
    check.same("locked\n", running.do("kv", "lock", LOCK, "--", "echo", "locked").out, "the next holder")


def roll_back_as_team(check: fixture.Check) -> None:
    """The team's token undoes the team's release, but can neither exceed the grant nor change the platform."""
    running, stored = check.system, check.manifest["team"]
    token = stored if time.time() < stored["expires"] else create_team_token(running)
    environment = {"TIERCAST_TOKEN": token["token"]}
    section = (running.root / "files/signs.yaml").read_text(encoding="utf-8")
    (running.root / "root.yaml").write_text(section.replace("daemon", "root"), encoding="utf-8")
    for command, code in {"validate --app signs root.yaml": 3, "rollback --app default --to 1 --dry-run": 9}.items():
        ran = running.run(*command.split(), environment=environment)
        check.same(code, ran.code, f"exit code of `{command}` with the team's token")
    running.converged()
    running.do("rollback", "--app", "signs", "-y", environment=environment)
    _expect_starts(check, "sale", "welcome")


def expire_key(check: fixture.Check) -> None:
    """The key with the short lease is deleted after the restart, and the key with the long lease stays."""
    running = check.system
    system.until(lambda: check_0_5.values(running, "presence/") == ["long"], "the short lease expires")
    stored = running.do("kv", "get", "presence/short", "--rev", check.manifest["short_revision"], "-o", "value")
    check.same("short", stored.out, "the key before it expired")


def wait_for_branch(check: fixture.Check) -> None:
    """The history shows the active revision as running until the branch has reported."""
    check.system.converged()


def parts(_name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for the fixture, in order."""
    stored = (check_0_4.head_office, wait_for_branch, check_0_4.history, check_0_4.source, check_0_1.keys)
    changes = (repeat_requests, release_lock, roll_back_as_team, expire_key)
    return (start_branch, *stored, *changes, more, check_0_1.end)
