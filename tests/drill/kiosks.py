"""A role with `settings` gets a wrong value, and must run again without an operator, whatever happens next."""

import time

from tests.drill import chain as chains
from tests.drill import changes, faults
from tests.drill.steps import step

FOLDER = "flags/kiosk/"
RECOVERY_S = 120
WRONG_VALUES = ("exits", "exits-late", "hangs")
KIOSK = """
sleep 2
case $FLAGS_KIOSK_MODE in exits) echo unusable mode; exit 1;; hangs) exec sleep infinity;; esac
for second in $(seq 100000); do
  echo "$FLAGS_KIOSK_MODE $VERSION" > "$0"; sleep 1
  case "$FLAGS_KIOSK_MODE $second" in "exits-late 5" | "exits-later 40") exit 1;; esac
  [ ! -e "$0.crash" ] || { rm "$0.crash"; exit 1; }
done
"""


def _choices(chain):
    if time.monotonic() < chain.notes.get("frozen", 0):
        return []
    return [(name, wrong) for name in chain.branches if chain.is_calm(name) for wrong in WRONG_VALUES]


def role(chain, version, name="kiosk"):
    file = f"{chain.root}/{name}-{{server}}"
    params = {
        "command": ["sh", "-c", KIOSK, file],
        "environment": {"VERSION": version},
        "settings": FOLDER,
        "pre_start": ["rm", "-f", file],
        "ready": {"exec": ["test", "-e", file]},
        "start_timeout": "20s",
    }
    return {"type": "process", "run_on": "all", "params": params}


def expect_serving(chain, servers, mode, version, after):
    since = time.time()  # noqa: TID251 it is compared with the times of files

    def serves(server):
        file = chain.root / f"kiosk-{server}"
        try:
            return file.stat().st_mtime > since and file.read_text(encoding="utf-8").split() == [mode, version]
        except FileNotFoundError:
            return False

    if not chains.until(lambda: all(map(serves, servers)), RECOVERY_S):
        down = [server for server in servers if not serves(server)]
        chain.record.violations.append(f"P7: after {after}, the kiosks of {down} do not run with {mode}")


def _release(chain, name, version):
    with changes.requested(chain) as result:
        changes.plain(chain)
        chain.branches[name].more_roles["kiosk"] = role(chain, version)
        result(done := chain.apply("--now", wait=f"{RECOVERY_S}s"))
    if done.returncode == changes.FAILED and "kiosk" in done.stderr:
        chain.record.violations.append(f"P7: a release is blamed for the kiosk's settings: {done.stderr}")
    return done.returncode not in changes.REJECTED


@step(_choices)
def misconfigure_kiosk(chain, name, wrong):
    """The kiosk returns to its good value, also after a power cut without a line, and through a release."""
    servers, good = chain.branches[name].servers, f"good-{time.monotonic_ns()}"
    chain.must("kv", "put", f"{FOLDER}mode", good, *chain.no_wait)
    if "kiosk" in chain.branches[name].more_roles or not changes.set_role(chain, name, "kiosk", role(chain, "1")):
        return
    expect_serving(chain, servers, good, "1", "its start")
    time.sleep(2)  # the first values are saved when the probe has passed
    chain.must("kv", "put", f"{FOLDER}mode", wrong, *chain.no_wait)
    if not chains.until(lambda: FOLDER in chain.run("status", "--site", name).stdout, RECOVERY_S):
        chain.record.violations.append(f"P7: status does not name the folder that the kiosks of {name} reject")
    expect_serving(chain, servers, good, "1", "a wrong value")
    faults.line(chain, name, "cut")
    faults.power_cut(chain, servers[-1])
    faults.power_on(chain, servers[-1])
    expect_serving(chain, servers, good, "1", "a power cut")
    faults.reconnect(chain, name)
    if _release(chain, name, "2"):
        expect_serving(chain, servers, good, "2", "a release")
    chain.must("kv", "put", f"{FOLDER}mode", good, *chain.no_wait)
    changes.set_role(chain, name, "kiosk", None)
