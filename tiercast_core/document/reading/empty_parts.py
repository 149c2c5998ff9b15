"""Reads a key without a value as an empty map or list if the format expects one. For example, `c2:` is a server
without roles.

The input is never modified, and the work is linear in its size.
"""

import types
import typing
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec

from tiercast_core.document import model

NEEDED = frozenset(("sites", "servers", "roles", "structure"))
"""The sections that every valid document needs. An empty one is reported as an error instead of being filled in."""


def fill_empty_keys(document: Mapping[str, Any], kind: type[model.Document] = model.Document) -> dict[str, Any]:
    """Fill in the keys that have no value, and return the updated document. Such a key gets an empty map or list if
    the format expects one.
    """
    needed = {name: document[name] for name in NEEDED & document.keys() if document[name] is None}
    return {**_fill_value(document, kind), **needed}


def _fill_value(value: Any, kind: Any) -> Any:  # noqa: ANN401 any data, any type
    kind = _unwrap_type(kind, value)
    if kind is None:
        return value
    fields = _fields(kind)
    if value is None:
        if fields is not None or typing.get_origin(kind) is Mapping:
            return {}
        return [] if typing.get_origin(kind) is tuple else None
    if not isinstance(value, Mapping):
        return value
    if fields is None:
        below = typing.get_args(kind)[1] if typing.get_origin(kind) is Mapping else Any
        kinds = dict.fromkeys(value, below)
    else:
        kinds = fields
    filled = {key: _fill_value(item, kinds[key]) for key, item in value.items() if key in kinds}
    return {**value, **filled} if any(filled[key] is not value[key] for key in filled) else value


def _unwrap_type(kind: Any, value: object) -> Any:  # noqa: ANN401
    """Return the type without its `Annotated` and `NewType` wrappers, or None if the type allows null or any
    value.
    """
    while True:
        origin = typing.get_origin(kind)
        if origin is Annotated:
            kind = typing.get_args(kind)[0]
        elif isinstance(kind, typing.NewType):
            kind = kind.__supertype__
        elif origin in {typing.Union, types.UnionType}:
            others = [item for item in typing.get_args(kind) if item is not types.NoneType]
            if value is None or len(others) != 1:
                return None
            kind = others[0]
        else:
            return None if kind is Any else kind


def _fields(kind: Any) -> dict[str, Any] | None:  # noqa: ANN401
    if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
        return None
    return {field.encode_name: field.type for field in msgspec.structs.fields(kind)}
