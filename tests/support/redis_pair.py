"""A document in which two Redis servers take turns, and a program refers to them."""

from typing import Any

from tests.support import builders
from tiercast_core import names
from tiercast_core.document import model, standby

REDIS: dict[str, Any] = {"command": ["redis-server"], "standby": ["redis-server"], "synced": ["true"]}
PEER = {"command": ["redis-server", "{address:redis1}:{port:redis1}"]}
SECOND = {"group:cache": standby.Instance(names.ServerName("n2"), names.RoleName("redis2"))}


def document(address: str = "10.2.0.12") -> model.Document:
    """redis1 on n1 and redis2 on n2 take turns, app1 uses redis1 and web1."""
    plain = builders.written(builders.document())
    plain["servers"] |= {"n2": {"interfaces": {"lan": address}}}
    app = {"command": ["app", "{address:redis1}:{port:redis1}", "{address:web1}"]}
    plain["roles"] |= {
        "redis1": {
            "type": "process",
            "group": "cache",
            "order": 1,
            "params": {**REDIS, "ready": {"tcp": 6379}},
        },
        "redis2": {
            "type": "process",
            "group": "cache",
            "order": 2,
            "params": {**REDIS, **PEER, "ready": {"tcp": 6380}},
        },
        "app1": {"type": "process", "params": app},
    }
    plain["structure"]["central"]["c1"].append("app1")
    plain["structure"]["north"] = {"n1": ["icn1", "web1", "redis1"], "n2": ["redis2"]}
    return builders.document(**plain)
