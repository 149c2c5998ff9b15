"""The active coordinator's store gets a key that the other members lack, and the operator repairs it."""

import json

from tests.drill import chain as chains
from tests.drill import coordinators
from tests.drill.steps import step
from tests.support import planted_keys

NOTICE_S = 120


@step(lambda chain: [()] if len(chain.coordinators) > 1 and not chain.off & set(chain.coordinators) else [])
def diverge_coordinator(chain):
    def reported():
        result = chain.run("status", "-o", "json")
        problems = json.loads(result.stdout).get("problems") if result.stdout else None
        return None if problems is None else [one["summary"] for one in problems if one["id"] == "store/contents"]

    def expect(condition, violation):
        if not chains.until(condition, NOTICE_S):
            chain.record.violations.append(f"P4: {violation}")

    server = coordinators.active(chain)
    chain.power_off(server)
    planted_keys.add_to_snapshot(chain.root / server / "store")
    chain.power_on(server)
    expect(lambda: any(server in summary for summary in reported() or ()), f"the contents of {server} are not reported")
    expect(lambda: coordinators.active(chain) != server, f"the diverged coordinator on {server} is active")
    chain.power_off(server)
    chain.must("store", "rejoin", on=server)
    chain.power_on(server)
    expect(lambda: reported() == [], f"the contents of {server} are still reported after the repair")
