"""Follows the manual's downgrade with a system that this version created: `python -m tests.released.downgrade OLD NEW`.

The system has a standby group, has been switched over, and has used published keys. After the downgrade and after the
next upgrade, exactly one instance must be active, and changes must work. `--order` gives the order of the servers, in
which `n1+n2` stands for two servers that are stopped together.
"""

import argparse
import json
import pathlib
import sys
import tempfile
from collections.abc import Sequence
from typing import Any

from tests.released import maker, session_script, system

PLACES = {"c1": "127.0.61.1", "n1": "127.0.62.1", "n2": "127.0.62.2", "n3": "127.0.62.3"}
INSTANCES = {"n1": "db1", "n2": "db2"}
ORDERS = ("c1,n1,n2,n3", "n2,n1,n3,c1", "n1+n2+n3,c1", "n1+n2+n3+c1", "c1,n2+n1+n3")
WITHIN_S = 120.0


def _document(*, word: str = "", **sections: Any) -> str:
    params = {"command": ["sh", "-c", "exec sleep 9999"], "standby": ["sleep", "9999"], "synced": ["true"]}
    instances = {
        role: {"group": "db", "order": order, "params": params} for order, role in enumerate(INSTANCES.values(), 1)
    }
    whole = session_script.document(PLACES["c1"], **instances)
    whole["domains"]["branch"] = {"fqdn": "branch.acme.example"}
    whole["sites"]["north"] = {"type": "communication", "domains": ["branch"], "description": word}
    whole["servers"] = {name: {"interfaces": {"lan": address}} for name, address in PLACES.items()}
    whole["roles"] |= {relay: {"type": "ic", "order": 1} for relay in ("icc1", "icn1")}
    north = {name: [role] for name, role in INSTANCES.items()} | {"n3": ["icn1"]}
    whole["structure"] = {"central": {"c1": ["mic1", "dc1", "ws1", "icc1"]}, "north": north}
    return json.dumps(whole | sections)


def _one_is_active(running: system.System, when: str) -> None:
    def poll() -> bool:
        instances = running.ask("describe", "db1")["instances"]
        if sorted(one["does"] for one in instances) != ["active", "synced"]:
            raise system.WrongError(json.dumps(instances))
        return True

    system.until(poll, f"one instance is active and the other synced {when}", WITHIN_S)
    print(f"  ok     one instance is active {when}", flush=True)


def _replace(running: maker.Maker, step: str, program: str) -> None:
    servers = step.split("+")
    for server in servers:
        running.stop(server)
    for server in servers:
        running.programs[server] = program
        running.start(server, PLACES[server])
    system.until(lambda: all(running.own(server)["parent"] for server in servers), f"{step} is connected", WITHIN_S)
    running.converged(None, WITHIN_S)
    _one_is_active(running, f"after {step} was replaced")


def _story(running: maker.Maker, old: str, new: str, order: Sequence[str]) -> None:
    release = running.ask("version", program=old)["tiercast"]
    running.begin(PLACES["c1"])
    running.log_in()
    for name in list(PLACES)[1:]:
        running.join(name, PLACES[name])
    system.until(lambda: len(running.ask("status")["parked"]) == len(PLACES) - 1, "the branch has joined")
    running.apply("keys", _document(schema="tiercast/2", keys={"publish": ["flags/"]}))
    running.do("kv", "put", "flags/x", "on")
    running.do("check-downgrade", release)
    running.apply("no keys", _document())
    _one_is_active(running, "at first")
    running.do("switchover", "db", "-y")
    system.until(lambda: running.do("check-downgrade", release), "nothing stands in the way", WITHIN_S)
    for word, program in (("downgraded", old), ("upgraded", new)):
        for step in order:
            _replace(running, step, program)
        running.apply(word, _document(word=word))
        running.do("kv", "get", "flags/x")


def play(old: str, new: str, order: Sequence[str]) -> list[str]:
    """Return what did not hold."""
    with tempfile.TemporaryDirectory(prefix="tf-") as place:
        root = pathlib.Path(place)
        with maker.Maker(new, root, root) as running:
            try:
                _story(running, old, new, order)
            except system.WrongError as wrong:
                return [str(wrong), *system.problems(root, 15)]
    return []


def main() -> int:
    system.isolate()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=pathlib.Path)
    parser.add_argument("new", type=pathlib.Path)
    parser.add_argument("--order", default=ORDERS[0])
    given = parser.parse_args()
    failures = play(str(given.old.absolute()), str(given.new.absolute()), given.order.split(","))
    print("\n".join(failures) or "everything held", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
