"""Finds the keys of a document that an older protocol version lacks, according to `tiercast_core.features`.

Tiercast rejects a document with an unknown key. A document may therefore use a new key only when all of its readers
know the key (rule D13). The module is pure.
"""

from collections.abc import Iterator, Mapping

import msgspec

from tiercast_core import features
from tiercast_core.document import model


def keys_newer_than_protocol(document: model.Document, protocol: int) -> tuple[str, ...]:
    """Return the keys in the document that a server with this protocol version does not know. Each key is listed
    once, in a form such as `servers.notes`.
    """
    lacks_keys = any(one.kind == "key" and one.since > protocol for one in features.IN_DOCUMENTS)
    return tuple(dict.fromkeys(_newer_keys_in(document, "", protocol))) if lacks_keys else ()


def _newer_keys_in(value: object, path: str, protocol: int) -> Iterator[str]:
    if isinstance(value, Mapping):
        for item in value.values():
            yield from _newer_keys_in(item, path, protocol)
    elif isinstance(value, msgspec.Struct):
        unknown = features.newer_features("key", type(value).__name__, protocol)
        written = msgspec.to_builtins(value) if unknown else {}
        used = {name for name, feature in unknown if name in written and feature.is_used_by(written[name])}
        for name in value.__struct_fields__:
            yield from (
                (f"{path}{name}",) if name in used else _newer_keys_in(getattr(value, name), f"{path}{name}.", protocol)
            )
