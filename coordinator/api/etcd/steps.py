"""Translates one operation of an etcd transaction into store commands, and translates the commands' results into
etcd's response.

This module does not check permissions. The caller must check them first.
"""

from collections.abc import Iterator
from typing import Any

import grpc
import msgspec

from coordinator.api.etcd import forms, ranges, refusals, snapshot, spans
from coordinator.store import commands, port
from tiercast.common import key_names


async def resolve(item: forms.Operation, view: snapshot.Snapshot) -> forms.Operation:
    """Return an operation with the value or lease that it keeps, or with the keys of the older revision that it reads.
    Raises `EtcdError` if those do not exist.
    """
    if isinstance(item, forms.Range) and item.request.revision > 0:
        return msgspec.structs.replace(item, older=await view.read(item.span, item.request.revision))
    if not isinstance(item, forms.Put) or not (item.ignore_value or item.ignore_lease):
        return item
    put = item.command
    if not (stored := await view.read_tracked(spans.Span(put.key))):
        raise refusals.etcd_error(grpc.StatusCode.INVALID_ARGUMENT, refusals.KEY_NOT_FOUND)
    value = stored[0].value if item.ignore_value else put.value
    return forms.Put(commands.Put(put.key, value, stored[0].lease if item.ignore_lease else put.lease), item.prev_kv)


def to_commands(item: forms.Operation) -> tuple[commands.Operation, ...]:
    """Return the store commands for an operation that has been resolved, or that the store can execute directly."""
    if isinstance(item, forms.Put):
        return (commands.read(item.command.key), item.command) if item.prev_kv else (item.command,)
    if spans.is_empty(item.span):
        return ()
    read = commands.Range(item.span.start, item.span.end)
    if isinstance(item, forms.Range):
        return (read,) if item.older is None else ()
    delete = commands.Delete(read.key, read.end)
    return (read, delete) if item.prev_kv else (delete,)


def fill_response(answer: Any, item: forms.Operation, responses: Iterator[port.Response]) -> tuple[Any, bool]:
    """Fill in an empty `ResponseOp`, and take one of the store's responses for each command of the operation. Return
    the header of the operation's response, and whether the operation has changed a key.
    """
    if isinstance(item, forms.Put):
        for before in _items(next(responses)) if item.prev_kv else ():
            ranges.fill_key_value(answer.response_put.prev_kv, before)
        next(responses)
        return answer.response_put.header, True
    own = [next(responses) for _ in to_commands(item)]
    if isinstance(item, forms.Range):
        answer.response_range.CopyFrom(ranges.build_response(_items(own[0]) if own else item.older or (), item.request))
        return answer.response_range.header, False
    deletion, response = own.pop() if own else port.Deleted(0), answer.response_delete_range
    assert isinstance(deletion, port.Deleted)
    response.deleted = max(0, deletion.count - item.hidden)
    for before in _items(own[0]) if own else ():
        if before.value or not key_names.is_type_marker(before.key):
            ranges.fill_key_value(response.prev_kvs.add(), before)
        else:
            response.deleted -= 1
    return response.header, deletion.count > 0


def _items(response: port.Response) -> tuple[port.KeyValue, ...]:
    assert isinstance(response, port.Ranged)
    return response.items
