"""What callers of a program rely on: `python -m tests.released.surface TIERCAST OUT.json`, or `--compare OLD.json
NEW.json`.

The file holds what `surface_static` finds, the schema of the configuration document, and from a running system the keys
of every answer with `-o json`, the names of metrics, and the keys of the view socket. The system is the fixture `full`,
which is checked as well. The comparison prints what was removed or changed so that a caller breaks, and exits with 1 if
there is any; additions are compatible. A file whose name ends in `.xz` is compressed.
"""

import json
import pathlib
import re
import ssl
import subprocess
import sys
import urllib.request
from typing import Any

from tests.released import check, check_0_1, fixture, records, surface_diff, system
from tests.support import collectors

FIXTURE = "full"
COMMANDS = """
version | validate first.yaml | upload first.yaml | plan changed.yaml | plan 3 --full | diff 2 3 | history | history --drafts
status | status --site north | status --not-converged | sites | servers | servers --not-converged | nodes | roles
describe n2 | show 3 | show 3 --document | audit -n 9 | whoami | context list | login ada --password-stdin
admin add zoe --no-password | admin role zoe operator | admin list | admin passwd zoe --password-stdin
admin token create zoe | admin token list | admin token revoke TOKEN | admin remove zoe -y
domains list | domains attach thing --role countn2 | domains detach thing | domains import files/branch.json --dry-run
token create --server y1 | token list --all | server join LINE --at PLACE --dir y2 | server accept ID name1
server expel name1 -y | server status --dir c2 | server check --dir y3 --address 127.0.50.77
kv put a b | kv get a | kv get app/ --prefix | kv usage | kv lease grant 30s | kv lease list | kv del a | kv txn txn.json
apply changed.yaml --dry-run | apply --prepare changed.yaml -y | apply --withdraw -y | apply changed.yaml -y
rollback --dry-run | rollback -y
"""  # noqa: E501 verbatim text
"""`events`, `watch` and `kv watch` do not end; OpenAPI describes what they print."""
MAPS = {"counts", "labels", "former", "programs"}
"""Maps whose keys are data."""
DATA = re.compile(r"\.params$|(settings|changes)\[\]\.(old|new)$|^\.\*")
"""Where a part of a configuration document stands."""
KINDS = {str: "string", bool: "boolean", int: "number", float: "number", type(None): "null"}


def static(program: str) -> dict[str, Any]:
    """What the program declares."""
    python = system.python_of(program)
    script = pathlib.Path(__file__).with_name("surface_static.py")
    made = subprocess.run([python, "-P", str(script)], capture_output=True, text=True, check=False)
    if made.returncode:
        raise system.WrongError(f"{python} cannot describe {program}: {made.stderr[-800:]}")
    found: dict[str, Any] = json.loads(made.stdout)
    schema = subprocess.run([program, "schema"], capture_output=True, text=True, check=True).stdout
    return {**found, "document": json.loads(schema)}


def keys(value: Any, path: str = "", found: dict[str, set[str]] | None = None) -> dict[str, set[str]]:
    """Every path of a JSON value with the types seen there."""
    found = {} if found is None else found
    seen = found.setdefault(path, set())
    if DATA.search(path):
        seen.add("data")
    elif isinstance(value, dict):
        seen.add("object")
        for key, one in value.items():
            keys(one, f"{path}.{'*' if path.rpartition('.')[2] in MAPS else key}", found)
    elif isinstance(value, list):
        seen.add("array")
        for one in value:
            keys(one, f"{path}[]", found)
    else:
        seen.add(KINDS[type(value)])
    return found


def _listed(found: dict[str, set[str]]) -> dict[str, list[str]]:
    return {path: sorted(kinds) for path, kinds in sorted(found.items())}


def running(checked: fixture.Check) -> dict[str, Any]:
    """What it says while a system runs."""
    cluster = checked.system
    return {"answers": answers(cluster, checked.manifest), "metrics": metrics(cluster), "view": view(cluster)}


def answers(cluster: system.System, manifest: dict[str, Any]) -> dict[str, Any]:
    """Exit code and keys of every command."""
    collectors.wait_until_settled(cluster.run)
    first = cluster.do("show", "3", "--document").out
    first = re.sub(r"(?m)^( +)reload: .*", r'\g<0>\n\1applied: ["true"]', first)  # the upgrade step for `reload`
    (cluster.root / "first.yaml").write_text(first, encoding="utf-8")
    text = cluster.do("show", "active", "--document").out
    (cluster.root / "changed.yaml").write_text(text.replace(*manifest["replace"]), encoding="utf-8")
    get, put = {"op": "get", "key": "app/leader"}, {"op": "put", "key": "x", "value": "1"}
    txn = {"compare": [{"key": "x", "number": 0}], "success": [put, get]}
    (cluster.root / "txn.json").write_text(json.dumps(txn), encoding="utf-8")
    used, other = (cluster.ask("token", "create") for _ in range(2))
    cluster.do("server", "join", used["line"], "--at", used["at"][0], "--dir", cluster.directory("name1"))
    parked = cluster.ask("status")["parked"]
    meant = {
        "ID": lambda: next(one["id"] for one in parked if one["server"].startswith("unnamed")),
        "LINE": lambda: other["line"],
        "PLACE": lambda: other["at"][0],
        "TOKEN": lambda: next(
            one["id"] for one in cluster.ask("admin", "token", "list")["tokens"] if one["name"] == "zoe"
        ),
    }
    given = {"login": manifest["logins"]["ada"][3], "admin passwd": "another password"}
    made = {}
    for line in " | ".join(COMMANDS.strip().splitlines()).split(" | "):
        words = [meant[word]() if word in meant else word for word in line.split()]
        typed = next((text for start, text in given.items() if line.startswith(start)), "")
        ran = cluster.run(*words, "-o", "json", given=typed + "\n")
        made[line] = {"exit": ran.code, "keys": _listed(_printed(ran.out))}
    return made


def _printed(text: str) -> dict[str, set[str]]:
    """Of one JSON value, or of one in each line; nothing for other text."""
    found: dict[str, set[str]] = {}
    try:
        keys(json.loads(text), "", found)
    except ValueError:
        try:
            for line in text.splitlines():
                keys(json.loads(line), "", found)
        except ValueError:
            return {}
    return found


def metrics(cluster: system.System) -> dict[str, list[str]]:
    """Labels of every metric of `/metrics`."""
    context = json.loads((cluster.root / "contexts.yaml").read_text(encoding="utf-8"))
    own = context["contexts"][context["current"]]
    server = own["server"] if isinstance(own["server"], str) else own["server"][0]
    trusted = ssl.create_default_context(cadata=own["ca"])
    with urllib.request.urlopen(f"{server}/metrics", context=trusted, timeout=20) as answer:
        lines = answer.read().decode().splitlines()
    found = {}
    for line in lines:
        if not line.startswith("#"):
            name, _, rest = line.partition("{")
            labels = [one.partition("=")[0] for one in rest.partition("}")[0].split('",') if "=" in one]
            found[name.split()[0]] = sorted(labels)
    return found


def view(cluster: system.System) -> dict[str, list[str]]:
    """Keys of `TIERCAST_SOCKET`."""
    whole = json.loads(check_0_1.ask_view(cluster.directory("c2"), "view"))
    whole["roles"] = list(whole["roles"].values())
    return _listed(keys(whole))


def _without_texts(value: Any) -> Any:
    """Descriptions may change."""
    if isinstance(value, list):
        return [_without_texts(one) for one in value]
    if not isinstance(value, dict):
        return value
    texts = {key for key in ("description", "summary", "title") if isinstance(value.get(key), str)}
    return {key: _without_texts(one) for key, one in value.items() if key not in texts}


def main() -> int:
    if sys.argv[1:2] == ["--compare"]:
        old, new = (json.loads(records.read(pathlib.Path(one))) for one in sys.argv[2:4])
        found = list(dict.fromkeys(surface_diff.differences(old, new)))
        print("\n".join(found) or "nothing that callers rely on was removed or changed")
        return 1 if found else 0
    system.isolate()
    program, out = sys.argv[1:]
    program = str(pathlib.Path(program).absolute())
    whole = static(program)
    good = check.run(program, FIXTURE, lambda checked: whole.update(running(checked)))
    text = json.dumps(_without_texts(whole), indent=1, ensure_ascii=False, sort_keys=True)
    records.write(pathlib.Path(out), text + "\n")
    return 0 if good else 1


if __name__ == "__main__":
    sys.exit(main())
