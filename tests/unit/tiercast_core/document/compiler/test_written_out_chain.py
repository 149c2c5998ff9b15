"""A chain made of site templates runs the same programs on the same servers as the chain that is written
out by hand.
"""

import json

import yaml

from tests.support.source_documents import check_text
from tests.tidy import tree
from tiercast_core.document import equivalence, expansion

TEXT = (tree.ROOT / "tests" / "support" / "simulated_chain.yaml").read_text(encoding="utf-8")
REDUCED_TAX = range(2, 101, 10)


def written_out():
    """The chain in `tiercast/1`, with every server, role and reference of every branch spelled out."""
    text = TEXT.replace("{var:version}", "alias://paths/version").replace("{var:tax}", "alias://paths/tax")
    document = yaml.safe_load(text) | {
        "schema": "tiercast/1",
        "aliases": {"paths": {"tax": "19", "version": "1"}},
    }
    del document["variables"], document["site_templates"]
    params = {name: template["params"] for name, template in document["templates"].items()}
    del params["web"]["files"]["shops.conf"], params["backup"]["environment"]
    params["shop"]["environment"] = {"BIND": "{address}", "TAX": "alias://paths/tax"}
    for number in range(1, 101):
        add_branch(document, number)
    return document


def add_branch(document, number):
    site, letters = f"b{number:03}", "ab" if number % 2 else "abc"
    shops = {letter: f"shop-{site}-{letter}" for letter in letters}
    upstream = " ".join(f"server {{address:{name}}}:8000;" for name in shops.values())
    database = {"DB": f"{{address:pg-{site}}}"}
    document["sites"][site] = {"type": "communication", "domains": ["branch"]}
    document["roles"] |= {
        f"ic-{site}": {"type": "ic", "order": 1},
        f"pg-{site}": {"like": "pg"},
        f"redis-{site}": {"like": "redis"},
        f"backup-{site}": {"like": "backup", "params": {"environment": database}},
        f"web-{site}": {"like": "web", "params": {"files": {"shops.conf": upstream}}},
    }
    structure = document["structure"][site] = {}
    for host, (letter, name) in enumerate(shops.items(), 11):
        paths = {"tax": "7"} if number in REDUCED_TAX else {}
        document["servers"][f"{site}-{letter}"] = {
            "interfaces": {"lan": f"10.1.{number}.{host}"},
            "paths": paths,
        }
        peers = ",".join(f"{{address:{other}}}" for other in shops.values() if other != name)
        environment = database | {"REDIS": f"{{address:redis-{site}}}", "PEERS": peers}
        document["roles"][name] = {"like": "shop", "params": {"environment": environment}}
        structure[f"{site}-{letter}"] = [name]
    structure[f"{site}-a"] += [f"ic-{site}", f"web-{site}"]
    structure[f"{site}-{letters[-1]}"] += [f"pg-{site}", f"redis-{site}", f"backup-{site}"]


def test_the_source_is_the_written_out_chain_in_250_lines():
    example, by_hand = check_text(TEXT), check_text(json.dumps(written_out()))
    assert (example.findings, by_hand.findings) == ((), ())
    assert len(TEXT.splitlines()) <= 250
    assert len(example.document.sites) == 101
    assert expansion.expand(example.document).roles == expansion.expand(by_hand.document).roles
    assert equivalence.preserve_notation(by_hand.document, example.document, [TEXT]) is by_hand.document
