"""Documents with a program that has a standby."""

from typing import Any

from tests.support import builders
from tiercast_core.document import model

PARAMS: dict[str, Any] = {
    "command": ["redis-server"],
    "standby": ["redis-server", "--replicaof", "{active}", "6379"],
    "synced": ["true"],
    "promote": ["true"],
}
GROUP = """
templates: {pg: {group: db, params: {standby: [postgres, "{active}"], synced: ["true"]}}}
site_templates: {branch: {roles: {pg2: {like: pg}}, structure: {a: [ic, shop1, pg2]}}}
"""


def document(on: str, *, servers: tuple[str, ...] = ("n1", "n2"), **params: Any) -> model.Document:
    """With redis1 on this server."""
    plain = builders.written(builders.document())
    plain["servers"]["n2"] = {"interfaces": {"lan": "10.2.0.12"}}
    plain["roles"] |= {
        "redis1": {"type": "process", "params": {**PARAMS, **params}},
        "icn2": {"type": "ic", "order": 2},
        "app1": {"type": "process", "params": {"command": ["app", "{address:redis1}"]}},
    }
    placed: dict[str, list[str]] = {"n1": ["icn1", "web1"], "n2": ["icn2"]}
    placed[on].append("redis1")
    plain["structure"]["central"]["c1"].append("app1")
    plain["structure"]["north"] = {name: placed[name] for name in servers}
    return builders.document(**plain)
