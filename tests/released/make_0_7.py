"""Creates the fixture of 0.7.0, which `check_0_7` describes."""

import json
from typing import Any

from tests.released import check_0_1, check_0_7, make_0_5, maker, system

SERVERS = {"c1": "127.0.75.1", "n1": "127.0.76.1"}
SIGNS = """\
applications:
  signs:
    variables: {banner: welcome}
    templates:
      signs:
        type: process
        params:
          user: daemon
          command: [sh, -c, "echo {var:banner} $(id -un) $(grep NoNewPrivs /proc/self/status) >> lives; exec sleep 999999"]
"""  # noqa: E501 verbatim text
FIRST = f"""\
schema: tiercast/2
rollout: {{stage_time: 2s}}
grants:
  signs: {{users: [daemon]}}
{SIGNS}sites:
  central:
    servers:
      c1: {{address: {SERVERS["c1"]}}}
  north:
    servers:
      n1: {{address: {SERVERS["n1"]}, roles: [signs]}}
roles:
  signs: {{like: signs}}
"""
SHORT_TTL_S = 10.0


def _release_as_team(builder: maker.Maker) -> dict[str, Any]:
    builder.root.chmod(0o755)  # the granted user must reach its state directory
    builder.begin(SERVERS["c1"])
    builder.log_in()
    builder.apply("the branch", FIRST, "--wait", "none")
    system.until(lambda: builder.ask("status", codes=check_0_1.SETTLED)["rollout"]["ready"], "c1 is ready")
    system.until(lambda: builder.join("n1", SERVERS["n1"]), "n1 joins")  # the web role may be restarting
    builder.converged()
    team = check_0_7.create_team_token(builder)
    (builder.files / "signs.yaml").write_text(SIGNS.replace("welcome", "sale"), encoding="utf-8")
    environment = {"TIERCAST_TOKEN": team["token"]}
    builder.do("apply", "--app", "signs", "files/signs.yaml", "-y", "-m", "sale", environment=environment)
    builder.converged()
    return {"team": team, "compiled": builder.ask("compile", "next.yaml")}


def _send_requests(builder: maker.Maker) -> dict[str, Any]:
    """Write a key in the sessions of two accounts and with an ordinary idempotency key, and then overwrite it."""
    builder.do("admin", "add", "robot", "--role", "operator", "--no-password")
    robot, session = builder.ask("admin", "token", "create", "robot", "--ttl", "366d"), check_0_7.SESSION
    check_0_7.put_counter(builder, "first", f"{session}:1")
    requests = [
        {"value": "in a session", "key": f"{session}:2", "token": ""},
        {"value": "in another account's session", "key": f"{session}:2", "token": robot["token"]},
        {"value": "without a session", "key": "receipt-1", "token": ""},
    ]
    for request in requests:
        request["revision"] = check_0_7.put_counter(builder, **request)["revision"]
    builder.do("kv", "put", "counter", "overwritten")
    return {"robot": robot, "requests": requests}


def _queue_for_lock(builder: maker.Maker) -> dict[str, Any]:
    """Start a holder and a waiter, and return their leases. Both commands run until the system ends."""
    leases: dict[str, int] = {}

    def new_leases() -> set[int]:
        items = builder.ask("kv", "get", check_0_7.LOCK, "--prefix", codes=(0, 1))["items"]
        return {item["lease"] for item in items} - set(leases.values())

    for name in ("holder", "waiter"):
        builder.background(name, "", "kv", "lock", check_0_7.LOCK, "--ttl", "1h", "--", "sleep", "999999")
        (leases[name],) = system.until(new_leases, f"the {name} has a key")
    ran = builder.run("kv", "lock", check_0_7.LOCK, "--timeout", "1s", "--", "true")
    return {"queue": leases, "lock_timeout_code": ran.code}


def _put_with_lease(builder: maker.Maker, name: str, ttl_s: float) -> Any:
    lease = check_0_7.post(builder, "leases", {"ttl_s": ttl_s})["lease"]
    return check_0_7.post(builder, "put", {"key": f"presence/{name}", "value": name, "lease": lease})["revision"]


def create_grants(builder: maker.Maker) -> None:
    manifest = _release_as_team(builder) | _send_requests(builder) | _queue_for_lock(builder)
    _put_with_lease(builder, "long", 86400.0)
    manifest["said"] = {"history --app signs": builder.ask("history", "--app", "signs")}
    manifest["found"] = builder.found()
    builder.do("audit", "--export", "audit.jsonl")
    manifest["audit"] = [json.loads(line) for line in (builder.root / "audit.jsonl").read_bytes().splitlines()]
    manifest["short_revision"] = _put_with_lease(builder, "short", SHORT_TTL_S)
    builder.kill(*SERVERS)
    make_0_5.forget_this_machine(builder.root)
    lives = {path.parent.name: path.read_text().splitlines() for path in builder.root.glob("*/state/*/lives")}
    logins = {"ada": ["ada", "acme", "administrator", maker.PASSWORD]}
    builder.pack(check_0_7.NAME, manifest | {"servers": SERVERS, "logins": logins, "lives": lives}, SERVERS)
