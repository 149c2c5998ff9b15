"""A change of the kiosks' settings is staged. A wrong value never passes its first stage, and a good one never goes
back, although a kiosk crashes once, or the pilot's kiosks are scaled or renamed.
"""

import concurrent.futures
import json
import re
import time

from tests.drill import chain as chains
from tests.drill import changes, faults, kiosks
from tests.drill.steps import step


def _crash(chain, name):
    (chain.root / f"kiosk-{chain.branches[name].servers[0]}.crash").touch()


def _scale(chain, name):
    if changes.set_role(chain, name, "stand", kiosks.role(chain, "1", "stand")):
        changes.set_role(chain, name, "stand", None)


def _rename(chain, name):
    with changes.requested(chain) as result:
        changes.plain(chain)
        roles = chain.branches[name].more_roles
        roles["booth"] = roles.pop("kiosk")
        result(chain.apply("--now", wait="10s"))


DISTURBANCES = {"crash": _crash, "scale": _scale, "rename": _rename}
"""What can happen at the pilot while its kiosks run with the staged value."""


def _choices(chain):
    is_calm = all(map(chain.is_calm, chain.branches)) and time.monotonic() >= chain.notes.get("frozen", 0)
    if not is_calm or len(chain.branches) < 2:
        return []
    usual = [(value, fault) for value in ("good", "exits", "exits-late") for fault in ("none", "cut")]
    return usual + [("good", fault) for fault in DISTURBANCES] + [("exits-later", "none"), ("exits-later", "rename")]


def _apply(chain, mode, *options):
    (chain.root / "kiosk.json").write_text(json.dumps({"mode": mode}), encoding="utf-8")
    (chain.root / "kiosk.schema.json").write_text('{"properties": {"mode": {"type": "string"}}}', encoding="utf-8")
    return chain.run(
        "kv",
        "apply",
        "kiosk.json",
        kiosks.FOLDER,
        "--schema",
        "kiosk.schema.json",
        "--yes",
        *(options or chain.no_wait),
    )


def _all_confirm(chain, servers):
    found = chain.run("kv", "readers", kiosks.FOLDER, "-o", "json")
    listed = [] if found.returncode else json.loads(found.stdout)["readers"]
    return {one["server"] for one in listed if one["state"] == "current" and one["ready_s"] is not None} >= set(servers)


@step(_choices)
def stage_kiosk_settings(chain, value, fault):
    """With `cut`, the last branch is offline throughout, which must neither fail the change nor show it the value."""
    pilot, *_, last = names = list(chain.branches)
    servers, good = [one for name in names for one in chain.branches[name].servers], f"good-{time.monotonic_ns()}"
    if any("kiosk" in branch.more_roles for branch in chain.branches.values()) or _apply(chain, good).returncode:
        return
    placed = [name for name in names if changes.set_role(chain, name, "kiosk", kiosks.role(chain, "1"))]
    if placed == names:
        if not chains.until(lambda: _all_confirm(chain, servers), kiosks.RECOVERY_S):
            chain.record.violations.append("keys: not all kiosks confirm their first settings")
        if fault == "cut":
            faults.line(chain, last, "cut")
        mode = f"good-{time.monotonic_ns()}" if value == "good" else value
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            command = pool.submit(_apply, chain, mode, "--stages", f"site:{pilot},rest", "--stage-time", "2s")
            if fault in DISTURBANCES:
                kiosks.expect_serving(chain, chain.branches[pilot].servers, mode, "1", "the start of a stage")
                DISTURBANCES[fault](chain, pilot)
        done = command.result()
        blame = re.search(rf"stage 1 of 2: (rejected by {pilot}-|{pilot}-.* failed twice)", done.stdout)
        is_stopped = done.returncode == changes.FAILED and blame is not None
        if not (done.returncode == 0 if value == "good" else is_stopped):
            chain.record.violations.append(f"keys: the staged value {value} has ended with {done.stdout}{done.stderr}")
        if fault == "cut":
            faults.reconnect(chain, last)
        kiosks.expect_serving(chain, servers, mode if value == "good" else good, "1", "a staged change")
        _apply(chain, mode if value == "good" else good)  # as a revert in git, which closes the problem
    for name in placed:
        changes.set_role(chain, name, "booth" if "booth" in chain.branches[name].more_roles else "kiosk", None)
