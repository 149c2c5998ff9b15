"""A program at a branch asks which shops are ready, with or without the branch's line."""

import json

from tests.drill import chain as chains
from tests.drill.steps import step

SETTLE_S = 60.0


def _powered_servers(chain):
    return [
        (name, server)
        for name, branch in chain.branches.items()
        for server in branch.servers
        if server not in chain.off
    ]


@step(_powered_servers)
def list_services(chain, name, server):
    """The ready shops are those that respond to the branch's client, and at most one database is ready."""
    services = []

    def is_true():
        done = chain.run("services", "-o", "json", on=server)
        services[:] = json.loads(done.stdout)["services"] if done.returncode == 0 else []
        ready = [one for one in services if one["state"] == "ready"]
        responding = {shop for shop, response in chain.clients[name].answers.items() if response}
        shops = {one["server"] for one in ready if one["like"] == "shop"}
        return services and shops == responding and sum("redis" in one["like"] for one in ready) <= 1

    if not chains.until(is_true, SETTLE_S):
        chain.record.violations.append(f"P4: the services on {server} do not match the shops at {name}: {services}")
