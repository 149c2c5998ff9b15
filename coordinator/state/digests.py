"""Computes digests that stay the same across Tiercast versions.

The digests of requests and of exported domains are stored, and later compared by newer versions that know more
fields. A field that was added later is therefore included only if it differs from its default.
"""

import functools
from collections.abc import Mapping
from typing import Any

import msgspec

from coordinator.store import commands
from tiercast.api import base, people, prepare, sparse

FIRST_FIELDS: Mapping[type[msgspec.Struct], int] = {
    base.Apply: 7,
    base.Rollback: 5,
    base.Upload: 2,
    base.Source: 3,
    base.File: 2,
    prepare.Withdraw: 1,
    people.Carried: 7,
    people.CarriedPerson: 4,
    people.CarriedEntity: 3,
    commands.Txn: 4,
    commands.Compare: 4,
    commands.Put: 3,
    commands.Delete: 2,
    commands.Range: 3,
}
"""For each type, the number of leading fields that are always part of the digest, even if they have their default
value. The number is zero for types that are not listed. These numbers must never change, and new fields must be
added at the end.
"""


_fields = functools.cache(msgspec.structs.fields)


def request(verb: str, request: msgspec.Struct) -> bytes:
    """Serialise a request and its operation name for hashing. The hash shows whether a retry with the same request
    id is really the same request.
    """
    return verb.encode() + b"\0" + msgspec.msgpack.encode(_plain(request))


def transaction(txn: commands.Txn) -> bytes:
    """Serialise a key-value transaction for hashing. The hash shows whether a retry with the same request id is
    really the same transaction.
    """
    return commands.encode(txn)  # while transactions have only their first fields, which a test checks


def serialize_domain_export(file: people.Carried) -> bytes:
    """Serialise an exported domain for computing its digest. The export's own `digest` field is left empty."""
    return msgspec.json.encode(_plain(msgspec.structs.replace(file, digest="")), order="sorted")


def _plain(value: Any) -> Any:  # noqa: ANN401 whatever a request holds
    if isinstance(value, (tuple, list)):
        return [item if type(item) in sparse.SCALARS else _plain(item) for item in value]
    if not isinstance(value, msgspec.Struct):
        return value
    config, first = value.__struct_config__, FIRST_FIELDS.get(type(value), 0)
    fields, values = _fields(type(value)), msgspec.structs.astuple(value)
    if config.array_like:
        size = len(fields)
        while size > first and sparse.is_default(fields[size - 1], values[size - 1]):
            size -= 1
        return _plain(values[:size] if config.tag is None else (config.tag, *values[:size]))
    result = {} if config.tag_field is None else {config.tag_field: config.tag}
    for number, (field, item) in enumerate(zip(fields, values, strict=True)):
        if number < first or not sparse.is_default(field, item):
            result[field.encode_name] = _plain(item)
    return result
