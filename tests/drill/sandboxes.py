"""The operator adds a program with a sandbox, and removes it after its server agent has been replaced."""

import time

from tests.drill import chain as chains
from tests.drill import changes
from tests.drill.steps import step

SANDBOX = {"no_new_privileges": True, "private_tmp": True, "read_only_system": True}
IS_CONFINED = "grep -q 'NoNewPrivs:.1' /proc/self/status && ! test -w /etc"


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name)]


@step(_calm_branches)
def confine_program(chain, name):
    """The command and its hook are confined and share a private /tmp, which disappears with the role."""
    note = f"note-{time.monotonic_ns()}"
    params = {
        "command": ["sh", "-c", f"{IS_CONFINED} && touch /tmp/{note} {note}.up; exec sleep infinity"],
        "post_stop": ["sh", "-c", f"{IS_CONFINED} && test -e /tmp/{note} && touch {note}.done"],
        "sandbox": SANDBOX,
    }
    servers = chain.branches[name].servers

    def have_all(suffix):
        return all(any((chain.root / server).glob(f"state/*/{note}.{suffix}")) for server in servers)

    def is_removed():
        return not any(any((chain.root / server).glob(f"nodes/*/*/*/tmp/{note}")) for server in servers)

    if not changes.set_role(chain, name, "confined", {"type": "process", "run_on": "all", "params": params}):
        return
    if not (is_running := chains.until(lambda: have_all("up"), 60)):
        chain.record.violations.append(f"the program of {name} does not run in its sandbox")
    if servers[-1] not in chain.launchers:
        chain.kill_agent(servers[-1])
    if not (changes.set_role(chain, name, "confined", None) and is_running):
        return
    if not chains.until(lambda: have_all("done") and is_removed(), 60):
        chain.record.violations.append(f"post_stop has missed the sandbox in {name}, or the private /tmp remains")
