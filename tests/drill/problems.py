"""The operator checks that an offline branch is exactly one problem, which ends when the branch returns."""

import json

from tests.drill import chain as chains
from tests.drill import faults
from tests.drill.steps import step


def _problems(chain, name):
    result = chain.run("status", "--site", name, "-o", "json")
    return None if result.returncode else [problem["id"] for problem in json.loads(result.stdout)["problems"]]


@step(
    lambda chain: [
        (name,) for name in chain.branches if chain.is_calm(name) and chain.offers("notify", "test")
    ]
)
def watch_outage(chain, name):
    outage = f"site_offline/{name}"
    faults.line(chain, name, "cut")
    if not chains.until(lambda: _problems(chain, name) == [outage], 40):
        chain.record.violations.append(
            f"P4: the offline branch {name} has the problems {_problems(chain, name)}"
        )
    faults.reconnect(chain, name)
    if not chains.until(lambda: (found := _problems(chain, name)) is not None and outage not in found, 60):
        chain.record.violations.append(f"P4: the problem {outage} has outlived its cause")
