"""The operator finds out from the head office why a backup has failed, over a slow line that is cut in the middle."""

import json
import threading
import time

from tests.drill import chain as chains
from tests.drill import changes, faults, network
from tests.drill.steps import step

SCRIPT = 'echo "dumping for ticket $TICKET"; sleep 3; echo "no space left" >&2; exit 3'
JOB = {
    "type": "job",
    "run_on": "all",
    "params": {"command": ["sh", "-c", SCRIPT], "follows": "db1", "parameters": ["ticket"], "retries": 1,
    "retry_delay": "1s"},
}  # fmt: skip


def _choices(chain):
    calm = [name for name in chain.branches if chain.is_calm(name) and chain.writers[name].active]
    return [(name, method) for name in calm for method in ("line", "bundle")]


def _runs(chain, name, ticket):
    """Return the runs with this ticket that the head office knows, apart from the skipped ones."""
    jobs = json.loads(chain.must("jobs", "backup", "--site", name, "--history", "-o", "json"))["jobs"]
    runs = (run for job in jobs for run in job["runs"] if run["parameters"] == {"ticket": ticket})
    return [run for run in runs if run["result"] not in {"skipped", "running"}]


def _declare(chain, name):
    """Add the job, and return whether it runs and its worker processes have become idle."""
    if "backup" not in chain.branches[name].more_roles:
        with changes.requested(chain) as result:
            changes.plain(chain)
            chain.branches[name].more_roles["backup"] = JOB
            result(chain.apply("--now", wait="40s"))

    def is_idle(server):
        nodes = json.loads(chain.must("describe", server, "-o", "json"))["nodes"]
        return any(node["state"] == "idle" for node in nodes if node["node"].startswith(f"{server}-backup"))

    return chains.until(lambda: all(map(is_idle, chain.branches[name].servers)), 40)


@step(_choices)
def diagnose_backup(chain, name, way):
    """The failed run returns over the line or in a receipt, and stays at the head office while the line is cut."""
    if not _declare(chain, name):  # a freeze or a rollout holds the change back
        return
    ticket, server = str(time.monotonic_ns()), f"{name}-a"
    faults.line(chain, name, "slow")
    cut = threading.Timer(5.0, network.set_line, (name, "cut"))
    cut.start()
    started = chain.run("run", "backup", "--site", name, "--set", f"ticket={ticket}", "--timeout", "12s")
    cut.join()
    faults.line(chain, name, "cut")
    if way == "bundle":
        changes.bundle(chain, name)
    else:
        faults.reconnect(chain, name)
        chains.until(lambda: _runs(chain, name, ticket), 30)
        faults.line(chain, name, "cut")
    time.sleep(12)
    runs = [(run["result"], run["attempts"], run["last_lines"]) for run in _runs(chain, name, ticket)]
    expected = [("failed", 2, f"dumping for ticket {ticket}\nno space left")]
    if runs != expected and started.returncode != 8:  # on a busy machine, the cut can precede the request
        chain.record.violations.append(f"P7: the history of the backup at {name} has {runs} instead of {expected}")
    machine = json.loads(chain.must("describe", server, "-o", "json"))["server"].get("machine")
    if machine is None or machine["age_s"] < 12 or not machine["disks"] or not machine["programs"]:
        chain.record.violations.append(f"P7: the last facts about the offline server {server} are {machine}")
    faults.reconnect(chain, name)
