"""Records the protocol version that introduced each key of the document.

Tiercast rejects a document with an unknown key. A document may therefore use a new key only when all of its readers
know the key (rule D13).

`newer(document, protocol)` is empty if `protocol` covers all keys in the document. A key that is missing from this
module's table counts as newer than every protocol. The module is pure.
"""

import functools
import re
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from coordinator.config import model
from coordinator.support import units

SINCE: Final[Mapping[int, Mapping[str, tuple[str, ...]]]] = {
    1: {
        "General": ("master_domain",),
        "Aliases": ("paths",),
        "Domain": ("fqdn", "description"),
        "Template": ("type", "interface", "group", "enabled", "separate", "node", "params"),
        "Site": ("type", "domains", "description", "labels", "former"),
        "Server": ("interfaces", "control", "labels", "paths", "former"),
        "Role": (
            *("type", "like", "interface", "order", "group", "id", "enabled", "separate", "node"),
            "params",
        ),
        "Requirements": ("every_communication_site",),
        "Override": ("reason", "author", "expires"),
        "Transition": ("plan", "relaxes"),
        "Document": (
            *("schema", "general", "aliases", "domains", "templates", "sites", "servers", "roles"),
            *("structure", "requirements", "overrides", "transition"),
        ),
    },
    2: {"Rollout": ("stages", "stage_time", "keep"), "Document": ("rollout",)},
    4: {
        "Keys": ("publish",),
        "Document": ("keys",),
        # No server ever receives the following keys: `rollout_settings.portable` moves them into labels.
        "Site": ("timezone", "bandwidth"),
        "Rollout": ("by", "keep_per", "window", "auto_revert"),
    },
}
_OLD_STAGE_TIME = re.compile(r"[0-9]{1,5}[smh]")


def newer(document: model.Document, protocol: int) -> tuple[str, ...]:
    """Return the keys in the document that a server with this protocol version does not know. Each key is listed
    once, in a form such as `servers.notes`.
    """
    unknown = _unknown(protocol)
    keys = tuple(dict.fromkeys(_used(document, "", unknown))) if unknown else ()
    stage_time = document.rollout.stage_time if document.rollout else ""
    if protocol < units.PROTOCOL and stage_time and not _OLD_STAGE_TIME.fullmatch(stage_time):
        return (*keys, f"rollout.stage_time={stage_time}")
    return keys


@functools.lru_cache
def _unknown(protocol: int) -> Mapping[type, tuple[str, ...]]:
    """Return the fields of each document struct that are newer than `protocol`. Usually there are none."""
    result = {}
    for part in model.Struct.__subclasses__():
        known = {
            key for since, table in SINCE.items() if since <= protocol for key in table.get(part.__name__, ())
        }
        if fields := tuple(name for name in part.__struct_fields__ if name not in known):
            result[part] = fields
    return result


def _used(value: object, path: str, unknown: Mapping[type, tuple[str, ...]]) -> Iterator[str]:
    if isinstance(value, Mapping):
        for item in value.values():
            yield from _used(item, path, unknown)
    elif isinstance(value, msgspec.Struct):
        written = msgspec.to_builtins(value) if type(value) in unknown else {}
        yield from (f"{path}{name}" for name in unknown.get(type(value), ()) if name in written)
        for name in value.__struct_fields__:
            yield from _used(getattr(value, name), f"{path}{name}.", unknown)
