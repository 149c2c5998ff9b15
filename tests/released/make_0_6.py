"""Creates the fixture of 0.6.0, which `check_0_6` describes."""

import json
from typing import Any

from tests.released import check_0_1, check_0_4, check_0_6, fixture, make_0_5, maker, system

SERVERS = {"c1": "127.0.70.1", "n1": "127.0.71.1"}
FIRST = f"""\
schema: tiercast/2
keys:
  outbox: ["sales/{{site}}/{{server}}/"]
rollout: {{stage_time: 2s}}
applications:
  shop:
    variables: {{build: old}}
    window: "{make_0_5.WINDOW}"
    templates:
      shop:
        type: process
        params:
          artifacts: {{maps: maps/1}}
          command: [sh, -c, "echo {{var:build}} $(cat {{artifact:maps}}/own) >> lives; exec sleep 999999"]
          stop: {{scope: main, timeout: 2m}}
  signs:
    variables: {{banner: welcome}}
    rollout: {{keep: 0, auto_revert: true}}
    templates:
      signs:
        type: process
        params:
          command: [sh, -c, "echo {{var:banner}} >> lives; [ {{var:banner}}-{{site}} != winter-north ] && exec sleep 999999"]
sites:
  central:
    servers:
      c1: {{address: {SERVERS["c1"]}, roles: [signs]}}
  north:
    servers:
      n1: {{address: {SERVERS["n1"]}, roles: [shop, signs]}}
roles:
  shop: {{like: shop}}
  signs: {{like: signs}}
"""  # noqa: E501 verbatim text
RECORDED_COMMANDS = ("history --app shop", "history --app signs", "artifact list")


def _upload_artifacts(builder: maker.Maker) -> dict[str, Any]:
    """Upload two artifacts that share a file, and return the digest of each file."""
    digests = {}
    for name in ("maps/1", "maps/2"):
        folder, files = builder.root / "uploads" / name, {"shared": "a street\n" * 8000, "own": f"{name}\n"}
        folder.mkdir(parents=True)
        for path, text in files.items():
            (folder / path).write_text(text, encoding="utf-8")
        builder.do("artifact", "put", folder, "--name", name)
        digests[name] = {path: [fixture.sha256(text)] for path, text in files.items()}
    system.until(lambda: check_0_6.count_links(builder) == [2, 2], "the shared file is stored once")
    return digests


def _start_system(builder: maker.Maker) -> dict[str, Any]:
    builder.begin(SERVERS["c1"])
    builder.log_in()
    artifacts = _upload_artifacts(builder)
    builder.apply("the branch", FIRST, "--wait", "none")
    system.until(lambda: builder.ask("status", codes=check_0_1.SETTLED)["rollout"]["ready"], "c1 is ready")
    system.until(lambda: builder.join("n1", SERVERS["n1"]), "n1 joins")  # the web role may be restarting
    builder.converged()
    return {"artifacts": artifacts, "compiled": builder.ask("compile", "next.yaml")}


def _release_applications(builder: maker.Maker) -> int:
    """Release both applications, and cut the branch's power before the last release. Return that release's revision."""
    builder.apply("shop 2", FIRST.replace("old", "new"), "--app", "shop", "--wait", "scheduled")
    builder.apply("signs 2", FIRST.replace("welcome", "sale"), "--app", "signs")
    builder.kill("n1")
    system.until(lambda: not builder.ask("servers", "--site", "north")[0]["linked"], "the branch is offline")
    builder.apply("signs 3", FIRST.replace("welcome", "winter"), "--app", "signs", codes=(0, 7))
    revision: int = builder.ask("status", codes=check_0_1.SETTLED)["version"][1]
    builder.do("rollout", "pause", "--revision", revision)
    return revision


def _omit_open_outcomes(manifest: dict[str, Any]) -> None:
    """Omit the outcome of each application's last revision, which depends on whether the branch is connected."""
    last = [manifest["said"][f"history --app {name}"]["revisions"][0] for name in ("shop", "signs")]
    open_versions = [revision["version"] for revision in last]
    for revision in (*last, *manifest["found"]["revisions"]):
        if revision["version"] in open_versions:
            del revision["outcome"]


def create_teams(builder: maker.Maker) -> None:
    manifest = _start_system(builder)
    manifest["entry"] = builder.do(*check_0_6.send_command(builder, "paid"), "--wait").out
    manifest["owed_revision"] = _release_applications(builder)
    (builder.files / "passphrase").write_text(maker.PASSWORD, encoding="utf-8")
    builder.do("backup", "create", "-o", "files/hq.tcb", *check_0_4.PASSPHRASE)
    manifest["said"] = {command: builder.ask(*command.split()) for command in RECORDED_COMMANDS}
    manifest["releases"] = check_0_6.describe_releases(builder)
    manifest["found"] = builder.found()
    _omit_open_outcomes(manifest)
    builder.do("audit", "--export", "audit.jsonl")
    audit = [json.loads(line) for line in (builder.root / "audit.jsonl").read_bytes().splitlines()]
    builder.stop("c1")
    make_0_5.forget_this_machine(builder.root)
    lives = {path.parent.name: path.read_text().splitlines() for path in builder.root.glob("*/state/*/lives")}
    logins = {"ada": ["ada", "acme", "administrator", maker.PASSWORD]}
    manifest |= {
        "servers": SERVERS,
        "logins": logins,
        "audit": audit,
        "lives": lives,
        "opens": make_0_5.OPENS,
    }
    builder.pack("teams", manifest, SERVERS)
