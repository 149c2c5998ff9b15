"""`kv put --site` gives one branch its own price, also while that branch is offline, and no other branch gets it."""

import time

from tests.drill import chain as chains
from tests.drill import faults
from tests.drill.steps import step

FOLDER, BASE = "flags/prices/", "1"
KEY = f"{FOLDER}bread"
DELIVERY_S = 120


def _choices(chain):
    return [(name, fault) for name in chain.branches if chain.is_calm(name) for fault in ("none", "cut")]


def _expect(chain, own):
    """Every calm branch must get its price in `own`, or else that of the base."""
    calm = filter(chain.is_calm, chain.branches)
    wanted = {server: own.get(name, BASE) for name in calm for server in chain.branches[name].servers}

    def read():
        return {server: chain.run("kv", "get", "--local", KEY, on=server).stdout.strip() for server in wanted}

    if not chains.until(lambda: read() == wanted, DELIVERY_S):
        chain.record.violations.append(f"keys: the servers have the prices {read()}, and not {wanted}")


@step(_choices)
def fix_price_at_site(chain, name, fault):
    (chain.root / "prices.json").write_text(f'{{"bread": {BASE}}}', encoding="utf-8")
    (chain.root / "prices.schema.json").write_text('{"properties": {"bread": {"type": "integer"}}}', encoding="utf-8")
    if chain.run(
        "kv", "apply", "prices.json", FOLDER, "--schema", "prices.schema.json", "--yes", *chain.no_wait
    ).returncode:
        return
    price = str(time.monotonic_ns())
    if fault == "cut":
        faults.line(chain, name, "cut")
    done = chain.run("kv", "put", KEY, price, "--site", name, "--wait", "--timeout", "10s")
    if fault == "cut":
        if chain.branches[name].servers[0] not in done.stdout:
            chain.record.violations.append(f"keys: --wait does not name the offline servers: {done.stdout}")
        faults.reconnect(chain, name)
    _expect(chain, {name: price})
    if price not in chain.must("kv", "history", KEY, "--site", name):
        chain.record.violations.append(f"keys: the history of {name} lacks the price {price}")
    chain.must("kv", "del", KEY, "--site", name, *chain.no_wait)
    _expect(chain, {})
