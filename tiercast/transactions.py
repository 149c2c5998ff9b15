"""The conditions and operations of a transaction, and their encoding for the API."""

import math
from collections.abc import Sequence
from typing import Literal, get_args

import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.common import key_names, limits
from tiercast.connection import key_requests

_Target = Literal["version", "create", "mod", "lease", "value"]
_Relation = Literal["=", "!=", "<", ">"]


class Compare(msgspec.Struct, frozen=True):
    """A condition of a transaction, such as `Compare("app/x", "version", "=", 0)`. If the key does not exist, its
    `version`, `create`, `mod` and `lease` count as 0.
    """

    key: str
    target: _Target
    relation: _Relation
    operand: int | str | bytes


class Put(msgspec.Struct, frozen=True):
    key: str
    value: str | bytes
    lease: int = 0
    ttl: float | None = None


class Delete(msgspec.Struct, frozen=True):
    key: str
    prefix: bool = False


class Get(msgspec.Struct, frozen=True):
    key: str
    prefix: bool = False


Operation = Put | Delete | Get


def check_key(key: object) -> None:
    """Raise `UsageError` unless the key is text that UTF-8 can encode."""
    if not isinstance(key, str):
        raise errors.UsageError(f"a key must be a str, not {type(key).__name__}")
    _encode(key, "a key")


def check_value_size(value: object) -> None:
    """Raise `TooLargeError` if a value is larger than the store allows. The type of the value is checked later."""
    if isinstance(value, str):
        value = value.encode(errors="replace")
    size_bytes = memoryview(value).nbytes if isinstance(value, bytes | bytearray | memoryview) else 0
    if size_bytes > limits.STORE_VALUE_BYTES:
        raise errors.TooLargeError(f"the value is too large: {size_bytes} bytes (limit {limits.STORE_VALUE_BYTES})")


def check_ttl(ttl: object) -> None:
    """Raise `UsageError` unless the TTL is a number that JSON can represent. The coordinator checks its range."""
    if not isinstance(ttl, int | float):
        raise errors.UsageError(f"`ttl` must be a number of seconds, not {type(ttl).__name__}")
    if not -math.inf < ttl < math.inf:
        raise errors.UsageError(f"`ttl` must be a finite number of seconds, not {ttl}")


def _encode(data: object, description: str) -> str:
    if isinstance(data, bytes | bytearray | memoryview):
        return key_requests.to_base64(bytes(data))
    if not isinstance(data, str):
        raise errors.UsageError(
            f"{description} must be a str or bytes, not {type(data).__name__}",
            hint="convert the object first, for example with str() or json.dumps()",
        )
    try:
        return key_requests.to_base64(data.encode())
    except UnicodeEncodeError as error:
        raise errors.UsageError(
            f"{description} is not valid Unicode text at position {error.start}", hint="pass bytes instead"
        ) from error


def _number(number: object, description: str) -> int:
    if not isinstance(number, int):
        raise errors.UsageError(f"{description} must be an int, not {type(number).__name__}")
    return int(number)


def _check_choice(word: object, choices: tuple[str, ...], description: str) -> None:
    if word not in choices:
        raise errors.UsageError(f"{word!r} is not a valid {description} (use one of {', '.join(map(repr, choices))})")


def _condition(compare: object) -> kv.Compare:
    if not isinstance(compare, Compare):
        raise errors.UsageError(f"a condition must be a tiercast.Compare, not {type(compare).__name__}")
    _check_choice(compare.target, get_args(_Target), "target of a comparison")
    _check_choice(compare.relation, get_args(_Relation), "relation of a comparison")
    description, is_value = f"the operand of a comparison with `{compare.target}`", compare.target == "value"
    return kv.Compare(
        key=_encode(compare.key, "a key"),
        target=compare.target,
        relation=compare.relation,
        number=0 if is_value else _number(compare.operand, description),
        value=_encode(compare.operand, description) if is_value else "",
    )


def _ttl_s(put: Put) -> float | msgspec.UnsetType:
    if put.ttl is None:
        return msgspec.UNSET
    if put.lease:
        raise errors.UsageError("`lease` and `ttl` cannot be used together", hint="pass only one of the two")
    check_ttl(put.ttl)
    return put.ttl


def _operation(operation: object) -> kv.Operation:
    if not isinstance(operation, Operation):
        raise errors.UsageError(f"an operation must be a tiercast.Put, Delete or Get, not {type(operation).__name__}")
    key = _encode(operation.key, "a key")
    if isinstance(operation, Put):
        value, lease = _encode(operation.value, "a value"), _number(operation.lease, "the id of a lease")
        return kv.Operation(op="put", key=key, value=value, lease=lease, ttl_s=_ttl_s(operation))
    if isinstance(operation, Delete) and operation.prefix:
        key_names.reject_empty_prefix(operation.key)
    return kv.Operation(op="get" if isinstance(operation, Get) else "delete", key=key, prefix=operation.prefix)


def request(compare: Sequence[Compare], success: Sequence[Operation], failure: Sequence[Operation]) -> kv.Txn:
    """Build the request for a transaction."""
    return kv.Txn(
        compare=tuple(map(_condition, compare)),
        success=tuple(map(_operation, success)),
        failure=tuple(map(_operation, failure)),
        encoding="base64",
    )


def responses(sent: kv.Txn, done: kv.Done) -> tuple[kv.Response, ...]:
    """Return the result of each operation that a transaction has run. Raises `UnknownOutcomeError` if the response to
    a repeated request lacks those results.
    """
    operations = sent.success if done.succeeded else sent.failure
    if done.responses or not done.repeated:
        return done.responses
    if all(operation.op == "put" for operation in operations):
        return tuple(kv.Response(op="put") for _ in operations)
    raise errors.UnknownOutcomeError(
        f"the transaction ran its `{'success' if done.succeeded else 'failure'}` operations at revision "
        f"{done.revision}, but their results were lost",
        hint="read the keys instead of running the transaction again",
    )
