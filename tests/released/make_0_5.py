"""Makes the fixture of 0.5.0, which `check_0_5` describes."""

import json
import pathlib
import re
from typing import Any

from tests.released import check_0_1, check_0_2, check_0_5, maker, system

SERVERS = {"c1": "127.0.67.1", "n1": "127.0.68.1", "n2": "127.0.68.2"}
WINDOW, OPENS = "Sun 03:00-03:02", 3 * 86400 + 3 * 3600  # the first Sunday of 1970
FIRST = """\
schema: tiercast/2
keys:
  report: ["status/{site}/{server}/"]
  outbox: ["sales/{site}/{server}/"]
notify:
  ops: {url: "http://127.0.69.1:9093/", after: 1s}
templates:
  database:
    type: process
    params:
      command: [sh, -c, "mkdir -p data; echo row >> data/rows; echo active >> lives; exec sleep 999999"]
      standby: [sh, -c, "mkdir -p data; echo row >> data/rows; echo standby >> lives; exec sleep 999999"]
      synced: ["true"]
      data_directory: "{state}/data"
  shop:
    type: process
    params:
      command: [sh, -c, "echo old, >> lives; date +%s >> times; exec sleep 999999"]
      ready: {after: 5s}
sites:
  central:
    servers:
      c1: {address: 127.0.67.1, roles: [export]}
  north:
    servers:
      n1: {address: 127.0.68.1, roles: [shop, db1, notes]}
      n2: {address: 127.0.68.2, roles: [shop, db2]}
roles:
  export: {type: job, params: {command: [test, -e, repaired]}}
  shop: {like: shop}
  db1: {like: database, group: db, order: 1}
  db2: {like: database, group: db, order: 2}
  notes: {type: process, params: {command: [sh, -c, "echo started >> lives; exec sleep 999999"]}}
"""
RENAMED = re.sub(r"\bdb", "sales", FIRST).replace("notes", "memo")
WAITING = RENAMED.replace("old,", "new,") + "rollout: {stage_time: 3s, auto_revert: true}\n"


def _protected(made: maker.Maker) -> None:
    made.converged()
    system.until(lambda: made.ask("status")["groups"][0]["state"] == "protected", "the group is protected")


def _send(made: maker.Maker, *entries: str) -> list[str]:
    return [made.do("kv", "send", "sales/", one, "--dir", made.directory("n1")).out.strip() for one in entries]


def _fail_job(made: maker.Maker, alerts: list[dict[str, Any]]) -> dict[str, Any]:
    made.run("run", "export")
    alert = system.until(lambda: alerts, "the receiver is told of the job")[0]
    problems = made.ask("status", codes=check_0_1.SETTLED)["problems"]
    problem = next(one for one in problems if one["role"] == "export")
    return {"alert": alert, "problem": {key: problem[key] for key in ("id", "kind", "since")}}


def _wait_for_window(made: maker.Maker) -> dict[str, Any]:
    made.apply("new shops", WAITING, "--window", WINDOW, "--keep", "1", "--wait", "none")
    system.until(
        lambda: [one["sync"] for one in made.ask("servers", "--site", "north")] == ["held"] * 2,
        "the branch waits",
    )
    rollout = made.ask("rollout", "show", codes=check_0_2.IN_PROGRESS)
    fields = ("version", "digest", "state", "rollout", "stage_s", "keep", "by", "window", "auto_revert")
    return {"opens": OPENS, "rollout": {key: rollout[key] for key in fields}}


def forget_this_machine(root: pathlib.Path) -> None:
    check_0_5.relocate(root, str(root), check_0_5.NEUTRAL_ROOT)
    boot = pathlib.Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    check_0_5.relocate(root, boot, "11111111-1111-4111-8111-111111111111")
    for path in root.glob("*/machine.json"):
        stored = json.loads(path.read_bytes())
        stored["facts"] |= {"machine_id": "1" * 32, "product_uuid": "", "interfaces": []}
        stored["facts"]["directory"] = f"{check_0_5.NEUTRAL_ROOT}/{path.parent.name}"
        path.write_text(json.dumps(stored), encoding="utf-8")


def chain(made: maker.Maker) -> None:
    with check_0_5.receiver() as alerts:  # all the time, so that no notification is left to deliver
        _make(made, alerts)


def _make(made: maker.Maker, alerts: list[dict[str, Any]]) -> None:
    made.begin(SERVERS["c1"])
    made.log_in()
    made.apply("the branch", FIRST, "--wait", "none")
    system.until(lambda: made.ask("status", codes=check_0_1.SETTLED)["rollout"]["ready"], "c1 is ready")
    for name in ("n1", "n2"):
        made.join(name, SERVERS[name])
    _protected(made)
    compiled = made.ask("compile", "next.yaml")
    made.do("switchover", "db", "--yes")
    _protected(made)
    made.apply("new names", RENAMED)
    _protected(made)

    report = ("kv", "put", "status/north/n1/till", "--dir", made.directory("n1"))
    entries = _send(made, "first", "second", "third")
    made.do(*report, "open", "--wait")
    system.until(lambda: len(check_0_5.values(made, "sales/")) == len(entries), "the entries arrive")
    made.run("kv", "take", "sales/", "--", "grep", "-q", "first")
    manifest = {
        "compiled": compiled,
        **_fail_job(made, alerts),
        **_wait_for_window(made),
        "found": made.found(),
    }
    made.do("audit", "--export", "audit.jsonl")
    audit = [json.loads(line) for line in (made.root / "audit.jsonl").read_bytes().splitlines()]

    made.stop("c1")
    entries += _send(made, "fourth", "fifth")
    made.do(*report, "closed")
    made.kill("n1", "n2")
    forget_this_machine(made.root)
    lives = {path.parent.name: path.read_text().splitlines() for path in made.root.glob("*/state/*/lives")}
    logins = {"ada": ["ada", "acme", "administrator", maker.PASSWORD]}
    manifest |= {
        "servers": SERVERS,
        "logins": logins,
        "audit": audit,
        "said": {},
        "entries": entries,
        "lives": lives,
    }
    made.pack("chain", manifest, SERVERS)
