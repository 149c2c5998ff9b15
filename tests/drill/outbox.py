"""Branches send receipts through outages, power cuts and kills, and the head office records each one once."""

import concurrent.futures
import json
import uuid

from tests.drill import chain as chains
from tests.drill import faults
from tests.drill.steps import step

SALES, KILLS = 20, 3
CONSUMER = (
    'sale=$(cat); sleep 0.3; grep -q "^$TIERCAST_ENTRY_ID " "$0" || echo "$TIERCAST_ENTRY_ID $sale" >> "$0"; sleep 0.3'
)
"""A consumer as the manual describes it, which records each ID together with its result."""


def _calm_branches(chain):
    return [(name,) for name in chain.branches if chain.is_calm(name)]


def _stored(chain, prefix):
    result = chain.run("kv", "get", prefix, "--prefix", "-o", "json")
    return [] if result.returncode else json.loads(result.stdout)["items"]


@step(_calm_branches)
def send_receipts(chain, name):
    server = chain.branches[name].servers[-1]
    prefix, journal = f"sales/{name}/{server}/", chain.root / "book"
    faults.line(chain, name, "cut")
    sent = [chain.must("kv", "send", "sales/", f"receipt {n}", on=server).strip() for n in range(3)]
    faults.power_cut(chain, server)
    faults.power_on(chain, server)
    faults.reconnect(chain, name)
    chains.until(lambda: any(item["key"].endswith(sent[-1]) for item in _stored(chain, prefix)), 90)
    journal.write_text("", encoding="utf-8")
    chain.run("kv", "take", prefix, "--", "sh", "-c", 'echo "$TIERCAST_ENTRY_ID $(cat)" >> book')
    booked = [line for line in journal.read_text(encoding="utf-8").splitlines() if line >= sent[0]]  # a restore repeats
    if booked != [f"{one} receipt {n}" for n, one in enumerate(sent)]:
        chain.record.violations.append(f"P9: {server} has sent {sent}, but the head office has booked {booked}")


def _plain_branches(chain):
    return [(name,) for (name,) in _calm_branches(chain) if chain.branches[name].servers[-1] not in chain.launchers]


def _sell(chain, server, sales):
    """Send each sale until it is confirmed. Every other sale is sent once more, as by a till that has lost the
    response.
    """
    for number, sale in enumerate(sales):
        words = ("kv", "send", "sales/", sale, "--id", sale)
        for _ in range(1 + number % 2):
            if not chains.until(lambda words=words: not chain.run(*words, on=server).returncode, 120):
                raise chains.SetupError(f"{server} does not accept the sale {sale}")


@step(_plain_branches)
def book_sales_through_kills(chain, name):
    """A till sells and two consumers record the sales, while the server agent and the consumers are killed."""
    server, till = chain.branches[name].servers[-1], uuid.uuid4().hex[:8]
    sales, journal = [f"{till}-{number}" for number in range(SALES)], chain.root / f"book-{till}"
    journal.write_text("", encoding="utf-8")
    words = (
        "kv",
        "take",
        f"sales/{name}/",
        "--follow",
        "--keep-going",
        "--ttl",
        "10s",
        "--",
        "sh",
        "-c",
        CONSUMER,
        journal,
    )

    def booked():
        return [sale for sale in journal.read_text(encoding="utf-8").split() if sale.startswith(till)]

    consumers = [chain.begin(*words) for _ in range(2)]
    try:
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            selling = pool.submit(_sell, chain, server, sales)
            for kill in range(1, KILLS + 1):
                chains.until(lambda kill=kill: len(booked()) >= kill * SALES // (KILLS + 2), 120)
                _kill(consumers)
                chain.kill_agent(server)
                consumers = [chain.begin(*words) for _ in consumers]
            selling.result()
        chains.until(lambda: sales[-1] in booked() and not _stored(chain, f"sales/{name}/"), 180)
    finally:
        _kill(consumers)
    if booked() != sales:
        chain.record.violations.append(f"P9: {server} has sold {sales}, but the head office has booked {booked()}")


def _kill(consumers):
    for consumer in consumers:
        consumer.kill()
        consumer.wait()
