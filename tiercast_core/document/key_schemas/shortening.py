"""Fits a generated schema into the size limit, by leaving out the annotations that change no rule and no type."""

import copy
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from tiercast.common import limits, wording

_MAPS: Final = ("properties", "patternProperties", "dependentSchemas", "$defs", "definitions")
_PARTS: Final = (
    *("allOf", "anyOf", "oneOf", "prefixItems", "additionalProperties", "propertyNames", "items", "contains"),
    *("not", "if", "then", "else"),
)
_DISPENSABLE: Final = {"title": "title", "examples": "example", "description": "description"}  # in this order


def shorten(schema: Mapping[str, Any]) -> tuple[Mapping[str, Any], str]:
    """Return the schema and a warning, if anything was left out. Of each kind, the longest annotations go first. The
    result can still be too large.
    """
    size_bytes = len(msgspec.json.encode(schema))
    if (excess := size_bytes - limits.KV_SCHEMA_BYTES) <= 0:
        return schema, ""
    result, dropped = copy.deepcopy(dict(schema)), []
    parts = list(_subschemas(result))
    for keyword, noun in _DISPENSABLE.items():
        sizes = [(len(msgspec.json.encode({keyword: part[keyword]})) - 2, part) for part in parts if keyword in part]
        count = 0
        for size, part in sorted(sizes, key=lambda one: -one[0]):
            if excess > 0:
                del part[keyword]
                excess, count = excess - size - bool(part), count + 1  # with the comma
        dropped += [wording.count(count, noun)] if count else []
    limit = f"{size_bytes} bytes (limit {limits.KV_SCHEMA_BYTES})"
    return result, f"the schema has {limit}, so it is stored without {', '.join(dropped)}; all of its rules still apply"


def _subschemas(root: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """A property may itself be called `title`, and a default may have that name. The schema is not yet known to be
    valid.
    """
    pending: list[object] = [root]
    seen = set[int]()  # YAML's aliases share their objects
    while pending:
        if id(part := pending.pop()) in seen:
            continue
        seen.add(id(part))
        if isinstance(part, list):
            pending += part
        elif isinstance(part, dict):
            yield part
            pending += [part[keyword] for keyword in _PARTS if keyword in part]
            pending += [
                one for keyword in _MAPS if isinstance(part.get(keyword), dict) for one in part[keyword].values()
            ]
