"""Encodes requests as JSON without the fields that have their default value.

The coordinator rejects unknown fields. Omitting defaults lets a newer client send requests to an older
coordinator, as long as the client does not use a new field. This only works because the default of a field never
changes.
"""

import functools
from typing import Any

import msgspec

SCALARS = frozenset({str, bytes, int, float, bool, type(None)})


def encode(request: msgspec.Struct) -> bytes:
    """Encode a request as JSON, omitting the fields that have their default value."""
    return msgspec.json.encode(_omit_defaults(request))


def _omit_defaults(value: Any) -> Any:  # noqa: ANN401 whatever JSON can hold
    if isinstance(value, msgspec.Struct) and not value.__struct_config__.array_like:
        return _fields(value)
    if isinstance(value, tuple | list):
        return [_omit_defaults(item) for item in value]
    if isinstance(value, dict):
        return {key: _omit_defaults(item) for key, item in value.items()}
    return value


@functools.cache
def _declared_fields(kind: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Return the fields of a request type. msgspec would evaluate their annotations again for every request."""
    return msgspec.structs.fields(kind)


def _fields(request: msgspec.Struct) -> dict[str, Any]:
    config = request.__struct_config__
    result = {} if config.tag_field is None else {config.tag_field: config.tag}
    for field, value in zip(_declared_fields(type(request)), msgspec.structs.astuple(request), strict=True):
        if value is not field.default and not is_default(field, value):
            result[field.encode_name] = value if type(value) in SCALARS else _omit_defaults(value)
    return result


def is_default(field: msgspec.structs.FieldInfo, value: object) -> bool:
    """Return whether a field has its default value, and can therefore be omitted from a request."""
    if field.default_factory is not msgspec.NODEFAULT:
        return bool(field.default_factory() == value)
    return field.default is not msgspec.NODEFAULT and type(field.default) is type(value) and field.default == value
