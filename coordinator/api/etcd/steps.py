"""Translates one operation of an etcd transaction into store commands, and translates the commands' results into
etcd's response.

This module does not check permissions. The caller must check them before it creates a `TranslatedOperation`.
"""

from collections.abc import Callable, Sequence
from typing import Any

import grpc
import msgspec
from aetcd.rpc import rpc_pb2

from coordinator.api.etcd import ranges, refusals, snapshot, spans
from coordinator.store import commands, port


class StepResult(msgspec.Struct, frozen=True):
    """The store's results for one operation. `revision` is the store's revision after the operation."""

    responses: Sequence[port.Response]
    revision: int


class TranslatedOperation(msgspec.Struct, frozen=True):
    operations: tuple[commands.Operation, ...]
    reply: Callable[[StepResult], Any]
    """Builds etcd's response to the operation (`ResponseOp`) from the store's results."""


async def from_operation(item: Any, view: snapshot.Snapshot | None) -> TranslatedOperation:
    """Translate one operation of an etcd transaction into a `TranslatedOperation`, which holds the store commands and
    builds the response.

    `view` is a snapshot for operations that must read keys first, and may be None for other operations. Raises
    `EtcdError` if the operation is invalid.
    """
    match item.WhichOneof("request"):
        case "request_put":
            return await _translate_put(item.request_put, view)
        case "request_delete_range":
            return _translate_delete(item.request_delete_range)
        case _:
            return await _translate_range(item.request_range, view)


async def _translate_put(request: Any, view: snapshot.Snapshot | None) -> TranslatedOperation:
    wanted = spans.from_request_range(request.key, b"")
    value, lease = request.value, request.lease
    if request.ignore_value or request.ignore_lease:
        assert view is not None, "what is to stay is read first"
        result = await view.read_tracked(wanted)
        if not result:
            raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.KEY_NOT_FOUND)
        value = result[0].value if request.ignore_value else value
        lease = result[0].lease if request.ignore_lease else lease
    command = commands.put(wanted.start, value, lease=lease)

    def reply(answered: StepResult) -> Any:
        before = items(answered.responses[0]) if request.prev_kv else ()
        response = rpc_pb2.PutResponse(
            header=operation_header(answered), prev_kv=ranges.to_key_value(before[0]) if before else None
        )
        return rpc_pb2.ResponseOp(response_put=response)

    return TranslatedOperation((commands.read(wanted.start), command) if request.prev_kv else (command,), reply)


def _translate_delete(request: Any) -> TranslatedOperation:
    wanted = spans.from_request_range(request.key, request.range_end)
    reads = (commands.Range(wanted.start, wanted.end),) if request.prev_kv else ()

    def reply(answered: StepResult) -> Any:
        deletion = answered.responses[-1] if answered.responses else port.Deleted(0)
        assert isinstance(deletion, port.Deleted)
        before = items(answered.responses[0]) if reads and answered.responses else ()
        response = rpc_pb2.DeleteRangeResponse(
            header=operation_header(answered),
            deleted=deletion.count,
            prev_kvs=map(ranges.to_key_value, before),
        )
        return rpc_pb2.ResponseOp(response_delete_range=response)

    if spans.is_empty(wanted):
        return TranslatedOperation((), reply)
    return TranslatedOperation((*reads, commands.Delete(wanted.start, wanted.end)), reply)


async def _translate_range(request: Any, view: snapshot.Snapshot | None) -> TranslatedOperation:
    wanted = spans.from_request_range(request.key, request.range_end)
    if request.revision > 0:
        assert view is not None, "what was is read first"
        older = await view.read(wanted, request.revision)
        return TranslatedOperation((), lambda answered: _range_response(older, request, answered))
    if spans.is_empty(wanted):
        return TranslatedOperation((), lambda answered: _range_response((), request, answered))
    return TranslatedOperation(
        (commands.Range(wanted.start, wanted.end),),
        lambda answered: _range_response(items(answered.responses[0]), request, answered),
    )


def _range_response(items: Sequence[port.KeyValue], request: Any, answered: StepResult) -> Any:
    response = ranges.build_response(items, request)
    response.header.CopyFrom(operation_header(answered))
    return rpc_pb2.ResponseOp(response_range=response)


def operation_header(answered: StepResult) -> Any:
    """Build the header for the response to one operation within a transaction. As in etcd, this header contains
    only the revision.
    """
    return rpc_pb2.ResponseHeader(revision=answered.revision)


def items(response: port.Response) -> tuple[port.KeyValue, ...]:
    assert isinstance(response, port.Ranged)
    return response.items
