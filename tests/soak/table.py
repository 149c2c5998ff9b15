"""The suites of `make soak`, by name; each is loaded when it is played."""

import importlib
from typing import Final

from tests.soak import rounds

SUITES: Final = {
    "chain": "tests.soak.chain:SUITE",
    "keys": "tests.soak.keys:SUITE",
    "keys-etcd": "tests.soak.keys:IN_ETCD",
    "ageing": "tests.soak.ageing:SUITE",
    "ceilings": "tests.soak.ceilings:SUITE",
    "store": "tests.soak.store:SUITE",
    "store-power": "tests.soak.store:CUT_SUITE",
    "store-crash": "tests.soak.storecrash:SUITE",
    "store-members": "tests.soak.members:SUITE",
    "raft": "tests.soak.raft:SUITE",
    "raft-old-disks": "tests.soak.raft:OLD_DISKS",
    "store-outages": "tests.soak.raft:OUTAGES",
    "chain-seeds": "tests.soak.chain_seeds:SUITE",
    "ordinary-days": "tests.soak.ordinary_days:SUITE",
    "simulations": "tests.soak.marked_tests:SIMULATIONS",
    "settings": "tests.soak.marked_tests:SETTINGS",
    "tree": "tests.soak.tree:SUITE",
    "outages": "tests.soak.outages:SUITE",
    "outages-etcd": "tests.soak.outages:IN_ETCD",
    "migrations": "tests.soak.migrations:SUITE",
    "refusals": "tests.soak.refusals:SUITE",
    "standbys": "tests.soak.standbys:SIMULATED",
    "standbys-redis": "tests.soak.standbys:REDIS",
    "standbys-postgresql": "tests.soak.standbys:POSTGRESQL",
    "replacements-redis": "tests.soak.replacements:REDIS_SUITE",
    "replacements-postgresql": "tests.soak.replacements:POSTGRESQL_SUITE",
    "standbys-upgrade": "tests.soak.standbys:UPGRADE",
    "etcd": "tests.soak.etcd:SUITE",
    "http2": "tests.soak.http2:SUITE",
    "kubernetes": "tests.soak.kubernetes:SUITE",
    "published": "tests.soak.published:SUITE",
    "firefox": "tests.soak.firefox:SUITE",
    "web-demo": "tests.soak.web_demo:SUITE",
    "upgrades": "tests.soak.upgrades:SUITE",
    "previous-release": "tests.soak.previous_release:SUITE",
    "fleet": "tests.soak.fleet:SUITE",
    "lost-head-office": "tests.soak.lost_head_office:SUITE",
}
"""Where each stands: `module:name` of a `rounds.Suite`."""


def load(name: str) -> rounds.Suite:
    """Raises `KeyError`."""
    module, _, attribute = SUITES[name].partition(":")
    suite = getattr(importlib.import_module(module), attribute)
    assert isinstance(suite, rounds.Suite)
    return suite
