"""The operator checks that an offline branch and a hanging shop are problems, which end with their cause."""

import json

from tests.drill import chain as chains
from tests.drill import faults, promises
from tests.drill.steps import site_of, step


def _problems(chain, name):
    result = chain.run("status", "--site", name, "-o", "json")
    return None if result.returncode else [problem["id"] for problem in json.loads(result.stdout)["problems"]]


@step(lambda chain: [(name,) for name in chain.branches if chain.is_calm(name)])
def watch_outage(chain, name):
    outage = f"site_offline/{name}"
    faults.line(chain, name, "cut")
    if not chains.until(lambda: _problems(chain, name) == [outage], 40):
        chain.record.violations.append(f"P4: the offline branch {name} has the problems {_problems(chain, name)}")
    faults.reconnect(chain, name)
    if not chains.until(lambda: (found := _problems(chain, name)) is not None and outage not in found, 60):
        chain.record.violations.append(f"P4: the problem {outage} has outlived its cause")


def _serving_shops(chain):
    return [
        (server,)
        for name, branch in chain.branches.items()
        if chain.is_calm(name)
        for server in branch.pair
        if chain.clients[name].answers[server]
    ]


@step(_serving_shops)
def hang_shop(chain, server):
    """The shop crashes, and hangs when it is started again."""
    name, marker = site_of(server), chain.record.journals / f"{server}.hang"

    def is_listed():
        found = _problems(chain, name)
        return found and any(one.startswith(f"role/{server}/") and "shop" in one for one in found)

    chain.record.interrupt(server)
    marker.touch()
    if not chains.until(is_listed, promises.NOTICE_S):
        chain.record.violations.append(f"P4: the shop on {server} hangs, but the problems are {_problems(chain, name)}")
    marker.unlink()
    faults.expect_shop(chain, server)
    if not chains.until(lambda: not is_listed(), promises.NOTICE_S):
        chain.record.violations.append(f"P4: the problem of the shop on {server} has outlived its cause")
