"""The conditions and operations of a transaction, and their encoding for the API."""

from collections.abc import Sequence
from typing import Literal

import msgspec

from coordinator.apitypes import kv
from coordinator.cli.http import key_requests


class Compare(msgspec.Struct, frozen=True):
    """A condition, such as `Compare("app/x", "version", "=", 0)`. For a missing key, every numeric target
    compares as 0.
    """

    key: str
    target: Literal["version", "create", "mod", "lease", "value"]
    relation: Literal["=", "!=", "<", ">"]
    operand: int | str | bytes


class Put(msgspec.Struct, frozen=True):
    key: str
    value: str | bytes
    lease: int = 0


class Delete(msgspec.Struct, frozen=True):
    key: str
    prefix: bool = False


class Get(msgspec.Struct, frozen=True):
    key: str
    prefix: bool = False


Operation = Put | Delete | Get


def _coded(data: str | bytes) -> str:
    return key_requests.coded(data.encode() if isinstance(data, str) else data)


def _condition(compare: Compare) -> kv.Compare:
    number, value = (
        (compare.operand, "") if isinstance(compare.operand, int) else (0, _coded(compare.operand))
    )
    return kv.Compare(
        key=_coded(compare.key), target=compare.target, relation=compare.relation, number=number, value=value
    )


def _operation(operation: Operation) -> kv.Operation:
    key = _coded(operation.key)
    if isinstance(operation, Put):
        return kv.Operation(op="put", key=key, value=_coded(operation.value), lease=operation.lease)
    return kv.Operation(
        op="get" if isinstance(operation, Get) else "delete", key=key, prefix=operation.prefix
    )


def request(compare: Sequence[Compare], success: Sequence[Operation], failure: Sequence[Operation]) -> kv.Txn:
    """Build the request for a transaction."""
    return kv.Txn(
        compare=tuple(map(_condition, compare)),
        success=tuple(map(_operation, success)),
        failure=tuple(map(_operation, failure)),
        encoding="base64",
    )
