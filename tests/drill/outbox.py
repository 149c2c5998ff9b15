"""A branch sends receipts while its line is cut, and loses its power before the line returns."""

import json

from tests.drill import chain as chains
from tests.drill import faults
from tests.drill.steps import step


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name) and chain.has_outbox]


def _stored(chain, prefix):
    result = chain.run("kv", "get", prefix, "--prefix", "-o", "json")
    return [] if result.returncode else json.loads(result.stdout)["items"]


@step(_calm_branches)
def send_receipts(chain, name):
    server = chain.branches[name].servers[-1]
    prefix, book = f"sales/{name}/{server}/", chain.root / "book"
    faults.line(chain, name, "cut")
    sent = [chain.must("kv", "send", "sales/", f"receipt {n}", on=server).strip() for n in range(3)]
    faults.power_cut(chain, server)
    faults.power_on(chain, server)
    faults.reconnect(chain, name)
    chains.until(lambda: any(item["key"].endswith(sent[-1]) for item in _stored(chain, prefix)), 90)
    book.write_text("", encoding="utf-8")
    chain.run("kv", "take", prefix, "--", "sh", "-c", 'echo "$TIERCAST_ENTRY_ID $(cat)" >> book')
    booked = [
        line for line in book.read_text(encoding="utf-8").splitlines() if line >= sent[0]
    ]  # a restore repeats
    if booked != [f"{one} receipt {n}" for n, one in enumerate(sent)]:
        chain.record.violations.append(
            f"P9: {server} has sent {sent}, but the head office has booked {booked}"
        )
