"""A copy of a branch server's disk boots beside the original."""

import subprocess

from tests.drill import chain as chains
from tests.drill import faults, network
from tests.drill.steps import site_of, step


def _calm_servers(chain):
    calm = [branch for name, branch in chain.branches.items() if chain.is_calm(name)]
    return [(server,) for branch in calm for server in branch.servers]


@step(_calm_servers)
def clone_disk(chain, server):
    """The copy is reported, and every command runs on the original."""
    number = chain.notes["clones"] = chain.notes.get("clones", 0) + 1
    copy = f"copy{number}"
    faults.power_cut(chain, server)
    subprocess.run(["cp", "--archive", chain.root / server, chain.root / copy], check=True)
    # The machines share a kernel, so the copy would stop the programs in the original's cgroups.
    for record in list((chain.root / copy).rglob("control-group")):
        record.unlink()
    faults.power_on(chain, server)
    network.add_machine(copy, site_of(server), 100 + number)
    chains.until(lambda: chain.run("exec", "--on", server, "--", "true").returncode == 0, 90)
    chain.power_on(copy)
    address, outputs = network.address(site_of(server), 100 + number), []

    def is_reported():
        outputs.append(chain.run("exec", "--on", server, "--", "ip", "-brief", "address").stdout)
        return address in chain.run("status", "-o", "json").stdout

    if not chains.until(is_reported, 90):
        chain.record.violations.append(f"P4: the status does not report the clone of {server}")
    if any(address in output for output in outputs) or not any(outputs):
        chain.record.violations.append(f"P4: commands for {server} printed {outputs}")
    chain.power_off(copy)
    chain.off.discard(copy)
