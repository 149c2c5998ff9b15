"""Validates an etcd transaction and checks the caller's permissions before anything is read or written. As in etcd,
both the success branch and the failure branch are checked.

The request is converted once, because every access to a protobuf field creates an object.
"""

import itertools
from collections.abc import Sequence
from typing import Any, Final

import grpc
import msgspec
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import ranges, refusals, spans
from coordinator.keyspace import key_access
from coordinator.store import commands, port
from tiercast.common import limits

RELATIONS: Final = {
    rpc_pb2.Compare.EQUAL: commands.Relation.EQUAL,
    rpc_pb2.Compare.GREATER: commands.Relation.GREATER,
    rpc_pb2.Compare.LESS: commands.Relation.LESS,
    rpc_pb2.Compare.NOT_EQUAL: commands.Relation.NOT_EQUAL,
}
TARGETS: Final[dict[int, tuple[commands.Target, str]]] = {
    rpc_pb2.Compare.VERSION: (commands.Target.VERSION, "version"),
    rpc_pb2.Compare.CREATE: (commands.Target.CREATE, "create_revision"),
    rpc_pb2.Compare.MOD: (commands.Target.MOD, "mod_revision"),
    rpc_pb2.Compare.VALUE: (commands.Target.VALUE, "value"),
    rpc_pb2.Compare.LEASE: (commands.Target.LEASE, "lease"),
}
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT


class Condition(msgspec.Struct, frozen=True):
    """A comparison that must hold for every key in `span`."""

    span: spans.Span
    compare: commands.Compare


class Put(msgspec.Struct, frozen=True):
    command: commands.Put
    prev_kv: bool
    ignore_value: bool = False
    ignore_lease: bool = False


class Delete(msgspec.Struct, frozen=True):
    span: spans.Span
    prev_kv: bool
    hidden: int = 0
    """Without `prev_kv`, the number of hidden keys that the range had just before the transaction."""


class Range(msgspec.Struct, frozen=True):
    span: spans.Span
    request: Any
    older: Sequence[port.KeyValue] | None = None
    """The keys at the request's revision, if it names one and they have been read."""


Operation = Put | Delete | Range


class Transaction(msgspec.Struct, frozen=True):
    """A valid transaction, with its keys converted to store keys."""

    compare: list[Condition]
    success: list[Operation | Transaction]
    failure: list[Operation | Transaction]


def parse(request: Any) -> Transaction:
    """Check the limits and the form of a transaction. Raises `EtcdError` if the transaction is malformed or too
    large.
    """
    if request.ByteSize() > limits.KV_TXN_BYTES:
        raise refusals.etcd_error(_INVALID, refusals.TOO_LARGE)
    parsed = _parse_transaction(request, limits.KV_TXN_OPERATIONS)
    for branch in (parsed.success, parsed.failure):
        _changed_keys(branch)
    return parsed


def _parse_transaction(request: Any, max_operations: int) -> Transaction:
    count = max(len(request.compare), len(request.success), len(request.failure))
    if count > max_operations:
        raise refusals.etcd_error(_INVALID, refusals.TOO_MANY_OPERATIONS)
    return Transaction(
        [_parse_condition(item) for item in request.compare],
        [_parse_operation(item, max_operations - count) for item in request.success],
        [_parse_operation(item, max_operations - count) for item in request.failure],
    )


def _parse_condition(item: Any) -> Condition:
    span = _parse_span(item)
    if item.target not in TARGETS or item.result not in RELATIONS:
        raise refusals.etcd_error(_INVALID, f"tiercast: unknown comparison: target {item.target}, result {item.result}")
    target, field = TARGETS[item.target]
    return Condition(span, commands.Compare(span.start, target, RELATIONS[item.result], getattr(item, field)))


def _parse_operation(item: Any, max_operations: int) -> Operation | Transaction:
    match item.WhichOneof("request"):
        case "request_put":
            return _parse_put(item.request_put)
        case "request_delete_range":
            return Delete(_parse_span(item.request_delete_range), item.request_delete_range.prev_kv)
        case "request_range":
            ranges.validate_range_request(item.request_range)
            return Range(_parse_span(item.request_range), item.request_range)
        case "request_txn":
            return _parse_transaction(item.request_txn, max_operations)
        case _:
            raise refusals.etcd_error(_INVALID, refusals.KEY_NOT_FOUND)


def _parse_span(request: Any) -> spans.Span:
    if not request.key:
        raise refusals.etcd_error(_INVALID, refusals.KEY_MISSING)
    return spans.from_request_range(request.key, request.range_end)


def _parse_put(request: Any) -> Put:
    command = commands.Put(spans.from_single_key(request.key), request.value, request.lease)
    put = Put(command, request.prev_kv, request.ignore_value, request.ignore_lease)
    if len(command.value) > limits.STORE_VALUE_BYTES:
        raise refusals.etcd_error(_INVALID, refusals.TOO_LARGE)
    if put.ignore_value and command.value:
        raise refusals.etcd_error(_INVALID, refusals.VALUE_PROVIDED)
    if put.ignore_lease and command.lease:
        raise refusals.etcd_error(_INVALID, refusals.LEASE_PROVIDED)
    return put


def _changed_keys(operations: Sequence[Operation | Transaction]) -> tuple[set[bytes], list[spans.Span]]:
    """Return the keys that the operations put and the key ranges that they delete. Raises `EtcdError` if a key
    would be changed more than once.
    """
    deleted = [item.span for item in operations if type(item) is Delete]
    puts: set[bytes] = set()
    for nested in [item for item in operations if type(item) is Transaction]:
        success_puts, success_deletes = _changed_keys(nested.success)
        failure_puts, failure_deletes = _changed_keys(nested.failure)
        _add_puts(list(success_puts | failure_puts), puts, deleted)
        deleted += success_deletes + failure_deletes
    _add_puts([item.command.key for item in operations if type(item) is Put], puts, deleted)
    return puts, deleted


def _add_puts(new_puts: Sequence[bytes], puts: set[bytes], deleted: Sequence[spans.Span]) -> None:
    expected = len(puts) + len(new_puts)
    puts.update(new_puts)
    if len(puts) < expected or any(span.has(key) for span in deleted for key in new_puts):
        raise refusals.etcd_error(_INVALID, refusals.DUPLICATE)


def check_permissions(rights: key_access.Rights, request: Transaction) -> None:
    """Check that the caller may read and write every key that a transaction refers to. Raises `NotAllowedError`
    otherwise.
    """
    for condition in request.compare:
        rights.check_read(condition.span.common_prefix)
    for item in request.success + request.failure:
        if isinstance(item, Put):
            rights.check_write(item.command.key)
        elif isinstance(item, Delete):
            rights.check_write(item.span.common_prefix)
        elif isinstance(item, Range):
            rights.check_read(item.span.common_prefix)
        else:
            check_permissions(rights, item)


def has_writes(request: Any) -> bool:
    """Return whether any branch of a transaction, which need not be valid, can change a key."""
    return any(
        has_writes(item.request_txn) if item.HasField("request_txn") else not item.HasField("request_range")
        for item in itertools.chain(request.success, request.failure)
    )


def can_store_execute(request: Transaction) -> bool:
    """Return whether the store can execute an etcd transaction directly. The store cannot execute conditions on
    ranges, nested transactions, reads of older revisions, or puts that keep the old value or lease.
    """
    return not any(condition.span.end for condition in request.compare) and not any(
        item.ignore_value or item.ignore_lease
        if isinstance(item, Put)
        else isinstance(item, Transaction) or (isinstance(item, Range) and item.request.revision > 0)
        for item in request.success + request.failure
    )
