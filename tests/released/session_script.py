"""A scripted session of ordinary commands and requests. `session` plays it."""

import copy
import json
from typing import Any

from tests.released import session_player, system
from tests.support import collectors

CFG = "/api/admin/v1/cfg"
PROBE = """\
echo run >> "data-of-$1"
until [ -e "$OUT/$2.started" ] || [ "$1" = "$2" ]; do sleep 0.05; done
{
  echo "arguments=$*"
  echo "runs=$(grep -c run "data-of-$1")"
  echo "home is the working directory=$([ "$HOME" = "$(pwd)" ] && echo yes)"
  echo "sees the data of $2=$([ -e "data-of-$2" ] && echo yes)"
  echo "finds its files by a relative path=$([ -e "files/$1/probe.sh" ] && echo yes)"
  echo "socket=$([ -S "$TIERCAST_SOCKET" ] && echo yes)"
  env | grep -E '^(PATH|LANG|GREETING|TIERCAST_(SERVER|SITE|ADDRESS))='
  cat "$(dirname "$0")/texts"
} > "$OUT/$1.new"
touch "$OUT/$1.started"
mv "$OUT/$1.new" "$OUT/$1.report"
exec sleep 9999
"""
TEXTS = """\
place={server} {address} {role} {site}
state placeholder={state}
address of a role={address:ws1}
port of a role={port:ws1}
double braces={{site}}
percent sign=%{site}
dollar sign=${site}
other braces={ "a": {other} } {port:d}
"""


def document(address: str, **programs: dict[str, Any]) -> dict[str, Any]:
    """Return the document of one server with these roles of type `process`."""
    core = {name: {"type": name[:-1], "order": 1} for name in ("mic1", "dc1", "ws1")}
    return {
        "schema": "tiercast/1",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}},
        "sites": {"central": {"type": "master", "description": "head office", "domains": ["acme"]}},
        "servers": {"c1": {"interfaces": {"lan": address}}},
        "roles": {**core, **{name: {"type": "process", **role} for name, role in programs.items()}},
        "structure": {"central": {"c1": [*core, *programs]}},
    }


def _probe(player: session_player.Player, name: str, neighbour: str, greeting: str = "hello {site}") -> Any:
    return {
        "params": {
            "command": ["sh", "{files}/probe.sh", name, neighbour, "{server}"],
            "environment": {"OUT": str(player.system.root), "GREETING": greeting},
            "files": {"probe.sh": PROBE, "texts": TEXTS},
            "ready": {"exec": ["test", "-e", f"{player.system.root}/{name}.started"]},
        }
    }


def documents(player: session_player.Player) -> None:
    player.write("base.json", document(player.address))
    player.write("wrong.json", document(player.address, web={"params": {"command": []}}))
    player.commands("""
        validate base.json -o json | validate wrong.json -o json | validate missing.json | fmt base.json | schema | completion bash
        plan wrong.json | apply wrong.json -y | apply base.json | apply --no-such-option | no-such-command
        plan base.json -o json | apply base.json --dry-run -o json | upload base.json -o json | apply base.json -y -o json
        plan base.json --detailed-exitcode | history --drafts -o json | show 99 | describe nobody
    """)  # noqa: E501 verbatim text


def programs(player: session_player.Player) -> None:
    roles = {
        "api": {"node": "shop", **_probe(player, "api", "api")},
        "db": {"node": "shop", **_probe(player, "db", "api")},
        "solo": _probe(player, "solo", "api"),
    }
    player.write("programs.json", document(player.address, **roles))
    player.commands("""
        plan programs.json --detailed-exitcode | apply programs.json -y --if-revision 99
        apply programs.json -y -m programs -o json | apply programs.json -y -o json
    """)
    for name in roles:
        player.report(name, f"program {name}")
    collectors.wait_until_settled(player.system.run)
    player.commands("""
        status -o json | status --site central -o json | sites -o json | servers -o json | nodes -o json | roles -o json
        describe c1 -o json | history -o json | show active -o json | diff 2 3 -o json | server status --dir c1 -o json
    """)
    roles["solo"] = _probe(player, "solo", "api", greeting="good day")
    player.write("changed.json", document(player.address, **roles))
    player.commands(
        "apply --prepare changed.json -y -o json | apply --withdraw -y | plan changed.json --out change.plan"
    )
    player.commands("apply change.plan -y -o json")
    player.report("solo", "program solo after a change")
    player.commands("rollback --dry-run -o json | rollback -y -o json")
    player.report("solo", "program solo after a rollback")


def keys(player: session_player.Player) -> None:
    put, get = {"op": "put", "key": "lock", "value": "me"}, {"op": "get", "key": "lock"}
    player.write("txn.json", {"compare": [{"key": "lock", "number": 0}], "success": [put], "failure": [get]})
    player.command("kv put app/lines", given="one\ntwo\n")
    player.commands("""
        kv put app/leader n1 -o json | kv put app/city Zürich -o json | kv get app/leader -o value | kv get app/lines -o value
        kv get app/city -o plain | kv get app/leader -o json | kv get app/ --prefix -o name | kv get app/ --prefix -o value
        kv get app/ --prefix --limit 1 -o json | kv get nothing -o value | kv get nothing/ --prefix -o json | kv get
        kv txn txn.json -o json | kv txn txn.json -o json | kv del lock -o json | kv del lock -o json | kv usage -o json
        kv lease grant 10m -o json | kv lease list -o json | kv put held x --lease 999999 | kv del app/ --prefix -y -o json
    """)  # noqa: E501 verbatim text


def accounts(player: session_player.Player) -> None:
    player.commands("""
        whoami -o json | context list -o json | admin add zoe --no-password -o json | admin add zoe --no-password
        admin role zoe operator -o json | admin token create zoe -o json | admin list -o json | admin role nobody viewer
        domains list -o json | domains attach thing --role solo -o json | domains detach thing | admin remove zoe -y
        token create --server n9 -o json | token list -o json
    """)


def requests(player: session_player.Player) -> None:
    for path in (
        "status",
        "servers",
        "servers/c1",
        "servers/nobody",
        "nodes",
        "roles",
        "revisions",
        "revisions/2",
    ):
        player.request("GET", f"{CFG}/{path}")
    player.request("GET", "/api/monitor/v1/system/state")
    player.request("GET", "/livez")
    player.request("GET", f"{CFG}/status", token=False)
    player.request("DELETE", f"{CFG}/status")
    for verb, file in (("validate", "wrong"), ("plan", "base"), ("apply", "wrong"), ("apply", "programs")):
        source = {"files": [{"name": "a.json", "text": (player.system.root / f"{file}.json").read_text()}]}
        player.request("POST", f"{CFG}/{verb}", {"source": source})
    player.request("POST", f"{CFG}/rollback", {"to": 2, "if_revision": 1})
    player.request("POST", f"{CFG}/rollback", {"no_such_field": 1})


def failures(player: session_player.Player) -> None:
    player.write("broken.json", document(player.address, broken={"params": {"command": ["no-such-program"]}}))
    player.command("apply broken.json -y --allow-removals 3", name="apply broken.json -y")
    player.command("status")
    player.command("apply broken.json -y", name="apply of the failed revision again")
    marker = player.system.root / "slow.started"
    slow = {"command": ["sh", "-c", f"touch {marker}; exec sleep 9999"], "ready": {"after": "200s"}}
    player.write("slow.json", document(player.address, slow={"params": slow}))
    superseded = player.system.background("apply", "", "apply", "slow.json", "-y")
    system.until(marker.exists, "the slow program has started")
    player.command("apply base.json -y")
    player.record("apply that another one supersedes", {"exit": superseded.wait(system.COMMAND_S)})


def sites(player: session_player.Player) -> None:
    one = document(player.address)
    one["sites"]["central"]["type"] = "master_communication"
    one["roles"]["icc1"] = {"type": "ic", "order": 1}
    one["structure"]["central"]["c1"].append("icc1")
    two = copy.deepcopy(one)
    two["domains"]["branch"] = {"fqdn": "branch.acme.example"}
    two["sites"]["north"] = {"type": "communication", "domains": ["branch"]}
    two["servers"]["n1"] = {"interfaces": {"lan": "127.0.59.2"}}
    two["roles"]["icn1"] = {"type": "ic", "order": 1}
    two["structure"]["north"] = {"n1": ["icn1"]}
    player.write("one-site.json", one)
    player.write("two-sites.json", two)
    player.commands("apply one-site.json -y | apply two-sites.json -y | status")
    player.command("apply one-site.json -y", name="apply that closes a site")
    player.command("apply one-site.json -y", environment={"TIERCAST_ALLOW_REMOVALS": "100"})
    player.command("apply two-sites.json -y")
    script = {"command": ["sh", "{files}/web.js"], "files": {"web.js": "server.listen({port:PORT});\n"}}
    (player.system.root / "javascript.json").write_text(json.dumps(document(player.address, web={"params": script})))
    player.command("validate javascript.json")
    player.command("rollback -y", name="rollback of the revision that opened a site")


CHAPTERS = (documents, programs, keys, accounts, requests, failures, sites)
