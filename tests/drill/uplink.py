"""The operator limits the transfers of the head office."""

import json

from tests.drill import changes, network
from tests.drill.steps import step


@step(lambda chain: [()] if chain.offers("compile", "--context") else [])
def limit_uplink(chain):
    """The limit changes no role, so no program may be interrupted. The next change removes the limit."""
    if chain.run("plan", "chain.json", "--detailed-exitcode").returncode:
        return
    document = json.loads((chain.root / "chain.json").read_text(encoding="utf-8"))
    document["sites"][network.HEAD_OFFICE]["uplink"] = "2Mbit"
    (chain.root / "limited.json").write_text(json.dumps(document), encoding="utf-8")
    with changes.requested(chain) as result:
        result(chain.run("apply", "limited.json", "--yes", "--timeout", "20s"))
