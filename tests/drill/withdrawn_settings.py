"""A staged change of the kiosks' settings is aborted while its pilot is frozen. The pilot goes back all the same."""

import concurrent.futures
import json
import time

from tests.drill import changes, kiosks
from tests.drill.steps import step


def _choices(chain):
    is_frozen = time.monotonic() < chain.notes.get("frozen", 0)
    if is_frozen or not all(map(chain.is_calm, chain.branches)):
        return []
    return [(name,) for name in chain.branches]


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


@step(_choices)
def abort_frozen_settings(chain, name):
    servers, good = chain.branches[name].servers, f"good-{time.monotonic_ns()}"
    if any("kiosk" in branch.more_roles for branch in chain.branches.values()) or _apply(chain, good).returncode:
        return
    if not changes.set_role(chain, name, "kiosk", kiosks.role(chain, "1")):
        return
    _apply(chain, good, "--wait", "--min-programs", len(servers))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        pool.submit(_apply, chain, f"{good}-staged", "--stages", f"site:{name},rest", "--stage-time", "5m")
        kiosks.expect_serving(chain, servers, f"{good}-staged", "1", "the start of a stage")
        chain.must("freeze", "--site", name, "--until", "1h", "-m", "drill")
        chain.run("kv", "abort", kiosks.FOLDER)
    kiosks.expect_serving(chain, servers, good, "1", "an abort during a freeze")
    chain.must("thaw", "--site", name)
    changes.set_role(chain, name, "kiosk", None)
