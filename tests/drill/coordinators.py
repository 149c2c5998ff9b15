"""The head office has three coordinators, of which the active one fails."""

import json

from tests.drill import chain as chains
from tests.drill import network
from tests.drill.steps import step

MOVE_S = 180
TAKEOVER_S = 60


def add(chain):
    """Add two coordinators to the running system, as the manual describes."""
    for number in (2, 3):
        network.add_machine(f"hq{number}", network.HEAD_OFFICE, number)
        chain.join(f"hq{number}")
        chain.coordinators.append(f"hq{number}")

    def has_moved():
        chain.apply("--now", wait="60s")
        rollout = chain.run("rollout", "-o", "json")
        is_done = rollout.returncode == 0 and json.loads(rollout.stdout)["state"] == "done"
        return is_done and "mic3" in chain.run("roles").stdout

    if not chains.until(has_moved, MOVE_S):
        raise chains.SetupError(f"the coordinators were not added:\n{chain.run('rollout').stdout}")
    addresses = (network.address(network.HEAD_OFFICE, number) for number in (1, 2, 3))
    chain.must("context", "servers", *(f"https://{address}:8443" for address in addresses))


def active(chain):
    """Return the server of the active coordinator, which is the only one on which `server rotation` works."""

    def find():
        return next(
            (one for one in chain.coordinators if not chain.run("server", "rotation", on=one).returncode),
            None,
        )

    if len(chain.coordinators) == 1:
        return chain.coordinators[0]
    found = []
    if not chains.until(lambda: found.append(find()) or found[-1], TAKEOVER_S):
        raise chains.SetupError("no coordinator is active")
    return found[-1]


@step(lambda chain: [()] if len(chain.coordinators) > 1 else [], weight=4)
def lose_coordinator(chain):
    """The active coordinator loses power. Another one must take over before it returns."""
    lost = active(chain)
    chain.power_off(lost)
    if not chains.until(lambda: chain.run("history").returncode == 0, TAKEOVER_S):
        chain.record.violations.append(f"P7: no coordinator has taken over from {lost}")
    chain.power_on(lost)
