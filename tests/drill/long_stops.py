"""The operator removes a queue worker whose job takes longer than an ordinary stop may."""

import time

from tests.drill import chain as chains
from tests.drill import changes
from tests.drill.steps import step

JOB_S = 55
WORKER = (
    f'trap wait TERM; (until [ -e "$0.begin" ]; do sleep 1; done; sleep {JOB_S}; touch "$0.done") & touch "$0.up"; wait'
)


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name)]


@step(_calm_branches)
def drain_worker(chain, name):
    """The job of each server finishes, and `status` shows the wait."""
    prefix = f"job-{time.monotonic_ns()}"
    params = {
        "command": ["sh", "-c", WORKER, f"{chain.root}/{prefix}-{{server}}"],
        "stop": {"timeout": "10m", "scope": "main"},
    }
    servers = chain.branches[name].servers

    def have_all(suffix):
        return all((chain.root / f"{prefix}-{server}.{suffix}").exists() for server in servers)

    is_added = changes.set_role(chain, name, "queue", {"type": "process", "run_on": "all", "params": params})
    is_running = is_added and chains.until(lambda: have_all("up"), 60)
    for server in servers:
        (chain.root / f"{prefix}-{server}.begin").touch()
    if not (changes.set_role(chain, name, "queue", None) and is_running):
        return
    if not chains.until(lambda: "stop.timeout" in chain.run("status", "--site", name).stdout, 30):
        chain.record.violations.append(f"P7: status does not show that the workers of {name} are draining")
    if not chains.until(lambda: have_all("done"), JOB_S + 30):
        chain.record.violations.append(f"P7: the removal of the workers of {name} has killed a job")
