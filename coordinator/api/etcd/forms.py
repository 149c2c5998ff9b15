"""Validates an etcd transaction and checks the caller's permissions before anything is read or written. As in etcd,
both the success branch and the failure branch are checked.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Final

import grpc
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import ranges, refusals, spans
from coordinator.keyspace import key_access
from coordinator.store import commands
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


def validate_transaction(request: Any) -> None:
    """Check the limits and the form of a transaction. Raises `EtcdError` if the transaction is malformed or too
    large.
    """
    if request.ByteSize() > limits.KV_TXN_BYTES:
        raise refusals.etcd_error(_INVALID, refusals.TOO_LARGE)
    _check_structure(request, limits.KV_TXN_OPERATIONS)
    for branch in (request.success, request.failure):
        _changed_keys(branch)


def _check_structure(request: Any, max_operations: int) -> None:
    count = max(len(request.compare), len(request.success), len(request.failure))
    if count > max_operations:
        raise refusals.etcd_error(_INVALID, refusals.TOO_MANY_OPERATIONS)
    for item in request.compare:
        _require_key(item.key)
        if item.target not in TARGETS or item.result not in RELATIONS:
            raise refusals.etcd_error(
                _INVALID, f"tiercast: unknown comparison: target {item.target}, result {item.result}"
            )
    for item in (*request.success, *request.failure):
        match item.WhichOneof("request"):
            case "request_txn":
                _check_structure(item.request_txn, max_operations - count)
            case "request_range":
                ranges.validate_range_request(item.request_range)
            case "request_put":
                _check_put(item.request_put)
            case "request_delete_range":
                _require_key(item.request_delete_range.key)
            case _:
                raise refusals.etcd_error(_INVALID, refusals.KEY_NOT_FOUND)


def _require_key(key: bytes) -> None:
    if not key:
        raise refusals.etcd_error(_INVALID, refusals.KEY_MISSING)


def _check_put(request: Any) -> None:
    _require_key(request.key)
    if len(request.value) > limits.STORE_VALUE_BYTES:
        raise refusals.etcd_error(_INVALID, refusals.TOO_LARGE)
    if request.ignore_value and request.value:
        raise refusals.etcd_error(_INVALID, refusals.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise refusals.etcd_error(_INVALID, refusals.LEASE_PROVIDED)


def _changed_keys(operations: Sequence[Any]) -> tuple[set[bytes], list[spans.Span]]:
    """Return the keys that the operations put and the key ranges that they delete. Raises `EtcdError` if a key
    would be changed more than once.
    """
    deleted = [
        spans.from_request_range(item.request_delete_range.key, item.request_delete_range.range_end)
        for item in operations
        if item.WhichOneof("request") == "request_delete_range"
    ]
    puts: set[bytes] = set()
    for operation in operations:
        if operation.WhichOneof("request") != "request_txn":
            continue
        (success_puts, success_deletes), (failure_puts, failure_deletes) = (
            _changed_keys(operation.request_txn.success),
            _changed_keys(operation.request_txn.failure),
        )
        _reject_duplicates(success_puts | failure_puts, puts, deleted)
        puts |= success_puts | failure_puts
        deleted += success_deletes + failure_deletes
    for operation in operations:
        if operation.WhichOneof("request") == "request_put":
            key = spans.from_request_range(operation.request_put.key, b"").start
            _reject_duplicates({key}, puts, deleted)
            puts.add(key)
    return puts, deleted


def _reject_duplicates(new_puts: set[bytes], puts: set[bytes], deleted: Sequence[spans.Span]) -> None:
    if new_puts & puts or any(span.has(key) for key in new_puts for span in deleted):
        raise refusals.etcd_error(_INVALID, refusals.DUPLICATE)


def check_permissions(rights: key_access.Rights, request: Any) -> None:
    """Check that the caller may read and write every key that a transaction refers to. Raises `NotAllowedError`
    otherwise.
    """
    for item in request.compare:
        rights.check_read(spans.from_request_range(item.key, item.range_end).common_prefix)
    for item in (*request.success, *request.failure):
        match item.WhichOneof("request"):
            case "request_txn":
                check_permissions(rights, item.request_txn)
            case "request_range":
                rights.check_read(
                    spans.from_request_range(item.request_range.key, item.request_range.range_end).common_prefix
                )
            case "request_put":
                rights.check_write(spans.from_request_range(item.request_put.key, b"").start)
            case _:
                delete = item.request_delete_range
                rights.check_write(spans.from_request_range(delete.key, delete.range_end).common_prefix)


def _flatten_operations(request: Any) -> Iterator[Any]:
    for item in (*request.success, *request.failure):
        if item.WhichOneof("request") == "request_txn":
            yield from _flatten_operations(item.request_txn)
        else:
            yield item


def has_writes(request: Any) -> bool:
    """Return whether any branch of the transaction can change a key."""
    return any(item.WhichOneof("request") != "request_range" for item in _flatten_operations(request))


def can_store_execute(request: Any) -> bool:
    """Return whether the store can execute an etcd transaction directly. The store cannot execute conditions on
    ranges, nested transactions, reads of older revisions, or puts that keep the old value or lease.
    """
    return not any(item.range_end for item in request.compare) and not any(
        item.WhichOneof("request") == "request_txn"
        or item.request_range.revision > 0
        or item.request_put.ignore_value
        or item.request_put.ignore_lease
        for item in (*request.success, *request.failure)
    )
